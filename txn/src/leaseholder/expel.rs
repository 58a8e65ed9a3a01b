//! Gateways that are given up early, as others wait for rows or tables that they have locked.
//!
//! A gateway that says nothing for [`super::tenure::SILENCE`] loses its sessions. That is long, since it has to be certain of them for as
//! long as a new leaseholder takes to come ([`super::resume`]); and for all that time a dead node would keep a hot row from everybody.
//! So one is *expelled* as soon as its store has lost this one's support, which takes half a second, if somebody waits for it.
//! Not so for an advisory lock: what is done under that may lie outside the database, where no commit finds out that it was lost.
//!
//! It may live, and believe in its locks. So before they go the crew's log says that it is expelled, and **no later leaseholder goes on with
//! sessions of that incarnation**. A node has one such mark in a crew, with the newest. Its snapshots stay readable for as long as ever.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite};
use cairn_kv::engine::Cf;
use cairn_kv::{Timestamp, local_keys};

use super::Leaseholder;
use super::commit::changed_leaseholder;
use crate::wire::{Gateway, NodeId};
use crate::{CancelToken, TxnError};

impl Leaseholder {
    /// The gateways that have sessions, and whose stores are silent.
    pub(super) fn unsupported_gateways(&self) -> Vec<Gateway> {
        let mut gateways = self.gateways.with_sessions();
        let here = self.store.identity().store;
        gateways.retain(|gateway| gateway.node != here && self.store.is_silent(gateway.node));
        gateways
    }

    /// Expels those of them for whom somebody waits.
    pub(super) async fn expel_the_silent(self: &Arc<Leaseholder>) {
        for gateway in self.unsupported_gateways() {
            if self.is_awaited(gateway.node)
                && let Err(error) = self.expel(gateway).await
            {
                tracing::debug!(node = gateway.node, %error, "a silent gateway keeps its locks for now");
            }
        }
    }

    /// Whether others wait for `node`, at a row or at an object of the catalog.
    fn is_awaited(&self, node: NodeId) -> bool {
        self.db.upgrade().is_some_and(|db| self.locks.is_awaited(node, |key| db.is_of_catalog(key)))
    }

    async fn expel(self: &Arc<Leaseholder>, gateway: Gateway) -> Result<(), TxnError> {
        let value = Some(local_keys::expulsion_value(Timestamp(gateway.incarnation)));
        let local = vec![RawWrite { key: self.expulsion(gateway.node)?, value }];
        let mark = Effects { format: EFFECTS_FORMAT, local, ..Effects::default() };
        self.propose(self.lease()?, mark, None, &CancelToken::default()).await?;
        tracing::warn!(node = gateway.node, "others wait for a silent node: its transactions are ended");
        self.end_sessions(self.gateways.expel(gateway));
        Ok(())
    }

    /// Whether an earlier leaseholder may have given a gateway's locks to others.
    pub(super) fn is_expelled(&self, gateway: Gateway) -> Result<bool, TxnError> {
        let mut value = Vec::new();
        let is_marked = self.engine().get(Cf::Local, &self.expulsion(gateway.node)?, &mut value)?;
        Ok(is_marked && gateway.incarnation <= local_keys::parse_expulsion_value(&value)?.0)
    }

    /// The key of a node's mark. It lies in the captain's range, whatever is split from that.
    fn expulsion(&self, node: NodeId) -> Result<Bytes, TxnError> {
        let captain = self.store.descriptor(self.captain).ok_or_else(changed_leaseholder)?;
        Ok(local_keys::expulsion(&captain.start, node))
    }
}
