//! ALTER TYPE of the fields of composite types. Tables with values of such a type are written anew.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::column::duplicate_column;
use super::rewrite::NewValues;
use super::{Ddl, not_a};
use crate::ast::{FieldChange, Ident, TypeName};
use crate::catalog::dependency::{Dependency, ObjectRef, Part};
use crate::catalog::{RelationKind, TableDesc, TypeDesc, TypeForm};
use crate::types::{Datum, Oid, Record, TypeKind};
use crate::{Result, SqlError, SqlState};

/// Something that needs a type.
pub(super) struct User {
    /// Its object.
    pub object: Arc<TableDesc>,
    /// The part of that.
    pub part: Part,
    /// The type is within another one there: an array, a field.
    pub is_inside: bool,
}

/// What values of a composite type become when its fields change.
pub(super) struct Reshape {
    ty: Oid,
    /// The new fields, with their places among the old ones.
    fields: Vec<(TypeKind, Option<usize>)>,
}

impl Reshape {
    /// A value of type `kind`, which may have such values in it.
    pub fn value(&self, kind: TypeKind, value: &Datum) -> Datum {
        match value {
            Datum::Array(array) => {
                let items = array.items.iter().map(|item| self.value(array.element, item)).collect();
                array.with_items(array.element, items)
            }
            Datum::Record(record) => {
                let fields = match kind.oid() == self.ty {
                    true => self
                        .fields
                        .iter()
                        .map(|(kind, place)| {
                            let old = place.and_then(|place| record.fields.get(place));
                            (*kind, old.map_or(Datum::Null, |(_, value)| value.clone()))
                        })
                        .collect(),
                    false => {
                        record.fields.iter().map(|(kind, own)| (*kind, self.value(*kind, own))).collect()
                    }
                };
                Datum::Record(Arc::new(Record::new(fields, record.names.clone())))
            }
            other => other.clone(),
        }
    }
}

impl Ddl<'_> {
    /// Changes fields of a composite type.
    pub(super) async fn change_fields(
        &mut self,
        mut found: TableDesc,
        changes: &[FieldChange],
    ) -> Result<()> {
        let holders = self.holders(&found, changes)?;
        let Some(TypeDesc { form: TypeForm::Composite(fields), .. }) = &mut found.definition else {
            return Err(not_a("composite type", &found.name));
        };
        let before: Vec<Option<usize>> = (0..fields.len()).map(Some).collect();
        let mut places = before.clone();
        for change in changes {
            let place = |name: &Ident| fields.iter().position(|field| field.name == name.name);
            let existing = |name: &Ident| place(name).ok_or_else(|| no_field(&name.name, &found.name));
            let is_new = |name: &Ident| match place(name) {
                Some(_) => Err(duplicate_column(&name.name, &found.name)),
                None => Ok(()),
            };
            let field = |name: &Ident, ty: &TypeName| self.bind(|binder| binder.new_field(name, ty));
            match change {
                FieldChange::Add(name, ty) => {
                    is_new(name)?;
                    let field = field(name, ty)?;
                    fields.push(field);
                    places.push(None);
                }
                FieldChange::SetType(name, ty) => {
                    let at = existing(name)?;
                    fields[at] = field(name, ty)?;
                }
                FieldChange::Rename { from, to } => {
                    let at = existing(from)?;
                    is_new(to)?;
                    fields[at].name.clone_from(&to.name);
                }
                FieldChange::Drop { name, if_exists } => match existing(name) {
                    Ok(at) => {
                        fields.remove(at);
                        places.remove(at);
                    }
                    Err(error) if *if_exists => {
                        self.notice(SqlState::SUCCESS, format!("{}, skipping", error.message()));
                    }
                    Err(error) => return Err(error),
                },
            }
        }
        let keeps_places = places == before;
        let fields = fields.iter().map(|field| field.ty.kind).zip(places).collect();
        let reshape = Arc::new(Reshape { ty: found.id, fields });
        self.put(found).await?;
        for table in holders {
            let Some(table) = self.lock(table).await? else { continue };
            self.check_idle(&table)?;
            let mut values = NewValues::default();
            for (position, column) in table.columns.iter().enumerate() {
                if self.is_made_of(column.ty.kind, reshape.ty) {
                    values.reshape(position, column.ty.kind, &reshape);
                }
            }
            let new = (*table).clone();
            if keeps_places {
                // Plans for it know the names of before.
                self.put(new).await?;
            } else {
                self.rewrite(&table, new, &values).await?;
            }
        }
        Ok(())
    }

    /// Whether values of a type have such of a composite type in them.
    fn is_made_of(&self, kind: TypeKind, composite: Oid) -> bool {
        let catalog = self.catalog();
        let (mut pending, mut visited) = (vec![kind], BTreeSet::new());
        while let Some(kind) = pending.pop() {
            let id = kind.element().unwrap_or(kind).oid();
            if visited.insert(id) {
                let fields = catalog.get(id).and_then(|ty| ty.fields()).unwrap_or_default();
                pending.extend(fields.iter().map(|field| field.ty.kind));
            }
        }
        visited.contains(&composite)
    }

    /// What needs a type, itself or by way of others that are made of it.
    pub(super) fn users_of_type(&self, ty: Oid) -> Vec<User> {
        let catalog = self.catalog();
        let dependencies = catalog.dependencies();
        let (mut users, mut open) = (Vec::new(), vec![(ty, false)]);
        while let Some((ty, is_inside)) = open.pop() {
            // Its own parts need it, too.
            let needs = |user: Oid, on: Oid| on == ty && user != ty;
            for (user, need) in dependencies.iter().filter(|(user, need)| needs(user.object, need.on.object))
            {
                let Some(object) = catalog.get(user.object).cloned() else { continue };
                let is_inside = is_inside || need.on.part == Part::Array;
                let form = object.definition.as_ref().map(|definition| &definition.form);
                match form {
                    Some(TypeForm::Domain(_)) => open.push((object.id, is_inside)),
                    Some(TypeForm::Composite(_)) => open.push((object.id, true)),
                    _ => users.push(User { object, part: user.part, is_inside }),
                }
            }
        }
        users
    }

    /// The tables that have values of a composite type. Fails where something cannot follow the changes.
    fn holders(&self, ty: &TableDesc, changes: &[FieldChange]) -> Result<BTreeSet<Oid>> {
        let adds = changes.iter().all(|change| matches!(change, FieldChange::Add(..)));
        let retypes = changes.iter().any(|change| matches!(change, FieldChange::SetType(..)));
        let (mut holders, dependencies) = (BTreeSet::new(), self.catalog().dependencies());
        for User { object, part, .. } in self.users_of_type(ty.id) {
            let what = match (object.kind, part) {
                // It reads its arguments when it is called.
                (RelationKind::Routine | RelationKind::Operator | RelationKind::Cast, _) => continue,
                (_, Part::Column(attnum)) => {
                    let column = object.position_of(attnum).map(|at| &object.columns[at]);
                    let is_plain = column.is_some_and(|column| column.generated.is_none());
                    if !retypes && is_plain && (adds || !is_looked_into(&dependencies, &object, attnum)) {
                        holders.insert(object.id);
                        continue;
                    }
                    format!("column \"{}.{}\" uses it", object.name, column.map_or("", |column| &column.name))
                }
                (RelationKind::Table, Part::Whole) => "it is the type of a typed table".to_owned(),
                _ => format!("\"{}\" uses it", object.name),
            };
            let message = format!("cannot alter type \"{}\" because {what}", ty.name);
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        Ok(holders)
    }
}

impl Ddl<'_> {
    /// Fails where some column has rows of a table as values: they are as the table was.
    pub(super) fn check_copies(&self, table: &TableDesc) -> Result<()> {
        let catalog = self.catalog();
        let mut open = vec![table.id];
        while let Some(ty) = open.pop() {
            let has = |kind: TypeKind| kind.element().unwrap_or(kind).oid() == ty;
            for found in catalog.all().filter(|found| found.id != table.id) {
                if found.fields().is_some_and(|fields| fields.iter().any(|field| has(field.ty.kind))) {
                    open.push(found.id);
                }
                let column = found.columns.iter().find(|column| has(column.ty.kind));
                if let Some(column) = column.filter(|_| found.has_rows()) {
                    let message = format!(
                        "cannot alter table \"{}\" because column \"{}.{}\" uses its row type",
                        table.name, found.name, column.name
                    );
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
                }
            }
        }
        Ok(())
    }
}

/// Whether a view, a condition or an expression is over a column: it may name fields of its values.
fn is_looked_into(all: &[(ObjectRef, Dependency)], table: &TableDesc, attnum: i16) -> bool {
    let column = ObjectRef { object: table.id, part: Part::Column(attnum) };
    all.iter().filter(|(_, need)| need.on == column).any(|(user, _)| match user.part {
        Part::Default(_) => false,
        Part::Index(id) | Part::Constraint(id) if user.object == table.id => {
            let computes = table.indexes.iter().any(|index| index.id == id && !index.is_plain());
            computes || table.checks.iter().any(|check| check.id == id)
        }
        Part::Constraint(_) => false,
        _ => true,
    })
}

fn no_field(name: &str, ty: &str) -> SqlError {
    let message = format!("column \"{name}\" of relation \"{ty}\" does not exist");
    SqlError::new(SqlState::UNDEFINED_COLUMN, message)
}
