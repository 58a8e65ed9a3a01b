//! Tests of LISTEN and NOTIFY. Each notification must reach every listener on every node exactly
//! once, in commit order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::nodes::{session, with_nodes};
use crate::sink::BigintSink;
use crate::world::{RpcFault, SeededRng, TestRuntime};
use cairn_kv::env::Runtime;
use cairn_sql::session::{Session, SqlNode};

const CLIENTS: u64 = 4;
const TRANSACTIONS: u64 = 15;

async fn sql(session: &mut Session, text: &str) {
    let done = session.simple_query(text, &mut BigintSink::default()).await;
    done.unwrap_or_else(|error| panic!("{text}: {error:?}"));
}

/// A listening session and the payloads that it has received.
struct Listener {
    session: Session,
    woken: Arc<AtomicBool>,
    received: Vec<String>,
}

impl Listener {
    async fn new(node: &Arc<SqlNode>, id: u32) -> Listener {
        let mut session = session(node, id);
        let woken = Arc::new(AtomicBool::new(false));
        let wakes = Arc::clone(&woken);
        session.on_notification(Arc::new(move || wakes.store(true, Ordering::SeqCst)));
        sql(&mut session, "LISTEN c").await;
        Listener { session, woken, received: Vec::new() }
    }

    /// Collects pending notifications, as an idle connection does.
    fn poll(&mut self) {
        if self.woken.swap(false, Ordering::SeqCst) {
            let mut rows = BigintSink::default();
            self.session.send_notifications(&mut rows);
            self.received.append(&mut rows.notifications);
        }
    }
}

/// Sends notifications with the client's number and a counter, in transactions of random isolation
/// levels, some of which roll back. Returns the committed payloads.
async fn send_notifications(
    node: Arc<SqlNode>,
    number: u64,
    rng: SeededRng,
    remaining: Arc<AtomicU64>,
) -> Vec<String> {
    let (mut session, mut committed) = (session(&node, 10 + number as u32), Vec::new());
    for count in 0..TRANSACTIONS {
        let level = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"][rng.below(3) as usize];
        let payloads = format!("{number} {count:02}");
        sql(&mut session, &format!("BEGIN ISOLATION LEVEL {level}")).await;
        sql(&mut session, &format!("NOTIFY c, '{payloads}'")).await;
        sql(
            &mut session,
            &format!("SAVEPOINT s; NOTIFY c, '{payloads} not'; ROLLBACK TO s; NOTIFY c, '{payloads}'"),
        )
        .await;
        if rng.below(4) == 0 {
            sql(&mut session, "ROLLBACK").await;
        } else {
            sql(&mut session, "COMMIT").await;
            committed.push(payloads);
        }
    }
    session.close().await;
    remaining.fetch_sub(1, Ordering::SeqCst);
    committed
}

#[test]
fn all_nodes_receive_committed_notifications_in_the_same_order() {
    for seed in 0..12 {
        with_nodes(seed, move |world, nodes| async move {
            let runtime = TestRuntime(Arc::clone(&world.executor));
            let mut listeners = [Listener::new(&nodes[0], 1).await, Listener::new(&nodes[1], 1).await];
            // Odd seeds drop and duplicate messages.
            world.rpc.set_fault_percent(if seed % 2 == 0 { 0 } else { 10 });
            let remaining = Arc::new(AtomicU64::new(CLIENTS));
            let (sender, mut committed) = tokio::sync::mpsc::unbounded_channel();
            for number in 0..CLIENTS {
                let node = Arc::clone(&nodes[number as usize % 2]);
                let (sender, remaining) = (sender.clone(), Arc::clone(&remaining));
                let task = async move {
                    let payloads =
                        send_notifications(node, number, SeededRng::new(seed * 100 + number), remaining)
                            .await;
                    let _ = sender.send(payloads);
                };
                runtime.spawn("client", Box::pin(task));
            }
            let mut payloads = Vec::new();
            for _ in 0..CLIENTS {
                payloads.append(&mut committed.recv().await.expect("all clients finish"));
                listeners.iter_mut().for_each(Listener::poll);
            }
            assert_eq!(remaining.load(Ordering::SeqCst), 0);
            for _ in 0..200 {
                listeners.iter_mut().for_each(Listener::poll);
                if listeners.iter().all(|listener| listener.received.len() >= payloads.len()) {
                    break;
                }
                runtime.sleep(Duration::from_millis(10)).await;
            }
            let [local, remote] = listeners;
            assert_eq!(local.received, remote.received, "seed {seed}");
            for number in 0..CLIENTS {
                let from_client = |all: &[String]| -> Vec<String> {
                    all.iter().filter(|payloads| payloads.starts_with(&number.to_string())).cloned().collect()
                };
                assert_eq!(from_client(&local.received), from_client(&payloads), "seed {seed}");
            }
            for mut listener in [local, remote] {
                listener.session.close().await;
            }
        });
    }
}

#[test]
fn node_that_missed_notifications_terminates_its_listeners() {
    with_nodes(1, |world, [local, remote]| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let mut listeners = [Listener::new(&local, 1).await, Listener::new(&remote, 1).await];
        let terminated = [Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false))];
        for (listener, terminated) in listeners.iter().zip(&terminated) {
            let ends = Arc::clone(terminated);
            listener.session.on_terminate(Arc::new(move || ends.store(true, Ordering::SeqCst)));
        }
        let mut client = session(&local, 2);
        sql(&mut client, "NOTIFY c, 'first'").await;
        runtime.sleep(Duration::from_secs(1)).await;
        world.rpc.set_default_fault(Some(RpcFault::RequestLost));
        for _ in 0..3 {
            sql(&mut client, "NOTIFY c, 'next'").await;
            runtime.sleep(Duration::from_secs(70)).await;
            cairn_sql_ddl::garbage::collect(local.env()).await.expect("collects");
        }
        world.rpc.set_default_fault(None);
        runtime.sleep(Duration::from_secs(15)).await;
        listeners.iter_mut().for_each(Listener::poll);
        assert_eq!(listeners[0].received, ["first", "next", "next", "next"]);
        assert_eq!(terminated.map(|terminated| terminated.load(Ordering::SeqCst)), [false, true]);
        for mut listener in listeners {
            listener.session.close().await;
        }
        client.close().await;
    });
}

/// The leaseholder holds the node's long poll until a notification arrives. Sessions that start or
/// stop listening in the meantime must not send additional polls.
#[test]
fn node_shares_one_poll_among_its_listeners() {
    with_nodes(1, |world, [local, remote]| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let mut listener = Listener::new(&remote, 1).await;
        for number in 2..50 {
            let mut other = Listener::new(&remote, number).await;
            runtime.sleep(Duration::from_millis(10)).await;
            other.session.close().await;
        }
        let responses = world.rpc.served();
        let mut client = session(&local, 2);
        sql(&mut client, "NOTIFY c, 'something'").await;
        runtime.sleep(Duration::from_secs(1)).await;
        listener.poll();
        assert_eq!(listener.received, ["something"]);
        let responses = world.rpc.served() - responses;
        assert!(responses < 25, "{responses} responses");
        listener.session.close().await;
        client.close().await;
    });
}
