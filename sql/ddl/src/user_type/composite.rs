//! ALTER TYPE … ADD, DROP, ALTER and RENAME ATTRIBUTE on composite types. Adding or dropping a
//! field rewrites the tables that store values of the type.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{Dependency, ObjectRef, Part};
use cairn_sql_catalog::tree::Definition;
use cairn_sql_catalog::{Descriptor, DescriptorKind, TableDesc, TypeDesc, TypeForm};
use cairn_sql_parser::ast::{FieldChange, Ident, TypeName};
use cairn_sql_types::{Datum, Oid, Record, Result, SqlError, SqlState, TypeKind};

use crate::table::column::{duplicate_column, undefined_column};
use crate::table::inheritance::is_in_partition_key;
use crate::table::rewrite::RewriteValues;
use crate::{Ddl, wrong_object_type};

/// A part of an object that depends on a type.
pub(crate) struct TypeDependent {
    pub object: Descriptor,
    pub part: Part,
    /// True if the type is nested in an array or a composite type there.
    pub is_nested: bool,
}

/// Converts values of a composite type to its new list of fields.
pub(crate) struct FieldMapping {
    ty: Oid,
    /// The new fields, each with its old position. `None` means that the field is new.
    fields: Vec<(TypeKind, Option<usize>)>,
}

impl FieldMapping {
    /// Converts a value of type `kind`, including any values of the composite type nested in it.
    pub fn convert(&self, kind: TypeKind, value: &Datum) -> Datum {
        match value {
            Datum::Array(array) => {
                let items = array.items.iter().map(|item| self.convert(array.element, item)).collect();
                array.with_items(array.element, items)
            }
            Datum::Record(record) => {
                let fields = match kind.oid() == self.ty {
                    true => self
                        .fields
                        .iter()
                        .map(|(kind, position)| {
                            let old = position.and_then(|position| record.fields.get(position));
                            (*kind, old.map_or(Datum::Null, |(_, value)| value.clone()))
                        })
                        .collect(),
                    false => record
                        .fields
                        .iter()
                        .map(|(kind, field_value)| (*kind, self.convert(*kind, field_value)))
                        .collect(),
                };
                Datum::Record(Arc::new(Record::new(fields, record.names.clone())))
            }
            other => other.clone(),
        }
    }
}

impl Ddl<'_> {
    /// Applies changes to the fields of a composite type.
    #[boxed]
    pub(crate) async fn change_fields(&mut self, mut found: TypeDesc, changes: &[FieldChange]) -> Result<()> {
        let tables = self.tables_storing_type(&found, changes)?;
        let TypeForm::Composite(fields) = &mut found.form else {
            return Err(wrong_object_type("composite type", &found.header.name));
        };
        let before: Vec<Option<usize>> = (0..fields.len()).map(Some).collect();
        let (mut old_positions, old_fields) = (before.clone(), fields.clone());
        for change in changes {
            let place = |name: &Ident| fields.iter().position(|field| field.name == name.name);
            let existing =
                |name: &Ident| place(name).ok_or_else(|| undefined_column(&name.name, &found.header.name));
            let is_new = |name: &Ident| match place(name) {
                Some(_) => Err(duplicate_column(&name.name, &found.header.name)),
                None => Ok(()),
            };
            let field = |name: &Ident, ty: &TypeName| self.bind(|binder| binder.bind_type_field(name, ty));
            match change {
                FieldChange::Add(name, ty) => {
                    is_new(name)?;
                    let field = field(name, ty)?;
                    fields.push(field);
                    old_positions.push(None);
                }
                FieldChange::SetType(name, ty) => {
                    let index = existing(name)?;
                    fields[index] = field(name, ty)?;
                }
                FieldChange::Rename { from, to } => {
                    let index = existing(from)?;
                    is_new(to)?;
                    fields[index].name.clone_from(&to.name);
                }
                FieldChange::Drop { name, if_exists } => match existing(name) {
                    Ok(index) => {
                        fields.remove(index);
                        old_positions.remove(index);
                    }
                    Err(error) if *if_exists => {
                        self.notice(SqlState::SUCCESS, format!("{}, skipping", error.message()));
                    }
                    Err(error) => return Err(error),
                },
            }
        }
        // Comments on fields are stored by position.
        let comments = &mut found.header.comments;
        let of_fields: Vec<_> =
            (1..).zip(&before).map(|(at, _)| comments.remove(&Part::Column(at))).collect();
        for (position, old) in (1..).zip(&old_positions) {
            comments.extend(
                old.and_then(|old| of_fields[old].clone()).map(|text| (Part::Column(position), text)),
            );
        }
        let kept = |old: usize| {
            old_positions.iter().position(|position| *position == Some(old)).map(|at| &fields[at])
        };
        let lost =
            (0..before.len()).filter(|old| kept(*old).is_none_or(|field| field.ty != old_fields[*old].ty));
        for old in lost {
            self.check_field_unused(found.header.id, old, kept(old).is_none())?;
        }
        let dropped: Vec<_> = (0..before.len()).rev().filter(|old| kept(*old).is_none()).collect();
        let keeps_layout = old_positions == before;
        let fields = fields.iter().map(|field| field.ty.kind).zip(old_positions).collect();
        let mapping = Arc::new(FieldMapping { ty: found.id, fields });
        let kind = found.ty().kind;
        let renumber = |definition: &mut Definition| {
            dropped.iter().for_each(|old| definition.drop_field(kind, *old as i16 + 1))
        };
        self.edit_dependents(found.id, &renumber).await?;
        self.put_object(found).await?;
        for table in tables {
            let Some(table) = self.lock(table).await? else { continue };
            self.check_not_in_use(&table)?;
            let mut values = RewriteValues::default();
            for (position, column) in table.columns.iter().enumerate() {
                if self.contains_type(column.ty.kind, mapping.ty) {
                    values.remap_fields(position, column.ty.kind, &mapping);
                }
            }
            let new = (*table).clone();
            if keeps_layout {
                // No rewrite is needed, but cached plans still have the old field names.
                self.put(new).await?;
            } else {
                self.rewrite(&table, new, &values).await?;
            }
        }
        Ok(())
    }

    /// Fails if a definition selects the field with this index, which is dropped or changes its
    /// type.
    fn check_field_unused(&self, ty: Oid, index: usize, is_dropped: bool) -> Result<()> {
        let (catalog, field) =
            (self.catalog(), ObjectRef { object: ty, part: Part::Column(index as i16 + 1) });
        let dependents = catalog.dependents_of(ty).into_iter().filter_map(|id| catalog.get(id));
        let mut dependencies = dependents.flat_map(|object| catalog.dependencies_of(object));
        let Some((dependent, _)) = dependencies.find(|(_, needed)| needed.referenced == field) else {
            return Ok(());
        };
        let [dependent, field] = [dependent, field].map(|part| self.catalog_view().describe(&part));
        let error = match is_dropped {
            true => SqlError::new(
                SqlState::DEPENDENT_OBJECTS,
                format!("cannot drop {field} because other objects depend on it"),
            ),
            false => SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, format!("cannot alter type of {field}")),
        };
        Err(error.detail(format!("{dependent} depends on {field}")))
    }

    /// Returns whether `kind` is the composite type or contains it.
    fn contains_type(&self, kind: TypeKind, composite: Oid) -> bool {
        let catalog = self.catalog();
        let (mut pending, mut visited) = (vec![kind], BTreeSet::new());
        while let Some(kind) = pending.pop() {
            let id = kind.element().unwrap_or(kind).oid();
            if visited.insert(id) {
                let fields = catalog.get(id).and_then(|ty| ty.as_type()?.fields()).unwrap_or_default();
                pending.extend(fields.iter().map(|field| field.ty.kind));
            }
        }
        visited.contains(&composite)
    }

    /// Returns everything that depends on a type, directly or through domains and composite types.
    pub(crate) fn type_dependents(&self, ty: Oid) -> Vec<TypeDependent> {
        let catalog = self.catalog();
        let dependencies = catalog.dependencies();
        let (mut dependents, mut pending) = (Vec::new(), vec![(ty, false)]);
        while let Some((ty, is_nested)) = pending.pop() {
            // Ignore the type's own parts.
            let needs = |dependent: Oid, on: Oid| on == ty && dependent != ty;
            for (dependent, dep) in
                dependencies.iter().filter(|(dependent, dep)| needs(dependent.object, dep.referenced.object))
            {
                let Some(object) = catalog.get(dependent.object).cloned() else { continue };
                let is_nested = is_nested || dep.referenced.part == Part::Array;
                match object.as_type().map(|ty| &ty.form) {
                    Some(TypeForm::Domain(_)) => pending.push((object.id, is_nested)),
                    Some(TypeForm::Composite(_)) => pending.push((object.id, true)),
                    _ => dependents.push(TypeDependent { object, part: dependent.part, is_nested }),
                }
            }
        }
        dependents
    }

    /// Returns the tables that store values of a composite type. Fails if a dependent object cannot
    /// be adapted to the changes.
    fn tables_storing_type(&self, ty: &TypeDesc, changes: &[FieldChange]) -> Result<BTreeSet<Oid>> {
        let adds = changes.iter().all(|change| matches!(change, FieldChange::Add(..)));
        let renames = changes.iter().all(|change| matches!(change, FieldChange::Rename { .. }));
        let retypes = changes.iter().any(|change| matches!(change, FieldChange::SetType(..)));
        let (mut tables, dependencies) = (BTreeSet::new(), self.catalog().dependencies());
        for TypeDependent { object, part, .. } in self.type_dependents(ty.id) {
            let reason = match (&object, part) {
                // Definitions refer to fields by number.
                _ if renames
                    && !matches!(part, Part::Column(_))
                    && (part != Part::Whole || object.kind != DescriptorKind::Table) =>
                {
                    continue;
                }
                // These store no values: they read their arguments when called.
                (Descriptor::Routine(_) | Descriptor::Operator(_) | Descriptor::Cast(_), _) => continue,
                (Descriptor::Relation(object), Part::Column(attnum)) => {
                    let column = object.position_of(attnum).map(|index| &object.columns[index]);
                    // Partition bounds also store values, and are not rewritten.
                    let is_plain = column.is_some_and(|column| {
                        column.generated.is_none() && (renames || !is_in_partition_key(object, &column.name))
                    });
                    if !retypes
                        && is_plain
                        && (adds || renames || !fields_may_be_used(&dependencies, object, attnum))
                    {
                        if !renames {
                            self.check_not_in_row_type(ty, object)?;
                        }
                        tables.insert(object.id);
                        continue;
                    }
                    format!("column \"{}.{}\" uses it", object.name, column.map_or("", |column| &column.name))
                }
                (_, Part::Whole) if object.kind == DescriptorKind::Table => {
                    "it is the type of a typed table".to_owned()
                }
                _ => format!("\"{}\" uses it", object.name),
            };
            let message = format!("cannot alter type \"{}\" because {reason}", ty.name);
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        Ok(tables)
    }
}

impl Ddl<'_> {
    /// Fails if another table has a column of this table's row type. Its stored values would no
    /// longer match the row type.
    pub(crate) fn check_row_type_unused(&self, table: &TableDesc) -> Result<()> {
        self.check_row_type_not_stored(table, "table", &table.name, "its row type")
    }

    /// Fails if another table stores values of `ty` inside the row type of `table`. Such values are
    /// neither validated nor rewritten when the type changes.
    pub(crate) fn check_not_in_row_type(&self, ty: &TypeDesc, table: &TableDesc) -> Result<()> {
        self.check_row_type_not_stored(table, "type", &ty.name, "it")
    }

    /// Fails with 0A000 if a column stores the row type of `table`. The other arguments are the
    /// parts of the message that describe the altered object.
    fn check_row_type_not_stored(&self, table: &TableDesc, kind: &str, name: &str, used: &str) -> Result<()> {
        let catalog = self.catalog();
        // A column can use the row type through domains and composite types.
        let (mut users, mut pending) = (std::collections::BTreeSet::new(), vec![table.id]);
        while let Some(used) = pending.pop() {
            let new = catalog.possible_dependents(used).iter().filter(|id| users.insert(**id));
            pending.extend(new.filter(|id| catalog.user_type(**id).is_some()));
        }
        pending.push(table.id);
        while let Some(ty) = pending.pop() {
            let has = |kind: TypeKind| kind.element().unwrap_or(kind).oid() == ty;
            for found in users.iter().filter(|id| **id != table.id).filter_map(|id| catalog.get(*id)) {
                let fields = found.as_type().and_then(|ty| ty.fields());
                if fields.is_some_and(|fields| fields.iter().any(|field| has(field.ty.kind))) {
                    pending.push(found.id);
                }
                let Some(found) = found.as_table() else { continue };
                let column = found.columns.iter().find(|column| has(column.ty.kind));
                if let Some(column) = column.filter(|_| found.has_rows()) {
                    let message = format!(
                        "cannot alter {kind} \"{name}\" because column \"{}.{}\" uses {used}",
                        found.name, column.name
                    );
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
                }
            }
        }
        Ok(())
    }
}

/// Returns whether a view, constraint or expression uses a column, and so may refer to the fields
/// of its values.
fn fields_may_be_used(all: &[(ObjectRef, Dependency)], table: &TableDesc, attnum: i16) -> bool {
    let column = ObjectRef { object: table.id, part: Part::Column(attnum) };
    all.iter().filter(|(_, dep)| dep.referenced == column).any(|(dependent, _)| match dependent.part {
        Part::Default(_) => false,
        Part::Index(id) | Part::Constraint(id) if dependent.object == table.id => {
            let computes = table.indexes.iter().any(|index| index.id == id && !index.is_plain());
            computes || table.checks.iter().any(|check| check.id == id)
        }
        Part::Constraint(_) => false,
        _ => true,
    })
}
