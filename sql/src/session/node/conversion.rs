//! Converts the catalog of a store that predates cluster version 3.
//!
//! One transaction rewrites all old rows, so a crash leaves either form. Every node does this
//! before it serves clients; those that lose the race find nothing left to convert.

use cairn_sql_catalog::store;
use cairn_sql_ddl::SchemaChanges;
use cairn_txn::CancelToken;

use super::SqlNode;
use crate::Result;
use crate::jobs::store::{begin, retry_conflicts};

impl SqlNode {
    pub(super) async fn convert_catalog(&self) -> Result<()> {
        if self.catalog().databases().all(|database| database.embedded.is_none()) {
            return Ok(());
        }
        retry_conflicts(self, || self.rewrite_old_rows()).await?;
        self.refresh_catalog(&CancelToken::default()).await.map(drop)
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
