//! Tests of a job queue built on SKIP LOCKED: workers scan an index of jobs and lock the first free
//! one.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use cairn_kv::env::Runtime;
use cairn_txn::{Db, DbConfig, Isolation, LockStrength, Read, Scan, Txn, TxnError, TxnOptions};

use super::bytes;
use super::support::{IS_REMOTE, SeededRng, TestRuntime, World};

const WORKERS: u64 = 5;
const JOBS: u32 = 40;

/// Begins a READ COMMITTED transaction, whose SKIP LOCKED scans skip in-flight commits.
fn begin(db: &Arc<Db>) -> Txn {
    db.begin(TxnOptions { isolation: Isolation::ReadCommitted, ..TxnOptions::default() })
}

fn row_key(job: u32) -> String {
    format!("row/{job:04}")
}

fn index_key(job: u32) -> String {
    format!("index/{job:04}")
}

async fn add(txn: &mut Txn, job: u32) {
    txn.get_for_update(row_key(job).as_bytes()).await.expect("the job is new");
    txn.put(bytes(&row_key(job)), bytes("job")).await.expect("put");
    txn.put(bytes(&index_key(job)), bytes("")).await.expect("put");
}

async fn remove(txn: &mut Txn, job: u32) -> Result<(), TxnError> {
    txn.delete(bytes(&row_key(job))).await?;
    txn.delete(bytes(&index_key(job))).await
}

/// Locks the first job that no other transaction has locked.
async fn take(txn: &mut Txn) -> Result<Option<u32>, TxnError> {
    txn.begin_statement().await?;
    let read = Read { skips_locked: true, ..Read::PLAIN };
    let mut jobs: Vec<u32> = Vec::new();
    let mut span = Scan { start: bytes("index/"), end: bytes("index0"), reverse: false };
    let mut find = |key: &[u8], _: &[u8]| {
        let number = std::str::from_utf8(&key["index/".len()..]).expect("text");
        jobs.push(number.parse().expect("a number"));
        true
    };
    while let Some(next) = txn.read_span(&span, read, &mut find).await? {
        span.start = next;
    }
    let (mut found, keys) = (Vec::new(), jobs.iter().map(|job| bytes(&row_key(*job))).collect::<Vec<_>>());
    let mut collect_row = |position: usize, value: Option<&[u8]>| {
        found.extend(value.map(|_| position));
        true
    };
    txn.get_many(&keys, read, &mut collect_row).await?;
    let rows: Vec<_> = found.iter().map(|position| keys[*position].clone()).collect();
    let locked = txn.lock_skip_locked(&rows, LockStrength::Exclusive, 1, None).await?;
    Ok(locked.first().map(|at| jobs[found[*at]]))
}

/// While a commit waits for the log, a SKIP LOCKED scan skips the rows that it changes. Once the
/// commit may have been acknowledged, the scan must see its effects.
#[test]
fn skip_locked_waits_only_for_acknowledged_commits() {
    // A remote leaseholder drives the commit itself, so the test cannot hold it up.
    if IS_REMOTE {
        return;
    }
    let world = World::new(3);
    let db = world.open(DbConfig::default());
    let pending_commits = world.executor.run(async move {
        let mut pending_commits = 0;
        for job in (0..60).step_by(3) {
            let mut client = begin(&db);
            add(&mut client, job).await;
            add(&mut client, job + 1).await;
            client.commit().await.expect("commit");
            let mut worker = begin(&db);
            assert_eq!(take(&mut worker).await.expect("no conflict"), Some(job));
            remove(&mut worker, job).await.expect("locked");
            add(&mut worker, job + 2).await;
            {
                let mut committing = std::pin::pin!(worker.try_commit(true));
                let first_poll = std::future::poll_fn(|context| match committing.as_mut().poll(context) {
                    Poll::Ready(post_commit) => Poll::Ready(Some(post_commit)),
                    Poll::Pending => Poll::Ready(None),
                })
                .await;
                let post_commit = match first_poll {
                    Some(post_commit) => post_commit,
                    None => {
                        // The commit future is not polled during this scan.
                        pending_commits += 1;
                        let found = take(&mut begin(&db)).await.expect("no conflict");
                        assert_eq!(found, Some(job + 1), "the in-flight delete and insert are both skipped");
                        committing.await
                    }
                };
                let post_commit = post_commit.expect("commit");
                let mut other = begin(&db);
                let take_jobs = async {
                    let first = take(&mut other).await.expect("no conflict");
                    (first, take(&mut begin(&db)).await.expect("no conflict"))
                };
                let finish_commit = async {
                    if let Some(post_commit) = post_commit {
                        post_commit.await;
                    }
                };
                let (found, ()) = futures_util::future::join(take_jobs, finish_commit).await;
                assert_eq!(found, (Some(job + 1), Some(job + 2)));
            }
            let mut client = begin(&db);
            for job in [job + 1, job + 2] {
                client.get_for_update(row_key(job).as_bytes()).await.expect("free");
                remove(&mut client, job).await.expect("locked");
            }
            client.commit().await.expect("commit");
        }
        pending_commits
    });
    assert!(pending_commits > 5, "{pending_commits} commits had to wait for the log");
}

/// The state of the queue, shared by the client and the workers.
#[derive(Default)]
struct QueueState {
    /// Jobs whose insertion was acknowledged and that no worker has taken.
    waiting: BTreeSet<u32>,
    done: Vec<u32>,
    /// The number of scans started and the number finished.
    searches: (u64, u64),
}

async fn work(db: Arc<Db>, state: Arc<Mutex<QueueState>>, rng: SeededRng, runtime: TestRuntime) {
    while state.lock().unwrap().done.len() < JOBS as usize {
        let isolation = [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable]
            [rng.below(3) as usize];
        let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
        let (waiting, before) = {
            let mut state = state.lock().unwrap();
            state.searches.0 += 1;
            (state.waiting.first().copied(), state.searches)
        };
        let taken = take(&mut txn).await.expect("a SKIP LOCKED scan has no conflicts");
        let is_alone = {
            let mut state = state.lock().unwrap();
            state.searches.1 += 1;
            state.waiting.retain(|job| Some(*job) != taken);
            before.0 == before.1 + 1 && state.searches.0 == before.0
        };
        let Some(job) = taken else {
            assert!(!is_alone || waiting.is_none(), "{waiting:?} was forgotten");
            txn.rollback().await;
            runtime.sleep(Duration::from_micros(rng.below(200))).await;
            continue;
        };
        if rng.below(6) == 0 {
            txn.rollback().await;
            continue;
        }
        remove(&mut txn, job).await.expect("it is locked");
        txn.put(bytes(&format!("done/{job:04}")), bytes("")).await.expect("put");
        let post_commit = match txn.try_commit(true).await {
            // SERIALIZABLE validates the scan, and other workers have changed the queue.
            Err(TxnError::Retry { .. }) if isolation == Isolation::Serializable => {
                txn.rollback().await;
                continue;
            }
            committed => committed.expect("the job is locked"),
        };
        state.lock().unwrap().done.push(job);
        match post_commit {
            Some(post_commit) if rng.below(3) > 0 => post_commit.await,
            post_commit => drop(post_commit),
        }
    }
}

#[test]
fn each_job_is_done_once_and_none_is_forgotten() {
    for seed in 0..20 {
        let world = World::new(seed);
        let db = world.open(DbConfig::default());
        let executor = Arc::clone(&world.executor);
        let state = world.executor.run(async move {
            let state = Arc::new(Mutex::new(QueueState::default()));
            let (sender, mut ended) = tokio::sync::mpsc::unbounded_channel::<()>();
            for number in 0..WORKERS {
                let (db, state, sender) = (Arc::clone(&db), Arc::clone(&state), sender.clone());
                let (rng, runtime) =
                    (SeededRng::new(seed * 100 + number), TestRuntime(Arc::clone(&executor)));
                let task = async move {
                    work(db, state, rng, runtime).await;
                    drop(sender);
                };
                TestRuntime(Arc::clone(&executor)).spawn("worker", Box::pin(task));
            }
            drop(sender);
            let rng = SeededRng::new(seed);
            for job in 0..JOBS {
                let mut client = begin(&db);
                add(&mut client, job).await;
                let post_commit = client.try_commit(true).await.expect("commit");
                state.lock().unwrap().waiting.insert(job);
                match post_commit {
                    Some(post_commit) if rng.below(2) == 0 => post_commit.await,
                    post_commit => drop(post_commit),
                }
            }
            assert!(ended.recv().await.is_none(), "all workers end");
            state
        });
        let mut done = std::mem::take(&mut state.lock().unwrap().done);
        done.sort_unstable();
        assert_eq!(done, (0..JOBS).collect::<Vec<_>>(), "seed {seed}");
    }
}
