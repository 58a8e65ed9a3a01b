//! `cairn node check`: runs the consistency check on all nodes, and prints the results.
//!
//! Each node checks the shards that it leads, so a round can miss a shard that moves. Further
//! rounds check only the shards that are left.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_raft::ShardId;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::node::fetch_statuses;
use super::print_stdout;
use crate::cluster::message::NodeStatus;
use crate::error::{Error, Result};
use crate::proto::CheckRequest;
use crate::repair::consistency::{ShardCheck, request_partial_check};
use crate::transport::NodeConnector;

/// The pause before each round, in seconds. The later ones give a new replica time to be copied.
const PAUSES_SECS: [u64; 7] = [0, 1, 1, 2, 4, 8, 16];

/// Fails unless every store and every shard was checked and is intact.
pub(super) async fn run(links: &NodeConnector, host: &str) -> Result<()> {
    let (mut findings, mut omissions) = (Findings::default(), Vec::new());
    let mut verified_nodes = BTreeSet::new();
    for pause in PAUSES_SECS {
        sleep(Duration::from_secs(pause)).await;
        let mut nodes = fetch_statuses(links, host).await?;
        nodes.retain(|node| node.is_live || !node.peer.is_leaving);
        let mut requests = Vec::new();
        for node in &nodes {
            let request = CheckRequest {
                skips_files: verified_nodes.contains(&node.peer.node),
                skipped_shards: findings.checked.iter().copied().collect(),
            };
            requests.push(request_partial_check(links, &node.peer.rpc_address, request));
        }
        let responses = join_all(requests).await;
        for (node, response) in nodes.iter().map(|node| node.peer.node).zip(responses) {
            let (store_problem, shards) = match response {
                Ok(response) => (response.store_problem, response.shards),
                Err(status) => (Some(format!("not checked: {}", status.message())), Vec::new()),
            };
            if let Some(problem) = store_problem {
                findings.problems.push(format!("node {node}: {problem}"));
            } else if verified_nodes.insert(node) {
                print_stdout(&format!("ok       node {node}: all SST files are intact\n"));
            }
            for line in shards.into_iter().filter_map(|shard| findings.record(shard)) {
                print_stdout(&line);
            }
        }
        omissions = findings.end_round(&nodes);
        if omissions.is_empty() || !findings.problems.is_empty() {
            break;
        }
    }
    let problems = [findings.problems, omissions].concat();
    problems.iter().for_each(|problem| print_stdout(&format!("PROBLEM  {problem}\n")));
    if problems.is_empty() { Ok(()) } else { Err(Error::new("the consistency check did not pass")) }
}

#[derive(Default)]
struct Findings {
    /// The shards with a final result, good or bad.
    checked: BTreeSet<ShardId>,
    problems: Vec<String>,
    /// The problems of the current round that another round may not have.
    retryable: BTreeMap<ShardId, Vec<String>>,
}

impl Findings {
    /// Records a result. Returns the line to print if the shard has just passed.
    fn record(&mut self, result: ShardCheck) -> Option<String> {
        let ShardCheck { shard_id, replicas, problems, is_retryable } = result;
        let lines = problems.iter().map(|problem| format!("shard {shard_id}: {problem}"));
        if is_retryable {
            self.retryable.insert(shard_id, lines.collect());
            return None;
        }
        self.problems.extend(lines);
        (self.checked.insert(shard_id) && problems.is_empty())
            .then(|| format!("ok       shard {shard_id}: {replicas} of {replicas} replicas agree\n"))
    }

    /// Describes what is still unchecked, given the statuses from the start of the round.
    fn end_round(&mut self, nodes: &[NodeStatus]) -> Vec<String> {
        let mut left = std::mem::take(&mut self.retryable);
        for &shard_id in nodes.iter().flat_map(|node| &node.leased_shards) {
            left.entry(shard_id).or_insert_with(|| vec![format!("shard {shard_id}: not checked")]);
        }
        left.retain(|shard_id, _| !self.checked.contains(shard_id));
        let shards = nodes.iter().map(|node| node.shard_count).max().unwrap_or(0);
        let unled = shards.saturating_sub((self.checked.len() + left.len()) as u64);
        let mut omissions: Vec<String> = left.into_values().flatten().collect();
        if unled > 0 {
            omissions.push(format!("{unled} of {shards} shards had no stable leaseholder"));
        }
        omissions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passed(shard_id: ShardId) -> ShardCheck {
        ShardCheck { shard_id, replicas: 3, ..ShardCheck::default() }
    }

    fn failed(shard_id: ShardId, is_retryable: bool) -> ShardCheck {
        ShardCheck { problems: vec!["failed".into()], is_retryable, ..passed(shard_id) }
    }

    #[test]
    fn moving_shards_are_left_until_a_leaseholder_checks_them() {
        let nodes = [NodeStatus { shard_count: 4, leased_shards: vec![1, 2, 3], ..NodeStatus::default() }];
        let mut findings = Findings::default();
        for result in [passed(1), failed(1, true), failed(2, true)] {
            findings.record(result);
        }
        assert_eq!(
            findings.end_round(&nodes),
            ["shard 2: failed", "shard 3: not checked", "1 of 4 shards had no stable leaseholder"]
        );
        assert_eq!((1..=4).filter_map(|shard_id| findings.record(passed(shard_id))).count(), 3);
        assert!(findings.end_round(&nodes).is_empty() && findings.problems.is_empty());
    }

    #[test]
    fn success_does_not_hide_a_difference() {
        let mut findings = Findings::default();
        for result in [passed(1), failed(1, false), passed(1)] {
            findings.record(result);
        }
        assert_eq!(findings.problems, ["shard 1: failed"]);
    }
}
