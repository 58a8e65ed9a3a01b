//! Tells the transaction layer which shards a schema change cannot do without
//! ([`cairn_txn::gateway::partial_changes`]).

use std::sync::Arc;

use cairn_sql_catalog::Catalog;
use cairn_sql_ddl::SchemaChanges;
use cairn_sql_exec::ExecEnv;
use cairn_sql_types::Oid;
use cairn_txn::CancelToken;
use cairn_txn::gateway::partial_changes::{CommitResolver, LockResolver};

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
    let changes_roles = !changes.roles.is_empty() || changes.has_pending_writes();
    Arc::new(move || {
        let mut keys = (!changes_roles).then(Vec::new)?;
        for (id, new) in descriptors.iter() {
            if new.as_ref().is_none_or(|new| !new.is_temporary()) {
                keys.extend(before.keys_guarded_by_change(*id, new.as_ref())?);
            }
        }
        Some(keys)
    })
}
