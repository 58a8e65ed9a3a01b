//! Runs golden scripts on a three-node cluster in which tables and indexes are spread over shards,
//! separate from the catalog and from each other.
//!
//! Each script needs its own cluster, so only a few run by default. `CAIRN_SCRIPT=name,name`
//! selects others, and `CAIRN_SCRIPT=all` runs all of them.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, fs};

use bytes::Bytes;
use cairn_raft::Store;
use cairn_raft::command::ReplicaRole;
use cairn_raft::store::FIRST_SHARD;
use cairn_server::cli::demo::Demo;
use cairn_sql_catalog::FIRST_USER_OID;
use cairn_sql_catalog::rowenc::key::index_prefix;

use crate::process::settings::TEST_SETTINGS;
use crate::script::Script;
use crate::session::{Protocol, Session};
use crate::{compare, read_recorded, run_script};

const DEFAULT_SCRIPTS: &str = "foreign_key,index,recheck,skip_locked";

/// Scripts whose output depends on there being one node with one range.
const SINGLE_NODE_SCRIPTS: [&str; 2] = ["inspection", "ranges"];

/// The OIDs at which shards begin, as offsets from the first user OID.
const SHARD_START_OFFSETS: [u32; 10] = [0, 1, 4, 8, 13, 20, 30, 45, 70, 110];

#[test]
#[ignore = "long"]
fn sharded_cluster_matches_recording() {
    if env::var_os("CAIRN_RECORD").is_some() {
        return;
    }
    let selected = env::var("CAIRN_SCRIPT").unwrap_or_else(|_| DEFAULT_SCRIPTS.to_owned());
    let files = fs::read_dir("tests/scripts/sql").unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<String> =
        files.filter_map(|file| Some(file.to_str()?.strip_suffix(".sql")?.to_owned())).collect();
    names.retain(|name| !SINGLE_NODE_SCRIPTS.contains(&name.as_str()));
    names.retain(|name| selected == "all" || selected.split(',').any(|selected| selected == name));
    names.sort();
    let mut failed = Vec::new();
    for (number, name) in names.iter().enumerate() {
        let path = Path::new("tests/scripts/sql").join(format!("{name}.sql"));
        let script = Script::parse(&fs::read_to_string(&path).unwrap());
        let (runtime, started_at) = (cairn_server::cli::build_runtime().unwrap(), Instant::now());
        let demo = runtime.block_on(start_sharded_cluster());
        let mut setup = Session::connect(demo.nodes()[0].sql_addr(), "postgres");
        for setting in TEST_SETTINGS {
            let (name, value) = setting.split_once('=').unwrap();
            let response = setup.query(&format!("ALTER SYSTEM SET {name} = '{value}'"));
            assert!(!response.contains("ERROR"), "{response}");
        }
        setup.end();
        // Rotate the gateway between the catalog's leaseholder and the other nodes.
        let (node, mut report) = (number % 3, String::new());
        let found = run_script(&script, demo.nodes()[node].sql_addr(), Protocol::Simple, true);
        compare(&script, &path, "Cairn, with shards", &read_recorded(&script, &path).1, &found, &mut report);
        runtime.block_on(demo.stop(Duration::ZERO)).unwrap();
        println!("{name}, at node {}: {:?}{report}", node + 1, started_at.elapsed());
        failed.extend((!report.is_empty()).then_some(name));
    }
    assert!(failed.is_empty(), "{failed:?}");
}

/// Starts a cluster with shards for tables that do not exist yet, which cannot be done through SQL.
async fn start_sharded_cluster() -> Demo {
    let demo = Demo::start(3).await.unwrap();
    let stores: Vec<Arc<Store>> = demo.nodes().iter().map(|node| Arc::clone(node.store().unwrap())).collect();
    let first = &stores[0];
    let all_vote = || {
        let replicas = first.descriptor(FIRST_SHARD).unwrap().replicas.clone();
        replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter).count() == 3
    };
    wait_until(async || all_vote()).await;
    let key = |offset: u32| Bytes::copy_from_slice(&index_prefix(FIRST_USER_OID + offset));
    // Request the transfer on every poll, because an election may have moved the lease in the
    // meantime.
    let transfer_lease = async |node: usize, shard_id| {
        let to = &stores[node];
        if let Some(from) =
            stores.iter().find(|from| !Arc::ptr_eq(from, to) && from.lease(shard_id).is_some())
        {
            let _ = from.transfer_leadership(shard_id, to.identity().store).await;
        }
        to.lease(shard_id)
    };
    wait_until(async || {
        transfer_lease(0, FIRST_SHARD).await.is_some() && first.split(&key(1_000_000)).await.is_ok()
    })
    .await;
    for (number, split_key) in SHARD_START_OFFSETS.into_iter().map(key).enumerate().rev() {
        wait_until(async || match transfer_lease(0, FIRST_SHARD).await {
            Some(lease) => {
                first.split_into_new_shard(&split_key, cairn_raft::SplitReason::Manual, lease).await.is_ok()
            }
            None => false,
        })
        .await;
        let (shard_id, to) = (first.ranges().find(&split_key).unwrap().range, (number + 1) % 3);
        wait_until(async || transfer_lease(to, shard_id).await.is_some()).await;
    }
    wait_until(async || {
        stores.iter().all(|store| store.ranges().shard_ids().len() == SHARD_START_OFFSETS.len() + 1)
    })
    .await;
    demo
}

async fn wait_until(condition: impl AsyncFn() -> bool) {
    let started_at = Instant::now();
    while !condition().await {
        assert!(started_at.elapsed() < Duration::from_secs(20), "cluster setup timed out");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
