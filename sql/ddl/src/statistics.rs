//! CREATE, ALTER and DROP STATISTICS.

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::descriptor::statistics::{MAX_STATISTICS_COLUMNS, STATISTICS_KINDS};
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{StatisticsDesc, TableDesc, oids};
use cairn_sql_parser::ast::{CreateStatistics, Ident, ObjectName, StatisticsChange, StatisticsStatement};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::{Ddl, column_position};

const MAX_TARGET: u32 = 10_000;

impl Ddl<'_> {
    /// Executes CREATE, ALTER or DROP STATISTICS.
    #[boxed]
    pub async fn change_statistics(&mut self, statement: &StatisticsStatement) -> Result<()> {
        match statement {
            StatisticsStatement::Create(create) => self.create_statistics(create).await,
            StatisticsStatement::Alter { name, if_exists, change } => {
                let Some((table, position)) = self.lock_statistics(name, *if_exists).await? else {
                    return Ok(());
                };
                self.alter_statistics(table, position, change).await
            }
            StatisticsStatement::Drop { names, if_exists } => {
                let mut dropped = Vec::new();
                for name in names {
                    if let Some((table, position)) = self.lock_statistics(name, *if_exists).await? {
                        let part = Part::Statistics(table.statistics_objects[position].id);
                        dropped.push(ObjectRef { object: table.id, part });
                    }
                }
                self.drop_objects(&dropped, false).await
            }
        }
    }

    /// Finds a statistics object. Fails with 42704 if there is none, and with 42501 unless the
    /// current role owns its table.
    pub(crate) fn owned_statistics(&self, name: &ObjectName) -> Result<ObjectRef> {
        self.check_schema_usage(name.schema.as_deref())?;
        let view = self.catalog_view();
        let Some((table, object)) = view.find_statistics(name.schema.as_deref(), &name.name) else {
            let message = format!("statistics object \"{name}\" does not exist");
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
        };
        if !self.owns(table) {
            return Err(permission_denied(format!("must be owner of statistics object {name}")));
        }
        Ok(ObjectRef { object: table.id, part: Part::Statistics(object.id) })
    }

    /// Adds copies of the statistics objects of `source` to a new table, for LIKE.
    pub(crate) async fn copy_statistics(
        &mut self,
        source: &TableDesc,
        table: &mut TableDesc,
        with_comments: bool,
    ) -> Result<()> {
        for object in &source.statistics_objects {
            let name_of = |attnum: &i16| Some(source.columns[source.position_of(*attnum)?].name.clone());
            let names: Vec<String> = object.columns.iter().filter_map(name_of).collect();
            let columns = table
                .columns
                .iter()
                .filter(|c| !c.hidden && names.contains(&c.name))
                .map(|c| c.attnum)
                .collect();
            let name = loop {
                let name = cairn_sql_catalog::choose_name(&table.name, &names, "stat", |name| {
                    table.statistics_objects.iter().any(|other| other.name == name)
                        || self.catalog().find_statistics(table.schema, name).is_some()
                });
                if self.lock_statistics_name(table.schema, &name).await? {
                    break name;
                }
            };
            let (id, schema, kinds) = (self.node.new_oid().await?, table.schema, object.kinds.clone());
            table.statistics_objects.push(StatisticsDesc { id, schema, name, columns, kinds, target: None });
            if let Some(comment) = source.comments.get(&Part::Statistics(object.id)).filter(|_| with_comments)
            {
                table.comments.insert(Part::Statistics(id), comment.clone());
            }
        }
        Ok(())
    }

    async fn create_statistics(&mut self, create: &CreateStatistics) -> Result<()> {
        let table = self.lock_relation(&create.table, TableDesc::has_rows).await?;
        // Other sessions cannot see the object, so it must not take a name in a shared schema.
        let schema = match (table.is_temporary(), create.name.schema.as_deref()) {
            (true, None | Some("pg_temp")) => oids::TEMPORARY,
            (true, _) => {
                return Err(SqlError::unsupported("a permanent statistics object on a temporary table"));
            }
            (false, _) => self.creation_schema(&create.name)?,
        };
        let name = create.name.name.clone();
        if !self.lock_statistics_name(schema, &name).await? {
            let message = format!("statistics object \"{name}\" already exists");
            if !create.if_not_exists {
                return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
            }
            self.notice(SqlState::DUPLICATE_OBJECT, format!("{message}, skipping"));
            return Ok(());
        }
        let (columns, kinds) = (resolve_columns(&table, &create.columns)?, resolve_kinds(&create.kinds)?);
        let id = self.node.new_oid().await?;
        let mut changed = (*table).clone();
        changed.statistics_objects.push(StatisticsDesc { id, schema, name, columns, kinds, target: None });
        self.put(changed).await.map(drop)
    }

    async fn alter_statistics(
        &mut self,
        mut table: TableDesc,
        position: usize,
        change: &StatisticsChange,
    ) -> Result<()> {
        let owner = table.owner;
        let object = &mut table.statistics_objects[position];
        let mut needs_name = false;
        match change {
            StatisticsChange::RenameTo(name) => {
                self.check_privilege(object.schema, Privileges::CREATE)?;
                (object.name, needs_name) = (name.name.clone(), true);
            }
            StatisticsChange::SetSchema(name) => {
                let schema = self.resolve_new_schema(object.schema, name)?;
                needs_name = std::mem::replace(&mut object.schema, schema) != schema;
            }
            StatisticsChange::OwnerTo(role) if self.resolve_role(role)?.id == owner => return Ok(()),
            StatisticsChange::OwnerTo(_) => {
                return Err(SqlError::unsupported("a statistics object with another owner than its table"));
            }
            StatisticsChange::SetTarget(target @ ..-1) => {
                let message = format!("statistics target {target} is too low");
                return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
            }
            StatisticsChange::SetTarget(target) => {
                if *target > i64::from(MAX_TARGET) {
                    self.notice(
                        SqlState::INVALID_PARAMETER_VALUE,
                        format!("lowering statistics target to {MAX_TARGET}"),
                    );
                }
                object.target = u32::try_from((*target).min(MAX_TARGET.into())).ok();
            }
        }
        if needs_name && !self.lock_statistics_name(object.schema, &object.name).await? {
            let schema = self.catalog().schema_name(object.schema).to_owned();
            let message =
                format!("statistics object \"{}\" already exists in schema \"{schema}\"", object.name);
            return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
        }
        self.put(table).await.map(drop)
    }

    /// Locks the table of a statistics object. Returns it with the object's position, or `None` if
    /// there is no such object and `if_exists` is set.
    async fn lock_statistics(
        &mut self,
        name: &ObjectName,
        if_exists: bool,
    ) -> Result<Option<(TableDesc, usize)>> {
        loop {
            let found = match self.owned_statistics(name) {
                Err(error) if if_exists && error.state() == SqlState::UNDEFINED_OBJECT => {
                    self.notice(SqlState::SUCCESS, format!("{}, skipping", error.message()));
                    return Ok(None);
                }
                found => found?,
            };
            // The name or the owner may change during the wait.
            if let Some(table) = self.lock(found.object).await?
                && self.owned_statistics(name).is_ok_and(|now| now == found)
                && let Some(position) = table
                    .statistics_objects
                    .iter()
                    .position(|object| Part::Statistics(object.id) == found.part)
            {
                return Ok(Some(((*table).clone(), position)));
            }
        }
    }

    /// Locks a name against concurrent creation, and returns whether it is free. Statistics objects
    /// share the locks of relation names, but not the names themselves.
    async fn lock_statistics_name(&mut self, schema: Oid, name: &str) -> Result<bool> {
        self.lock_name(schema, name).await?;
        Ok(self.catalog().find_statistics(schema, name).is_none())
    }
}

/// Returns the sorted attribute numbers of the named columns.
fn resolve_columns(table: &TableDesc, names: &[Ident]) -> Result<Vec<i16>> {
    if names.len() > MAX_STATISTICS_COLUMNS {
        let message = format!("cannot have more than {MAX_STATISTICS_COLUMNS} columns in statistics");
        return Err(SqlError::new(SqlState(*b"54011"), message));
    }
    let mut columns = Vec::with_capacity(names.len());
    for Ident { name, .. } in names {
        let missing =
            |_| SqlError::new(SqlState::UNDEFINED_COLUMN, format!("column \"{name}\" does not exist"));
        let column = &table.columns[column_position(table, name).map_err(missing)?];
        if !column.ty.kind.is_ordered() {
            let message = format!(
                "column \"{name}\" cannot be used in statistics because its type {} has no default btree operator class",
                column.ty.kind.name()
            );
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        if columns.contains(&column.attnum) {
            return Err(SqlError::new(
                SqlState::DUPLICATE_COLUMN,
                "duplicate column name in statistics definition",
            ));
        }
        columns.push(column.attnum);
    }
    if columns.len() < 2 {
        return Err(SqlError::new(
            SqlState::INVALID_OBJECT_DEFINITION,
            "extended statistics require at least 2 columns",
        ));
    }
    columns.sort_unstable();
    Ok(columns)
}

fn resolve_kinds(names: &[Ident]) -> Result<Vec<u8>> {
    if let Some(unknown) =
        names.iter().find(|name| STATISTICS_KINDS.iter().all(|(_, kind)| *kind != name.name))
    {
        let message = format!("unrecognized statistics kind \"{}\"", unknown.name);
        return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
    }
    let is_chosen = |kind: &str| names.is_empty() || names.iter().any(|name| name.name == kind);
    Ok(STATISTICS_KINDS.iter().filter(|(_, kind)| is_chosen(kind)).map(|(letter, _)| *letter).collect())
}
