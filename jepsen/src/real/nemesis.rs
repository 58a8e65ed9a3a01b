//! The nemesis of a real cluster: injects one fault at a time, heals it, and waits for recovery.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::sim::SimRng;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{ProcessCluster, STARTUP_TIMEOUT, node_id};
use super::control::{ControlCommand, Direction};
use super::fault::{FaultKind, FaultRecord};
use super::probe::Probe;
use super::timeline::Timeline;

/// Maximum skew of one clock, so two clocks differ by at most twice this.
const MAX_SKEW_MICROS: u64 = 40_000;

/// Range of a skew that exceeds the maximum clock offset of 100 ms.
const EXCESS_SKEW_MICROS: (u64, u64) = (150_000, 1_000_000);

/// A node with such a skew must stop itself within this time.
const SELF_STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval for checking whether a node has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct Nemesis<'a> {
    pub cluster: &'a mut ProcessCluster,
    /// Used to detect that a node responds again.
    pub probe: &'a Probe,
    pub timeline: Arc<Timeline>,
    pub rng: SimRng,
    /// The kinds of faults to choose from.
    pub kinds: Vec<FaultKind>,
    /// If true, the victim is always a leaseholder. Otherwise one is chosen deliberately 2 times
    /// out of 3.
    pub only_leaseholder: bool,
}

impl Nemesis<'_> {
    /// Injects `faults` faults. Stops early with an error if the cluster does not recover.
    pub async fn run(&mut self, faults: usize) -> (Vec<FaultRecord>, Result<(), String>) {
        let mut incidents: Vec<FaultRecord> = Vec::new();
        let mut result = self.wait_for_recovery().await;
        for _ in 0..faults {
            if result.is_err() {
                break;
            }
            sleep(self.random_duration(700, 1_500)).await;
            let now = self.timeline.now();
            if let Some(previous) = incidents.last_mut() {
                previous.ended = now;
            }
            let kind = *self.rng.choose(&self.kinds);
            let (victim, had_lease) = self.choose_victim().await;
            let mut incident = FaultRecord {
                kind,
                victim: (kind != FaultKind::Skew).then_some(victim),
                had_lease: had_lease && kind != FaultKind::Skew,
                began: self.timeline.now(),
                healed: Duration::ZERO,
                ended: Duration::ZERO,
            };
            let lease = if had_lease { ", which has a lease" } else { "" };
            self.timeline.note(&format!("{kind}: node {}{lease}", victim + 1));
            result = self.inject(kind, victim).await;
            if result.is_ok() {
                result = self.wait_for_recovery().await;
            }
            if result.is_ok() {
                self.timeline.note("all nodes recovered");
            }
            incident.healed = self.timeline.now();
            incident.ended = incident.healed;
            incidents.push(incident);
        }
        sleep(self.random_duration(700, 1_500)).await;
        if let Some(last) = incidents.last_mut() {
            last.ended = self.timeline.now();
        }
        (incidents, result)
    }

    async fn choose_victim(&mut self) -> (usize, bool) {
        let leaseholders = self.cluster.leaseholders().await;
        if !leaseholders.is_empty() && (self.only_leaseholder || !self.rng.one_in(3)) {
            return (*self.rng.choose(&leaseholders), true);
        }
        let node = self.rng.below(self.cluster.locations().len() as u64) as usize;
        (node, leaseholders.contains(&node))
    }

    async fn inject(&mut self, kind: FaultKind, victim: usize) -> Result<(), String> {
        match kind {
            FaultKind::Kill => {
                self.cluster.kill(victim);
                sleep(self.random_duration(500, 2_000)).await;
                self.cluster.launch(victim)
            }
            FaultKind::Drain => {
                self.cluster.drain(victim)?;
                sleep(self.random_duration(100, 1_000)).await;
                self.cluster.launch(victim)
            }
            FaultKind::Pause => {
                self.cluster.pause(victim)?;
                sleep(self.random_duration(500, 3_500)).await;
                self.cluster.resume(victim)
            }
            FaultKind::Partition => self.cut(victim, Direction::Both).await,
            FaultKind::Deaf => self.cut(victim, Direction::In).await,
            FaultKind::Mute => self.cut(victim, Direction::Out).await,
            FaultKind::Hang => {
                self.cluster.send_command(victim, ControlCommand::Hang)?;
                sleep(self.random_duration(1_000, 4_000)).await;
                // The node may have stopped itself because of the stalled disk.
                if self.relaunch_if_exited(victim)? {
                    return Ok(());
                }
                self.cluster.send_command(victim, ControlCommand::Unhang)
            }
            FaultKind::Skew => {
                for node in 0..self.cluster.locations().len() {
                    let micros = self.rng.below(2 * MAX_SKEW_MICROS) as i64 - MAX_SKEW_MICROS as i64;
                    self.timeline.note(&format!("the clock of node {} is off by {micros} µs", node + 1));
                    self.cluster.send_command(node, ControlCommand::Skew(micros))?;
                }
                sleep(self.random_duration(1_000, 4_000)).await;
                for node in 0..self.cluster.locations().len() {
                    self.cluster.send_command(node, ControlCommand::Skew(0))?;
                }
                Ok(())
            }
            FaultKind::Stray => self.exceed_clock_offset(victim).await,
            FaultKind::Flap => self.flap(victim).await,
        }
    }

    async fn cut(&mut self, victim: usize, direction: Direction) -> Result<(), String> {
        for peer in self.peers(victim) {
            self.cluster.send_command(victim, ControlCommand::Cut(node_id(peer), direction))?;
        }
        sleep(self.random_duration(1_000, 4_000)).await;
        self.cluster.send_command(victim, ControlCommand::Heal)
    }

    /// Skews a clock beyond the maximum offset until its node stops itself, then restarts the node
    /// with a correct clock.
    async fn exceed_clock_offset(&mut self, victim: usize) -> Result<(), String> {
        let micros = self.rng.between(EXCESS_SKEW_MICROS.0, EXCESS_SKEW_MICROS.1) as i64;
        let micros = if self.rng.one_in(2) { micros } else { -micros };
        self.timeline.note(&format!("the clock of node {} is off by {micros} µs", victim + 1));
        // Sessions log their errors after the report, so it need not be among the last lines.
        let reports = |log: String| log.matches("this node's clock is off by at least").count();
        let earlier_reports = reports(self.cluster.log(victim));
        self.cluster.send_command(victim, ControlCommand::Skew(micros))?;
        let deadline = Instant::now() + SELF_STOP_TIMEOUT;
        let status = loop {
            match self.cluster.exited(victim) {
                Some(status) => break status,
                None if Instant::now() > deadline => {
                    return Err(format!("node {} kept running with a clock off by {micros} µs", victim + 1));
                }
                None => sleep(POLL_INTERVAL).await,
            }
        };
        let log_tail = self.cluster.log_tail(victim);
        if status.success() || reports(self.cluster.log(victim)) <= earlier_reports {
            return Err(format!(
                "node {} exited without reporting the clock offset ({status}):\n{log_tail}",
                victim + 1
            ));
        }
        self.timeline.note(&format!("node {} has stopped itself", victim + 1));
        sleep(self.random_duration(100, 1_000)).await;
        self.cluster.launch(victim)
    }

    /// Repeatedly cuts and restores the link to one other node.
    async fn flap(&mut self, victim: usize) -> Result<(), String> {
        let peers = self.peers(victim);
        if peers.is_empty() {
            return Ok(());
        }
        let peer = node_id(*self.rng.choose(&peers));
        let end = Instant::now() + self.random_duration(2_000, 4_000);
        while Instant::now() < end {
            self.cluster.send_command(victim, ControlCommand::Cut(peer, Direction::Both))?;
            sleep(self.random_duration(10, 400)).await;
            self.cluster.send_command(victim, ControlCommand::Heal)?;
            sleep(self.random_duration(10, 400)).await;
        }
        Ok(())
    }

    fn peers(&self, victim: usize) -> Vec<usize> {
        (0..self.cluster.locations().len()).filter(|node| *node != victim).collect()
    }

    /// Waits until every probe lane has received a response through every node.
    async fn wait_for_recovery(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        for node in 0..self.cluster.locations().len() {
            let mut responded = std::pin::pin!(self.probe.wait_for_responses(node));
            while timeout(POLL_INTERVAL, &mut responded).await.is_err() {
                if let Some(status) = self.cluster.exited(node) {
                    let log_tail = self.cluster.log_tail(node);
                    return Err(format!("node {} exited ({status}):\n{log_tail}", node + 1));
                }
                if Instant::now() > deadline {
                    let holders: Vec<_> =
                        self.cluster.leaseholders().await.into_iter().map(node_id).collect();
                    return Err(format!(
                        "not every probe lane got a response through node {} within {STARTUP_TIMEOUT:?}; leaseholders: {holders:?}",
                        node + 1
                    ));
                }
            }
        }
        Ok(())
    }

    fn relaunch_if_exited(&mut self, node: usize) -> Result<bool, String> {
        let Some(status) = self.cluster.exited(node) else { return Ok(false) };
        self.timeline.note(&format!("node {} stopped itself ({status})", node + 1));
        self.cluster.launch(node).map(|()| true)
    }

    fn random_duration(&self, low_ms: u64, high_ms: u64) -> Duration {
        Duration::from_millis(self.rng.between(low_ms, high_ms))
    }
}
