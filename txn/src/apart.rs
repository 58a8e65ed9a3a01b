//! Making crews, ending them, and moving their leases ([`crate::crews`]).
//!
//! All of this ends the tenure of the leaseholder that is asked, so its answer says little. What counts is what this node
//! knows of ranges: it is asked again until that is what was asked for, and that is served.
//!
//! # A crew that gains keys
//!
//! Ranges go from one crew to another between the tenures of both ([`cairn_raft::Store::regroup`]). The next leaseholder finds their intents and
//! records as any that an earlier one has left, whether these were one part of a commit over crews or two; what it reads lies above all that
//! was served of them. Beside that:
//!
//! - **No session goes on** in a tenure that has gained keys. A strong lock was taken at all crews that there were, and one may have
//!   come and gone since ([`crate::gateway::catalog`]); a commit that was refused for keys which had left must stay so when they are back.
//! - A snapshot that was readable there may lie below what the other crew had acknowledged: it is drawn again ([`crate::gateway::sides`]).
//! - Who asks a crew that has ended is told so by its own node, as by a leaseholder whose keys are elsewhere. What has become of a commit
//!   is asked of who has its anchor now.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::version::in_span;
use cairn_raft::RangeId;
use cairn_raft::command::Boundary;

use crate::db::Target;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::admit::unless_canceled;
use crate::leaseholder::commit::changed_leaseholder;
use crate::leaseholder::propose::no_timestamp;
use crate::wire::{Body, NodeId, Regroup, Span, SplitAt};
use crate::{CancelToken, Db, TxnError};

/// No more crews are made: some snapshots are drawn at all of them.
pub(crate) const MOST_CREWS: usize = 64;

/// How long what may pass is waited for: a lease on its way, a replica that is behind, a large transaction.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long it may take until a node knows what a leaseholder has done.
const HEARD_WITHIN: Duration = Duration::from_secs(1);

/// A transaction that has had locks for so long is not to be lost for a lease that need not move.
const SHORT: Duration = Duration::from_millis(100);

/// Between two attempts.
const TRY_AGAIN: Duration = Duration::from_millis(10);

impl Db {
    /// Gives the keys from `at` on a lease of their own, which any node can have: up to `end`, or to where a range begins before that
    /// which somebody has asked for. What lies behind stays in its crew.
    pub async fn lead_apart(&self, at: &Bytes, end: &Bytes, cancel: &CancelToken) -> Result<(), TxnError> {
        self.survey().await;
        let ranges = self.store().known();
        let found = ranges.find(at).cloned().expect("they have all keys");
        if found.start == *at && found.is_captain() {
            // It may have come about by itself.
            self.patiently(cancel, || self.split(at)).await?;
            // Or by an attempt that ended before it had all its ranges.
            let behind = ranges.iter().filter(|range| range.start > *at).take_while(|range| {
                let is_within = !range.end.is_empty() && range.end <= *end;
                is_within && !range.is_captain() && range.boundary() != Boundary::Asked
            });
            let Some(last) = behind.last().filter(|last| last.captain() != found.range) else {
                return Ok(());
            };
            return self
                .fill_crew(last.captain(), &Span { start: at.clone(), end: last.end.clone() }, cancel)
                .await;
        }
        self.check_may_part(at)?;
        if ranges.captains().len() >= MOST_CREWS {
            return Err(TxnError::TooLarge(format!("a cluster can have at most {MOST_CREWS} leases")));
        }
        // It has to be known here, where it is looked how far the new crew reaches.
        let has_end = || {
            let ranges = self.store().known();
            ranges.find(end).is_some_and(|range| range.start == *end && range.boundary() == Boundary::Asked)
        };
        let close = || async {
            self.split(end).await?;
            if has_end() { Ok(()) } else { Err(changed_leaseholder()) }
        };
        self.patiently(cancel, close).await?;
        let from = found.captain();
        let ranges = self.store().known();
        let mut behind = ranges.iter().filter(|range| range.start > *at);
        let next = behind.find(|range| range.captain() != from || range.boundary() == Boundary::Asked);
        let span = Span { start: at.clone(), end: next.map_or(end, |next| &next.start).clone() };
        let split = || async {
            if self.captain_at(at).is_none() {
                self.split_apart(at).await?;
            }
            self.captain_at(at).map(|_| ()).ok_or_else(changed_leaseholder)
        };
        self.patiently(cancel, split).await?;
        self.fill_crew(from, &span, cancel).await
    }

    /// Waits until it is known here that ranges begin with all of these keys, or with none: a leaseholder answers before others have
    /// applied that. Not for long, as somebody may have undone it; and being canceled undoes nothing.
    pub async fn hear_of_bounds(&self, keys: &[Bytes], are_bounds: bool, cancel: &CancelToken) {
        let is_known = || {
            let ranges = self.store().known();
            keys.iter().all(|at| ranges.find(at).is_some_and(|range| range.start == *at) == are_bounds)
        };
        let env = self.store().env();
        let until = env.clock.monotonic_nanos() + HEARD_WITHIN.as_nanos() as u64;
        while !is_known() && !cancel.is_canceled() && env.clock.monotonic_nanos() < until {
            env.runtime.sleep(TRY_AGAIN).await;
            self.survey().await;
        }
    }

    /// The captain that begins with a key.
    fn captain_at(&self, at: &Bytes) -> Option<RangeId> {
        let ranges = self.store().known();
        ranges.find(at).filter(|range| range.start == *at && range.is_captain()).map(|range| range.range)
    }

    /// A span begins with a captain that was split apart `from` another one: all that this one has there goes with it.
    pub(crate) async fn fill_crew(
        &self,
        from: RangeId,
        span: &Span,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        let fill = || async {
            let Some(captain) = self.captain_at(&span.start) else {
                // Somebody has ended it since.
                return Ok(());
            };
            self.is_served(captain).await?;
            self.regroup(from, Regroup { span: span.clone(), captain }).await?;
            if self.store().known().has_ended(from) { Ok(()) } else { self.is_served(from).await }
        };
        self.patiently(cancel, fill).await
    }

    /// Has the crews on both sides of the key `at` be one: that whose captain begins first. The other one may have to be copied to
    /// its nodes, which is waited for as long as anything is copied: a store sends one snapshot at a time, so it may be another's turn.
    pub(crate) async fn join_crews_at(&self, at: &Bytes, cancel: &CancelToken) -> Result<(), TxnError> {
        let two = || {
            let ranges = self.store().known();
            let sides = [ranges.before(at).filter(|_| !at.is_empty())?.captain(), ranges.find(at)?.captain()];
            let mut captains = ranges.iter().map(|range| range.range).filter(|range| sides.contains(range));
            (sides[0] != sides[1]).then(|| captains.next().zip(captains.next()))
        };
        if two().is_none() {
            return Ok(());
        }
        let join = || async {
            if let Some(captains) = two() {
                let (captain, ends) = captains.ok_or_else(changed_leaseholder)?;
                self.regroup(ends, Regroup { span: Span::default(), captain }).await?;
            }
            self.is_served(self.captain_of(at)).await
        };
        let mut shipped = 0;
        loop {
            let error = match self.patiently(cancel, join).await {
                Err(error @ (TxnError::Retry { .. } | TxnError::Unavailable(_))) => error,
                outcome => return outcome,
            };
            let now = self.shipped_bytes().await;
            if now == shipped || self.store().is_closed() {
                return Err(error);
            }
            shipped = now;
        }
    }

    /// One attempt to have ranges go `from` a crew to another one, and be served there.
    async fn regroup(&self, from: RangeId, regroup: Regroup) -> Result<(), TxnError> {
        let (Span { start, end }, captain) = (regroup.span.clone(), regroup.captain);
        let is_done = || {
            let ranges = self.store().known();
            !ranges.iter().any(|range| range.captain() == from && in_span(&range.start, &start, &end))
        };
        if is_done() {
            return Ok(());
        }
        match self.crew(from).target() {
            Target::Local(leaseholder) => leaseholder.regroup(&regroup).await?,
            Target::Remote(link) => {
                link.look(None, Body::Regroup(regroup), None, &CancelToken::default()).await?;
            }
        }
        if is_done() { self.is_served(captain).await } else { Err(changed_leaseholder()) }
    }

    /// One attempt to have a range begin with the key `at` that is led by itself from now on, as what will be split from it.
    pub async fn split_apart(&self, at: &Bytes) -> Result<(), TxnError> {
        self.check_may_part(at)?;
        match self.crew(self.captain_of(at)).target() {
            Target::Local(leaseholder) => leaseholder.split_apart(at, Boundary::Asked).await,
            Target::Remote(link) => {
                let body = Body::SplitApart(SplitAt { key: at.clone() });
                link.look(None, body, None, &CancelToken::default()).await.map(|_| ())
            }
        }
    }

    /// Fails where the keys from `at` on can have no lease of their own.
    fn check_may_part(&self, at: &Bytes) -> Result<(), TxnError> {
        if self.store().is_alone() {
            return Err(TxnError::Unsupported("leading ranges apart on a single node".into()));
        }
        // The first crew's leaseholder alone tells of what is committed there.
        let spans = [&self.config.watched, &self.config.followed];
        if spans.into_iter().flatten().any(|(_, end)| end.is_empty() || at < end) {
            return Err(TxnError::Unsupported("splitting the catalog".into()));
        }
        Ok(())
    }

    /// Has the node `to`, which has a vote there, lead a captain's crew.
    pub async fn relocate(&self, captain: RangeId, to: NodeId, cancel: &CancelToken) -> Result<(), TxnError> {
        let is_there = || self.store().leaseholder_hint(captain) == Some(to);
        let relocate = || async {
            if !is_there() {
                match self.crew(captain).target() {
                    Target::Local(leaseholder) => leaseholder.cede(to).await?,
                    Target::Remote(link) => {
                        link.look(None, Body::Cede(to), None, &CancelToken::default()).await?;
                    }
                }
            }
            self.is_served(captain).await?;
            if is_there() { Ok(()) } else { Err(changed_leaseholder()) }
        };
        self.patiently(cancel, relocate).await
    }

    /// Whether a lease that this node has should stay for now, unless it has to go. Transactions of its own gateway may end with it, also where they were made
    /// lasting, by a scan or by many locks. So it waits for those that are not short, and for any with intents. It takes a tenth of a second to say.
    pub async fn needs_lease(&self, captain: RangeId) -> bool {
        let Some(leaseholder) = self.crew(captain).leaseholder() else { return false };
        leaseholder.has_lasting_locks(SHORT, Some(self.node)).await
    }

    /// The captain of the crew that one which this node leads is to become a part of, as soon as it has its replicas on the same nodes.
    /// Its own, while another one is to become a part of it.
    pub fn joins(&self, captain: RangeId) -> Option<RangeId> {
        let (joins, asked) = (*self.named_crew(captain)?.leaseholder()?.joins.lock())?;
        let is_wanted = self.store().env().clock.monotonic_nanos() < asked + PATIENCE.as_nanos() as u64;
        (is_wanted && self.store().known().captains().contains(&joins)).then_some(joins)
    }

    /// Fails unless somebody serves a captain's crew.
    async fn is_served(&self, captain: RangeId) -> Result<(), TxnError> {
        self.crew(captain).draw(self.node, Vec::new(), None, &CancelToken::default()).await.map(|_| ())
    }

    /// Makes attempts until one does not fail for a reason that may pass.
    async fn patiently<F: Future<Output = Result<(), TxnError>>>(
        &self,
        cancel: &CancelToken,
        attempt: impl Fn() -> F,
    ) -> Result<(), TxnError> {
        let env = self.store().env();
        let until = env.clock.monotonic_nanos() + PATIENCE.as_nanos() as u64;
        loop {
            // An attempt is not cut short: a leaseholder that is about to split holds large transactions off.
            match attempt().await {
                Err(TxnError::Retry { .. } | TxnError::Unavailable(_))
                    if env.clock.monotonic_nanos() < until && !self.store().is_closed() => {}
                outcome => return outcome,
            }
            unless_canceled(cancel, env.runtime.sleep(TRY_AGAIN)).await?;
            self.survey().await;
        }
    }
}

impl Leaseholder {
    /// Takes the next step by which its ranges in a span go to another crew, which ends this tenure: its lease goes where that one's is; they
    /// go; its captain does, if that is among them.
    pub(crate) async fn regroup(&self, Regroup { span, captain }: &Regroup) -> Result<(), TxnError> {
        let (lease, ranges) = (self.lease()?, self.store.ranges());
        if *captain == self.captain {
            self.awaits_another();
            return Ok(());
        }
        let own = ranges.iter().filter(|range| range.captain() == self.captain);
        let own = own.filter(|range| in_span(&range.start, &span.start, &span.end));
        let mut going: Vec<RangeId> = own.map(|range| range.range).collect();
        if going.is_empty() {
            return Ok(());
        }
        let known = self.store.known();
        let members = |captain: RangeId| known.get(captain).map(|range| range.members());
        if members(self.captain) != members(*captain) {
            if *span == Span::default() {
                self.wishes_to_join(*captain).await?;
            }
            return Err(TxnError::Unavailable("the two crews are not on the same nodes yet".into()));
        }
        let node = self.store.leaseholder_hint(*captain).ok_or_else(changed_leaseholder)?;
        if node != self.store.identity().store {
            return self.cede(node).await;
        }
        if going == [self.captain] {
            self.db.upgrade().ok_or_else(changed_leaseholder)?.confirm_all_keys().await?;
        } else {
            going.retain(|range| *range != self.captain);
        }
        self.gives_keys_away(self.store.regroup(going, lease, *captain)).await
    }

    /// Has its crew go to the nodes of a captain's, or stay there, for a while ([`Db::joins`]).
    pub(crate) async fn wishes_to_join(&self, captain: RangeId) -> Result<(), TxnError> {
        *self.joins.lock() = Some((captain, self.store.env().clock.monotonic_nanos()));
        // Else the votes that come to its nodes would drive it to others, and so on.
        let gains = self.db.upgrade().ok_or_else(changed_leaseholder)?.crew(captain);
        match gains.target() {
            Target::Local(leaseholder) => leaseholder.awaits_another(),
            Target::Remote(link) => {
                let body = Body::Regroup(Regroup { span: Span::default(), captain });
                link.look(None, body, None, &CancelToken::default()).await?;
            }
        }
        Ok(())
    }

    /// Another crew is on its way to the nodes of this one, which stays where it is, unless it is on such a way itself.
    fn awaits_another(&self) {
        let now = self.store.env().clock.monotonic_nanos();
        let mut joins = self.joins.lock();
        let wish: Option<(RangeId, u64)> = *joins;
        if wish
            .is_none_or(|(other, asked)| other == self.captain || now >= asked + PATIENCE.as_nanos() as u64)
        {
            *joins = Some((self.captain, now));
        }
    }

    /// Whether some transaction has intents; or has locks now and after a `moment`, and has called it from this `node`, if that is named.
    pub(crate) async fn has_lasting_locks(&self, moment: Duration, node: Option<NodeId>) -> bool {
        let owners = || -> BTreeSet<_> {
            let sessions = node.map(|node| self.gateways.owners(node)).unwrap_or_default();
            let all = self.locks.list().into_iter().map(|lock| lock.who);
            let owners = all.filter(|who| node.is_none_or(|node| who.node == node)).map(|who| who.owner);
            owners.filter(|owner| !sessions.contains(owner)).collect()
        };
        let before = owners();
        self.store.env().runtime.sleep(moment).await;
        !before.is_disjoint(&owners()) || !self.holders.is_empty()
    }

    /// Has the node `to` lead this crew.
    pub(crate) async fn cede(&self, to: NodeId) -> Result<(), TxnError> {
        if to == self.store.identity().store {
            return Ok(());
        }
        // Nobody would serve until it is given up on.
        if self.store.is_silent(to) {
            return Err(TxnError::Unavailable(format!("node {to} does not answer")));
        }
        self.store.cede(self.captain, to).await.map_err(no_timestamp)
    }
}
