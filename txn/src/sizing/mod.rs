//! Ranges split and merge by themselves, within their crew; and crews come and go ([`parting`]).
//!
//! A task of each leaseholder looks, as long as anything happens, how its ranges have grown ([`cairn_raft::Store::growth`]) and where
//! commits fall ([`load`]). What follows from that is decided by a [`chart::Chart`], which does nothing itself. Sizes are kept up to date by what
//! is applied, so a range is read ([`count`]) only to find its middle, or where its size matters and is in doubt.
//!
//! Nothing here has to be right for data to be safe: splits and merges are the store's, and transactions do not notice them
//! ([`crate::leaseholder`]). All that is known here goes with the tenure.

mod chart;
mod count;
pub(crate) mod load;
pub(crate) mod parting;

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::engine::{BEYOND_ALL_KEYS, Cf};
use cairn_kv::seam;
use cairn_raft::Boundary;
use cairn_raft::command::RangeDescriptor;

use self::chart::{AT_REST, Chart, Step};
use self::count::Count;
use self::parting::Parting;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::propose::no_timestamp;
use crate::leaseholder::tenure::after;
use crate::{DbConfig, TxnError};

/// When ranges split and merge by themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizing {
    /// A range is split whose rows have more bytes ([`cairn_kv::growth`]; default 128 MiB).
    pub max_bytes: u64,
    /// Also on a node that is alone (default false: commits over ranges cost more, and it gains nothing by them).
    pub splits_alone: bool,
    /// A range is busy with so many commits a second (default 2,000).
    pub busy: u64,
    /// A crew whose ranges have more bytes becomes two, where there are more than three nodes (default 8 GiB).
    pub crew_bytes: u64,
    /// So does one that is busy there, where that helps (default true).
    pub parts_busy: bool,
    /// Between two looks (default 1 s).
    pub look_every: Duration,
}

impl Default for Sizing {
    fn default() -> Sizing {
        Sizing {
            max_bytes: 128 << 20,
            splits_alone: false,
            busy: 2_000,
            crew_bytes: 8 << 30,
            parts_busy: true,
            look_every: Duration::from_secs(1),
        }
    }
}

/// The first key that a range may begin with by itself: the catalog stays in one (R27), and does not count for its size.
pub(crate) fn behind_catalog(config: &DbConfig) -> Bytes {
    let ends = [&config.watched, &config.followed].into_iter().flatten();
    let ends =
        ends.map(|(_, end)| if end.is_empty() { Bytes::from_static(BEYOND_ALL_KEYS) } else { end.clone() });
    ends.max().unwrap_or_default()
}

/// The background task of a leaseholder; no range is to begin below `lowest`. It ends with the tenure.
pub(crate) async fn keep_sized(leaseholder: Weak<Leaseholder>, sizing: Sizing, lowest: Bytes) {
    let mut sizer = Sizer {
        sizing,
        lowest,
        chart: Chart::new(sizing),
        parting: Parting::default(),
        commits: 0,
        nanos: None,
    };
    // Entries that the store has applied, and looks since that has changed or there was something to do.
    let (mut applied, mut idle) = (0, 0);
    while let Some(leaseholder) = after(sizing.look_every, &leaseholder).await {
        let now = leaseholder.store.stats().commits;
        if std::mem::replace(&mut applied, now) != now {
            idle = 0;
        }
        if idle > AT_REST {
            continue;
        }
        idle += 1;
        match sizer.look(&leaseholder).await {
            Ok(true) => idle = 0,
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "ranges are not looked at"),
        }
    }
}

/// Does what a chart says.
struct Sizer {
    sizing: Sizing,
    lowest: Bytes,
    chart: Chart,
    parting: Parting,
    /// The leaseholder's commits, and monotonic time, at the last look.
    commits: u64,
    nanos: Option<u64>,
}

impl Sizer {
    /// Whether there was anything to do.
    async fn look(&mut self, leaseholder: &Leaseholder) -> Result<bool, TxnError> {
        let store = &leaseholder.store;
        let is_alone = store.is_alone();
        let is_asked = |range: &Arc<RangeDescriptor>| range.boundary() == Boundary::Asked;
        if is_alone && !self.sizing.splits_alone && store.ranges().iter().all(is_asked) {
            return Ok(false);
        }
        let growth = store.growth(leaseholder.captain).await.map_err(no_timestamp)?;
        let ranges = store.ranges();
        let crew = ranges.iter().filter(|range| range.captain() == leaseholder.captain);
        let lowest = &self.lowest;
        self.chart.follow(crew, |range| guess(leaseholder, range, lowest));
        let (commits, nanos) = (leaseholder.samples.commits(), store.env().clock.monotonic_nanos());
        let passed = self.nanos.replace(nanos).map_or(u64::MAX, |before| (nanos - before).max(1));
        let before = std::mem::replace(&mut self.commits, commits);
        let per_second = (commits - before).saturating_mul(1_000_000_000) / passed;
        self.chart.observe(&growth, &leaseholder.samples.since(before), per_second);

        if !is_alone {
            self.parting.observe(&self.sizing, leaseholder, per_second);
        }

        let (steps, mut read) = (self.chart.steps(is_alone), 0);
        for step in &steps {
            match self.take(leaseholder, *step).await {
                Ok(bytes) => read += bytes,
                Err(error) => {
                    leaseholder.lease()?;
                    tracing::debug!(%error, ?step, "ranges stay as they are for now");
                    self.chart.failed(*step);
                }
            }
            // Clients need the processor, too: the rest comes up again.
            if read >= self.sizing.max_bytes {
                break;
            }
        }
        let regroups =
            !is_alone && self.parting.act(&self.sizing, leaseholder, &self.chart, &self.lowest).await?;
        Ok(regroups || !steps.is_empty())
    }

    /// Returns how many bytes were read for it.
    async fn take(&mut self, leaseholder: &Leaseholder, step: Step) -> Result<u64, TxnError> {
        let (store, range) = (&leaseholder.store, Arc::clone(self.chart.range(step)));
        match step {
            Step::Count { at, enough } => {
                let count = self.count(leaseholder, &range, enough).await?;
                // From behind, so that all come from one range: who has missed the splits makes them at once.
                for key in self.chart.counted(at, &count, store.is_alone()).iter().rev() {
                    leaseholder.split_for(key, Boundary::Size).await.map_err(no_timestamp)?;
                    tracing::info!(range = range.range, bytes = count.bytes, "a large range is split");
                }
                return Ok(count.bytes);
            }
            Step::Halve(at) => {
                self.chart.halved(at);
                if let Some(key) = load::halving(&leaseholder.samples.since(0), &range, &self.lowest) {
                    leaseholder.split_for(&key, Boundary::Load).await.map_err(no_timestamp)?;
                    tracing::info!(range = range.range, "a busy range is split");
                }
            }
            Step::Merge(_) => {
                let lease = leaseholder.lease()?;
                store.merge_unasked(&range.start, lease).await.map_err(no_timestamp)?;
                tracing::info!(range = range.range, "a range is merged with the one before");
            }
        }
        Ok(0)
    }

    /// Reads a range, away from the workers, until it has found more than `enough`.
    async fn count(
        &self,
        leaseholder: &Leaseholder,
        range: &RangeDescriptor,
        enough: u64,
    ) -> Result<Count, TxnError> {
        let start = (&range.start).max(&self.lowest).clone();
        let mut count = Count::new(start, range.end.clone(), self.sizing.max_bytes);
        while !count.is_whole() && count.bytes <= enough {
            leaseholder.lease()?;
            let engine = Arc::clone(leaseholder.store.engine());
            let go_on = move || count.go_on(&*engine, enough).map(|()| count);
            count = seam::blocking(&*leaseholder.store.env().runtime, "size of a range", go_on).await?;
        }
        Ok(count)
    }
}

/// The size of a range as the engine knows it at once: of what is in its files, packed, and with what is dead there.
fn guess(leaseholder: &Leaseholder, range: &RangeDescriptor, lowest: &Bytes) -> u64 {
    let start = (&range.start).max(lowest);
    if !range.end.is_empty() && *start >= range.end {
        return 0;
    }
    // What seems small is counted before anything follows from it.
    leaseholder.engine().approximate_size(Cf::Data, start, &range.end).unwrap_or(0)
}
