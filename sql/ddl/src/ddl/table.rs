//! CREATE TABLE, TRUNCATE.

use std::sync::Arc;

use super::inheritance::wrong_type;
use super::user_type::type_exists;
use super::{Ddl, exists};
use crate::ast::{ExclusionConstraint, Ident, KeyConstraint, Like, Truncate};
use crate::bind::{MAX_PARTS, check_column_name};
use crate::catalog::dependency::Part;
use crate::catalog::privilege::Rights;
use crate::catalog::sequence::nextval;
use crate::catalog::storage_option::{Storage, checked};
use crate::catalog::{
    ColumnDesc, ColumnStorage, IndexColumn, IndexDesc, IndexMethod, LateKey, RelationKind, TableDesc,
};
use crate::plan::{NewColumn, NewTable};
use crate::types::{Oid, Type, TypeKind};
use crate::{Result, SqlError, SqlState};

/// Longest name, bytes.
const MAX_NAME: usize = 63;

/// Why a table may not be called like a type.
pub(super) const TYPE_OF_TABLE: &str = "A relation has an associated type of the same name, so you must use a name that doesn't conflict with any existing type.";

/// Most columns of a table, as in PostgreSQL.
const MAX_COLUMNS: usize = 1600;

impl Ddl<'_> {
    /// CREATE TABLE; `None`: it exists and IF NOT EXISTS was said.
    pub async fn create_table(&mut self, new: &NewTable) -> Result<Option<Arc<TableDesc>>> {
        let Some(written) = &new.written else { return self.make_table(new).await };
        let new = self.with_parents(written).await?;
        let Some(table) = Box::pin(self.make_table(&new)).await? else { return Ok(None) };
        if let Some((_, values)) = &written.partition_of {
            self.check_bound(&table, values)?;
            self.check_default(&table).await?;
            Box::pin(self.follow(table.id, None)).await?;
        }
        Ok(Some(self.locked(table.id)))
    }

    async fn make_table(&mut self, new: &NewTable) -> Result<Option<Arc<TableDesc>>> {
        let schema = self.schema_of_new(&new.name, new.temporary)?;
        new.likes.iter().try_for_each(|(_, source)| self.may(source.id, Rights::SELECT))?;
        let name = &new.name.name;
        if !self.lock_name(schema, name).await? {
            if new.if_not_exists {
                let message = format!("relation \"{name}\" already exists, skipping");
                self.notice(SqlState::DUPLICATE_TABLE, message);
                return Ok(None);
            }
            return Err(exists(name));
        }
        if self.catalog().find_type(schema, name).is_some() {
            return Err(type_exists(name).hint(TYPE_OF_TABLE));
        }
        check_count(new.columns.len())?;
        let id = self.node.new_oid().await?;
        let mut table = TableDesc {
            id,
            schema,
            name: name.clone(),
            options: new.options.clone(),
            unlogged: new.unlogged,
            next_attnum: 1,
            on_commit: new.on_commit,
            of: new.of,
            parents: new.parents.clone(),
            partitioned: new.partitioned.clone(),
            bound: new.bound.clone(),
            ..TableDesc::default()
        };
        if let Some(view) = &new.view {
            self.hold_as_bound(&new.uses).await?;
            (table.kind, table.view) = (RelationKind::MaterializedView, Some(view.clone()));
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
            Some(constraint) => self.primary_index(&mut table, constraint).await?,
            None => self.hidden_index(&mut table).await?,
        };
        if index.late.is_some() {
            // The rows are elsewhere, as it may have a key twice for a while.
            let rows = self.hidden_index(&mut table).await?;
            table.indexes.push(rows);
        }
        table.indexes.push(index);
        for constraint in new.keys.iter().filter(|c| !c.primary_key) {
            let index = self.unique_index(&table, constraint).await?;
            // A constraint over the same columns as another adds nothing.
            let adds_nothing = |i: &IndexDesc| {
                i.constraint
                    && constraint.name.is_none()
                    && (&i.columns, &i.included) == (&index.columns, &index.included)
                    && (i.nulls_not_distinct, i.late) == (index.nulls_not_distinct, index.late)
            };
            if !table.indexes.iter().any(adds_nothing) {
                table.indexes.push(index);
            }
        }
        for exclusion in &new.exclusions {
            let index = self.exclusion_index(&table, exclusion).await?;
            table.indexes.push(index);
        }
        for index in table.indexes.iter().filter(|index| !index.name.is_empty()) {
            self.check_unique(&table, index)?;
        }
        for check in &new.checks {
            self.push_check(&mut table, check).await?;
        }
        let mut table = self.put(table).await?;
        for key in &new.foreign_keys {
            self.add_foreign_key(&table, key, true).await?;
            table = self.catalog().get(table.id).expect("just put").clone();
        }
        for index in &new.indexes {
            let mut index = index.clone();
            index.table.schema = Some(self.catalog().schema_name(schema).to_owned());
            index.table.name.clone_from(name);
            self.create_index(&index).await?;
            table = self.catalog().get(table.id).expect("just put").clone();
        }
        if !new.likes.is_empty() {
            let mut described = (*table).clone();
            new.likes.iter().for_each(|(like, source)| describe_like(&mut described, like, source));
            table = self.put(described).await?;
        }
        Ok(Some(table))
    }

    /// The descriptor of a primary key's index; its columns become NOT NULL.
    pub(super) async fn primary_index(
        &mut self,
        table: &mut TableDesc,
        constraint: &KeyConstraint,
    ) -> Result<IndexDesc> {
        let index = key_index(table, constraint)?;
        for position in index.positions() {
            table.columns[position].not_null = true;
        }
        let name = match &constraint.name {
            Some(name) => name.name.clone(),
            None => self.free_name(table, &[], "pkey"),
        };
        self.claim_index_name(table, &name).await?;
        Ok(IndexDesc { id: self.node.new_oid().await?, name, primary_key: true, ..index })
    }

    /// The primary index of a table without primary key, over a hidden row id, which is added to
    /// the columns.
    pub(super) async fn hidden_index(&mut self, table: &mut TableDesc) -> Result<IndexDesc> {
        let mut name = String::from("rowid");
        while table.columns.iter().any(|c| c.name == name) {
            name.push('_');
        }
        let column = table.columns.len();
        table.columns.push(ColumnDesc {
            name,
            ty: Type::new(TypeKind::Int8),
            not_null: true,
            attnum: table.next_attnum,
            hidden: true,
            ..ColumnDesc::default()
        });
        table.next_attnum += 1;
        Ok(IndexDesc {
            id: self.node.new_oid().await?,
            unique: true,
            columns: vec![IndexColumn::new(column)],
            ..IndexDesc::default()
        })
    }

    /// The descriptor of a UNIQUE constraint's index.
    pub(super) async fn unique_index(
        &mut self,
        table: &TableDesc,
        constraint: &KeyConstraint,
    ) -> Result<IndexDesc> {
        let index = key_index(table, constraint)?;
        let name = match &constraint.name {
            Some(name) => name.name.clone(),
            None => self.free_name(table, &index.column_names(table), "key"),
        };
        self.claim_index_name(table, &name).await?;
        Ok(IndexDesc { id: self.node.new_oid().await?, name, ..index })
    }

    /// The descriptor of an exclusion constraint's index.
    pub(super) async fn exclusion_index(
        &mut self,
        table: &TableDesc,
        new: &ExclusionConstraint,
    ) -> Result<IndexDesc> {
        let mut index = self.bind(|binder| binder.new_exclusion(table, new))?;
        if new.index.name.is_none() {
            index.name = self.free_name(table, &index.column_names(table), "excl");
        }
        self.claim_index_name(table, &index.name).await?;
        Ok(IndexDesc { id: self.node.new_oid().await?, ..index })
    }

    /// Locks an index's name; fails when it is taken.
    pub(super) async fn claim_index_name(&mut self, table: &TableDesc, name: &str) -> Result<()> {
        let taken = table.indexes.iter().any(|i| i.name == name) || table.name == name;
        if taken || !self.lock_name(table.schema, name).await? {
            return Err(exists(name));
        }
        Ok(())
    }

    /// A free name `table_columns_suffix` for a relation, as PostgreSQL chooses it.
    pub(super) fn free_name(&self, table: &TableDesc, columns: &[String], suffix: &str) -> String {
        let catalog = self.catalog();
        choose_name(table, columns, suffix, |name| {
            let taken = table.indexes.iter().any(|i| i.name == name) || table.name == name;
            taken || catalog.name_taken(table.schema, name)
        })
    }

    /// The same for a constraint without an index: no other of its schema has it.
    pub(super) fn free_constraint_name(&self, table: &TableDesc, columns: &[String], suffix: &str) -> String {
        let catalog = self.catalog();
        choose_name(table, columns, suffix, |name| {
            let mut others = catalog.tables().filter(|other| other.schema == table.schema);
            table.has_constraint(name) || others.any(|other| other.has_constraint(name))
        })
    }

    /// Adds a column at the end; returns the sequence that was made for it.
    pub(super) async fn push_column(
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
            domain: column.domain,
            not_null: column.not_null,
            default: sequence.as_ref().map_or_else(|| column.default.clone(), |s| Some(nextval(s.id))),
            attnum,
            generated: column.generated.clone(),
            identity: column.identity,
            storage: ColumnStorage { collation: column.collation.clone(), ..ColumnStorage::default() },
            inherited: column.inherited,
            ..ColumnDesc::default()
        });
        table.next_attnum += 1;
        Ok(sequence)
    }

    /// Sequences owned by columns of a table.
    pub(super) fn owned_sequences(&self, table: Oid) -> Vec<Oid> {
        let owned = |t: &Arc<TableDesc>| {
            let (owner, _) = t.sequence.as_ref()?.owned_by?;
            (owner == table).then_some(t.id)
        };
        self.catalog().tables().filter_map(owned).collect()
    }

    /// TRUNCATE: new, empty indexes; what the old ones hold is garbage.
    pub async fn truncate(&mut self, truncate: &Truncate) -> Result<()> {
        let mut named = Vec::new();
        for name in &truncate.tables {
            let table = self.lock_table(name).await?;
            self.may(table.id, Rights::TRUNCATE)?;
            if name.only && table.is_partitioned() {
                let message = "cannot truncate only a partitioned table";
                return Err(wrong_type(message).hint(
                    "Do not specify the ONLY keyword, or use TRUNCATE ONLY on the partitions directly.",
                ));
            }
            let below = if name.only { Vec::new() } else { self.lock_below(table.id).await? };
            for table in [table.id].into_iter().chain(below) {
                // For some it is a part of the table still, while others count on its rows to stay.
                self.check_none_leaves(&self.locked(table))?;
                if !named.contains(&table) {
                    named.push(table);
                }
            }
        }
        let all = self.truncated(named, truncate.cascade).await?;
        if truncate.restart_identity {
            for sequence in all.iter().flat_map(|table| self.owned_sequences(*table)) {
                self.must_own(&self.locked(sequence))?;
            }
        }
        self.empty(all, truncate.restart_identity).await
    }

    /// Gives tables new indexes, without rows.
    pub(super) async fn empty(&mut self, tables: Vec<Oid>, restart_identity: bool) -> Result<()> {
        for id in tables {
            let Some(table) = self.lock(id).await? else { continue };
            self.check_idle(&table)?;
            let mut table = (*table).clone();
            // The rows of a partitioned table are those of others.
            let indexes = if table.is_partitioned() { 0 } else { table.indexes.len() };
            for position in 0..indexes {
                self.drop_index_data(table.indexes[position].id).await?;
                self.renew_index(&mut table, position).await?;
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

/// Gives a new table what LIKE copies and is only shown.
fn describe_like(table: &mut TableDesc, like: &Like, source: &TableDesc) {
    // Parts there and here.
    let mut parts = Vec::new();
    for theirs in source.columns.iter().filter(|column| !column.hidden) {
        let Some(own) = table.columns.iter_mut().find(|own| own.name == theirs.name) else { continue };
        if like.storage {
            own.storage.storage = theirs.storage.storage;
        }
        if like.compression {
            own.storage.compression = theirs.storage.compression;
        }
        parts.push((Part::Column(theirs.attnum), Part::Column(own.attnum)));
    }
    for theirs in source.checks.iter().filter(|_| like.constraints) {
        let own = table.checks.iter().find(|own| own.name == theirs.name);
        parts.extend(own.map(|own| (Part::Constraint(theirs.id), Part::Constraint(own.id))));
    }
    for theirs in source.indexes.iter().filter(|_| like.indexes) {
        let Some(copy) = theirs.over(source, table) else { continue };
        let is_copy = |own: &&IndexDesc| {
            (&own.columns, &own.predicate, &own.included) == (&copy.columns, &copy.predicate, &copy.included)
                && (own.unique, own.primary_key, own.method) == (copy.unique, copy.primary_key, copy.method)
                && parts.iter().all(|(_, taken)| *taken != Part::Index(own.id))
        };
        let own = table.indexes.iter().find(is_copy);
        parts.extend(own.map(|own| (Part::Index(theirs.id), Part::Index(own.id))));
    }
    for (theirs, own) in parts.into_iter().filter(|_| like.comments) {
        table.comments.extend(source.comments.get(&theirs).map(|text| (own, text.clone())));
    }
}

/// Refuses more columns than a table may have.
pub(super) fn check_count(columns: usize) -> Result<()> {
    if columns > MAX_COLUMNS {
        let message = format!("tables can have at most {MAX_COLUMNS} columns");
        return Err(SqlError::new(SqlState(*b"54011"), message));
    }
    Ok(())
}

/// The index that a constraint asks for, but for its OID and name.
fn key_index(table: &TableDesc, constraint: &KeyConstraint) -> Result<IndexDesc> {
    let position = |ident: &Ident| {
        let found = table.columns.iter().position(|c| c.name == ident.name && !c.hidden);
        found.ok_or_else(|| {
            let message = format!("column \"{}\" named in key does not exist", ident.name);
            SqlError::new(SqlState::UNDEFINED_COLUMN, message).at(constraint.position)
        })
    };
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
        columns.push(IndexColumn::new(column));
    }
    if columns.len() + constraint.included.len() > MAX_PARTS {
        let message = format!("cannot use more than {MAX_PARTS} columns in an index");
        return Err(SqlError::new(SqlState(*b"54011"), message));
    }
    Ok(IndexDesc {
        unique: !constraint.deferrable,
        late: late_key(constraint),
        columns,
        constraint: true,
        included: constraint.included.iter().map(position).collect::<Result<_>>()?,
        nulls_not_distinct: constraint.nulls_not_distinct,
        options: checked(Storage::Index(IndexMethod::default().name()), &constraint.options)?,
        ..IndexDesc::default()
    })
}

/// When a key is looked at, if not at once.
pub(super) fn late_key(constraint: &KeyConstraint) -> Option<LateKey> {
    let KeyConstraint { deferrable, deferred, .. } = *constraint;
    deferrable.then_some(LateKey { exclusion: false, deferrable, deferred })
}

/// Whether a column of the type can be indexed.
pub(super) fn check_key_type(ty: Type) -> Result<()> {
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

pub(super) fn multiple_primary_keys(table: &str) -> SqlError {
    SqlError::new(
        SqlState::INVALID_TABLE_DEFINITION,
        format!("multiple primary keys for table \"{table}\" are not allowed"),
    )
}

pub(super) fn choose_name(
    table: &TableDesc,
    columns: &[String],
    suffix: &str,
    is_taken: impl Fn(&str) -> bool,
) -> String {
    let columns = columns.join("_");
    let names = (0..).map(|number| {
        let suffix = if number == 0 { suffix.to_owned() } else { format!("{suffix}{number}") };
        make_name(&table.name, &columns, &suffix)
    });
    names.into_iter().find(|name| !is_taken(name)).expect("some number is free")
}

/// `a_b_suffix` cut to the longest name: the longer of `a` and `b` is shortened first.
fn make_name(a: &str, b: &str, suffix: &str) -> String {
    let joints = if b.is_empty() { 1 } else { 2 };
    let room = MAX_NAME - suffix.len() - joints;
    let (mut left, mut right) = (a.len(), b.len());
    while left + right > room {
        if left > right { left -= 1 } else { right -= 1 }
    }
    let cut = |s: &str, mut n: usize| {
        while !s.is_char_boundary(n) {
            n -= 1;
        }
        s[..n].to_owned()
    };
    match b.is_empty() {
        true => format!("{}_{suffix}", cut(a, left)),
        false => format!("{}_{}_{suffix}", cut(a, left), cut(b, right)),
    }
}
