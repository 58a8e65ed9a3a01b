//! Distributed schemas, each of which keeps all its tables and sequences in one bucket.
//!
//! The schema records the bucket for new tables. The keys of a table depend only on its own
//! parameter `schema_bucket`, so a table that disagrees with its schema still has correct results.

use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::tablespace::key_byte;
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::oids::TEMPORARY;
use cairn_sql_catalog::rowenc::bucket::BUCKETS;
use cairn_sql_catalog::settings::parse_bool;
use cairn_sql_catalog::{DescriptorKind, SchemaDesc, SequenceDesc, TableDesc};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;
use crate::table::distribution::require_bucket_layouts;
use crate::table::rewrite::RewriteValues;

impl Ddl<'_> {
    /// Executes ALTER SCHEMA … SET on a locked schema.
    #[boxed]
    pub(crate) async fn set_schema_options(&mut self, id: Oid, options: &[(String, String)]) -> Result<()> {
        let invalid = |message: String| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
        for (name, value) in options {
            if name == "bucket" {
                let bucket = value.parse::<u8>().ok().filter(|bucket| *bucket < BUCKETS);
                let bucket =
                    bucket.ok_or_else(|| invalid(format!("invalid value for option \"{name}\": {value}")))?;
                self.set_schema_bucket(id, Some(bucket)).await?;
                continue;
            }
            if name != "distributed" {
                return Err(invalid(format!("unrecognized parameter \"{name}\"")));
            }
            let is_distributed = parse_bool(value)
                .ok_or_else(|| invalid(format!("invalid value for boolean option \"{name}\": {value}")))?;
            let bucket =
                is_distributed.then(|| self.bucket_of_schema(id).unwrap_or_else(|| self.least_used_bucket()));
            self.set_schema_bucket(id, bucket).await?;
        }
        Ok(())
    }

    /// Distributes a new schema if `citus.enable_schema_based_sharding` is on. A dump says itself
    /// which schemas are distributed, and may have restored that setting before them.
    pub(crate) async fn distribute_new_schema(&mut self, id: Oid, name: &str) -> Result<()> {
        let setting = self.eval.session.setting("citus.enable_schema_based_sharding");
        if name == "public" || setting.is_none_or(|value| parse_bool(&value) != Some(true)) {
            return Ok(());
        }
        if self.is_restoring() {
            let message = format!(
                "ignoring citus.enable_schema_based_sharding for schema \"{name}\" while check_function_bodies is off"
            );
            self.notice(SqlState::SUCCESS, message);
            return Ok(());
        }
        let bucket = self.least_used_bucket();
        self.set_schema_bucket(id, Some(bucket)).await
    }

    /// Gives a new table the bucket of its schema. A dump without security labels has only the
    /// parameter of the tables, so the first table of a schema can also distribute it.
    pub(crate) async fn place_in_schema(&mut self, table: &mut TableDesc) -> Result<()> {
        if table.kind != DescriptorKind::Table || table.is_temporary() {
            return Ok(());
        }
        let (schema, declared) = (table.schema, table.schema_bucket());
        let is_unplaced = |ddl: &Self| {
            ddl.bucket_of_schema(schema).is_none()
                && ddl.relations_of(schema, DescriptorKind::Table).is_empty()
        };
        if declared.is_some()
            && is_unplaced(self)
            && self.catalog().schema_name(schema) != "public"
            && self.lock_owned_object(schema).await?.is_some()
            && is_unplaced(self)
        {
            self.set_schema_bucket(schema, declared).await?;
        }
        table.set_schema_bucket(self.bucket_of_schema(schema));
        if declared.is_some() && declared != table.schema_bucket() {
            let message =
                format!("table \"{}\" is placed like its schema, ignoring schema_bucket", table.name);
            self.notice(SqlState::SUCCESS, message);
        }
        Ok(())
    }

    /// Moves a locked object if it is a table or sequence that is not placed like its schema.
    #[boxed]
    pub(crate) async fn follow_schema(&mut self, id: Oid) -> Result<()> {
        let Some(old) = self.catalog().table(id).cloned() else { return Ok(()) };
        if let Some(sequence) = &old.sequence {
            let key_byte = self.sequence_key_byte(old.schema, sequence);
            return self.move_sequence(&old, key_byte).await;
        }
        let bucket = self.bucket_of_schema(old.schema);
        if old.kind != DescriptorKind::Table || old.schema_bucket() == bucket {
            return Ok(());
        }
        self.check_can_move(&old)?;
        let mut new = (*old).clone();
        new.set_schema_bucket(bucket);
        self.rewrite(&old, new, &RewriteValues::default()).await.map(drop)
    }

    /// Moves a locked schema and its tables into a bucket, or out of the buckets.
    #[boxed]
    async fn set_schema_bucket(&mut self, id: Oid, bucket: Option<u8>) -> Result<()> {
        let schema = self.catalog().get(id).and_then(|found| found.as_schema()).cloned();
        let schema = schema.expect("the schema is locked");
        if bucket.is_some() {
            if schema.name == "public" {
                return Err(SqlError::unsupported("distributing the schema \"public\""));
            }
            require_bucket_layouts(self.node, "a distributed schema")?;
            self.node.db().spread_buckets(&self.txn.options.cancel.clone()).await?;
        }
        self.put_object(SchemaDesc { bucket, ..(*schema).clone() }).await?;
        // Writers lock a table before they use its sequences.
        let relations =
            [DescriptorKind::Table, DescriptorKind::Sequence].map(|kind| self.relations_of(id, kind));
        for table in relations.concat() {
            if self.lock_owned_object(table).await?.is_some() {
                self.follow_schema(table).await?;
            }
        }
        Ok(())
    }

    /// Returns the [`SequenceDesc::key_byte`] for a sequence in `schema`. Outside distributed
    /// schemas, it is in the tablespace of its table, or else of the database.
    pub(crate) fn sequence_key_byte(&self, schema: Oid, sequence: &SequenceDesc) -> u8 {
        let (catalog, bucket) = (self.catalog(), self.bucket_of_schema(schema));
        if bucket.is_some() || schema == TEMPORARY {
            return SequenceDesc::key_byte_in(bucket);
        }
        match sequence.owned_by {
            // A table that is being created has passed on its tablespace.
            Some((table, _)) => {
                key_byte(catalog.table(table).map_or(sequence.tablespace(), |table| table.tablespace))
            }
            None => key_byte(catalog.database_tablespace()),
        }
    }

    fn bucket_of_schema(&self, id: Oid) -> Option<u8> {
        self.catalog().get(id)?.as_schema()?.bucket
    }

    fn relations_of(&self, schema: Oid, kind: DescriptorKind) -> Vec<Oid> {
        let catalog = self.catalog();
        let relations = catalog.tables_with(ObjectKey::Container(schema));
        relations.filter(|table| table.kind == kind).map(|table| table.id).collect()
    }

    /// Returns a bucket with the fewest schemas of this database. A shard has adjacent buckets, so
    /// consecutive choices are far apart: the step is near 128 divided by the golden ratio.
    fn least_used_bucket(&self) -> u8 {
        let mut counts = [0_usize; BUCKETS as usize];
        self.catalog()
            .schemas()
            .filter_map(|schema| schema.bucket)
            .for_each(|bucket| counts[usize::from(bucket)] += 1);
        let order = (0..counts.len()).map(|n| (n + self.database as usize) * 79 % counts.len());
        order.min_by_key(|bucket| counts[*bucket]).expect("there are buckets") as u8
    }
}
