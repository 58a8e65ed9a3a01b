//! Snapshots that last are kept readable in all crews.
//!
//! A transaction pins its snapshot where it reads. But a store holds reads against the highest threshold of all its ranges
//! ([`cairn_kv::thresholds`]), and so does a leaseholder that begins there: a VACUUM in any crew would fail it. So the oldest snapshot of
//! a node's transactions is announced to every leaseholder, before one may collect beyond it. Short transactions cost nothing so.

use std::sync::Weak;
use std::time::Duration;

use cairn_kv::Timestamp;

use crate::Db;

/// A snapshot of this age is announced to all, and this often it is looked for one.
const LASTING: Duration = Duration::from_millis(250);

/// For so long a snapshot that is read in another crew may not be known to a leaseholder: twice [`LASTING`], with room for clocks that
/// differ and for an announcement that is sent again.
pub const UNANNOUNCED: Duration = Duration::from_secs(1);

/// The background task of a node that knows of several crews, until its database is gone.
pub async fn keep_announced(db: Weak<Db>) {
    loop {
        let Some(runtime) = db.upgrade().map(|db| db.store().env().runtime.clone()) else { return };
        runtime.sleep(LASTING).await;
        let Some(db) = db.upgrade() else { return };
        let (crews, leaseholders) = (db.crews(), db.leaseholders());
        let there = crews.iter().map(|crew| &crew.link.live);
        let here = leaseholders.iter().map(|leaseholder| &leaseholder.live);
        // In this order: a pin that is handed over goes from here to there.
        let oldest = here.chain(there).filter_map(|live| live.oldest_own()).min();
        let before = db.store().hlc().reading().sub_micros(LASTING.as_micros() as u64);
        let oldest = oldest.filter(|oldest| *oldest <= before).unwrap_or(Timestamp::ZERO);
        for crew in &crews {
            crew.link.keep_readable(oldest);
        }
    }
}
