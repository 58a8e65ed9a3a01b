//! What is announced reaches those who listen, on whatever node, once and in the order of the commits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::nodes::{session, with_nodes};
use crate::sink::Rows;
use crate::world::{Fate, Seeded, Tasks};
use cairn_kv::seam::Runtime;
use cairn_sql::session::{Session, SqlNode};

const CLIENTS: u64 = 4;
const TRANSACTIONS: u64 = 15;

async fn sql(session: &mut Session, text: &str) {
    let done = session.simple_query(text, &mut Rows::default()).await;
    done.unwrap_or_else(|error| panic!("{text}: {error:?}"));
}

/// Somebody who listens, with all that was heard.
struct Ear {
    session: Session,
    woken: Arc<AtomicBool>,
    heard: Vec<String>,
}

impl Ear {
    async fn new(node: &Arc<SqlNode>, id: u32) -> Ear {
        let mut session = session(node, id);
        let woken = Arc::new(AtomicBool::new(false));
        let wakes = Arc::clone(&woken);
        session.on_notification(Arc::new(move || wakes.store(true, Ordering::SeqCst)));
        sql(&mut session, "LISTEN c").await;
        Ear { session, woken, heard: Vec::new() }
    }

    /// Takes what there is, as an idle connection does.
    fn listen(&mut self) {
        if self.woken.swap(false, Ordering::SeqCst) {
            let mut rows = Rows::default();
            self.session.notifications(&mut rows);
            self.heard.append(&mut rows.heard);
        }
    }
}

/// Announces its number and a count that rises, in transactions of all kinds; returns what was committed.
async fn announce(node: Arc<SqlNode>, number: u64, rng: Seeded, left: Arc<AtomicU64>) -> Vec<String> {
    let (mut session, mut committed) = (session(&node, 10 + number as u32), Vec::new());
    for count in 0..TRANSACTIONS {
        let level = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"][rng.below(3) as usize];
        let said = format!("{number} {count:02}");
        sql(&mut session, &format!("BEGIN ISOLATION LEVEL {level}")).await;
        sql(&mut session, &format!("NOTIFY c, '{said}'")).await;
        sql(&mut session, &format!("SAVEPOINT s; NOTIFY c, '{said} not'; ROLLBACK TO s; NOTIFY c, '{said}'"))
            .await;
        if rng.below(4) == 0 {
            sql(&mut session, "ROLLBACK").await;
        } else {
            sql(&mut session, "COMMIT").await;
            committed.push(said);
        }
    }
    session.close().await;
    left.fetch_sub(1, Ordering::SeqCst);
    committed
}

#[test]
fn all_nodes_hear_all_that_is_committed_in_one_order() {
    for seed in 0..12 {
        with_nodes(seed, move |world, nodes| async move {
            let runtime = Tasks(Arc::clone(&world.executor));
            let mut ears = [Ear::new(&nodes[0], 1).await, Ear::new(&nodes[1], 1).await];
            // Messages are lost and doubled.
            world.line.set_bad(if seed % 2 == 0 { 0 } else { 10 });
            let left = Arc::new(AtomicU64::new(CLIENTS));
            let (sender, mut committed) = tokio::sync::mpsc::unbounded_channel();
            for number in 0..CLIENTS {
                let node = Arc::clone(&nodes[number as usize % 2]);
                let (sender, left) = (sender.clone(), Arc::clone(&left));
                let task = async move {
                    let said = announce(node, number, Seeded::new(seed * 100 + number), left).await;
                    let _ = sender.send(said);
                };
                runtime.spawn("client", Box::pin(task));
            }
            let mut said = Vec::new();
            for _ in 0..CLIENTS {
                said.append(&mut committed.recv().await.expect("all clients end"));
                ears.iter_mut().for_each(Ear::listen);
            }
            assert_eq!(left.load(Ordering::SeqCst), 0);
            for _ in 0..200 {
                ears.iter_mut().for_each(Ear::listen);
                if ears.iter().all(|ear| ear.heard.len() >= said.len()) {
                    break;
                }
                runtime.sleep(Duration::from_millis(10)).await;
            }
            let [near, far] = ears;
            assert_eq!(near.heard, far.heard, "seed {seed}");
            for number in 0..CLIENTS {
                let of = |all: &[String]| -> Vec<String> {
                    all.iter().filter(|said| said.starts_with(&number.to_string())).cloned().collect()
                };
                assert_eq!(of(&near.heard), of(&said), "seed {seed}");
            }
            for mut ear in [near, far] {
                ear.session.close().await;
            }
        });
    }
}

#[test]
fn a_node_that_has_missed_some_ends_its_listeners() {
    with_nodes(1, |world, [near, far]| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
        let mut ears = [Ear::new(&near, 1).await, Ear::new(&far, 1).await];
        let ended = [Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false))];
        for (ear, ended) in ears.iter().zip(&ended) {
            let ends = Arc::clone(ended);
            ear.session.on_terminate(Arc::new(move || ends.store(true, Ordering::SeqCst)));
        }
        let mut client = session(&near, 2);
        sql(&mut client, "NOTIFY c, 'first'").await;
        runtime.sleep(Duration::from_secs(1)).await;
        world.line.set_always(Some(Fate::Lost));
        for _ in 0..3 {
            sql(&mut client, "NOTIFY c, 'next'").await;
            runtime.sleep(Duration::from_secs(70)).await;
            cairn_sql::ddl::garbage::collect(near.env()).await.expect("collects");
        }
        world.line.set_always(None);
        runtime.sleep(Duration::from_secs(15)).await;
        ears.iter_mut().for_each(Ear::listen);
        assert_eq!(ears[0].heard, ["first", "next", "next", "next"]);
        assert_eq!(ended.map(|ended| ended.load(Ordering::SeqCst)), [false, true]);
        for mut ear in ears {
            ear.session.close().await;
        }
        client.close().await;
    });
}

/// The leaseholder keeps the question for more until there is an answer: who comes or goes meanwhile must not ask again.
#[test]
fn a_node_asks_once_for_all_who_listen() {
    with_nodes(1, |world, [near, far]| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
        let mut ear = Ear::new(&far, 1).await;
        for number in 2..50 {
            let mut other = Ear::new(&far, number).await;
            runtime.sleep(Duration::from_millis(10)).await;
            other.session.close().await;
        }
        let answered = world.line.served();
        let mut client = session(&near, 2);
        sql(&mut client, "NOTIFY c, 'something'").await;
        runtime.sleep(Duration::from_secs(1)).await;
        ear.listen();
        assert_eq!(ear.heard, ["something"]);
        let answered = world.line.served() - answered;
        assert!(answered < 25, "{answered} answers");
        ear.session.close().await;
        client.close().await;
    });
}
