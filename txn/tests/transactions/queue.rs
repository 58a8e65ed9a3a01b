//! A queue as SKIP LOCKED works with it: jobs with an index over them, searched for one that is free.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use cairn_kv::seam::Runtime;
use cairn_txn::{Db, DbConfig, Isolation, LockStrength, Scan, Txn, TxnError, TxnOptions};

use super::bytes;
use super::support::{IS_REMOTE, Seeded, Tasks, World};

const WORKERS: u64 = 5;
const JOBS: u32 = 40;

/// Begins a transaction at a level whose searches skip commits in flight.
fn begin(db: &Arc<Db>) -> Txn {
    db.begin(TxnOptions { isolation: Isolation::ReadCommitted, ..TxnOptions::default() })
}

fn row(job: u32) -> String {
    format!("row/{job:04}")
}

fn entry(job: u32) -> String {
    format!("index/{job:04}")
}

async fn add(txn: &mut Txn, job: u32) {
    txn.get_for_update(row(job).as_bytes()).await.expect("nobody else adds it");
    txn.put(bytes(&row(job)), bytes("job")).await.expect("put");
    txn.put(bytes(&entry(job)), bytes("")).await.expect("put");
}

async fn remove(txn: &mut Txn, job: u32) -> Result<(), TxnError> {
    txn.delete(bytes(&row(job))).await?;
    txn.delete(bytes(&entry(job))).await
}

/// Locks the first job that nobody else has.
async fn take(txn: &mut Txn) -> Result<Option<u32>, TxnError> {
    txn.begin_statement().await?;
    txn.pass_over(true);
    let mut jobs: Vec<u32> = Vec::new();
    let mut span = Scan { start: bytes("index/"), end: bytes("index0"), reverse: false };
    let mut find = |key: &[u8], _: &[u8]| {
        let number = std::str::from_utf8(&key["index/".len()..]).expect("text");
        jobs.push(number.parse().expect("a number"));
        true
    };
    while let Some(next) = txn.scan(&span, &mut find).await? {
        span.start = next;
    }
    let (mut found, keys) = (Vec::new(), jobs.iter().map(|job| bytes(&row(*job))).collect::<Vec<_>>());
    let mut see = |position: usize, value: Option<&[u8]>| {
        found.extend(value.map(|_| position));
        true
    };
    txn.get_many(&keys, &mut see).await?;
    txn.pass_over(false);
    let rows: Vec<_> = found.iter().map(|position| keys[*position].clone()).collect();
    let locked = txn.lock_some(&rows, LockStrength::Exclusive, 1).await?;
    Ok(locked.first().map(|at| jobs[found[*at]]))
}

/// While a commit waits for the log, whoever looks for a job goes on without the rows that it changes. Once its client may have been
/// told, whoever looks sees what it has done.
#[test]
fn a_search_waits_only_for_commits_that_were_told() {
    // Elsewhere the leaseholder sees to a commit by itself.
    if IS_REMOTE {
        return;
    }
    let world = World::new(3);
    let db = world.open(DbConfig::default());
    let passed = world.executor.run(async move {
        let mut passed = 0;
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
                let mut committing = std::pin::pin!(worker.commit_first());
                let begun = std::future::poll_fn(|context| match committing.as_mut().poll(context) {
                    Poll::Ready(rest) => Poll::Ready(Some(rest)),
                    Poll::Pending => Poll::Ready(None),
                })
                .await;
                let rest = match begun {
                    Some(rest) => rest,
                    None => {
                        // Nothing drives that commit on meanwhile.
                        passed += 1;
                        let found = take(&mut begin(&db)).await.expect("no conflict");
                        assert_eq!(found, Some(job + 1), "one has gone, another one is on its way");
                        committing.await
                    }
                };
                let rest = rest.expect("commit");
                let mut other = begin(&db);
                let looks = async {
                    let first = take(&mut other).await.expect("no conflict");
                    (first, take(&mut begin(&db)).await.expect("no conflict"))
                };
                let ends = async {
                    if let Some(rest) = rest {
                        rest.await;
                    }
                };
                let (found, ()) = futures_util::future::join(looks, ends).await;
                assert_eq!(found, (Some(job + 1), Some(job + 2)));
            }
            let mut client = begin(&db);
            for job in [job + 1, job + 2] {
                client.get_for_update(row(job).as_bytes()).await.expect("free");
                remove(&mut client, job).await.expect("locked");
            }
            client.commit().await.expect("commit");
        }
        passed
    });
    assert!(passed > 5, "{passed} commits had to wait for the log");
}

/// What all know of the queue.
#[derive(Default)]
struct Known {
    /// Jobs whose clients were told that they are there, and that nobody was given.
    waiting: BTreeSet<u32>,
    done: Vec<u32>,
    /// Searches begun, and those that have ended.
    searches: (u64, u64),
}

async fn work(db: Arc<Db>, known: Arc<Mutex<Known>>, rng: Seeded, runtime: Tasks) {
    while known.lock().unwrap().done.len() < JOBS as usize {
        let isolation = [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable]
            [rng.below(3) as usize];
        let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
        let (waiting, before) = {
            let mut known = known.lock().unwrap();
            known.searches.0 += 1;
            (known.waiting.first().copied(), known.searches)
        };
        let taken = take(&mut txn).await.expect("a search meets no conflict");
        let is_alone = {
            let mut known = known.lock().unwrap();
            known.searches.1 += 1;
            known.waiting.retain(|job| Some(*job) != taken);
            before.0 == before.1 + 1 && known.searches.0 == before.0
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
        let rest = match txn.commit_first().await {
            // Its search is validated, and other workers have changed the queue.
            Err(TxnError::Retry { .. }) if isolation == Isolation::Serializable => {
                txn.rollback().await;
                continue;
            }
            committed => committed.expect("nobody else can have changed it"),
        };
        known.lock().unwrap().done.push(job);
        match rest {
            Some(rest) if rng.below(3) > 0 => rest.await,
            rest => drop(rest),
        }
    }
}

#[test]
fn each_job_is_done_once_and_none_is_forgotten() {
    for seed in 0..20 {
        let world = World::new(seed);
        let db = world.open(DbConfig::default());
        let executor = Arc::clone(&world.executor);
        let known = world.executor.run(async move {
            let known = Arc::new(Mutex::new(Known::default()));
            let (sender, mut ended) = tokio::sync::mpsc::unbounded_channel::<()>();
            for number in 0..WORKERS {
                let (db, known, sender) = (Arc::clone(&db), Arc::clone(&known), sender.clone());
                let (rng, runtime) = (Seeded::new(seed * 100 + number), Tasks(Arc::clone(&executor)));
                let task = async move {
                    work(db, known, rng, runtime).await;
                    drop(sender);
                };
                Tasks(Arc::clone(&executor)).spawn("worker", Box::pin(task));
            }
            drop(sender);
            let rng = Seeded::new(seed);
            for job in 0..JOBS {
                let mut client = begin(&db);
                add(&mut client, job).await;
                let rest = client.commit_first().await.expect("commit");
                known.lock().unwrap().waiting.insert(job);
                match rest {
                    Some(rest) if rng.below(2) == 0 => rest.await,
                    rest => drop(rest),
                }
            }
            assert!(ended.recv().await.is_none(), "all workers end");
            known
        });
        let mut done = std::mem::take(&mut known.lock().unwrap().done);
        done.sort_unstable();
        assert_eq!(done, (0..JOBS).collect::<Vec<_>>(), "seed {seed}");
    }
}
