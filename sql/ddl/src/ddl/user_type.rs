//! CREATE, ALTER and DROP of types.

use std::sync::Arc;

use super::domain::domain_of;
use super::schema::no_schema;
use super::{Ddl, not_a};
use crate::ast::{AlterType, CreateType, Drop, Ident, LabelPlace, ObjectName, TypeChange, TypeDefinition};
use crate::catalog::dependency::{ObjectRef, Part};
use crate::catalog::{RelationKind, TableDesc, TypeDesc, TypeForm};
use crate::types::{Domain, Field, Labels, Oid, Repr, TypeKind, type_by_name};
use crate::{Result, SqlError, SqlState};

/// Longest label, bytes.
const MAX_LABEL: usize = 63;

impl Ddl<'_> {
    /// CREATE TYPE; `fields` are those of a composite one, or what a range consists of.
    pub async fn create_type(&mut self, new: &CreateType, fields: &[Field]) -> Result<()> {
        let schema = self.creation_schema(&new.name)?;
        self.lock_type_name(schema, &new.name.name).await?;
        let id = self.node.new_oid().await?;
        let form = match &new.definition {
            TypeDefinition::Enum(labels) => {
                TypeForm::Enum(self.new_labels(id, &new.name.name, labels).await?)
            }
            TypeDefinition::Composite(_) => TypeForm::Composite(fields.to_vec()),
            TypeDefinition::Range { multirange, .. } => {
                let (within, many) = match multirange {
                    Some(name) => (self.creation_schema(name)?, name.name.clone()),
                    None => (schema, multirange_name(&new.name.name)),
                };
                let (one, many) = ((schema, new.name.name.as_str()), (within, many.as_str()));
                return self.create_range(id, one, many, fields[0].ty.kind).await;
            }
        };
        let definition = TypeDesc { array: self.node.new_oid().await?, form };
        self.put_type(id, schema, &new.name.name, definition).await
    }

    /// A type of ranges, and one of several such.
    async fn create_range(
        &mut self,
        id: Oid,
        (schema, name): (Oid, &str),
        (within, many): (Oid, &str),
        of: TypeKind,
    ) -> Result<()> {
        if type_by_name(many).is_some() {
            return Err(type_exists(many));
        }
        self.lock_type_name(within, many).await.map_err(|error| match error.state() {
            SqlState::DUPLICATE_OBJECT => error
                .detail(format!("Failed while creating a multirange type for type \"{name}\"."))
                .hint("You can manually specify a multirange type name using the \"multirange_type_name\" attribute."),
            _ => error,
        })?;
        let (array, many_id) = (self.node.new_oid().await?, self.node.new_oid().await?);
        let many_array = self.node.new_oid().await?;
        let range = TypeKind::scalar(id, array, Repr::Range);
        let multirange = TypeKind::scalar(many_id, many_array, Repr::Multirange);
        self.put_type(id, schema, name, TypeDesc { array, form: TypeForm::Range { of, multirange } }).await?;
        let definition = TypeDesc { array: many_array, form: TypeForm::Multirange(range) };
        self.put_type(many_id, within, many, definition).await
    }

    /// CREATE DOMAIN.
    pub async fn create_domain(&mut self, name: &ObjectName, domain: &Domain) -> Result<()> {
        let schema = self.creation_schema(name)?;
        self.lock_type_name(schema, &name.name).await?;
        let id = self.node.new_oid().await?;
        let definition =
            TypeDesc { array: self.node.new_oid().await?, form: TypeForm::Domain(domain.clone()) };
        self.put_type(id, schema, &name.name, definition).await
    }

    async fn put_type(&mut self, id: Oid, schema: Oid, name: &str, definition: TypeDesc) -> Result<()> {
        let desc = TableDesc {
            id,
            schema,
            name: name.to_owned(),
            kind: RelationKind::Type,
            next_attnum: 1,
            definition: Some(definition),
            ..TableDesc::default()
        };
        desc.make_ranges_known();
        self.put(desc).await?;
        Ok(())
    }

    async fn new_labels(&mut self, id: Oid, name: &str, new: &[String]) -> Result<Labels> {
        let mut labels = Labels::default();
        for (i, label) in new.iter().enumerate() {
            check_label(label)?;
            if labels.named(label).is_some() {
                return Err(SqlError::new(
                    SqlState::UNIQUE_VIOLATION,
                    "duplicate key value violates unique constraint \"pg_enum_typid_label_index\"",
                )
                .detail(format!("Key (enumtypid, enumlabel)=({id}, {label}) already exists.")));
            }
            if !labels.insert(i, self.node.new_oid().await?, label) {
                return Err(no_room(name));
            }
        }
        Ok(labels)
    }

    /// Locks a name for a type, which no table may have either.
    async fn lock_type_name(&mut self, schema: Oid, name: &str) -> Result<()> {
        self.lock_name(schema, name).await?;
        let catalog = self.catalog();
        let table = catalog.find(schema, name).filter(|found| found.has_rows() || found.is_view());
        match table.or(catalog.find_type(schema, name)) {
            Some(_) => Err(type_exists(name)),
            None => Ok(()),
        }
    }

    /// ALTER TYPE.
    pub async fn alter_type(&mut self, alter: &AlterType) -> Result<()> {
        let found = self.find_type(&alter.name).map_err(|error| match error.state() {
            SqlState::DEPENDENT_OBJECTS => SqlError::unsupported("ALTER TYPE of a built-in type"),
            _ => error,
        })?;
        if alter.is_domain && found.domain().is_none() {
            return Err(not_a("domain", &found.name));
        }
        let Some(found) = self.lock_own(found.id).await? else { return Err(undefined(&alter.name)) };
        let mut changed = (*found).clone();
        match &alter.change {
            TypeChange::SetDefault(default) => {
                let domain = domain_of(&mut changed)?;
                domain.default = match default {
                    Some(default) => {
                        let (name, base) = (Ident { name: found.name.clone(), position: 0 }, domain.base);
                        self.bind(|binder| binder.default_text(&name, base, default))?
                    }
                    None => None,
                };
            }
            TypeChange::DropNotNull => domain_of(&mut changed)?.not_null = false,
            TypeChange::SetNotNull => return Box::pin(self.set_domain_not_null(changed)).await,
            TypeChange::AddConstraint { name, condition, validated } => {
                let added = self.add_domain_check(changed, name.as_ref(), condition, *validated);
                return Box::pin(added).await;
            }
            TypeChange::ValidateConstraint(name) => {
                return Box::pin(self.validate_domain_check(changed, &name.name)).await;
            }
            TypeChange::DropConstraint { name, if_exists } => {
                let checks = &domain_of(&mut changed)?.checks;
                let Some(place) = checks.iter().position(|check| check.name == name.name) else {
                    let message =
                        format!("constraint \"{}\" of domain \"{}\" does not exist", name.name, found.name);
                    if *if_exists {
                        self.notice(SqlState::SUCCESS, format!("{message}, skipping"));
                        return Ok(());
                    }
                    return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
                };
                let constraint = ObjectRef { object: found.id, part: Part::Constraint(place as Oid + 1) };
                return Box::pin(self.drop_objects(&[constraint], false)).await;
            }
            TypeChange::RenameConstraint { from, to } => {
                let checks = &mut domain_of(&mut changed)?.checks;
                if checks.iter().any(|check| check.name == to.name) {
                    let message =
                        format!("constraint \"{}\" for domain {} already exists", to.name, found.name);
                    return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
                }
                let Some(check) = checks.iter_mut().find(|check| check.name == from.name) else {
                    let message =
                        format!("constraint \"{}\" for domain {} does not exist", from.name, found.name);
                    return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
                };
                check.name.clone_from(&to.name);
            }
            TypeChange::RenameTo(to) => {
                self.lock_type_name(found.schema, &to.name).await?;
                changed.name = to.name.clone();
            }
            TypeChange::OwnerTo(role) => return self.set_owner(&found, role).await,
            TypeChange::SetSchema(schema) => return self.set_schema(&found, schema).await,
            TypeChange::Fields(changes) => return Box::pin(self.change_fields(changed, changes)).await,
            TypeChange::AddValue { label, if_not_exists, place } => {
                let labels = labels_of(&mut changed)?;
                if labels.named(label).is_some() && *if_not_exists {
                    let message = format!("enum label \"{label}\" already exists, skipping");
                    self.notice(SqlState::DUPLICATE_OBJECT, message);
                    return Ok(());
                }
                check_new(labels, label)?;
                let at = match place {
                    LabelPlace::Last => labels.iter().len(),
                    LabelPlace::Before(other) => position(labels, other)?,
                    LabelPlace::After(other) => position(labels, other)? + 1,
                };
                if !labels.insert(at, self.node.new_oid().await?, label) {
                    return Err(no_room(&found.name));
                }
            }
            TypeChange::RenameValue { from, to } => {
                let labels = labels_of(&mut changed)?;
                let id = labels.iter().nth(position(labels, from)?).expect("it was found").id;
                check_new(labels, to)?;
                labels.rename(id, to);
            }
        }
        self.put(changed).await?;
        Ok(())
    }

    /// DROP TYPE, or DROP DOMAIN.
    pub async fn drop_types(&mut self, drop: &Drop, domains: bool) -> Result<()> {
        let mut roots = Vec::new();
        for name in &drop.names {
            let found = match self.find_type(name) {
                Err(error) if drop.if_exists && error.state() == SqlState::INVALID_SCHEMA_NAME => {
                    self.notice(SqlState::SUCCESS, format!("{}, skipping", error.message()));
                    continue;
                }
                Err(error) if drop.if_exists && error.state() == SqlState::UNDEFINED_OBJECT => {
                    self.notice(SqlState::SUCCESS, format!("type \"{name}\" does not exist, skipping"));
                    continue;
                }
                found => found?,
            };
            if domains && found.domain().is_none() {
                return Err(not_a("domain", &found.name));
            }
            self.may_drop(&found)?;
            let Some(found) = self.lock(found.id).await? else { return Err(undefined(name)) };
            self.may_drop(&found)?;
            roots.push(ObjectRef::whole(found.id));
        }
        self.drop_objects(&roots, drop.cascade).await
    }

    /// Finds a user's type; fails as PostgreSQL does when there is none.
    pub(super) fn find_type(&self, name: &ObjectName) -> Result<Arc<TableDesc>> {
        self.may_look_in(name.schema.as_deref())?;
        let catalog = self.catalog();
        if let Some(found) = self.in_path(name, |schema| catalog.find_type(schema, &name.name).cloned()) {
            return Ok(found);
        }
        let builtin =
            type_by_name(&name.name).filter(|_| name.schema.as_deref().is_none_or(|s| s == "pg_catalog"));
        Err(match builtin {
            Some(kind) => {
                let name = crate::types::format_type(kind.into());
                let message =
                    format!("cannot drop type {name} because it is required by the database system");
                SqlError::new(SqlState::DEPENDENT_OBJECTS, message)
            }
            None => {
                let schema = name.schema.as_ref().filter(|schema| catalog.schema_named(schema).is_none());
                schema.map_or_else(|| undefined(name), |schema| no_schema(schema))
            }
        })
    }
}

fn labels_of(found: &mut TableDesc) -> Result<&mut Labels> {
    match &mut found.definition {
        Some(TypeDesc { form: TypeForm::Enum(labels), .. }) => Ok(labels),
        _ => Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, format!("{} is not an enum", found.name))),
    }
}

/// `multirange` where the name says `range`, or else behind it.
fn multirange_name(name: &str) -> String {
    match name.find("range") {
        Some(place) => format!("{}multi{}", &name[..place], &name[place..]),
        None => format!("{name}_multirange"),
    }
}

fn check_label(label: &str) -> Result<()> {
    if label.len() > MAX_LABEL {
        return Err(SqlError::new(SqlState::INVALID_NAME, format!("invalid enum label \"{label}\""))
            .detail(format!("Labels must be {MAX_LABEL} bytes or less.")));
    }
    Ok(())
}

/// Whether a label may join others.
fn check_new(labels: &Labels, label: &str) -> Result<()> {
    check_label(label)?;
    match labels.named(label) {
        Some(_) => {
            Err(SqlError::new(SqlState::DUPLICATE_OBJECT, format!("enum label \"{label}\" already exists")))
        }
        None => Ok(()),
    }
}

fn position(labels: &Labels, name: &str) -> Result<usize> {
    labels.iter().position(|label| label.name == name).ok_or_else(|| {
        SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("\"{name}\" is not an existing enum label"))
    })
}

fn no_room(name: &str) -> SqlError {
    SqlError::new(
        SqlState::PROGRAM_LIMIT,
        format!("there is no room for another label at this place of {name}"),
    )
    .hint("Use another type with all labels in their order.")
}

fn undefined(name: &ObjectName) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("type \"{name}\" does not exist"))
}

pub(super) fn type_exists(name: &str) -> SqlError {
    SqlError::new(SqlState::DUPLICATE_OBJECT, format!("type \"{name}\" already exists"))
}
