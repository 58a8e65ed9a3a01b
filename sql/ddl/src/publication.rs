//! CREATE, ALTER and DROP PUBLICATION.

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::namespace::is_built_in;
use cairn_sql_catalog::descriptor::publication::{PublicationDesc, PublicationMember, PublishedActions};
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::rowenc::object_lock;
use cairn_sql_catalog::{DatabaseDesc, Descriptor, DescriptorKind, ObjectHeader, TableDesc, oids};
use cairn_sql_parser::ast::{Ident, PublicationChange, PublicationObject, PublicationStatement, RoleName};
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_types::text::parse_bool;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::LockStrength;

use crate::Ddl;

impl Ddl<'_> {
    /// Executes CREATE, ALTER, DROP or COMMENT ON PUBLICATION.
    #[boxed]
    pub async fn change_publications(&mut self, statement: &PublicationStatement) -> Result<()> {
        match statement {
            PublicationStatement::Create { name, all_tables, objects, options } => {
                self.create_publication(&name.name, *all_tables, objects, options).await
            }
            PublicationStatement::Alter { name, change } => self.alter_publication(&name.name, change).await,
            PublicationStatement::Drop { names, if_exists } => {
                for Ident { name, .. } in names {
                    if *if_exists && let Some(error) = self.catalog().publication(name).err() {
                        self.notice(SqlState::SUCCESS, format!("{}, skipping", error.message()));
                        continue;
                    }
                    self.drop_publication(name).await?;
                }
                Ok(())
            }
        }
    }

    /// Applies REASSIGN OWNED, or DROP OWNED if there is no `new_owner`, to the publications.
    pub(crate) async fn change_owned_publications(
        &mut self,
        owners: &[Oid],
        new_owner: Option<&RoleName>,
    ) -> Result<()> {
        let catalog = self.catalog();
        for publication in catalog.publications().filter(|publication| owners.contains(&publication.owner)) {
            let name = &publication.name;
            match new_owner {
                Some(to) => self.alter_publication(name, &PublicationChange::OwnerTo(to.clone())).await?,
                None => self.drop_publication(name).await?,
            }
        }
        Ok(())
    }

    async fn create_publication(
        &mut self,
        name: &str,
        all_tables: bool,
        objects: &[PublicationObject],
        options: &[(String, String)],
    ) -> Result<()> {
        self.check_privilege(self.database, Privileges::CREATE)?;
        if all_tables {
            self.acting.require_superuser("must be superuser to create FOR ALL TABLES publication")?;
        } else if names_schema(objects) {
            self.acting.require_superuser("must be superuser to create FOR TABLES IN SCHEMA publication")?;
        }
        self.claim_publication_name(name).await?;
        let id = self.node.new_oid().await?;
        let mut publication = PublicationDesc {
            header: ObjectHeader::new(DescriptorKind::Publication, id, self.database, name),
            all_tables,
            actions: PublishedActions { insert: true, update: true, delete: true, truncate: true },
            via_root: false,
            members: Vec::new(),
        };
        set_options(&mut publication, options)?;
        self.add_members(&mut publication, objects).await?;
        self.changes.extends_publication = true;
        self.put_object(publication).await
    }

    async fn alter_publication(&mut self, name: &str, change: &PublicationChange) -> Result<()> {
        use PublicationChange::{Add, Comment, Drop, OwnerTo, RenameTo, Set, SetOptions};
        let mut changed = self.lock_owned_publication(name).await?;
        let publication = &mut changed;
        match change {
            Add(objects) | Set(objects) | Drop(objects) if publication.all_tables => {
                let kind = if names_schema(objects) { "Schemas" } else { "Tables" };
                let message = format!("publication \"{name}\" is defined as FOR ALL TABLES");
                return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).detail(format!(
                    "{kind} cannot be added to or dropped from FOR ALL TABLES publications."
                )));
            }
            Add(objects) | Set(objects) => {
                if names_schema(objects) {
                    self.acting.require_superuser("must be superuser to add or set schemas")?;
                }
                if matches!(change, Set(_)) {
                    publication.members.clear();
                }
                self.add_members(publication, objects).await?;
                self.changes.extends_publication = true;
            }
            Drop(objects) => objects.iter().try_for_each(|object| self.drop_member(publication, object))?,
            SetOptions(options) => {
                set_options(publication, options)?;
                self.check_members(publication)?;
            }
            OwnerTo(role) => publication.owner = self.new_publication_owner(publication, role)?,
            RenameTo(to) => {
                self.claim_publication_name(&to.name).await?;
                publication.name.clone_from(&to.name);
            }
            Comment(text) => {
                publication.comments = text.iter().map(|text| (Part::Whole, text.clone())).collect()
            }
        }
        self.put_object(changed).await
    }

    /// Adds the new members of publications to the log scope of the database. The commit calls this,
    /// so that a role that does not own the database cannot keep it locked.
    #[boxed]
    pub async fn write_log_scope(&mut self) -> Result<()> {
        if self.changes.extends_publication {
            self.extend_log_scope().await?;
            self.changes.extends_publication = false;
        }
        Ok(())
    }

    async fn extend_log_scope(&mut self) -> Result<()> {
        // The first slot takes the same lock before it computes the scope.
        self.txn.lock(&object_lock(self.database), LockStrength::ShareUpdateExclusive).await?;
        self.node.refresh_catalog_for(self.txn).await?;
        let Some(database) = self.catalog().database_by_id(self.database).cloned() else { return Ok(()) };
        let log_scope = self
            .catalog()
            .publications()
            .fold(database.log_scope.clone(), |scope, publication| scope.with(publication));
        if log_scope == database.log_scope {
            return Ok(());
        }
        if database.changed_at > self.txn.read_ts().await? {
            self.txn.refresh_to(database.changed_at).await?;
        }
        self.put_object(DatabaseDesc { log_scope, ..DatabaseDesc::clone(&database) }).await
    }

    async fn drop_publication(&mut self, name: &str) -> Result<()> {
        let publication = self.lock_owned_publication(name).await?;
        self.remove(&publication).await
    }

    async fn lock_owned_publication(&mut self, name: &str) -> Result<PublicationDesc> {
        loop {
            let id = self.catalog().publication(name)?.id;
            // It may be dropped or renamed during the wait.
            let locked = self.lock_owned_as(id, Descriptor::as_publication).await?;
            if let Some(publication) = locked.filter(|publication| publication.name == name) {
                return Ok(PublicationDesc::clone(&publication));
            }
        }
    }

    async fn claim_publication_name(&mut self, name: &str) -> Result<()> {
        // The prefix keeps the lock apart from those on the names of schemas.
        self.lock_name(self.database, &format!("\0publication {name}")).await?;
        match self.catalog().publication(name) {
            Ok(_) => Err(duplicate(format!("publication \"{name}\" already exists"))),
            Err(_) => Ok(()),
        }
    }

    fn new_publication_owner(&self, publication: &PublicationDesc, role: &RoleName) -> Result<Oid> {
        let (role, catalog) = (self.resolve_role(role)?, self.catalog());
        if self.acting.current.is_superuser || role.id == publication.owner {
            return Ok(role.id);
        }
        catalog.check_can_set_role(self.acting.current.id, role.id)?;
        let mut required = RequiredPrivileges::default();
        required.add(0, self.database, Privileges::CREATE);
        required.check(&catalog, role.id)?;
        if !role.is_superuser && (publication.all_tables || self.has_schema_member(publication)) {
            let kind = if publication.all_tables { "ALL TABLES" } else { "TABLES IN SCHEMA" };
            let message =
                format!("permission denied to change owner of publication \"{}\"", publication.name);
            return Err(permission_denied(message)
                .hint(format!("The owner of a FOR {kind} publication must be a superuser.")));
        }
        Ok(role.id)
    }

    fn has_schema_member(&self, publication: &PublicationDesc) -> bool {
        let catalog = self.catalog();
        publication.members.iter().any(|member| catalog.table(member.object).is_none())
    }

    async fn add_members(
        &mut self,
        publication: &mut PublicationDesc,
        objects: &[PublicationObject],
    ) -> Result<()> {
        let existing = publication.members.len();
        for object in objects {
            for id in self.resolve_members(object)? {
                let Some(locked) = self.lock_owned_object(id).await? else { continue };
                let (mut member, name) = (self.bind_member(&locked, object)?, &locked.name);
                let Some(position) = publication.members.iter().position(|other| other.object == id) else {
                    member.id = self.node.new_oid().await?;
                    publication.members.push(member);
                    continue;
                };
                let other = &publication.members[position];
                let message = if position < existing {
                    let kind = if locked.kind == DescriptorKind::Schema { "schema" } else { "relation" };
                    format!("{kind} \"{name}\" is already member of publication \"{}\"", publication.name)
                } else if member.filter.is_some() || other.filter.is_some() {
                    format!("conflicting or redundant WHERE clauses for table \"{name}\"")
                } else if !member.columns.is_empty() || !other.columns.is_empty() {
                    format!("conflicting or redundant column lists for table \"{name}\"")
                } else {
                    continue;
                };
                return Err(duplicate(message));
            }
        }
        self.check_members(publication)
    }

    fn drop_member(&self, publication: &mut PublicationDesc, object: &PublicationObject) -> Result<()> {
        if let PublicationObject::Table { columns, filter, .. } = object {
            if !columns.is_empty() {
                return Err(syntax_error("column list must not be specified in ALTER PUBLICATION ... DROP"));
            } else if filter.is_some() {
                return Err(syntax_error(
                    "cannot use a WHERE clause when removing a table from a publication",
                ));
            }
        }
        let catalog = self.catalog();
        for id in self.resolve_members(object)? {
            if publication.member(id).is_none() {
                let subject = match catalog.table(id) {
                    Some(table) => format!("relation \"{}\" is", table.name),
                    None => format!("tables from schema \"{}\" are", catalog.schema_name(id)),
                };
                let message = format!("{subject} not part of the publication");
                return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
            }
            publication.members.retain(|member| member.object != id);
        }
        Ok(())
    }

    /// Returns the OID of a schema, or those of a table and its inheritance children.
    fn resolve_members(&self, object: &PublicationObject) -> Result<Vec<Oid>> {
        let schema = match object {
            PublicationObject::Table { name, .. } => {
                self.check_schema_usage(name.schema.as_deref())?;
                let table = self.find(name).ok_or_else(|| self.undefined_relation(name))?;
                let mut ids = vec![table.id];
                if !name.only && !table.is_partitioned() {
                    ids.extend(self.catalog().descendants(table.id));
                }
                return Ok(ids);
            }
            PublicationObject::Schema(Some(name)) => self.resolve_target_schema(&name.name)?,
            PublicationObject::Schema(None) => {
                self.catalog_view().path().find(|schema| *schema != oids::TEMPORARY).ok_or_else(|| {
                    SqlError::new(
                        SqlState::INVALID_SCHEMA_NAME,
                        "no schema has been selected for CURRENT_SCHEMA",
                    )
                })?
            }
        };
        match is_built_in(schema) {
            true => Err(cannot_add("schema", self.catalog().schema_name(schema), "system schema")),
            false => Ok(vec![schema]),
        }
    }

    /// Returns the member for a locked table or schema, without its OID.
    fn bind_member(&self, locked: &Descriptor, object: &PublicationObject) -> Result<PublicationMember> {
        let mut member = PublicationMember { object: locked.id, ..PublicationMember::default() };
        let (Some(table), PublicationObject::Table { columns, filter, .. }) = (locked.as_table(), object)
        else {
            return Ok(member);
        };
        if !table.is_publishable() {
            let kind = match table.kind {
                DescriptorKind::Table if table.is_temporary() => "temporary table",
                DescriptorKind::Table => "unlogged table",
                kind => kind.noun(),
            };
            return Err(cannot_add("relation", &table.name, kind));
        }
        member.columns = resolve_column_list(table, columns)?;
        if let Some(filter) = filter {
            member.filter = Some(self.bind(|binder| binder.bind_new_row_filter(table, filter))?);
        }
        Ok(member)
    }

    /// Rejects row filters and column lists that the publication would ignore.
    fn check_members(&self, publication: &PublicationDesc) -> Result<()> {
        const UNLESS_VIA_ROOT: &str = "for partitioned tables when publish_via_partition_root is false.";
        let (catalog, has_schema) = (self.catalog(), self.has_schema_member(publication));
        for member in &publication.members {
            let Some(table) = catalog.table(member.object) else { continue };
            let (name, is_ignored) = (&table.name, table.is_partitioned() && !publication.via_root);
            if is_ignored && member.filter.is_some() {
                return Err(invalid(format!("cannot use publication WHERE clause for relation \"{name}\"")).detail(
                    "WHERE clause cannot be used for a partitioned table when publish_via_partition_root is false.",
                ));
            }
            if (is_ignored || has_schema) && !member.columns.is_empty() {
                let (schema, publication) = (catalog.schema_name(table.schema), &publication.name);
                let message = format!(
                    "cannot use column list for relation \"{schema}.{name}\" in publication \"{publication}\""
                );
                let case = if has_schema {
                    "in publications containing FOR TABLES IN SCHEMA elements."
                } else {
                    UNLESS_VIA_ROOT
                };
                return Err(invalid(message).detail(format!("Column lists cannot be specified {case}")));
            }
        }
        Ok(())
    }
}

fn names_schema(objects: &[PublicationObject]) -> bool {
    objects.iter().any(|object| matches!(object, PublicationObject::Schema(_)))
}

fn resolve_column_list(table: &TableDesc, names: &[Ident]) -> Result<Vec<i16>> {
    let mut attnums = Vec::new();
    for Ident { name, .. } in names {
        let Some(column) = table.columns.iter().find(|column| !column.hidden && column.name == *name) else {
            let message = format!("column \"{name}\" of relation \"{}\" does not exist", table.name);
            return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message));
        };
        if column.is_virtual() {
            let message =
                format!("cannot use virtual generated column \"{name}\" in publication column list");
            return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message));
        }
        if column.generated.is_some() {
            return Err(SqlError::unsupported("publishing generated columns"));
        }
        if attnums.contains(&column.attnum) {
            return Err(duplicate(format!("duplicate column \"{name}\" in publication column list")));
        }
        attnums.push(column.attnum);
    }
    attnums.sort_unstable();
    Ok(attnums)
}

fn set_options(publication: &mut PublicationDesc, options: &[(String, String)]) -> Result<()> {
    for (position, (name, value)) in options.iter().enumerate() {
        if options[..position].iter().any(|(other, _)| other == name) {
            return Err(syntax_error("conflicting or redundant options"));
        }
        match name.as_str() {
            "publish" => publication.actions = parse_actions(value)?,
            "publish_via_partition_root" => {
                publication.via_root = parse_bool(value)
                    .ok_or_else(|| syntax_error(format!("{name} requires a Boolean value")))?;
            }
            "publish_generated_columns" if value == "none" => {}
            "publish_generated_columns" => return Err(SqlError::unsupported("publishing generated columns")),
            _ => return Err(syntax_error(format!("unrecognized publication parameter: \"{name}\""))),
        }
    }
    Ok(())
}

fn parse_actions(list: &str) -> Result<PublishedActions> {
    let mut actions = PublishedActions::default();
    for word in list.trim().to_lowercase().split_terminator(',').map(str::trim) {
        match word {
            "insert" => actions.insert = true,
            "update" => actions.update = true,
            "delete" => actions.delete = true,
            "truncate" => actions.truncate = true,
            _ => {
                return Err(syntax_error(format!(
                    "unrecognized value for publication option \"publish\": \"{word}\""
                )));
            }
        }
    }
    Ok(actions)
}

fn cannot_add(class: &str, name: &str, kind: &str) -> SqlError {
    invalid(format!("cannot add {class} \"{name}\" to publication"))
        .detail(format!("This operation is not supported for {kind}s."))
}

fn invalid(message: String) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
}

fn duplicate(message: String) -> SqlError {
    SqlError::new(SqlState::DUPLICATE_OBJECT, message)
}

fn syntax_error(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, message.into())
}
