//! Statement shipping: runs a statement at a remote leaseholder, in a copy of its transaction.
//! `docs/design/statement-shipping.md` describes the protocol.
//!
//! - `gateway` sends the transaction's state, and adopts the state that returns.
//! - `worker` builds the copy, and exports or commits it.
//! - `transfer` converts the state in both directions.

mod gateway;
mod transfer;
mod worker;

use crate::cluster_version::STATEMENT_SHIPPING;
pub use crate::state::attempt::{Attempt, DeclineReason, ProgressCallback};
use crate::{Db, ShippingMode};
pub use gateway::{Outgoing, Shipped, home_shard, ship};
pub use worker::{Ending, ShippedStatement};

/// Destructures a struct exhaustively, so that a new field does not compile until it is listed as
/// one of these:
///
/// - `copied`: it travels with a shipped statement, or is rebuilt from what does.
/// - `refused`: the statement is not shipped, or is declined, if the field could matter.
/// - `unobserved`: the result of a statement does not depend on its value at the other node.
#[macro_export]
macro_rules! shipped_fields {
    ($name:ident; copied: $($a:ident),*; refused: $($b:ident),*; unobserved: $($c:ident),*;) => {
        const _: fn(&$name) = |$name { $($a: _,)* $($b: _,)* $($c: _,)* }| ();
    };
}
pub(crate) use shipped_fields;

impl Db {
    /// Returns whether another node may hold a lease.
    #[inline]
    pub fn may_ship_statements(&self) -> bool {
        if self.is_multi_shard() { !self.leads_all_shards() } else { !self.has_lease() }
    }

    /// Returns the mode that applies to a session that has asked for `requested`.
    pub fn shipping_mode(&self, requested: ShippingMode) -> ShippingMode {
        match self.config.shipping {
            _ if self.cluster_version() < STATEMENT_SHIPPING => ShippingMode::Off,
            ShippingMode::Auto => requested,
            configured => configured,
        }
    }
}
