//! Schema changes that are asked for CONCURRENTLY.
//!
//! Whoever waits for a table's lock keeps out all who come later, however little they have to do there. So a change that
//! is not to disturb others does not wait in the queue. It lets go of all its locks, outlasts those who were in its way
//! ([`super::outlast`]), and comes back: a transaction that somebody has forgotten keeps nobody waiting but the change.
//!
//! Where there is always somebody new it does stand in the queue, longer and longer, so that it comes to its turn. But
//! others are kept waiting for a tenth of the time at most, and never for longer than a client bears.

use std::time::Duration;

use cairn_txn::{LockStrength, TxnError, unless_canceled};

use super::fill::QueryInputs;
use super::{ResultSink, Session};
use crate::ast::{AlterAction, AlterTable};
use crate::catalog::Catalog;
use crate::ddl::{Unfilled, online};
use crate::plan::Utility;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// How long others may have to wait behind it at first, once it stands in the queue.
const FIRST_WAIT: Duration = Duration::from_millis(10);
const LONGEST_WAIT: Duration = Duration::from_secs(5);

/// After so many attempts it stands in the queue, and then for twice as long.
const ATTEMPTS: u32 = 8;

/// Between two attempts it leaves the table to others for so many times as long.
const PAUSE: u32 = 10;

/// What is done without disturbing others.
enum Step<'a> {
    /// A schema change.
    Change(&'a Utility),
    /// An index is used that was filled.
    Complete(&'a Unfilled),
    /// Those are waited for who use a table.
    Outlast(Oid),
    /// A partition that is leaving is taken out of its parent.
    Detach(Oid),
}

/// Whether a schema change gives way to others.
pub(super) fn gives_way(utility: &Utility) -> bool {
    match utility {
        Utility::CreateIndex(index) => index.concurrently,
        Utility::DropIndex(drop) => drop.concurrently,
        Utility::Reindex(reindex) => reindex.concurrently,
        Utility::AlterTable(alter) => detaches_aside(alter),
        _ => false,
    }
}

/// ALTER TABLE … DETACH PARTITION … CONCURRENTLY.
pub(super) fn detaches_aside(alter: &AlterTable) -> bool {
    alter
        .actions
        .iter()
        .any(|action| matches!(action, AlterAction::DetachPartition { concurrently: true, .. }))
}

/// Tables whose foreign keys refer to one that a partition is of.
fn referring(catalog: &Catalog, partition: Oid) -> Vec<Oid> {
    let above = catalog.get(partition).map_or_else(Vec::new, |partition| catalog.ancestors(partition));
    above.into_iter().filter_map(|id| catalog.get(id)).flat_map(|table| table.referenced_by.clone()).collect()
}

impl Session {
    /// Such a schema change, in transactions of its own.
    pub(super) async fn change_aside(
        &mut self,
        utility: &Utility,
        sink: &mut dyn ResultSink,
    ) -> Result<String> {
        let tag = self.step_aside(Step::Change(utility), sink).await?;
        if let Some(partition) = self.txn.as_deref().and_then(|txn| txn.changes.detaching) {
            self.commit().await?;
            // Who uses a table that refers to the parent would find that changed behind its snapshot. They are waited for while
            // nothing else is locked, which they may want next.
            for table in referring(&self.present(), partition) {
                self.step_aside(Step::Outlast(table), sink).await?;
                self.rollback().await;
            }
            self.step_aside(Step::Detach(partition), sink).await?;
        }
        let unfilled = self.txn.as_deref().map_or_else(Vec::new, |txn| txn.changes.unfilled.clone());
        for index in &unfilled {
            self.commit().await?;
            let text = self.derived().text.clone();
            online::fill((self.node.env(), self.database.id), index, &self.cancel, &text).await?;
            self.step_aside(Step::Complete(index), sink).await?;
        }
        Ok(tag)
    }

    async fn step_aside(&mut self, step: Step<'_>, sink: &mut dyn ResultSink) -> Result<String> {
        let (node, patience) = (self.node.clone(), self.settings.timeout("lock_timeout"));
        let env = node.db().store().env();
        let start = env.clock.monotonic_nanos();
        let deadline = patience.map(|patience| start.saturating_add(patience.as_nanos() as u64));
        let mut wait = Duration::ZERO;
        for attempt in 1.. {
            self.ensure_transaction();
            let txn = self.txn.as_deref_mut().expect("just opened");
            txn.options.lock_timeout = Some(wait);
            txn.txn.set_lock_timeout(Some(wait));
            let outcome = match step {
                Step::Change(utility) => self.change_schema(utility, &QueryInputs::default(), sink).await,
                Step::Complete(filled) => self.complete_index(filled).await,
                Step::Outlast(table) => {
                    txn.lock_relation(table, LockStrength::SchemaChange).await.map(|()| String::new())
                }
                Step::Detach(partition) => self.complete_detach(partition).await,
            };
            let waited = Duration::from_nanos(env.clock.monotonic_nanos().saturating_sub(start));
            let is_locked = |error: &SqlError| error.state() == SqlState::LOCK_NOT_AVAILABLE;
            if !outcome.as_ref().is_err_and(is_locked) || patience.is_some_and(|patience| waited >= patience)
            {
                self.heed_settings();
                return outcome;
            }
            let refused = self.txn.as_deref().and_then(|txn| txn.txn.refused());
            self.rollback().await;
            if unless_canceled(&self.cancel, env.runtime.sleep(wait * PAUSE)).await.is_err() {
                break;
            }
            if let Some(refused) = refused {
                self.outlast_holders(refused, deadline).await?;
            }
            if attempt % ATTEMPTS == 0 {
                wait = (wait * 2).clamp(FIRST_WAIT, LONGEST_WAIT);
            }
        }
        Err(TxnError::Canceled.into())
    }

    async fn complete_detach(&mut self, partition: Oid) -> Result<String> {
        let (node, means) = (self.node.clone(), self.means_of_ddl());
        let txn = self.txn.as_deref_mut().expect("the caller opened one");
        txn.txn.begin_statement().await?;
        means.ddl(&node, txn, "ALTER TABLE").complete_detach(partition).await?;
        txn.statements += 1;
        Ok(String::new())
    }

    async fn complete_index(&mut self, filled: &Unfilled) -> Result<String> {
        let (node, means) = (self.node.clone(), self.means_of_ddl());
        let txn = self.txn.as_deref_mut().expect("the caller opened one");
        txn.txn.begin_statement().await?;
        means.ddl(&node, txn, "CREATE INDEX").use_filled(filled).await?;
        txn.statements += 1;
        Ok(String::new())
    }
}
