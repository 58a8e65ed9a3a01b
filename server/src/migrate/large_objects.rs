//! Copies large objects, which logical replication omits, by comparing their checksums.

use std::collections::BTreeMap;

use super::connection::Connection;
use super::{Migration, report};
use crate::error::Result;

const CHUNK_BYTES: usize = 1 << 20;

/// Maps the OID of each large object to its quoted owner and its checksum.
pub type LargeObjects = BTreeMap<String, (String, String)>;

pub async fn list(side: &Connection) -> Result<LargeObjects> {
    let rows =
        side.rows("SELECT oid, lomowner::regrole, md5(lo_get(oid)) FROM pg_largeobject_metadata").await?;
    Ok(rows.into_iter().map(|[oid, owner, checksum]| (oid, (owner, checksum))).collect())
}

impl Migration<'_> {
    /// Makes the target's large objects, listed in `present`, equal to a snapshot of the source's.
    pub(super) async fn sync_large_objects(&self, present: LargeObjects) -> Result<()> {
        self.source.execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
        let wanted = list(&self.source).await?;
        for oid in present.keys().filter(|oid| wanted.get(*oid) != present.get(*oid)) {
            self.target.execute(&format!("SELECT lo_unlink({oid})")).await?;
        }
        let missing: Vec<_> =
            wanted.iter().filter(|(oid, object)| present.get(*oid) != Some(*object)).collect();
        for (done, (oid, (owner, _))) in (1..).zip(&missing) {
            self.copy_large_object(oid, owner).await?;
            if done % 1000 == 0 || done == missing.len() {
                report(format!("copied {done} of {} large objects", missing.len()));
            }
        }
        self.source.execute("COMMIT").await
    }

    async fn copy_large_object(&self, oid: &str, owner: &str) -> Result<()> {
        let (source, target) = (&self.source, &self.target);
        target
            .execute(&format!("BEGIN; SELECT lo_create({oid}); ALTER LARGE OBJECT {oid} OWNER TO {owner}"))
            .await?;
        let mut offset = 0;
        loop {
            let read = format!("SELECT lo_get({oid}, {offset}, {CHUNK_BYTES})");
            let row = source.client.query_one(&read, &[]).await.map_err(|error| source.error(&error))?;
            let chunk: &[u8] = row.get(0);
            let write = format!("SELECT lo_put({oid}, {offset}, $1)");
            target.client.execute(&write, &[&chunk]).await.map_err(|error| target.error(&error))?;
            if chunk.len() < CHUNK_BYTES {
                return target.execute("COMMIT").await;
            }
            offset += CHUNK_BYTES;
        }
    }
}
