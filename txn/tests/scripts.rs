//! Runs the golden scripts in `tests/scripts`, which interleave transactions step by step on an
//! in-memory store.
//!
//! A command that blocks prints `waits`, and a later `await` prints its result. Set
//! `UPDATE_GOLDENFILES=1` to rewrite the expected output.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::engine::Cf;
use cairn_kv::env::Runtime;
use cairn_kv::version::escape;
use cairn_kv::{Timestamp, local_keys, mvcc};
use cairn_txn::{
    CancelToken, Db, DbConfig, Isolation, LockStrength, Savepoint, Scan, Txn, TxnError, TxnOptions,
};
use goldenscript::{Command, Context, Runner};
use tokio::sync::mpsc;

use super::support::{TestRuntime, World};

/// A script operation for one transaction.
enum TxnOp {
    Statement,
    Restart,
    Get(String),
    GetForUpdate(String),
    LockShared(String),
    Scan(String, String, bool),
    Put(String, String),
    Delete(String),
    Savepoint(String),
    RollBackTo(String),
    Commit,
    RollBack,
}

/// A transaction that runs in its own task, so that it can block while the script continues.
struct Actor {
    ops: mpsc::UnboundedSender<TxnOp>,
    output: Arc<Mutex<Option<String>>>,
    cancel: cairn_txn::CancelToken,
}

async fn execute(
    txn: &mut Txn,
    savepoints: &mut BTreeMap<String, Savepoint>,
    op: TxnOp,
) -> Result<String, TxnError> {
    let text = |value: Option<Bytes>| value.map_or("none".into(), |value| escape(&value));
    Ok(match op {
        TxnOp::Statement => {
            txn.begin_statement().await?;
            String::new()
        }
        TxnOp::Restart => {
            txn.restart_statement().await?;
            "restarted".into()
        }
        TxnOp::Get(key) => text(txn.get(key.as_bytes()).await?),
        TxnOp::GetForUpdate(key) => text(txn.get_for_update(key.as_bytes()).await?),
        TxnOp::LockShared(key) => {
            txn.lock_row(key.as_bytes(), LockStrength::Share).await?;
            "locked".into()
        }
        TxnOp::Scan(start, end, reverse) => {
            let mut span = Scan { start: start.into(), end: end.into(), reverse };
            let mut rows = Vec::new();
            loop {
                let mut row = |key: &[u8], value: &[u8]| {
                    rows.push(format!("{}={}", escape(key), escape(value)));
                    true
                };
                match txn.scan(&span, &mut row).await? {
                    None => break,
                    Some(at) if reverse => span.end = at,
                    Some(at) => span.start = at,
                }
            }
            rows.join(" ")
        }
        TxnOp::Put(key, value) => {
            txn.put(key.into(), value.into()).await?;
            txn.writes.advance_command();
            String::new()
        }
        TxnOp::Delete(key) => {
            txn.delete(key.into()).await?;
            txn.writes.advance_command();
            String::new()
        }
        TxnOp::Savepoint(name) => {
            savepoints.insert(name, txn.writes.savepoint());
            String::new()
        }
        TxnOp::RollBackTo(name) => {
            txn.rollback_to(savepoints[&name]).await?;
            String::new()
        }
        TxnOp::Commit => {
            txn.commit().await?;
            "committed".into()
        }
        TxnOp::RollBack => {
            txn.rollback().await;
            "rolled back".into()
        }
    })
}

fn format_result(result: Result<String, TxnError>) -> String {
    match result {
        Ok(text) => text,
        Err(TxnError::Retry { reason, key, .. }) => {
            format!("retry: {reason} (key {})", escape(&key.unwrap_or_default()))
        }
        Err(TxnError::Deadlock { cycle }) => format!("deadlock: {cycle}"),
        Err(TxnError::SnapshotTooOld { .. }) => "snapshot too old".into(),
        Err(error) => format!("error: {error}"),
    }
}

struct Script {
    world: World,
    db: Option<Arc<Db>>,
    config: DbConfig,
    actors: BTreeMap<String, Actor>,
    times: BTreeMap<String, Timestamp>,
}

impl Script {
    fn db(&self) -> Arc<Db> {
        Arc::clone(self.db.as_ref().expect("open until the script ends"))
    }

    /// Runs all tasks until they finish or block.
    fn run_until_idle(&self) {
        let runtime = TestRuntime(Arc::clone(&self.world.executor));
        self.world.executor.run(async move {
            for _ in 0..300 {
                runtime.yield_now().await;
            }
        });
    }

    fn send_op(&mut self, name: &str, op: TxnOp) -> Result<String, Box<dyn Error>> {
        let actor = self.actors.get(name).ok_or("no such transaction")?;
        actor.ops.send(op).map_err(|_| "it has ended")?;
        self.run_until_idle();
        self.take_output(name)
    }

    fn take_output(&mut self, name: &str) -> Result<String, Box<dyn Error>> {
        let actor = self.actors.get(name).ok_or("no such transaction")?;
        let output = actor.output.lock().expect("not poisoned").take();
        Ok(output.unwrap_or_else(|| "waits".into()))
    }

    fn begin(&mut self, name: String, options: TxnOptions) {
        let (ops, mut received) = mpsc::unbounded_channel();
        let output = Arc::new(Mutex::new(None));
        let (slot, db) = (Arc::clone(&output), self.db());
        let cancel = options.cancel.clone();
        let task = async move {
            let mut txn = db.begin(options);
            let mut savepoints = BTreeMap::new();
            while let Some(op) = received.recv().await {
                let ends = matches!(op, TxnOp::Commit | TxnOp::RollBack);
                let text = format_result(execute(&mut txn, &mut savepoints, op).await);
                *slot.lock().expect("not poisoned") = Some(text);
                if ends {
                    return;
                }
            }
        };
        TestRuntime(Arc::clone(&self.world.executor)).spawn("transaction", Box::pin(task));
        self.actors.insert(name, Actor { ops, output, cancel });
    }

    /// Formats the in-memory locks, the intents and the transaction records.
    fn dump(&self) -> Result<String, Box<dyn Error>> {
        let mut out = String::new();
        for line in self.world.rpc.leaseholder().describe_locks().lines() {
            writeln!(out, "lock {line}")?;
        }
        let mut iter = self.world.engine.iter(Cf::Lock, b"", b"")?;
        iter.seek_to_first();
        while iter.valid() {
            let (key, _, _) = mvcc::parse_lock_key(iter.key())?;
            let intent = mvcc::decode_lock_value(key, Bytes::copy_from_slice(iter.value()))?;
            write!(out, "intent {}", escape(key))?;
            for value in intent.values {
                write!(
                    out,
                    " {}={}",
                    value.seq,
                    value.value.map_or("deleted".into(), |value| escape(&value))
                )?;
            }
            out.push('\n');
            iter.next();
        }
        let prefix = local_keys::txn_record_prefix();
        let mut iter =
            self.world.engine.iter(Cf::Local, &prefix, &cairn_kv::encoding::prefix_end(&prefix))?;
        iter.seek_to_first();
        while iter.valid() {
            let (anchor, _) = local_keys::parse_txn_record(iter.key())?;
            let record = cairn_txn::leaseholder::commit::record::TxnRecord::read(iter.value())?;
            writeln!(out, "record at {} {:?}", escape(&anchor), record.status())?;
            iter.next();
        }
        Ok(out)
    }
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let (isolation, as_of) = (args.take_key("isolation"), args.take_key("as_of"));
        let lock_timeout = args.take_key("lock_timeout");
        let mut next = || args.next_pos().map(str::to_owned);
        let out = match command.name.as_str() {
            // open [BUFFER_BYTES]: opens or restarts the database.
            "open" => {
                self.actors.clear();
                self.db = None;
                if let Some(bytes) = next() {
                    self.config.max_buffer_bytes = bytes.parse()?;
                }
                self.db = Some(self.world.open(self.config.clone()));
                String::new()
            }
            // begin NAME [isolation=L] [as_of=TIME] [lock_timeout=MS]
            "begin" => {
                let name = next().ok_or("missing name")?;
                let isolation = match isolation {
                    Some("read_committed") => Isolation::ReadCommitted,
                    Some("repeatable_read") => Isolation::RepeatableRead,
                    _ => Isolation::Serializable,
                };
                let as_of = as_of.map(|time| self.times[time]);
                let lock_timeout = lock_timeout.map(str::parse).transpose()?;
                let options = TxnOptions {
                    isolation,
                    as_of,
                    lock_timeout: lock_timeout.map(Duration::from_millis),
                    session: name.trim_start_matches('t').parse()?,
                    ..TxnOptions::default()
                };
                self.begin(name, options);
                String::new()
            }
            "now" => {
                let db = self.db();
                let now = self.world.executor.run(async move { db.now().await })?;
                self.times.insert(next().ok_or("missing name")?, now);
                String::new()
            }
            "gc" => {
                let db = self.db();
                self.world
                    .executor
                    .run(async move { db.collect_all_garbage(&CancelToken::default()).await })?;
                String::new()
            }
            "sleep" => {
                let ms: u64 = next().ok_or("milliseconds")?.parse()?;
                let runtime = TestRuntime(Arc::clone(&self.world.executor));
                self.world.executor.run(async move { runtime.sleep(Duration::from_millis(ms)).await });
                self.run_until_idle();
                String::new()
            }
            // split KEY...: splits ranges at these keys.
            "split" => {
                while let Some(key) = next() {
                    let db = self.world.rpc.leaseholder();
                    self.world.executor.run(async move { db.split(&Bytes::from(key)).await })?;
                }
                String::new()
            }
            "dump" => self.dump()?,
            // t1 OPERATION ...
            name => {
                let name = name.to_owned();
                let mut required_arg = || next().ok_or("an argument is missing");
                let op = match required_arg()?.as_str() {
                    "await" => {
                        self.run_until_idle();
                        return self.take_output(&name);
                    }
                    "cancel" => {
                        self.actors[&name].cancel.cancel();
                        self.run_until_idle();
                        return self.take_output(&name);
                    }
                    "statement" => TxnOp::Statement,
                    "restart" => TxnOp::Restart,
                    "get" => TxnOp::Get(required_arg()?),
                    "get_for_update" => TxnOp::GetForUpdate(required_arg()?),
                    "lock_shared" => TxnOp::LockShared(required_arg()?),
                    "scan" => TxnOp::Scan(required_arg()?, required_arg()?, false),
                    "scan_reverse" => TxnOp::Scan(required_arg()?, required_arg()?, true),
                    "put" => TxnOp::Put(required_arg()?, required_arg()?),
                    "delete" => TxnOp::Delete(required_arg()?),
                    "savepoint" => TxnOp::Savepoint(required_arg()?),
                    "rollback_to" => TxnOp::RollBackTo(required_arg()?),
                    "commit" => TxnOp::Commit,
                    "rollback" => TxnOp::RollBack,
                    other => return Err(format!("unknown operation {other}").into()),
                };
                self.send_op(&name, op)?
            }
        };
        Ok(out)
    }
}

fn run(name: &str) {
    let world = World::new(1);
    let config = DbConfig::default();
    let db = Some(world.open(config.clone()));
    let mut script = Script { world, db, config, actors: BTreeMap::new(), times: BTreeMap::new() };
    goldenscript::run(&mut script, format!("tests/scripts/{name}")).expect("the script runs");
}

#[test]
fn own_writes() {
    run("own_writes");
}

#[test]
fn refresh() {
    run("refresh");
}

#[test]
fn large_transactions() {
    run("large_transactions");
}

#[test]
fn recovery() {
    run("recovery");
}

#[test]
fn conflicts() {
    run("conflicts");
}

#[test]
fn deadlock() {
    run("deadlock");
}

#[test]
fn ranges() {
    run("ranges");
}

#[test]
fn historical_reads() {
    run("past");
}
