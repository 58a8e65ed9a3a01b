//! Converts the catalog of a store that predates cluster version 3.
//!
//! One transaction rewrites all old rows, so a crash leaves either form. Every node does this
//! before it serves clients; those that lose the race find nothing left to convert.
//!
//! Another transaction then binds the definitions that are SQL text, and stores their trees. Until
//! then they are bound whenever they are used.
//!
//! The indexes with old sort keys are then rebuilt, in one transaction per table. Until then they
//! are neither searched nor changed (invariant `collation-version`).

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::tree::is_tree;
use cairn_sql_catalog::{Descriptor, TableDesc, oids, store};
use cairn_sql_ddl::SchemaChanges;
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::with_stack;
use cairn_sql_types::Oid;
use cairn_sql_types::keyword::quote_identifier;
use cairn_txn::CancelToken;

use super::SqlNode;
use crate::Result;
use crate::jobs::maintenance::unused_id;
use crate::jobs::store::{begin, retry_conflicts};
use crate::session::{ClientInfo, CollectingSink, Session};

impl SqlNode {
    pub(super) async fn convert_catalog(&self) -> Result<()> {
        if self.catalog().databases().all(|database| database.embedded.is_none()) {
            return Ok(());
        }
        retry_conflicts(self, || self.rewrite_old_rows()).await?;
        self.refresh_catalog(&CancelToken::default()).await.map(drop)
    }

    /// Converts the definitions of an old store or backup, and rebuilds its indexes that have
    /// outdated sort keys. A failure is logged, and leaves the object to the next start.
    #[boxed]
    pub(crate) async fn convert_objects(self: &Arc<SqlNode>) {
        if self.catalog().all().any(has_text)
            && let Err(error) = retry_conflicts(self, || self.convert_definitions()).await
        {
            tracing::warn!(%error, "could not convert stored definitions");
        }
        let tables: Vec<_> = self.catalog().tables().filter(|table| has_old_keys(table)).cloned().collect();
        for table in tables {
            if let Err(error) = retry_conflicts(self, || self.reindex(&table)).await {
                tracing::warn!(table = table.name, %error, "could not rebuild the collated indexes of a table");
            }
        }
    }

    #[boxed]
    async fn reindex(self: &Arc<SqlNode>, table: &TableDesc) -> Result<()> {
        // Another node, or the statement for a parent, may have done it.
        self.refresh_catalog(&CancelToken::default()).await?;
        let catalog = self.catalog();
        let table = catalog.table(table.id).filter(|table| has_old_keys(table));
        let Some(table) = table else { return Ok(()) };
        let Some(mut session) = self.conversion_session(catalog.database_of(table))? else { return Ok(()) };
        let [schema, name] = [catalog.schema_name(table.schema), &table.name].map(quote_identifier);
        tracing::info!(table = table.name, "began to rebuild the collated indexes of a table");
        let outcome = session
            .simple_query(&format!("REINDEX TABLE {schema}.{name}"), &mut CollectingSink::default())
            .await;
        session.close().await;
        outcome.map(drop)
    }

    fn conversion_session(self: &Arc<SqlNode>, database: Oid) -> Result<Option<Session>> {
        let catalog = self.catalog();
        let (Some(role), Some(database)) =
            (catalog.roles.get(oids::POSTGRES_ROLE), catalog.database_by_id(database))
        else {
            return Ok(None);
        };
        // The owner of the database chooses its default settings.
        let settings =
            [("search_path", "pg_catalog"), ("default_transaction_read_only", "off"), ("lock_timeout", "0")];
        let settings = settings.map(|(name, value)| (name.into(), value.into())).into();
        let client = ClientInfo { user: role.name.clone(), settings, ..ClientInfo::default() };
        Session::with_login(self, unused_id(self, 0), client, role.clone(), database.clone()).map(Some)
    }

    #[boxed]
    async fn convert_definitions(self: &Arc<SqlNode>) -> Result<()> {
        let mut txn = begin(self).await?;
        let (catalog, mut changes) = (store::load(&mut txn).await?, SchemaChanges::default());
        // The sessions must know every object that the transaction has read.
        self.refresh_catalog(&CancelToken::default()).await?;
        for database in catalog.databases() {
            let Some(mut session) = self.conversion_session(database.id)? else { continue };
            let (view, settings) = (session.catalog_view(), session.plan_settings());
            for object in
                catalog.all().filter(|object| catalog.database_of(object) == database.id && has_text(object))
            {
                let (mut converted, errors) =
                    with_stack(|| Binder::new(&view, &settings, &[]).convert_definitions(object));
                for error in errors {
                    tracing::warn!(object = object.name, %error, "could not convert a stored definition");
                }
                if converted.definitions() != object.definitions() {
                    converted.header_mut().version += 1;
                    changes.descriptors.insert(converted.id, Some(converted));
                }
            }
            session.close().await;
        }
        for converted in changes.descriptors.values().flatten() {
            store::write(&mut txn, converted).await?;
        }
        if !changes.is_empty() {
            self.commit_changes(&mut txn, &changes).await?;
            self.refresh_catalog(&CancelToken::default()).await?;
        }
        Ok(())
    }

    async fn rewrite_old_rows(&self) -> Result<()> {
        let mut txn = begin(self).await?;
        let (catalog, mut oids) = (store::load(&mut txn).await?, Vec::new());
        for _ in 0..catalog.oids_to_convert() {
            oids.push(self.new_oid().await?);
        }
        let mut changes = SchemaChanges::default();
        for row in catalog.converted_rows(|| oids.pop().expect("each new row has an OID")) {
            store::write(&mut txn, &row).await?;
            changes.descriptors.insert(row.id, Some(row));
        }
        if !changes.is_empty() {
            self.commit_changes(&mut txn, &changes).await?;
            tracing::info!("converted the catalog to cluster version 3");
        }
        Ok(())
    }
}

fn has_old_keys(table: &TableDesc) -> bool {
    table.indexes.iter().any(|index| index.collation_version == 1)
}

fn has_text(object: &Descriptor) -> bool {
    object.definitions().iter().any(|stored| !is_tree(stored))
}
