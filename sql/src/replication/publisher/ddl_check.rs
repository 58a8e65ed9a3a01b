//! Rejects DDL that would keep earlier changes of its transaction out of the stream.
//!
//! The decoder uses the definitions at the commit, and cannot tell which of the transaction's
//! writes preceded a DDL statement. The definitions from before the commit would be wrong too: they
//! would publish the deletions from a partition that was already detached.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_sql_catalog::descriptor::publication::Inclusion;
use cairn_sql_catalog::{Catalog, TableDesc};
use cairn_sql_ddl::SchemaChanges;
use cairn_sql_types::Oid;
use cairn_txn::LockStrength;

use crate::{Result, SqlError, SqlState};

/// Fails with 0A000 if a statement drops or detaches a published table that its transaction may
/// have written, truncates it without publishing that, or changes how a publication includes it.
///
/// `before` and `after` are the transaction's changes to `committed` around the statement, and
/// `locks` are its relation locks. Tables that the transaction has created are exempt.
pub fn check_writes_stay_published(
    committed: &Arc<Catalog>,
    before: &SchemaChanges,
    after: &SchemaChanges,
    locks: &[(Oid, LockStrength)],
) -> Result<()> {
    if committed.publications().next().is_none() {
        return Ok(());
    }
    let (old, new) = (before.apply(committed), after.apply(committed));
    let (written, still_written) = (write_locked(&old, locks), write_locked(&new, locks));
    for id in written.iter().chain(before.descriptors.keys()) {
        let (Some(original), Some(table)) = (committed.table(*id), old.table(*id)) else { continue };
        let is_changed = written.contains(id) || table.truncations != original.truncations;
        if !is_changed || table.is_partitioned() {
            continue;
        }
        // Once a table has left its locked ancestor, later statements would not see it as written.
        let is_detached = written.contains(id) && !still_written.contains(id);
        for publication in old.publications() {
            let Some(previous) = publication.inclusion(&old, table) else { continue };
            let current = new.publication(&publication.name).ok().zip(new.table(*id));
            let current = current.and_then(|(publication, table)| publication.inclusion(&new, table));
            // TRUNCATE discards the earlier writes, which is sound only if subscribers truncate
            // too.
            let is_truncated = |table: &TableDesc| {
                new.table(table.id).is_some_and(|now| now.truncations != table.truncations)
            };
            let is_sent = publication.actions.truncate && is_truncated(previous.target);
            if written.contains(id) && is_truncated(table) && !is_sent {
                let message = format!(
                    "cannot truncate table \"{}\" in a transaction that has written to it",
                    table.name
                );
                return Err(refusal(message, &publication.name));
            }
            let is_kept = current.is_some_and(|current| is_equivalent(&previous, &current));
            if is_detached || !is_kept {
                let message = format!(
                    "cannot change how table \"{}\" is published in a transaction that has written to it",
                    table.name
                );
                return Err(refusal(message, &publication.name));
            }
        }
    }
    Ok(())
}

fn refusal(message: String, publication: &str) -> SqlError {
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
        .detail(format!("Publication \"{publication}\" could lose the changes."))
        .hint("Commit the writes to the table and its ancestors first.")
}

/// Returns the relations that are locked for writing. A lock on a table covers its descendants.
fn write_locked(catalog: &Catalog, locks: &[(Oid, LockStrength)]) -> BTreeSet<Oid> {
    let locks = locks.iter().filter(|(_, strength)| *strength == LockStrength::RowExclusive);
    locks.flat_map(|(id, _)| catalog.descendants(*id).into_iter().chain([*id])).collect()
}

fn is_equivalent(a: &Inclusion<'_>, b: &Inclusion<'_>) -> bool {
    a.target.id == b.target.id
        && a.publication.actions == b.publication.actions
        && a.columns == b.columns
        && a.filter.map(|filter| &filter.text) == b.filter.map(|filter| &filter.text)
}
