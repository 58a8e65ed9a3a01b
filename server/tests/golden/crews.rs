//! Scripts answer as recorded where three nodes lead their tables and indexes, apart from the catalog and from one another.
//!
//! Each needs a cluster of its own, so the suite runs a few. `CAIRN_SCRIPT=name,name` runs others, and `all` all of them.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, fs};

use bytes::Bytes;
use cairn_raft::Store;
use cairn_raft::command::ReplicaRole;
use cairn_raft::store::FIRST_RANGE;
use cairn_server::demo::Demo;
use cairn_sql::catalog::FIRST_USER_OID;
use cairn_sql::storage::key::index_prefix;

use crate::process::settings::TEST_SETTINGS;
use crate::script::Script;
use crate::session::{Protocol, Session};
use crate::{answers, compare, recorded};

const USUAL: &str = "foreign_key,index,skip_locked";

/// These show that there is one node, with one range.
const OF_ONE_NODE: [&str; 2] = ["inspection", "ranges"];

/// Crews begin with the objects that are so many behind the first one of a user.
const FIRSTS: [u32; 10] = [0, 1, 4, 8, 13, 20, 30, 45, 70, 110];

#[test]
fn crews_answer_as_recorded() {
    if env::var_os("CAIRN_RECORD").is_some() {
        return;
    }
    let wanted = env::var("CAIRN_SCRIPT").unwrap_or_else(|_| USUAL.to_owned());
    let files = fs::read_dir("tests/scripts/sql").unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<String> =
        files.filter_map(|file| Some(file.to_str()?.strip_suffix(".sql")?.to_owned())).collect();
    names.retain(|name| !OF_ONE_NODE.contains(&name.as_str()));
    names.retain(|name| wanted == "all" || wanted.split(',').any(|wanted| wanted == name));
    names.sort();
    let mut differ = Vec::new();
    for (number, name) in names.iter().enumerate() {
        let path = Path::new("tests/scripts/sql").join(format!("{name}.sql"));
        let script = Script::parse(&fs::read_to_string(&path).unwrap());
        let (runtime, begun) = (cairn_server::cli::runtime().unwrap(), Instant::now());
        let demo = runtime.block_on(lead_apart());
        let mut setup = Session::connect(demo.nodes()[0].sql_addr(), "postgres");
        for setting in TEST_SETTINGS {
            let (name, value) = setting.split_once('=').unwrap();
            let answer = setup.query(&format!("ALTER SYSTEM SET {name} = '{value}'"));
            assert!(!answer.contains("ERROR"), "{answer}");
        }
        setup.end();
        // At the node that leads the catalog, and at the others.
        let (node, mut report) = (number % 3, String::new());
        let found = answers(&script, demo.nodes()[node].sql_addr(), Protocol::Simple, true);
        compare(&script, &path, "Cairn, with crews", &recorded(&script, &path).1, &found, &mut report);
        runtime.block_on(demo.stop(Duration::ZERO)).unwrap();
        println!("{name}, at node {}: {:?}{report}", node + 1, begun.elapsed());
        differ.extend((!report.is_empty()).then_some(name));
    }
    assert!(differ.is_empty(), "{differ:?}");
}

/// A cluster with crews for tables that are still to come, which SQL cannot ask for.
async fn lead_apart() -> Demo {
    let demo = Demo::start(3).await.unwrap();
    let stores: Vec<Arc<Store>> = demo.nodes().iter().map(|node| Arc::clone(node.store().unwrap())).collect();
    let first = &stores[0];
    let all_vote = || {
        let replicas = first.descriptor(FIRST_RANGE).unwrap().replicas.clone();
        replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter).count() == 3
    };
    until(async || all_vote()).await;
    let key = |behind: u32| Bytes::copy_from_slice(&index_prefix(FIRST_USER_OID + behind));
    // Again and again: an election may have given it to another one meanwhile.
    let leads = async |node: usize, captain| {
        let to = &stores[node];
        if let Some(from) = stores.iter().find(|from| !Arc::ptr_eq(from, to) && from.lease(captain).is_some())
        {
            let _ = from.cede(captain, to.identity().store).await;
        }
        to.lease(captain)
    };
    until(async || leads(0, FIRST_RANGE).await.is_some() && first.split(&key(1_000_000)).await.is_ok()).await;
    for (number, at) in FIRSTS.into_iter().map(key).enumerate().rev() {
        until(async || match leads(0, FIRST_RANGE).await {
            Some(lease) => first.split_apart(&at, cairn_raft::Boundary::Asked, lease).await.is_ok(),
            None => false,
        })
        .await;
        let (captain, to) = (first.ranges().find(&at).unwrap().range, (number + 1) % 3);
        until(async || leads(to, captain).await.is_some()).await;
    }
    until(async || stores.iter().all(|store| store.ranges().captains().len() == FIRSTS.len() + 1)).await;
    demo
}

async fn until(is_so: impl AsyncFn() -> bool) {
    let begun = Instant::now();
    while !is_so().await {
        assert!(begun.elapsed() < Duration::from_secs(20), "the cluster does not come about");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
