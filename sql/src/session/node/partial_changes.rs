//! Tells the transaction layer which shards a schema change cannot do without
//! ([`cairn_txn::gateway::partial_changes`]).

use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_catalog::Catalog;
use cairn_sql_catalog::descriptor::tablespace::key_byte;
use cairn_sql_ddl::SchemaChanges;
use cairn_sql_exec::ExecEnv;
use cairn_sql_types::Oid;
use cairn_txn::gateway::partial_changes::{CommitResolver, LockResolver};
use cairn_txn::{CancelToken, GuardedKeys};

/// Returns the resolver for the strong locks that transactions take on this node.
pub(super) fn lock_resolver(env: &Arc<ExecEnv>) -> LockResolver {
    let env = Arc::downgrade(env);
    Box::new(move |key| {
        let env = env.upgrade();
        Box::pin(async move {
            let (env, id) = (env?, Oid::from_be_bytes(key[1..].try_into().ok()?));
            // The table may have got new indexes while the lock was awaited.
            env.refresh_catalog(&CancelToken::default()).await.ok()?;
            env.catalog().keys_guarded_by_lock(id)
        })
    })
}

/// Returns the resolver for a commit that applies `changes` to `before`.
pub(super) fn commit_resolver(before: &Arc<Catalog>, changes: &SchemaChanges) -> CommitResolver {
    let (before, descriptors) = (Arc::clone(before), changes.descriptors.clone());
    let of_roles = keys_guarded_by_roles(&before, changes).filter(|_| !changes.has_pending_writes());
    Arc::new(move || {
        let mut keys = of_roles.clone()?;
        for (id, new) in descriptors.iter() {
            if new.as_ref().is_none_or(|new| !new.is_temporary()) {
                keys.extend(before.keys_guarded_by_change(*id, new.as_ref())?);
            }
        }
        Some(keys)
    })
}

/// Any leaseholder can confirm a login, so a change to one guards all keys that have one within
/// reach. Other changes to roles affect statements, and can do without no shard.
fn keys_guarded_by_roles(before: &Catalog, changes: &SchemaChanges) -> GuardedKeys {
    if changes.roles.is_empty() {
        return Some(Vec::new());
    }
    changes.skipped_tablespaces.first()?;
    for (id, new) in &changes.roles {
        before.roles.get(*id)?.differs_only_in_login(new.as_deref()?).then_some(())?;
    }
    let is_guarded =
        |first: &u8| changes.skipped_tablespaces.iter().all(|number| key_byte(*number) != *first);
    let span = |first: u8| (Bytes::from(vec![first]), Bytes::from(vec![first + 1]));
    Some((0..u8::MAX).filter(is_guarded).map(span).collect())
}
