//! Runs golden scripts on three `cairn` processes, through the node that holds no lease. Tables and
//! indexes are spread over shards, whose leases alternate between the other two nodes.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `CAIRN_SCRIPT` | Names of scripts, separated by commas, or `all`; by default only a few run |
//! | `CAIRN_SETTINGS` | Cluster settings, as `NAME=VALUE`, separated by spaces |
//! | `CAIRN_SHARDS` | Number of shards, by default 4 |
//! | `CAIRN_PROTOCOL` | `extended` selects the extended protocol |
//! | `CAIRN_BINARY` | Another binary to test |

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs};

use bytes::Bytes;
use cairn_raft::SplitReason;
use cairn_raft::store::FIRST_SHARD;
use cairn_server::cluster::{admin, status};
use cairn_server::node::NodeConfig;
use cairn_server::transport::NodeConnector;
use cairn_sql_catalog::FIRST_USER_OID;
use cairn_sql_catalog::rowenc::key::index_prefix;
use tempfile::TempDir;

use crate::process::settings::TEST_SETTINGS;
use crate::process::{Node, free_port};
use crate::script::Script;
use crate::session::{Protocol, Session};
use crate::{compare, read_recorded, reset_database, run_script, scripts_or};

const DEFAULT_SCRIPTS: &str = "foreign_key,identity,index,recheck,skip_locked,strict_conflicts";

/// Lists the scripts that do not apply to a cluster, as `name: reason`.
const EXCLUSIONS: &str = "tests/scripts/single_node.txt";

/// Consecutive OIDs in one shard. A table takes several, so some tables share a shard with their
/// indexes and others do not.
const STRIPE_OIDS: u32 = 5;

/// The shards own the stripes below this OID in turn.
const STRIPES_END: u32 = FIRST_USER_OID + 1200;

/// A script gets a new cluster if fewer OIDs than this are left in the stripes.
const MIN_FREE_OIDS: u32 = 200;

#[test]
#[ignore = "long"]
fn sharded_cluster_matches_recording() {
    if env::var_os("CAIRN_RECORD").is_some() {
        return;
    }
    let protocol = match env::var("CAIRN_PROTOCOL").as_deref() {
        Ok("extended") => Protocol::Extended,
        Ok("simple") | Err(_) => Protocol::Simple,
        Ok(other) => panic!("unknown protocol {other}"),
    };
    let exclusions = fs::read_to_string(EXCLUSIONS).unwrap();
    let runtime = cairn_server::cli::build_runtime().unwrap();
    let (mut reusable, mut failed) = (None, Vec::new());
    for path in scripts_or(DEFAULT_SCRIPTS) {
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        if let Some(reason) = exclusions.lines().find_map(|line| line.strip_prefix(&format!("{name}: "))) {
            println!("{name}: skipped: {reason}");
            continue;
        }
        let cluster = reusable.take().unwrap_or_else(|| runtime.block_on(ShardedCluster::start()));
        runtime.block_on(cluster.place_leases());
        let (mut report, started_at) = (String::new(), Instant::now());
        // A script that loses its connection must not hide the results of the others.
        let next_oid = catch_unwind(AssertUnwindSafe(|| {
            let script = Script::parse(&fs::read_to_string(&path).unwrap());
            let (_, expected) = read_recorded(&script, &path);
            let mut found = run_script(&script, cluster.gateway(), protocol, true);
            for at in (0..expected.len()).filter(|at| script.statements[*at].is_single_node) {
                found[at].clone_from(&expected[at]);
            }
            compare(&script, &path, "with shards", &expected, &found, &mut report);
            cluster.reset()
        }));
        println!("{name}: {:.1?}{report}", started_at.elapsed());
        match next_oid {
            Ok(oid) if report.is_empty() => {
                reusable = (oid + MIN_FREE_OIDS <= STRIPES_END).then_some(cluster)
            }
            _ => failed.push(name),
        }
    }
    assert!(failed.is_empty(), "{failed:?}");
}

struct ShardedCluster {
    /// The nodes 1 to 3, of which the last is the gateway.
    nodes: Vec<Node>,
    /// The RPC address of node 1.
    host: String,
    shard_count: u32,
    _root: TempDir,
}

impl ShardedCluster {
    async fn start() -> ShardedCluster {
        let (root, host) = (tempfile::tempdir().unwrap(), format!("127.0.0.1:{}", free_port()));
        let shard_count = env::var("CAIRN_SHARDS").map_or(4, |count| count.parse().unwrap());
        create_store(&root.path().join("n1"), &host, shard_count).await;
        let binary = env::var("CAIRN_BINARY").unwrap_or_else(|_| crate::cairn().to_owned());
        let nodes = [("n1", "--rpc-addr"), ("n2", "--join"), ("n3", "--join")].map(|(name, option)| {
            let flags = [option, host.as_str(), "--lease-rebalancing=off"];
            Node::start_with(Command::new(&binary), &root.path().join(name), &flags)
        });
        let cluster = ShardedCluster { nodes: nodes.into(), host, shard_count, _root: root };
        let settings = env::var("CAIRN_SETTINGS").unwrap_or_default();
        for setting in TEST_SETTINGS.iter().copied().chain(settings.split_whitespace()) {
            let (name, value) = setting.split_once('=').expect("a setting is NAME=VALUE");
            let response = cluster.query(&format!("ALTER SYSTEM SET {name} = '{value}'"));
            assert!(!response.contains("ERROR"), "{response}");
        }
        println!("started a cluster");
        cluster
    }

    fn gateway(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.nodes[2].port).into()
    }

    /// Waits until every shard has 3 voters, and its lease is on node 1 or 2 in turn.
    async fn place_leases(&self) {
        wait_until("the leases are placed", async || {
            let nodes = admin::cluster_status(&NodeConnector::default(), &self.host).await.unwrap();
            let mut leases = Vec::new();
            for node in &nodes {
                leases.extend(node.leased_shards.iter().map(|shard| (*shard, node.peer.node)));
            }
            let replicas = nodes.iter().flat_map(|node| &node.replicas);
            let voters = replicas.filter(|replica| replica.role == status::VOTER).count();
            if leases.len() < self.shard_count as usize || voters < 3 * leases.len() {
                return false;
            }
            leases.sort_unstable();
            let mut is_placed = true;
            for ((shard, holder), target) in leases.into_iter().zip([1, 2].into_iter().cycle()) {
                if holder != target {
                    self.query(&format!("ALTER RANGE {shard} RELOCATE LEASE TO {target}"));
                    is_placed = false;
                }
            }
            is_placed
        })
        .await;
    }

    /// Empties the database, and returns the last OID that the gateway has assigned.
    fn reset(&self) -> u32 {
        reset_database(self.gateway());
        self.query("SELECT 'public'::regnamespace::oid").lines().nth(1).unwrap().parse().unwrap()
    }

    fn query(&self, sql: &str) -> String {
        let mut session = Session::connect(self.gateway(), "postgres");
        let response = session.query(sql);
        session.end();
        response
    }
}

/// Creates the first store, with shards for tables that do not exist yet. SQL cannot do that.
async fn create_store(directory: &Path, host: &str, shard_count: u32) {
    let config = NodeConfig {
        store: directory.to_owned(),
        sql_addr: "127.0.0.1:0".into(),
        rpc_addr: host.to_owned(),
        http_addr: None,
        ..NodeConfig::default()
    };
    let node = Box::pin(cairn_server::node::Node::start(&config)).await.unwrap();
    let store = node.store().unwrap();
    store.enable_peers().await.unwrap();
    let key = |oid: u32| Bytes::copy_from_slice(&index_prefix(oid));
    for shard in 1..shard_count {
        // A shard begins at an OID that no index gets, or DROP TABLE could make it merge.
        let unused = FIRST_USER_OID - 2 * shard;
        let mut spans = vec![(key(unused), key(unused + 1))];
        let stripes = FIRST_USER_OID + (shard - 1) * STRIPE_OIDS..STRIPES_END;
        let stripes = stripes.step_by((shard_count * STRIPE_OIDS) as usize);
        spans.extend(stripes.map(|oid| (key(oid), key(oid + STRIPE_OIDS))));
        for bound in spans.iter().flat_map(|(start, end)| [start, end]).skip(1) {
            wait_until("a range is split", async || store.split(bound).await.is_ok()).await;
        }
        wait_until("a shard is split", async || match store.lease(FIRST_SHARD) {
            Some(lease) => store.split_off_spans(spans.clone(), SplitReason::Manual, lease).await.is_ok(),
            None => false,
        })
        .await;
    }
    node.stop(Duration::ZERO).await.unwrap();
}

async fn wait_until(description: &str, condition: impl AsyncFn() -> bool) {
    let started_at = Instant::now();
    while !condition().await {
        assert!(started_at.elapsed() < Duration::from_secs(60), "timed out before {description}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
