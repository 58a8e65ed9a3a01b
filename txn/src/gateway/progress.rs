//! How far commits over crews have come, for simulations that strike between their steps.

use cairn_kv::seam::BoxFuture;
use cairn_raft::RangeId;

use crate::Db;

/// A step that a commit over crews has taken, as its gateway knows ([`crate::leaseholder::prepared`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Progress {
    /// Its timestamp is chosen. Its writes are latched everywhere, unless it is tried in one round.
    Prepared,
    /// All have settled on its timestamp, and its intents are laid. With a staging record it has committed by that.
    Settled,
    /// It has committed, which nobody has been told yet.
    Decided,
}

/// Is told of each step, with the captains of the crews that have writes, the anchor's first. The commit goes on when what it returns
/// completes.
pub type Onlooker = Box<dyn Fn(Progress, Vec<RangeId>) -> BoxFuture<'static, ()> + Send + Sync>;

impl Db {
    /// Says who is told of this gateway's commits over crews. For tests only.
    pub fn on_progress(&self, onlooker: Onlooker) {
        let _ = self.onlooker.set(onlooker);
    }
}
