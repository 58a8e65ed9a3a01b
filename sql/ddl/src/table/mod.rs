//! CREATE TABLE and TRUNCATE, and the construction and naming of the indexes that back constraints.

pub(crate) mod alter;
pub(crate) mod column;
pub(crate) mod constraint;
pub(crate) mod distribution;
pub(crate) mod foreign_key;
pub(crate) mod generated;
pub(crate) mod identity;
pub(crate) mod inheritance;
mod not_null;
pub(crate) mod partition;
pub(crate) mod persistence;
mod recursion;
pub(crate) mod rewrite;
pub(crate) mod temporary;
mod typed;
mod validation;

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::change_log::{LogRecordKind, LoggedTruncate};
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::sequence::nextval;
use cairn_sql_catalog::descriptor::storage_option::{OptionTarget, validate};
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::{
    ColumnDesc, DeferredKey, DescriptorKind, IndexColumn, IndexDesc, IndexMethod, ObjectHeader, TableDesc,
    choose_name,
};
use cairn_sql_parser::ast::{
    ExclusionConstraint, ExclusionOp, Ident, KeyConstraint, TableLikeClause, Truncate,
};
use cairn_sql_planner::bind::{MAX_INDEX_COLUMNS, check_column_name};
use cairn_sql_planner::plan::{NewColumn, NewTable};
use cairn_sql_types::{Category, Oid, Result, SqlError, SqlState, Type, TypeKind};

use self::inheritance::wrong_type;
use crate::user_type::type_exists;
use crate::{Ddl, duplicate_relation};

/// The hint for a relation whose name conflicts with a type.
pub(crate) const ROW_TYPE_NAME_HINT: &str = "A relation has an associated type of the same name, so you must use a name that doesn't conflict with any existing type.";

/// Maximum number of columns in a table, as in PostgreSQL.
const MAX_COLUMNS: usize = 1600;

impl Ddl<'_> {
    /// Executes CREATE TABLE. Returns `None` if the table exists and IF NOT EXISTS was specified.
    #[boxed]
    pub async fn create_table(&mut self, new: &NewTable) -> Result<Option<Arc<TableDesc>>> {
        let Some(create) = &new.written else { return self.make_table(new).await };
        let new = self.bind_with_parents(create).await?;
        let Some(table) = self.make_table(&new).await? else { return Ok(None) };
        if let Some((_, values)) = &create.partition_of {
            self.check_bound(&table, values)?;
            self.check_default_partition(&table).await?;
            self.share_identity(table.id).await?;
            self.clone_from_parent(table.id, None).await?;
        }
        Ok(Some(self.locked(table.id)))
    }

    #[boxed]
    async fn make_table(&mut self, new: &NewTable) -> Result<Option<Arc<TableDesc>>> {
        let schema = self.schema_for_new_object(&new.name, new.temporary)?;
        new.likes.iter().try_for_each(|(_, source)| self.check_privilege(source.id, Privileges::SELECT))?;
        new.like_types.iter().try_for_each(|ty| self.check_privilege(*ty, Privileges::USAGE))?;
        let name = &new.name.name;
        if !self.lock_name(schema, name).await? {
            if new.if_not_exists {
                self.check_may_reuse(self.catalog().find(schema, name).map(|found| found.id))?;
                let message = format!("relation \"{name}\" already exists, skipping");
                self.notice(SqlState::DUPLICATE_TABLE, message);
                return Ok(None);
            }
            return Err(duplicate_relation(name));
        }
        if self.catalog().find_type(schema, name).is_some() {
            return Err(type_exists(name).hint(ROW_TYPE_NAME_HINT));
        }
        check_column_count(new.columns.len())?;
        if new.unlogged && new.partitioned.is_some() {
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                "partitioned tables cannot be unlogged",
            ));
        }
        let id = self.node.new_oid().await?;
        let mut table = TableDesc {
            header: ObjectHeader::new(DescriptorKind::Table, id, schema, name),
            options: new.options.clone(),
            unlogged: new.unlogged,
            next_attnum: 1,
            on_commit: new.on_commit,
            of_type: new.of,
            parents: new.parents.clone(),
            partition_key: new.partitioned.clone(),
            bound: new.bound.clone(),
            ..TableDesc::default()
        };
        table.tablespace = self.choose_tablespace(&table, new.tablespace.as_deref()).await?;
        if let Some(view) = &new.view {
            self.lock_bound_objects(&new.uses).await?;
            (table.kind, table.view) = (DescriptorKind::MaterializedView, Some(view.clone()));
        }
        for column in &new.columns {
            check_column_name(&column.name)?;
            if table.columns.iter().any(|c| c.name == column.name) {
                return Err(SqlError::new(
                    SqlState::DUPLICATE_COLUMN,
                    format!("column \"{}\" specified more than once", column.name),
                ));
            }
            self.push_column(&mut table, column).await?;
        }
        let primary = new.keys.iter().filter(|c| c.primary_key).collect::<Vec<_>>();
        if let Some(second) = primary.get(1) {
            return Err(multiple_primary_keys(&table.name).at(second.position));
        }
        let index = match primary.first() {
            Some(constraint) => self.primary_index(&table, constraint).await?,
            None => self.hidden_index(&mut table).await?,
        };
        if index.deferred_key.is_some() {
            // A deferrable primary key may temporarily have duplicates, so the rows are keyed by a
            // hidden row id.
            let rows = self.hidden_index(&mut table).await?;
            table.indexes.push(rows);
        }
        table.indexes.push(index);
        let written = &new.keys[..new.keys.len() - new.copied_keys];
        let is_primary_written = written.iter().any(|c| c.primary_key);
        for (number, constraint) in new.keys.iter().enumerate().filter(|(_, c)| !c.primary_key) {
            let index = self.unique_index(&table, constraint).await?;
            // Skip an unnamed constraint that duplicates an earlier one, unless LIKE copied either.
            let is_redundant = |i: &IndexDesc| {
                i.constraint
                    && number < written.len()
                    && (is_primary_written || !i.primary_key)
                    && constraint.name.is_none()
                    && (&i.columns, &i.included) == (&index.columns, &index.included)
                    && (i.nulls_not_distinct, i.deferred_key)
                        == (index.nulls_not_distinct, index.deferred_key)
            };
            if !table.indexes.iter().any(is_redundant) {
                table.indexes.push(index);
            }
        }
        for exclusion in &new.exclusions {
            let index = self.exclusion_index(&table, exclusion).await?;
            table.indexes.push(index);
        }
        for index in table.indexes.iter().filter(|index| !index.name.is_empty()) {
            self.check_partitioned_unique(&table, index)?;
        }
        for check in &new.checks {
            self.push_check(&mut table, check).await?;
        }
        for (position, column) in new.columns.iter().enumerate() {
            self.push_declared_not_null(&mut table, position, column).await?;
        }
        self.distribute_new_table(&mut table).await?;
        self.put(table).await?;
        // The schema is locked only now, and may have been distributed meanwhile.
        self.follow_schema(id).await?;
        let mut table = self.locked(id);
        for key in &new.foreign_keys {
            self.add_foreign_key(&table, key).await?;
            table = self.catalog().table(table.id).expect("the table was just stored").clone();
        }
        for index in &new.indexes {
            let mut index = index.clone();
            index.table.schema = Some(self.catalog().schema_name(schema).to_owned());
            index.table.name.clone_from(name);
            self.create_index(&index).await?;
            table = self.catalog().table(table.id).expect("the table was just stored").clone();
        }
        if !new.likes.is_empty() {
            let mut changed = (*table).clone();
            new.likes.iter().for_each(|(like, source)| copy_like_attributes(&mut changed, like, source));
            for (like, source) in &new.likes {
                if like.statistics {
                    self.copy_statistics(source, &mut changed, like.comments).await?;
                }
            }
            table = self.put(changed).await?;
        }
        Ok(Some(table))
    }

    /// Builds the index descriptor for a primary key.
    pub(crate) async fn primary_index(
        &mut self,
        table: &TableDesc,
        constraint: &KeyConstraint,
    ) -> Result<IndexDesc> {
        let index = key_index(self, table, constraint)?;
        let name = match &constraint.name {
            Some(name) => name.name.clone(),
            None => self.choose_relation_name(table, &[], "pkey"),
        };
        self.claim_index_name(table, &name).await?;
        Ok(IndexDesc { id: self.node.new_oid().await?, name, primary_key: true, ..index })
    }

    /// Adds a hidden row id column, and returns a primary index on it.
    pub(crate) async fn hidden_index(&mut self, table: &mut TableDesc) -> Result<IndexDesc> {
        let column = table.columns.len();
        table.columns.push(ColumnDesc {
            name: "rowid".to_owned(),
            ty: Type::new(TypeKind::Int8),
            not_null: true,
            attnum: table.next_attnum,
            hidden: true,
            ..ColumnDesc::default()
        });
        table.next_attnum += 1;
        table.rename_hidden_column();
        Ok(IndexDesc {
            id: self.node.new_oid().await?,
            unique: true,
            columns: vec![IndexColumn::new(column)],
            ..IndexDesc::default()
        })
    }

    /// Builds the index descriptor for a UNIQUE constraint.
    pub(crate) async fn unique_index(
        &mut self,
        table: &TableDesc,
        constraint: &KeyConstraint,
    ) -> Result<IndexDesc> {
        let index = key_index(self, table, constraint)?;
        let name = match &constraint.name {
            Some(name) => name.name.clone(),
            None => self.choose_relation_name(table, &index.column_names(table), "key"),
        };
        self.claim_index_name(table, &name).await?;
        Ok(IndexDesc { id: self.node.new_oid().await?, name, ..index })
    }

    /// Builds the index descriptor for an exclusion constraint.
    pub(crate) async fn exclusion_index(
        &mut self,
        table: &TableDesc,
        new: &ExclusionConstraint,
    ) -> Result<IndexDesc> {
        self.check_index_tablespace(table, new.index.tablespace.as_deref())?;
        let mut index = self.bind(|binder| binder.bind_exclusion_constraint(table, new))?;
        if new.index.name.is_none() {
            index.name = self.choose_relation_name(table, &index.column_names(table), "excl");
        }
        self.claim_index_name(table, &index.name).await?;
        Ok(IndexDesc { id: self.node.new_oid().await?, ..index })
    }

    /// Locks a name for an index. Fails if it is taken.
    pub(crate) async fn claim_index_name(&mut self, table: &TableDesc, name: &str) -> Result<()> {
        let taken = table.indexes.iter().any(|i| i.name == name) || table.name == name;
        if taken || !self.lock_name(table.schema, name).await? {
            return Err(duplicate_relation(name));
        }
        Ok(())
    }

    /// Chooses an unused relation name of the form `table_columns_suffix`, like PostgreSQL's
    /// `ChooseRelationName`.
    pub(crate) fn choose_relation_name(&self, table: &TableDesc, columns: &[String], suffix: &str) -> String {
        let catalog = self.catalog();
        choose_name(&table.name, columns, suffix, |name| {
            let taken = table.indexes.iter().any(|i| i.name == name) || table.name == name;
            taken || suffix != "idx" && table.has_constraint(name) || catalog.name_taken(table.schema, name)
        })
    }

    /// Chooses a name for a constraint without an index, such that no other constraint in the
    /// schema has it.
    pub(crate) fn choose_constraint_name(
        &self,
        table: &TableDesc,
        columns: &[String],
        suffix: &str,
    ) -> String {
        let catalog = self.catalog();
        choose_name(&table.name, columns, suffix, |name| {
            table.has_constraint(name) || catalog.has_constraint(table.schema, name)
        })
    }

    /// Appends a column to the descriptor, without its NOT NULL constraint. Returns the sequence
    /// created for it, if any.
    pub(crate) async fn push_column(
        &mut self,
        table: &mut TableDesc,
        column: &NewColumn,
    ) -> Result<Option<Arc<TableDesc>>> {
        let attnum = table.next_attnum;
        let sequence = match &column.sequence {
            Some(options) => {
                let owner = (column.name.as_str(), attnum);
                Some(self.create_owned_sequence(table, owner, column.ty.kind, options).await?)
            }
            None => None,
        };
        table.columns.push(ColumnDesc {
            name: column.name.clone(),
            ty: column.ty,
            default: sequence.as_ref().map_or_else(|| column.default.clone(), |s| Some(nextval(s.id))),
            attnum,
            generated: column.generated.clone(),
            identity: column.identity,
            inherited: column.inherited,
            ..ColumnDesc::default()
        });
        table.next_attnum += 1;
        table.rename_hidden_column();
        Ok(sequence)
    }

    /// Returns the sequences that the table's columns own.
    pub(crate) fn owned_sequences(&self, table: Oid) -> Vec<Oid> {
        self.catalog().tables_with(ObjectKey::OwnedBy(table)).map(|sequence| sequence.id).collect()
    }

    /// Executes TRUNCATE. The tables get new, empty indexes, and the old ones become garbage.
    #[boxed]
    pub async fn truncate(&mut self, truncate: &Truncate) -> Result<()> {
        let mut named = Vec::new();
        for name in &truncate.tables {
            let table = self.lock_table(name).await?;
            self.check_privilege(table.id, Privileges::TRUNCATE)?;
            if name.only && table.is_partitioned() {
                let message = "cannot truncate only a partitioned table";
                return Err(wrong_type(message).hint(
                    "Do not specify the ONLY keyword, or use TRUNCATE ONLY on the partitions directly.",
                ));
            }
            let descendants = if name.only { Vec::new() } else { self.lock_descendants(table.id).await? };
            for table in [table.id].into_iter().chain(descendants) {
                // Some transactions still treat a partition that is pending detach as part of the
                // table, while others rely on its rows being kept.
                self.check_no_pending_detach(&self.locked(table))?;
                if !named.contains(&table) {
                    named.push(table);
                }
            }
        }
        let all = self.truncate_targets(named, truncate.cascade).await?;
        if truncate.restart_identity {
            for sequence in all.iter().flat_map(|table| self.owned_sequences(*table)) {
                self.check_owner(self.locked(sequence))?;
            }
        }
        self.empty_tables(all.clone(), truncate.restart_identity).await?;
        let catalog = self.catalog();
        let logged = all.into_iter().filter_map(|id| Some((id, catalog.log_topic(catalog.table(id)?)?)));
        let (tables, topics): (Vec<Oid>, Vec<_>) = logged.unzip();
        let Some(topic) = topics.first() else { return Ok(()) };
        let (cascade, restart_identity) = (truncate.cascade, truncate.restart_identity);
        topic.append(self.txn, LogRecordKind::Truncate(LoggedTruncate { tables, cascade, restart_identity }))
    }

    /// Empties tables by giving all their indexes new ids.
    pub(crate) async fn empty_tables(&mut self, tables: Vec<Oid>, restart_identity: bool) -> Result<()> {
        for id in tables {
            let Some(table) = self.lock(id).await? else { continue };
            self.check_not_in_use(&table)?;
            let mut table = (*table).clone();
            // A partitioned table stores no rows itself.
            let indexes = if table.is_partitioned() { 0 } else { table.indexes.len() };
            for position in 0..indexes {
                self.drop_index_data(table.storage_of(&table.indexes[position])).await?;
                self.assign_new_index_id(&mut table, position).await?;
            }
            table.stats = None;
            let table = self.put(table).await?;
            if restart_identity {
                for sequence in self.owned_sequences(table.id) {
                    self.restart_sequence(sequence).await?;
                }
            }
        }
        Ok(())
    }
}

/// Copies the storage settings, compression methods and comments that a LIKE clause includes.
fn copy_like_attributes(table: &mut TableDesc, like: &TableLikeClause, source: &TableDesc) {
    // Pairs of corresponding parts in the source and in the new table.
    let mut parts = Vec::new();
    for in_source in source.columns.iter().filter(|column| !column.hidden) {
        let Some(in_table) = table.columns.iter_mut().find(|in_table| in_table.name == in_source.name) else {
            continue;
        };
        if like.storage {
            in_table.storage.storage = in_source.storage.storage;
        }
        if like.compression {
            in_table.storage.compression = in_source.storage.compression;
        }
        parts.push((Part::Column(in_source.attnum), Part::Column(in_table.attnum)));
        if let (Some(source), Some(copy)) = (&in_source.not_null_constraint, &in_table.not_null_constraint) {
            parts.push((Part::Constraint(source.id), Part::Constraint(copy.id)));
        }
    }
    for in_source in source.checks.iter().filter(|_| like.constraints) {
        let in_table = table.checks.iter().find(|in_table| in_table.name == in_source.name);
        parts
            .extend(in_table.map(|in_table| (Part::Constraint(in_source.id), Part::Constraint(in_table.id))));
    }
    for in_source in source.indexes.iter().filter(|_| like.indexes) {
        let Some(copy) = in_source.remap(source, table) else { continue };
        let is_copy = |in_table: &&IndexDesc| {
            (&in_table.columns, &in_table.predicate, &in_table.included)
                == (&copy.columns, &copy.predicate, &copy.included)
                && (in_table.unique, in_table.primary_key, in_table.method)
                    == (copy.unique, copy.primary_key, copy.method)
                && parts.iter().all(|(_, taken)| *taken != Part::Index(in_table.id))
        };
        let in_table = table.indexes.iter().find(is_copy);
        parts.extend(in_table.map(|in_table| (Part::Index(in_source.id), Part::Index(in_table.id))));
    }
    for (in_source, in_table) in parts.into_iter().filter(|_| like.comments) {
        table.comments.extend(source.comments.get(&in_source).map(|text| (in_table, text.clone())));
    }
}

/// Fails if the number of columns exceeds the limit.
pub(crate) fn check_column_count(columns: usize) -> Result<()> {
    if columns > MAX_COLUMNS {
        let message = format!("tables can have at most {MAX_COLUMNS} columns");
        return Err(SqlError::new(SqlState(*b"54011"), message));
    }
    Ok(())
}

/// Builds the index descriptor for a key constraint, without its OID and name.
fn key_index(ddl: &Ddl<'_>, table: &TableDesc, constraint: &KeyConstraint) -> Result<IndexDesc> {
    ddl.check_index_tablespace(table, constraint.tablespace.as_deref())?;
    let position = |ident: &Ident| {
        let found = table.columns.iter().position(|c| c.name == ident.name && !c.hidden);
        found.ok_or_else(|| {
            let message = format!("column \"{}\" named in key does not exist", ident.name);
            SqlError::new(SqlState::UNDEFINED_COLUMN, message).at(constraint.position)
        })
    };
    let method = if constraint.is_temporal { IndexMethod::Gist } else { IndexMethod::BTree };
    let mut columns: Vec<IndexColumn> = Vec::new();
    for ident in &constraint.columns {
        let column = position(ident)?;
        if columns.iter().any(|c| c.column() == Some(column)) {
            let kind = if constraint.primary_key { "primary key" } else { "unique" };
            return Err(SqlError::new(
                SqlState::DUPLICATE_COLUMN,
                format!("column \"{}\" appears twice in {kind} constraint", ident.name),
            )
            .at(constraint.position));
        }
        check_key_type(table.columns[column].ty)?;
        let mut part = IndexColumn::new(column);
        ddl.bind(|binder| binder.set_key_collator(&mut part, table.columns[column].ty, method))?;
        columns.push(part);
    }
    if constraint.is_temporal {
        let [_, .., period] = &mut columns[..] else {
            let message = "constraint using WITHOUT OVERLAPS needs at least two columns";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        };
        if constraint.nulls_not_distinct {
            return Err(SqlError::unsupported("WITHOUT OVERLAPS with NULLS NOT DISTINCT"));
        }
        period.exclusion_op = ExclusionOp::Overlapping;
    }
    if columns.len() + constraint.included.len() > MAX_INDEX_COLUMNS {
        let message = format!("cannot use more than {MAX_INDEX_COLUMNS} columns in an index");
        return Err(SqlError::new(SqlState(*b"54011"), message));
    }
    let mut index = IndexDesc {
        unique: deferred_key(constraint).is_none(),
        method,
        deferred_key: deferred_key(constraint),
        columns,
        constraint: true,
        included: constraint.included.iter().map(position).collect::<Result<_>>()?,
        nulls_not_distinct: constraint.nulls_not_distinct,
        options: validate(OptionTarget::Index(method.name()), &constraint.options)?,
        ..IndexDesc::default()
    };
    check_period_type(table, &index).map_err(|error| error.at(constraint.position))?;
    index.record_collation_version(table);
    Ok(index)
}

/// Fails with 42804 if an index has WITHOUT OVERLAPS on a column that is not a period.
pub(crate) fn check_period_type(table: &TableDesc, index: &IndexDesc) -> Result<()> {
    match index.period_column().map(|position| &table.columns[position]) {
        Some(ColumnDesc { name, ty, .. }) if ty.kind.category() != Category::Range => {
            let message = format!("column \"{name}\" in WITHOUT OVERLAPS is not a range or multirange type");
            Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message))
        }
        _ => Ok(()),
    }
}

/// Returns how a key constraint is checked, or `None` if a unique index checks each write.
pub(crate) fn deferred_key(constraint: &KeyConstraint) -> Option<DeferredKey> {
    let KeyConstraint { deferrable, deferred, is_temporal, .. } = *constraint;
    (deferrable || is_temporal).then_some(DeferredKey {
        exclusion: is_temporal,
        is_temporal,
        deferrable,
        deferred,
    })
}

/// Checks that a column of this type can be part of a B-tree key.
pub(crate) fn check_key_type(ty: Type) -> Result<()> {
    if matches!(ty.kind, TypeKind::Json | TypeKind::JsonPath) {
        let name = ty.kind.name();
        return Err(SqlError::new(
            SqlState::UNDEFINED_OBJECT,
            format!("data type {name} has no default operator class for access method \"btree\""),
        )
        .hint("You must specify an operator class for the index or define a default operator class for the data type."));
    }
    Ok(())
}

pub(crate) fn multiple_primary_keys(table: &str) -> SqlError {
    SqlError::new(
        SqlState::INVALID_TABLE_DEFINITION,
        format!("multiple primary keys for table \"{table}\" are not allowed"),
    )
}
