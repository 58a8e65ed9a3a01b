//! The member objects of extensions.

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::descriptor::extension::ExtensionMembership;
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::{Descriptor, DescriptorKind, ExtensionDesc, ObjectHeader};
use cairn_sql_parser::ast::{CommentTarget, ExtensionMember, Ident};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;

impl Ddl<'_> {
    /// Makes a new object a member of the extension whose script is running, if there is one, and
    /// records the privileges that the script gives its members.
    pub(crate) fn record_membership(&self, object: &mut Descriptor) -> Result<()> {
        if self.extension.is_none() && object.membership.is_none() {
            return Ok(());
        }
        let catalog = self.catalog();
        let Some(old) = catalog.get(object.id) else {
            let extension = self.extension.filter(|_| can_be_member(object));
            object.header_mut().membership =
                extension.map(|extension| Box::new(ExtensionMembership { extension, ..Default::default() }));
            return Ok(());
        };
        if object.event_triggers().len() > old.event_triggers().len() {
            return Err(SqlError::unsupported("an event trigger in an extension"));
        }
        if self.extension.is_some()
            && matches!(self.command, "GRANT" | "REVOKE")
            && let ObjectHeader { grants, membership: Some(membership), .. } = object.header_mut()
        {
            let changed = grants.iter().filter(|(part, acl)| old.grants.get(*part) != Some(*acl));
            membership.initial_grants.extend(changed.map(|(part, acl)| (*part, acl.clone())));
            membership.initial_grants.retain(|part, _| grants.contains_key(part));
        }
        Ok(())
    }

    /// Fails with 55000 if a script applies OR REPLACE to an object that is not a member. Its owner
    /// would otherwise control a part of the extension.
    pub(crate) fn check_may_replace(&self, object: &ObjectHeader) -> Result<()> {
        self.check_own_member(
            object.id,
            "An extension is not allowed to replace an object that it does not own.",
        )
    }

    /// Like [`Ddl::check_may_replace`], for the object that IF NOT EXISTS has found.
    pub(crate) fn check_may_reuse(&self, object: Option<Oid>) -> Result<()> {
        let detail = "An extension may only use CREATE ... IF NOT EXISTS to skip object creation if the \
                      conflicting object is one that it already owns.";
        self.check_own_member(object.unwrap_or(0), detail)
    }

    fn check_own_member(&self, object: Oid, detail: &str) -> Result<()> {
        let catalog = self.catalog();
        match self.extension.and_then(|id| catalog.get(id)) {
            Some(extension) if catalog.get(object).and_then(|found| found.member_of()) != self.extension => {
                Err(self.membership_error(object, "is not", extension).detail(detail))
            }
            _ => Ok(()),
        }
    }

    /// Fails with 2BP01 if DROP names a member without its extension, outside that one's script.
    pub(crate) fn check_no_members(&self, roots: &[ObjectRef]) -> Result<()> {
        let catalog = self.catalog();
        for root in roots.iter().filter(|root| root.part == Part::Whole) {
            if let Some(extension) =
                catalog.get(root.object).and_then(|found| catalog.get(found.member_of()?))
                && self.extension != Some(extension.id)
                && !roots.contains(&ObjectRef::whole(extension.id))
            {
                return Err(self.required_by_extension(root.object, extension, "drop"));
            }
        }
        Ok(())
    }

    pub(super) fn required_by_extension(
        &self,
        member: Oid,
        extension: &ObjectHeader,
        verb: &str,
    ) -> SqlError {
        let name = self.catalog_view().describe(&ObjectRef::whole(member));
        let message = format!("cannot {verb} {name} because extension {} requires it", extension.name);
        SqlError::new(SqlState::DEPENDENT_OBJECTS, message)
            .hint(format!("You can drop extension {} instead.", extension.name))
    }

    fn membership_error(&self, object: Oid, verb: &str, extension: &ObjectHeader) -> SqlError {
        let name = self.catalog_view().describe(&ObjectRef::whole(object));
        let message = format!("{name} {verb} a member of extension \"{}\"", extension.name);
        SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
    }

    /// Executes ALTER EXTENSION … ADD or DROP.
    #[boxed]
    pub(super) async fn change_extension_member(
        &mut self,
        extension: &ExtensionDesc,
        member: &ExtensionMember,
        is_added: bool,
    ) -> Result<()> {
        self.lock_referenced(extension.id).await?;
        let target = match member {
            ExtensionMember::Routine(routine) => self.granted_routines(routine)?.pop().map(ObjectRef::whole),
            ExtensionMember::Other(CommentTarget::Role(_)) => None,
            ExtensionMember::Other(other) => Some(self.comment_target(other)?),
        };
        let target = target.filter(|target| {
            target.part == Part::Whole && self.catalog().get(target.object).is_some_and(can_be_member)
        });
        let Some(ObjectRef { object: id, .. }) = target else {
            let message = "cannot add an object of this type to an extension";
            return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
        };
        let Some(mut object) = self.lock_owned_object(id).await? else {
            return Err(SqlError::new(
                SqlState::UNDEFINED_OBJECT,
                format!("object with OID {id} does not exist"),
            ));
        };
        let catalog = self.catalog();
        let membership = match (is_added, object.member_of().and_then(|id| catalog.get(id))) {
            (true, Some(other)) => return Err(self.membership_error(id, "is already", other)),
            (true, None) if id == extension.schema => {
                let message = format!(
                    "cannot add schema \"{}\" to extension \"{}\" because the schema contains the extension",
                    object.name, extension.name
                );
                return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
            }
            (true, None) => {
                let initial_grants = object.grants.clone();
                Some(Box::new(ExtensionMembership {
                    extension: extension.id,
                    initial_grants,
                    dump_condition: None,
                }))
            }
            (false, Some(own)) if own.id == extension.id => None,
            (false, _) => return Err(self.membership_error(id, "is not", extension)),
        };
        object.header_mut().membership = membership;
        self.put_object(object).await
    }

    /// Executes ALTER EXTENSION … SET SCHEMA.
    #[boxed]
    pub(super) async fn move_extension(&mut self, found: &ExtensionDesc, to: &Ident) -> Result<()> {
        let schema = self.resolve_target_schema(&to.name)?;
        self.check_privilege(schema, Privileges::CREATE)?;
        let mut found = ExtensionDesc::clone(&*self.lock_extension(found).await?);
        if schema == self.catalog().extension_schema(&found) {
            return Ok(());
        }
        for id in self.members_to_move(&found, schema)? {
            let Some(mut member) = self.lock_owned_object(id).await? else { continue };
            match &member {
                Descriptor::Relation(_) | Descriptor::Type(_) => {
                    self.set_schema(&member, to).await?;
                    continue;
                }
                Descriptor::Routine(routine) => {
                    self.claim_routine_name(schema, &routine.name, &routine.definition.signature()).await?;
                }
                Descriptor::Operator(operator) => {
                    self.claim_operator_name(schema, &operator.name, &operator.definition.operands()).await?;
                }
                _ => {
                    self.lock_name(schema, &member.name).await?;
                    let is_namesake =
                        |other: &Descriptor| other.kind == member.kind && other.name == member.name;
                    if self.catalog().objects_with(ObjectKey::Container(schema)).any(is_namesake) {
                        let (kind, name) = (member.kind_noun(), &member.name);
                        let message = format!("{kind} \"{name}\" already exists in schema \"{}\"", to.name);
                        return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
                    }
                }
            }
            member.header_mut().schema = schema;
            self.put_object(member).await?;
        }
        found.schema = schema;
        self.put_object(found).await
    }

    /// Checks that an extension can move to `schema`, and returns the members that must be moved.
    fn members_to_move(&self, extension: &ExtensionDesc, schema: Oid) -> Result<Vec<Oid>> {
        let (catalog, name) = (self.catalog(), &extension.name);
        let refusal = |message: String| SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message);
        let not_relocatable = || refusal(format!("extension \"{name}\" does not support SET SCHEMA"));
        if let Some(own) = catalog.get(schema).filter(|found| found.member_of() == Some(extension.id)) {
            let message = format!(
                "cannot move extension \"{name}\" into schema \"{}\" because the extension contains the schema",
                own.name
            );
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        if !extension.is_relocatable() {
            return Err(not_relocatable());
        }
        self.check_extension_schema(schema)?;
        for other in catalog.extensions() {
            if other.installed.as_ref().is_some_and(|version| version.no_relocate.contains(name)) {
                let message =
                    format!("cannot SET SCHEMA of extension \"{name}\" because other extensions prevent it");
                let detail =
                    format!("Extension \"{}\" requests no relocation of extension \"{name}\".", other.name);
                return Err(refusal(message).detail(detail));
            }
        }
        let mut members = Vec::from_iter(catalog.extension_domain(name).map(|domain| domain.id));
        for member in catalog.extension_members(extension.id).filter(|member| member.schema != self.database)
        {
            if member.schema != extension.schema {
                let member = self.catalog_view().describe(&ObjectRef::whole(member.id));
                let schema = catalog.schema_name(extension.schema);
                return Err(not_relocatable()
                    .detail(format!("{member} is not in the extension's schema \"{schema}\"")));
            }
            // An owned sequence moves with its table.
            if member.as_table().and_then(|table| table.sequence.as_ref()?.owned_by).is_none() {
                members.push(member.id);
            }
        }
        Ok(members)
    }
}

fn can_be_member(object: &Descriptor) -> bool {
    use DescriptorKind::{Extension, Publication, RoleSettings};

    !(object.is_temporary()
        || object.kind.is_shared()
        || matches!(object.kind, Extension | Publication | RoleSettings))
}
