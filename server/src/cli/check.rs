//! `cairn node check`: runs the consistency check on all nodes, and prints the results.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use super::print_stdout;
use crate::cluster::message::NodeStatus;
use crate::error::{Error, Result};
use crate::repair::consistency::{ShardCheck, request_check};
use crate::transport::NodeConnector;

/// Fails unless every store and every shard was checked and is intact.
pub(super) async fn run(links: &NodeConnector, mut nodes: Vec<NodeStatus>) -> Result<()> {
    nodes.retain(|node| node.is_live || !node.peer.is_leaving);
    let responses = join_all(nodes.iter().map(|node| request_check(links, &node.peer.rpc_address))).await;
    let (mut problems, mut checked) = (Vec::new(), BTreeSet::new());
    for (node, response) in nodes.iter().map(|node| node.peer.node).zip(responses) {
        let (store_problem, shards) = match response {
            Ok(response) => (response.store_problem, response.shards),
            Err(status) => (Some(format!("not checked: {}", status.message())), Vec::new()),
        };
        match store_problem {
            None => print_stdout(&format!("ok       node {node}: all SST files are intact\n")),
            Some(problem) => problems.push(format!("node {node}: {problem}")),
        }
        for ShardCheck { shard_id, replicas, problems: found } in shards {
            checked.insert(shard_id);
            if found.is_empty() {
                print_stdout(&format!(
                    "ok       shard {shard_id}: {replicas} of {replicas} replicas agree\n"
                ));
            }
            problems.extend(found.iter().map(|problem| format!("shard {shard_id}: {problem}")));
        }
    }
    let shards = nodes.iter().map(|node| node.shard_count).max().unwrap_or(0);
    if (checked.len() as u64) < shards {
        let count = checked.len();
        problems.push(format!("checked {count} of {shards} shards: the others had no stable leaseholder"));
    }
    problems.iter().for_each(|problem| print_stdout(&format!("PROBLEM  {problem}\n")));
    if problems.is_empty() { Ok(()) } else { Err(Error::new("the consistency check did not pass")) }
}
