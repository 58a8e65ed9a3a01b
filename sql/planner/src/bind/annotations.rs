//! Annotations: the results of name and type resolution, keyed by byte position in the statement
//! text.
//!
//! Views and other stored queries are kept and displayed as text (see [`crate::plan::print`]). The
//! syntax tree alone is not enough to print that text: it does not say what a name refers to, what
//! `*` expands to, or what type a constant has. On request, the binder records this information
//! here.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use cairn_sql_catalog::{Bindings, FIRST_USER_OID, NamedMember, ViewRelation};
use cairn_sql_parser::ast::Ident;
use cairn_sql_types::error::Result;
use cairn_sql_types::{Datum, Oid, Type, TypeKind};

use super::Binder;
use super::expr::coerce::NO_POSITION;
use super::scope::{Relation, ScopeColumn};

/// The annotations of one bound text. All `usize` keys are byte positions.
#[derive(Debug, Default)]
pub struct Annotations {
    /// FROM items, by the position of their names.
    pub relations: BTreeMap<usize, RelationAnnotation>,
    /// Column references.
    pub columns: BTreeMap<usize, ColumnAnnotation>,
    /// Whole-row references: the position of the FROM item, and the row type.
    pub rows: BTreeMap<usize, (usize, Type)>,
    /// Calls of user-defined routines.
    pub routines: BTreeMap<usize, Oid>,
    /// Calls of an extension's overloads of built-in functions, with the name of the extension.
    pub overloads: BTreeMap<usize, &'static str>,
    /// Uses of user-defined operators.
    pub operators: BTreeMap<usize, Oid>,
    /// Uses of built-in operators, with the name of their extension. A construct with several
    /// operators, such as BETWEEN, has an extension only if all of them belong to it.
    pub builtin_operators: BTreeMap<usize, Option<&'static str>>,
    /// The extensions whose operators compare single fields of two rows, by the position of the
    /// comparison and that of the right field.
    pub field_operators: BTreeMap<(usize, usize), &'static str>,
    /// The extensions whose operators take their left operand without a cast, by the position of
    /// the operator and that of the right operand. IN and BETWEEN may cast the same left operand
    /// for their other comparisons.
    pub uncast_operators: BTreeMap<(usize, usize), &'static str>,
    /// BETWEEN and IN constructs that compare a volatile operand more than once.
    pub volatile_operands: BTreeSet<usize>,
    /// The collations of COLLATE clauses, by the position of their names.
    pub collations: BTreeMap<usize, Oid>,
    /// The positions of unknown literals, by the position of the COLLATE clause that follows them.
    pub collated_literals: BTreeMap<usize, usize>,
    /// The columns that each `*` expands to.
    pub stars: BTreeMap<usize, Vec<ColumnAnnotation>>,
    /// The fields that each `(x).*` expands to.
    pub fields: BTreeMap<usize, Vec<String>>,
    /// The columns of USING and NATURAL, by the position of the join.
    pub using: BTreeMap<usize, Vec<String>>,
    /// Constants whose type was inferred from the context.
    pub constants: BTreeMap<usize, (Datum, Type)>,
    /// Implicit casts, as source and target type.
    pub casts: BTreeMap<usize, (Type, Type)>,
    /// Type names.
    pub types: BTreeMap<usize, Type>,
    /// Result types of CASE expressions and SQL/JSON functions.
    pub cases: BTreeMap<usize, Type>,
    /// Explicit casts whose operand already has the target type.
    pub redundant_casts: BTreeSet<usize>,
    /// Routine arguments that are referenced by name: the argument's index, and the field if any.
    pub parameters: BTreeMap<usize, (usize, Option<String>)>,
    /// Number of columns that an INSERT supplies, by the position of its table.
    pub insert_widths: BTreeMap<usize, usize>,
    /// Positions of the fields of each ROW constructor; [`NO_POSITION`] for those expanded from
    /// `*`.
    pub row_fields: BTreeMap<usize, Vec<usize>>,
    /// Fields and constraints that are referenced by name.
    pub members: BTreeSet<NamedMember>,
    /// The catalog relations that the text depends on, with the columns that it uses.
    pub used: Vec<ViewRelation>,
    /// Descriptor versions of the user-defined relations among them.
    pub versions: BTreeSet<(Oid, u64)>,
}

/// The annotation of a FROM item.
#[derive(Debug, Default)]
pub struct RelationAnnotation {
    /// The OID, if the item is a catalog relation.
    pub id: Option<Oid>,
    /// The column names as the query sees them, with their attribute numbers.
    pub columns: Vec<(String, i16)>,
}

/// The annotation of a column reference.
#[derive(Clone, Debug)]
pub struct ColumnAnnotation {
    /// Position of the FROM item that has the column. `None` for a column that a join merged from
    /// two.
    pub relation: Option<usize>,
    /// The column's name in that item.
    pub name: String,
}

impl Annotations {
    /// Returns the bindings to store with a text printed from these notes.
    pub(super) fn bindings(&self) -> Bindings {
        Bindings { relations: self.used.clone(), members: self.members.iter().cloned().collect() }
    }

    /// Returns the FROM item of a column and the column's index in it.
    pub fn locate_column(&self, column: &ColumnAnnotation) -> Option<(&RelationAnnotation, usize)> {
        let relation = self.relations.get(&column.relation?)?;
        Some((relation, relation.columns.iter().position(|(name, _)| *name == column.name)?))
    }

    /// Records a dependency on a column, if it belongs to a catalog relation.
    pub(super) fn use_column(&mut self, (id, attnum): (u32, i16)) {
        let relation = self.used.iter_mut().find(|relation| relation.id == id);
        let column = relation.and_then(|r| r.columns.iter_mut().find(|column| column.attnum == attnum));
        if let Some(column) = column {
            column.is_used = true;
        }
    }

    /// Records a dependency on a table's primary key.
    pub(super) fn use_primary_key(&mut self, table: Oid) {
        self.used
            .iter_mut()
            .filter(|relation| relation.id == table)
            .for_each(|found| found.grouped_by_key = true);
    }
}

impl Binder<'_> {
    /// Runs `bind` and returns its result together with the annotations that it produced.
    pub(super) fn with_annotations<T>(
        &mut self,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<(T, Annotations)> {
        let outer = self.annotations.replace(RefCell::default());
        let bound = bind(self);
        let annotations = std::mem::replace(&mut self.annotations, outer);
        Ok((bound?, annotations.expect("annotations were enabled above").into_inner()))
    }

    /// Updates the annotations, if they are being collected.
    pub(super) fn annotate<T>(&self, change: impl FnOnce(&mut Annotations) -> T) {
        if let Some(annotations) = &self.annotations {
            change(&mut annotations.borrow_mut());
        }
    }

    /// Builds the annotation for a column of one of `relations`.
    fn column_annotation(&self, relations: &[Relation], column: &ScopeColumn) -> ColumnAnnotation {
        let found = relations.iter().find_map(|relation| {
            let mut columns = relation.columns.iter();
            Some((relation.position, columns.find(|c| c.value.is_same(&column.value))?))
        });
        match found {
            Some((position, found)) => {
                ColumnAnnotation { relation: Some(position), name: found.name.clone() }
            }
            None => ColumnAnnotation { relation: None, name: column.name.clone() },
        }
    }

    /// Records a column reference.
    pub(super) fn annotate_column(&self, depth: usize, column: &ScopeColumn, position: usize) {
        if self.annotations.is_some() {
            let annotation = self.column_annotation(&self.levels[depth].scope.relations, column);
            self.annotate(|annotations| {
                annotations.use_column(column.source);
                annotations.columns.insert(position, annotation);
            });
        }
    }

    /// Records that a `*` expands to these columns of the level at `depth`.
    pub(super) fn annotate_star(&self, depth: usize, columns: &[ScopeColumn], position: usize) {
        if let (Some(_), Some(level)) = (&self.annotations, self.levels.get(depth)) {
            let visible = columns.iter().filter(|column| !column.hidden);
            let annotation = visible
                .clone()
                .map(|column| self.column_annotation(&level.scope.relations, column))
                .collect();
            self.annotate(|annotations| {
                visible.for_each(|column| annotations.use_column(column.source));
                annotations.stars.insert(position, annotation);
            });
        }
    }

    /// Records a FROM item. `id` is its OID if it is a catalog relation.
    pub(super) fn annotate_relation(&self, relation: &Relation, id: Option<Oid>) {
        self.annotate(|annotations| {
            let columns = relation.columns.iter().filter(|column| !column.hidden);
            let columns = columns.map(|column| (column.name.clone(), column.source.1)).collect();
            annotations.relations.insert(relation.position, RelationAnnotation { id, columns });
        });
    }

    /// Records that the name `parts` refers to a routine argument or to one of its fields.
    pub(super) fn annotate_parameter(&self, parts: &[Ident], position: usize) {
        let Some(variables) = self.variables().filter(|_| self.annotations.is_some()) else { return };
        let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
        let Some((variable, used)) = variables.find(&names) else { return };
        let field = parts.get(used).map(|field| field.name.clone());
        field.iter().for_each(|field| self.annotate_field(variable.ty, field));
        self.annotate(|annotations| annotations.parameters.insert(position, (variable.slot, field)));
    }

    /// Records that `parts.*` expands to the fields of a routine argument.
    pub(super) fn annotate_parameter_star(&self, parts: &[Ident], position: usize) {
        let Some(variables) = self.variables().filter(|_| self.annotations.is_some()) else { return };
        let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
        let Some((variable, _)) = variables.find(&names) else { return };
        let fields = variable.fields.as_deref().unwrap_or_default();
        fields.iter().for_each(|field| self.annotate_field(variable.ty, &field.name));
        self.annotate(|annotations| {
            annotations.parameters.insert(position, (variable.slot, None));
            annotations.fields.insert(position, fields.iter().map(|field| field.name.clone()).collect());
        });
    }

    /// Records a reference to the field `name` of the row type `row`.
    pub(super) fn annotate_field(&self, row: Type, name: &str) {
        let object = row.kind.oid();
        if object >= FIRST_USER_OID {
            self.annotate(|annotations| {
                annotations.members.insert(NamedMember {
                    object,
                    name: name.to_owned(),
                    is_constraint: false,
                })
            });
        }
    }

    /// Records the type that a constant received from its context.
    pub(super) fn annotate_constant(&self, position: usize, value: &Datum, ty: Type) {
        if position != NO_POSITION && ty.kind != TypeKind::Unknown {
            self.annotate(|annotations| {
                let literal = annotations.collated_literals.get(&position).copied().unwrap_or(position);
                annotations.constants.insert(literal, (value.clone(), ty))
            });
        }
    }

    /// Records that a constant is an argument of type `"any"`, so that it is printed without a
    /// cast.
    pub(super) fn annotate_untyped(&self, position: usize) {
        self.annotate(|annotations| {
            let annotation = annotations.constants.get_mut(&position);
            annotation.into_iter().for_each(|(_, ty)| *ty = Type::new(TypeKind::Unknown));
        });
    }

    /// Records an implicit cast.
    pub(super) fn annotate_cast(&self, position: usize, from: Type, to: Type) {
        if position != NO_POSITION {
            self.annotate(|annotations| annotations.casts.insert(position, (from, to)));
        }
    }
}
