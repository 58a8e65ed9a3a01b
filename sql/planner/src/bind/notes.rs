//! What binding a query finds out about the places of its text.
//!
//! A view's query is kept and shown as text ([`crate::plan::print`]), for which its syntax tree is not enough: that does not say
//! what names mean, what `*` stands for, and of which types constants are. So the binder notes that, if it is asked to, by
//! the byte positions of what it binds.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use super::Binder;
use super::coerce::NOWHERE;
use super::scope::{Relation, ScopeColumn};
use crate::ast::Ident;
use crate::catalog::{Bindings, FIRST_USER_OID, NamedMember, ViewRelation};
use crate::error::Result;
use crate::types::{Datum, Oid, Type, TypeKind};

/// See the module.
#[derive(Debug, Default)]
pub struct Notes {
    /// Items of FROM by the positions of their names.
    pub relations: BTreeMap<usize, NotedRelation>,
    /// Columns by position.
    pub columns: BTreeMap<usize, NotedColumn>,
    /// Whole rows as values: the items of FROM that they are of, and their types.
    pub rows: BTreeMap<usize, (usize, Type)>,
    /// Users' routines that are called.
    pub routines: BTreeMap<usize, Oid>,
    /// Users' operators, likewise.
    pub operators: BTreeMap<usize, Oid>,
    /// What `*` stands for.
    pub stars: BTreeMap<usize, Vec<NotedColumn>>,
    /// Fields that `(x).*` stands for.
    pub fields: BTreeMap<usize, Vec<String>>,
    /// Columns of USING and NATURAL, by the join's position.
    pub using: BTreeMap<usize, Vec<String>>,
    /// Constants whose type the text does not give.
    pub constants: BTreeMap<usize, (Datum, Type)>,
    /// Conversions that the text does not show: from one type to another.
    pub casts: BTreeMap<usize, (Type, Type)>,
    /// Types that the text names, with the domain if it is one.
    pub types: BTreeMap<usize, (Type, Option<Oid>)>,
    /// Types of CASE.
    pub cases: BTreeMap<usize, Type>,
    /// Where casts stand that change nothing.
    pub idle_casts: BTreeSet<usize>,
    /// Routine arguments that are referenced by name: the argument's index, and the field if any.
    pub parameters: BTreeMap<usize, (usize, Option<String>)>,
    /// Number of columns that an INSERT supplies, by the position of its table.
    pub insert_widths: BTreeMap<usize, usize>,
    /// Positions of the fields of each ROW constructor; [`NOWHERE`] for those expanded from `*`.
    pub row_fields: BTreeMap<usize, Vec<usize>>,
    /// Fields and constraints that are referenced by name.
    pub members: BTreeSet<NamedMember>,
    /// Relations of the catalog, with what is used of them.
    pub used: Vec<ViewRelation>,
    /// Their versions, as far as they are the users'.
    pub versions: BTreeSet<(Oid, u64)>,
}

/// An item of FROM.
#[derive(Debug, Default)]
pub struct NotedRelation {
    /// The relation of the catalog that it is, if it is one.
    pub id: Option<Oid>,
    /// Its columns as the query knows them, with their attribute numbers.
    pub columns: Vec<(String, i16)>,
}

/// A column that a query names.
#[derive(Clone, Debug)]
pub struct NotedColumn {
    /// The item of FROM that has it; `None`: a join that made one column of two.
    pub relation: Option<usize>,
    /// Its name there.
    pub name: String,
}

impl Notes {
    /// Returns the bindings to store with a text printed from these notes.
    pub(super) fn bindings(&self) -> Bindings {
        Bindings { relations: self.used.clone(), members: self.members.iter().cloned().collect() }
    }

    /// The relation of a column, and its place there.
    pub fn place_of(&self, column: &NotedColumn) -> Option<(&NotedRelation, usize)> {
        let relation = self.relations.get(&column.relation?)?;
        Some((relation, relation.columns.iter().position(|(name, _)| *name == column.name)?))
    }

    /// A column of the catalog is used, if this is one.
    pub(super) fn use_column(&mut self, (id, attnum): (u32, i16)) {
        let relation = self.used.iter_mut().find(|relation| relation.id == id);
        let column = relation.and_then(|r| r.columns.iter_mut().find(|column| column.attnum == attnum));
        if let Some(column) = column {
            column.is_used = true;
        }
    }

    /// The query rests on the primary key of a table.
    pub(super) fn use_key(&mut self, table: Oid) {
        self.used.iter_mut().filter(|relation| relation.id == table).for_each(|found| found.by_key = true);
    }
}

impl Binder<'_> {
    /// Binds something, and tells what that has found out.
    pub(super) fn with_notes<T>(&mut self, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<(T, Notes)> {
        let outer = self.notes.replace(RefCell::default());
        let bound = bind(self);
        let notes = std::mem::replace(&mut self.notes, outer);
        Ok((bound?, notes.expect("they were asked for").into_inner()))
    }

    /// Changes the notes, where some are taken.
    pub(super) fn note<T>(&self, change: impl FnOnce(&mut Notes) -> T) {
        if let Some(notes) = &self.notes {
            change(&mut notes.borrow_mut());
        }
    }

    /// What a column of a level is, for the notes.
    fn noted(&self, relations: &[Relation], column: &ScopeColumn) -> NotedColumn {
        let found = relations.iter().find_map(|relation| {
            let mut columns = relation.columns.iter();
            Some((relation.position, columns.find(|c| c.value.same(&column.value))?))
        });
        match found {
            Some((position, found)) => NotedColumn { relation: Some(position), name: found.name.clone() },
            None => NotedColumn { relation: None, name: column.name.clone() },
        }
    }

    /// A column was named.
    pub(super) fn note_column(&self, depth: usize, column: &ScopeColumn, position: usize) {
        if self.notes.is_some() {
            let noted = self.noted(&self.levels[depth].scope.relations, column);
            self.note(|notes| {
                notes.use_column(column.source);
                notes.columns.insert(position, noted);
            });
        }
    }

    /// Columns of the level at `depth` stand for a `*`.
    pub(super) fn note_star(&self, depth: usize, columns: &[ScopeColumn], position: usize) {
        if let (Some(_), Some(level)) = (&self.notes, self.levels.get(depth)) {
            let shown = columns.iter().filter(|column| !column.hidden);
            let noted = shown.clone().map(|column| self.noted(&level.scope.relations, column)).collect();
            self.note(|notes| {
                shown.for_each(|column| notes.use_column(column.source));
                notes.stars.insert(position, noted);
            });
        }
    }

    /// An item of FROM is there; `id`: it is that relation of the catalog.
    pub(super) fn note_relation(&self, relation: &Relation, id: Option<Oid>) {
        self.note(|notes| {
            let columns = relation.columns.iter().filter(|column| !column.hidden);
            let columns = columns.map(|column| (column.name.clone(), column.source.1)).collect();
            notes.relations.insert(relation.position, NotedRelation { id, columns });
        });
    }

    /// Records that the name `parts` refers to a routine argument or to one of its fields.
    pub(super) fn note_parameter(&self, parts: &[Ident], position: usize) {
        let Some(variables) = self.variables().filter(|_| self.notes.is_some()) else { return };
        let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
        let Some((variable, used)) = variables.find(&names) else { return };
        let field = parts.get(used).map(|field| field.name.clone());
        field.iter().for_each(|field| self.note_field(variable.ty, field));
        self.note(|notes| notes.parameters.insert(position, (variable.slot, field)));
    }

    /// Records that `parts.*` expands to the fields of a routine argument.
    pub(super) fn note_parameter_star(&self, parts: &[Ident], position: usize) {
        let Some(variables) = self.variables().filter(|_| self.notes.is_some()) else { return };
        let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
        let Some((variable, _)) = variables.find(&names) else { return };
        let fields = variable.fields.as_deref().unwrap_or_default();
        fields.iter().for_each(|field| self.note_field(variable.ty, &field.name));
        self.note(|notes| {
            notes.parameters.insert(position, (variable.slot, None));
            notes.fields.insert(position, fields.iter().map(|field| field.name.clone()).collect());
        });
    }

    /// Records a reference to the field `name` of the row type `row`.
    pub(super) fn note_field(&self, row: Type, name: &str) {
        let object = row.kind.oid();
        if object >= FIRST_USER_OID {
            self.note(|notes| {
                notes.members.insert(NamedMember { object, name: name.to_owned(), is_constraint: false })
            });
        }
    }

    /// A constant got its type from where it stands.
    pub(super) fn note_constant(&self, position: usize, value: &Datum, ty: Type) {
        if position != NOWHERE && ty.kind != TypeKind::Unknown {
            self.note(|notes| notes.constants.insert(position, (value.clone(), ty)));
        }
    }

    /// A constant stands where any type may: it has none in the text.
    pub(super) fn note_without_type(&self, position: usize) {
        self.note(|notes| {
            let noted = notes.constants.get_mut(&position);
            noted.into_iter().for_each(|(_, ty)| *ty = Type::new(TypeKind::Unknown));
        });
    }

    /// A value was converted without being told.
    pub(super) fn note_cast(&self, position: usize, from: Type, to: Type) {
        if position != NOWHERE {
            self.note(|notes| notes.casts.insert(position, (from, to)));
        }
    }
}
