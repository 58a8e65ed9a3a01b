//! CREATE, ALTER and DROP for types and domains. `domain.rs` and `composite.rs` handle the changes
//! that affect stored values.

pub(crate) mod composite;
pub(crate) mod domain;

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::{Descriptor, DescriptorKind, ObjectHeader, TypeDesc, TypeForm};
use cairn_sql_parser::ast::{
    AlterType, CreateType, Drop, Ident, LabelPosition, ObjectName, TypeChange, TypeDefinition,
};
use cairn_sql_types::{
    Domain, EnumLabels, Field, Oid, Repr, Result, SqlError, SqlState, TypeKind, type_by_name,
};

use self::domain::domain_of;
use crate::schema::undefined_schema;
use crate::{Ddl, wrong_object_type};

/// Maximum length of an enum label in bytes.
const MAX_LABEL: usize = 63;

impl Ddl<'_> {
    /// Executes CREATE TYPE. `fields` holds the fields of a composite type, or the subtype of a
    /// range type.
    #[boxed]
    pub async fn create_type(&mut self, new: &CreateType, fields: &[Field]) -> Result<()> {
        let schema = self.creation_schema(&new.name)?;
        self.lock_type_name(schema, &new.name.name).await?;
        let id = self.node.new_oid().await?;
        let form = match &new.definition {
            TypeDefinition::Enum(labels) => {
                if !self.is_subtransaction {
                    self.changes.new_enums.insert(id);
                }
                TypeForm::Enum(self.new_labels(id, &new.name.name, labels).await?)
            }
            TypeDefinition::Composite(_) => TypeForm::Composite(fields.to_vec()),
            TypeDefinition::Range { multirange, .. } => {
                let (multirange_schema, multirange_type_name) = match multirange {
                    Some(name) => (self.creation_schema(name)?, name.name.clone()),
                    None => (schema, multirange_name(&new.name.name)),
                };
                let (range_name, multirange_type_name) =
                    ((schema, new.name.name.as_str()), (multirange_schema, multirange_type_name.as_str()));
                return self.create_range(id, range_name, multirange_type_name, fields[0].ty.kind).await;
            }
        };
        let array = self.node.new_oid().await?;
        self.put_type(id, schema, &new.name.name, array, form).await
    }

    /// Creates a range type and its multirange type.
    async fn create_range(
        &mut self,
        id: Oid,
        (schema, name): (Oid, &str),
        (multirange_schema, multirange_type_name): (Oid, &str),
        subtype: TypeKind,
    ) -> Result<()> {
        if type_by_name(multirange_type_name).is_some() {
            return Err(type_exists(multirange_type_name));
        }
        self.lock_type_name(multirange_schema, multirange_type_name).await.map_err(|error| match error.state() {
            SqlState::DUPLICATE_OBJECT => error
                .detail(format!("Failed while creating a multirange type for type \"{name}\"."))
                .hint("You can manually specify a multirange type name using the \"multirange_type_name\" attribute."),
            _ => error,
        })?;
        let (array, multirange_id) = (self.node.new_oid().await?, self.node.new_oid().await?);
        let multirange_array = self.node.new_oid().await?;
        let range = TypeKind::scalar(id, array, Repr::Range);
        let multirange = TypeKind::scalar(multirange_id, multirange_array, Repr::Multirange);
        self.put_type(id, schema, name, array, TypeForm::Range { subtype, multirange }).await?;
        let form = TypeForm::Multirange(range);
        self.put_type(multirange_id, multirange_schema, multirange_type_name, multirange_array, form).await
    }

    /// Executes CREATE DOMAIN.
    #[boxed]
    pub async fn create_domain(&mut self, name: &ObjectName, domain: &Domain) -> Result<()> {
        let schema = self.creation_schema(name)?;
        self.lock_type_name(schema, &name.name).await?;
        let id = self.node.new_oid().await?;
        let array = self.node.new_oid().await?;
        self.put_type(id, schema, &name.name, array, TypeForm::Domain(domain.clone())).await
    }

    async fn put_type(&mut self, id: Oid, schema: Oid, name: &str, array: Oid, form: TypeForm) -> Result<()> {
        let desc =
            TypeDesc { header: ObjectHeader::new(DescriptorKind::Type, id, schema, name), array, form };
        desc.register_range_type();
        self.put_object(desc).await
    }

    async fn new_labels(&mut self, id: Oid, name: &str, new: &[String]) -> Result<EnumLabels> {
        let mut labels = EnumLabels::default();
        for (i, label) in new.iter().enumerate() {
            check_label(label)?;
            if labels.by_name(label).is_some() {
                return Err(SqlError::new(
                    SqlState::UNIQUE_VIOLATION,
                    "duplicate key value violates unique constraint \"pg_enum_typid_label_index\"",
                )
                .detail(format!("Key (enumtypid, enumlabel)=({id}, {label}) already exists.")));
            }
            if !labels.insert(i, self.node.new_oid().await?, label) {
                return Err(no_label_position(name));
            }
        }
        Ok(labels)
    }

    /// Locks a name for a type. Fails if a type, table or view has it.
    async fn lock_type_name(&mut self, schema: Oid, name: &str) -> Result<()> {
        self.lock_name(schema, name).await?;
        let catalog = self.catalog();
        let table = catalog.find(schema, name).filter(|found| found.has_rows() || found.is_view());
        if table.is_some() || catalog.find_type(schema, name).is_some() {
            return Err(type_exists(name));
        }
        Ok(())
    }

    /// Executes ALTER TYPE or ALTER DOMAIN.
    #[boxed]
    pub async fn alter_type(&mut self, alter: &AlterType) -> Result<()> {
        let found = self.find_type(&alter.name).map_err(|error| match error.state() {
            SqlState::DEPENDENT_OBJECTS => SqlError::unsupported("ALTER TYPE of a built-in type"),
            _ => error,
        })?;
        if alter.is_domain && found.domain().is_none() {
            return Err(wrong_object_type("domain", &found.name));
        }
        let Some(found) = self.lock_owned_as(found.id, Descriptor::as_type).await? else {
            return Err(undefined(&alter.name));
        };
        if !matches!(alter.change, TypeChange::OwnerTo(_)) {
            self.check_not_in_extension(&found, "alter")?;
        }
        let mut changed = (*found).clone();
        match &alter.change {
            TypeChange::SetDefault(default) => {
                let domain = domain_of(&mut changed)?;
                domain.default = match default {
                    Some(default) => {
                        let (name, base) = (Ident { name: found.name.clone(), position: 0 }, domain.base);
                        self.bind(|binder| binder.define_default(&name, base, default))?
                    }
                    None => None,
                };
            }
            TypeChange::DropNotNull => {
                domain_of(&mut changed)?.not_null = None;
                changed.comments.remove(&Part::Constraint(cairn_sql_types::domain::NOT_NULL_NUMBER));
            }
            TypeChange::SetNotNull(name) => return self.set_domain_not_null(changed, name.as_ref()).await,
            TypeChange::AddConstraint { name, condition, validated } => {
                let added = self.add_domain_check(changed, name.as_ref(), condition, *validated);
                return Box::pin(added).await;
            }
            TypeChange::ValidateConstraint(name) => {
                return self.validate_domain_check(changed, &name.name).await;
            }
            TypeChange::DropConstraint { name, if_exists } => {
                domain_of(&mut changed)?;
                let Some(number) = found.find_constraint(&name.name) else {
                    let message =
                        format!("constraint \"{}\" of domain \"{}\" does not exist", name.name, found.name);
                    if *if_exists {
                        self.notice(SqlState::SUCCESS, format!("{message}, skipping"));
                        return Ok(());
                    }
                    return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
                };
                let constraint = ObjectRef { object: found.id, part: Part::Constraint(number) };
                return self.drop_objects(&[constraint], false).await;
            }
            TypeChange::RenameConstraint { from, to } => {
                let domain = domain_of(&mut changed)?;
                if domain.has_constraint(&to.name) {
                    let message =
                        format!("constraint \"{}\" for domain {} already exists", to.name, found.name);
                    return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
                }
                let mut names =
                    domain.checks.iter_mut().map(|check| &mut check.name).chain(&mut domain.not_null);
                let Some(name) = names.find(|name| **name == from.name) else {
                    let message =
                        format!("constraint \"{}\" for domain {} does not exist", from.name, found.name);
                    return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
                };
                name.clone_from(&to.name);
            }
            TypeChange::RenameTo(to) => {
                self.lock_type_name(found.schema, &to.name).await?;
                changed.name = to.name.clone();
            }
            TypeChange::OwnerTo(role) => return self.set_owner(&found, role).await,
            TypeChange::SetSchema(schema) => return self.set_schema(&found, schema).await,
            TypeChange::Fields(changes) => return self.change_fields(changed, changes).await,
            TypeChange::AddValue { label, if_not_exists, position: place } => {
                let labels = labels_of(&mut changed)?;
                if labels.by_name(label).is_some() && *if_not_exists {
                    let message = format!("enum label \"{label}\" already exists, skipping");
                    self.notice(SqlState::DUPLICATE_OBJECT, message);
                    return Ok(());
                }
                check_new_label(labels, label)?;
                let index = match place {
                    LabelPosition::Last => labels.iter().len(),
                    LabelPosition::Before(other) => position(labels, other)?,
                    LabelPosition::After(other) => position(labels, other)? + 1,
                };
                if !labels.insert(index, self.node.new_oid().await?, label) {
                    return Err(no_label_position(&found.name));
                }
                // As in PostgreSQL, a label is usable at once if it rolls back only with its type.
                if self.is_subtransaction || !self.changes.new_enums.contains(&found.id) {
                    labels.mark_uncommitted(index);
                }
            }
            TypeChange::RenameValue { from, to } => {
                let labels = labels_of(&mut changed)?;
                let id =
                    labels.iter().nth(position(labels, from)?).expect("the label's position is valid").id;
                check_new_label(labels, to)?;
                labels.rename(id, to);
            }
        }
        self.put_object(changed).await
    }

    /// Executes DROP TYPE or DROP DOMAIN.
    #[boxed]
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
                return Err(wrong_object_type("domain", &found.name));
            }
            self.check_drop_privilege(&found)?;
            self.check_not_in_extension(&found, "drop")?;
            let Some(found) = self.lock_object(found.id).await? else { return Err(undefined(name)) };
            self.check_drop_privilege(&found)?;
            roots.push(ObjectRef::whole(found.id));
        }
        self.drop_objects(&roots, drop.cascade).await
    }

    /// Finds a user-defined type. Fails with PostgreSQL's error if there is none.
    pub(crate) fn find_type(&self, name: &ObjectName) -> Result<Arc<TypeDesc>> {
        self.check_schema_usage(name.schema.as_deref())?;
        let catalog = self.catalog();
        if let Some(found) = self.in_path(name, |schema| catalog.find_type(schema, &name.name).cloned()) {
            return Ok(found);
        }
        let builtin =
            type_by_name(&name.name).filter(|_| name.schema.as_deref().is_none_or(|s| s == "pg_catalog"));
        Err(match builtin {
            Some(kind) => {
                let name = cairn_sql_types::format_type(kind.into());
                let message =
                    format!("cannot drop type {name} because it is required by the database system");
                SqlError::new(SqlState::DEPENDENT_OBJECTS, message)
            }
            None => {
                let schema = name.schema.as_ref().filter(|schema| catalog.schema_named(schema).is_none());
                schema.map_or_else(|| undefined(name), |schema| undefined_schema(schema))
            }
        })
    }
}

/// Returns a descriptor as it is after its commit, which makes new enum labels usable.
pub(crate) fn with_committed_labels(object: &Descriptor) -> Descriptor {
    let mut object = object.clone();
    if let Descriptor::Type(ty) = &mut object
        && let TypeForm::Enum(labels) = &mut Arc::make_mut(ty).form
    {
        labels.mark_committed();
    }
    object
}

fn labels_of(found: &mut TypeDesc) -> Result<&mut EnumLabels> {
    match &mut found.form {
        TypeForm::Enum(labels) => Ok(labels),
        _ => Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, format!("{} is not an enum", found.header.name))),
    }
}

/// Returns the default multirange name: `range` in the name becomes `multirange`, or else
/// `_multirange` is appended.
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

/// Checks that a new enum label is valid and not yet in use.
fn check_new_label(labels: &EnumLabels, label: &str) -> Result<()> {
    check_label(label)?;
    match labels.by_name(label) {
        Some(_) => {
            Err(SqlError::new(SqlState::DUPLICATE_OBJECT, format!("enum label \"{label}\" already exists")))
        }
        None => Ok(()),
    }
}

fn position(labels: &EnumLabels, name: &str) -> Result<usize> {
    labels.iter().position(|label| label.name == name).ok_or_else(|| {
        SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("\"{name}\" is not an existing enum label"))
    })
}

fn no_label_position(name: &str) -> SqlError {
    SqlError::new(
        SqlState::PROGRAM_LIMIT,
        format!("no sort position is left for a new label at this point in enum {name}"),
    )
    .hint("Create a new type that lists all labels in the required order.")
}

fn undefined(name: &ObjectName) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("type \"{name}\" does not exist"))
}

pub(crate) fn type_exists(name: &str) -> SqlError {
    SqlError::new(SqlState::DUPLICATE_OBJECT, format!("type \"{name}\" already exists"))
}
