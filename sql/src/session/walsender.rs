//! The session's side of publishing: the commands of a replication connection, and the SQL
//! functions for slots. PostgreSQL's counterpart is the walsender process.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::replication_slot::{SlotOwner, check_no_writes, timestamp_before};
use cairn_sql_catalog::role::{Role, permission_denied};
use cairn_sql_exec::MemoryAccount;
use cairn_sql_exec::snapshot::{format_snapshot_name, snapshot_lock};
use cairn_sql_expr::func::table::RowSink;
use cairn_sql_expr::func::{AsyncOp, ReplicationOp};
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::packed64::{from_unsigned, to_unsigned};
use cairn_sql_types::{Datum, TextContext, TypeKind, memory};
use cairn_txn::{CancelToken, Isolation, LockStrength, Txn, TxnError, TxnOptions, unless_canceled};
use ring::hmac;

use super::context::SessionContext;
use super::run::memory_account;
use super::{Outcome, ResultSink, Session, Severity, SqlNode};
use crate::replication::memory_for_changes;
use crate::replication::pgoutput::Lsn;
use crate::replication::publisher::changes::{self, ChangeRequest};
use crate::replication::publisher::command::{self, Command, SnapshotAction};
use crate::replication::publisher::plugin::Output;
use crate::replication::publisher::slot::{self, NewSlot, SlotUser};
use crate::replication::publisher::stream::{DecodingContext, Stream};
use crate::{Result, SqlError, SqlState};

/// The versions of the control file and of the catalog in PostgreSQL 18.
const CONTROL_VERSION: i32 = 1800;
const CATALOG_VERSION: i32 = 202_506_291;

/// The additional state of a replication connection.
#[derive(Default)]
pub(super) struct WalSender {
    /// Holds the lock that registers an exported snapshot, until the next command.
    exporter: Option<Txn>,
    stream: Option<Stream>,
}

/// Fails with 42501 unless `role` may read all changes. `action` completes the message.
pub(super) fn check_privilege(role: &Role, action: &str) -> Result<()> {
    match role.is_superuser || role.replicates {
        true => Ok(()),
        false => Err(permission_denied(format!("permission denied to {action}"))
            .detail(format!("Only roles with the REPLICATION attribute may {action}."))),
    }
}

impl Session {
    /// Continues START_REPLICATION after [`Outcome::CopyBoth`]: waits briefly for output, unless
    /// `sink` is full. An error ends the stream.
    pub fn stream_changes<'a>(&'a mut self, sink: &'a mut dyn ResultSink) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let outcome = match self.cancel.is_canceled() {
                true => Err(TxnError::Canceled.into()),
                false => self.running_stream().expect("START_REPLICATION is running").step(sink).await,
            };
            if outcome.is_err() {
                self.end_stream().await;
            }
            outcome
        })
    }

    pub(super) fn running_stream(&mut self) -> Option<&mut Stream> {
        self.walsender.as_mut()?.stream.as_mut()
    }

    /// Ends START_REPLICATION. Returns false if it was not running.
    pub(super) async fn end_stream(&mut self) -> bool {
        let Some(mut stream) = self.walsender.as_mut().and_then(|sender| sender.stream.take()) else {
            return false;
        };
        if let Err(error) = stream.finish().await {
            tracing::info!(%error, "could not release a replication slot");
        }
        self.report_idle();
        true
    }

    /// Drops the temporary slots of a session that has left the registry.
    pub(super) async fn drop_temporary_slots(&mut self) {
        let has_slots = self.effects.lock().has_temporary_slots;
        if has_slots && let Err(error) = slot::remove_orphans(&self.node).await {
            tracing::debug!(%error, "could not drop temporary replication slots; will retry");
        }
    }

    /// Runs a query string of a replication connection. Returns `None` if it is ordinary SQL.
    #[boxed]
    pub(super) async fn run_replication_command(
        &mut self,
        sql: &str,
        sink: &mut dyn ResultSink,
    ) -> Result<Option<Outcome>> {
        self.walsender.get_or_insert_default().exporter = None;
        let Some(command) = command::parse(sql)? else { return Ok(None) };
        if self.txn.as_ref().is_some_and(|txn| txn.failed) {
            let message = "current transaction is aborted, commands ignored until end of transaction block";
            return Err(SqlError::new(SqlState::IN_FAILED_TRANSACTION, message));
        }
        self.report_active(sql.into());
        let view = self.derived().view.clone();
        let user = view.slot_user(&self.login).await?;
        match command {
            Command::IdentifySystem => {
                let row = [
                    ("systemid", Datum::text(system_identifier(&self.node).to_string())),
                    ("timeline", Datum::Int4(1)),
                    ("xlogpos", Datum::text(Lsn(slot::current_lsn(&self.node).await?).to_string())),
                    ("dbname", Datum::text(self.database.name.as_str())),
                ];
                send_row(row, "IDENTIFY_SYSTEM", sink);
            }
            Command::CreateSlot { slot: new, snapshot } => {
                self.check_snapshot_action(snapshot)?;
                self.txn.iter().try_for_each(|txn| check_no_writes(&txn.txn))?;
                self.effects.lock().has_temporary_slots |= new.is_temporary;
                let lsn = slot::create(&self.node, user, &new, &view.aux_txn_options()).await?;
                let row = [
                    ("slot_name", Datum::text(new.name)),
                    ("consistent_point", Datum::text(Lsn(lsn).to_string())),
                    ("snapshot_name", self.apply_snapshot_action(snapshot, lsn).await?),
                    ("output_plugin", Datum::text(new.plugin)),
                ];
                send_row(row, "CREATE_REPLICATION_SLOT", sink);
            }
            Command::DropSlot { name, waits } => {
                slot::remove(&self.node, user, &name, waits.then_some(&self.cancel)).await?;
                sink.complete("DROP_REPLICATION_SLOT");
            }
            Command::Start { slot, lsn, options } => {
                if self.txn.is_some() {
                    let message = "START_REPLICATION cannot run inside a transaction block";
                    return Err(SqlError::new(SqlState::ACTIVE_TRANSACTION, message));
                }
                let cx = view.decoding_context(user, CancelToken::default());
                let timeout = self.settings.timeout("wal_sender_timeout");
                let stream = Stream::start(cx, &slot, lsn, &options, timeout).await?;
                self.walsender.get_or_insert_default().stream = Some(stream);
                return Ok(Some(Outcome::CopyBoth));
            }
        }
        Ok(Some(Outcome::Done))
    }

    fn check_snapshot_action(&self, action: SnapshotAction) -> Result<()> {
        let problem = match (action, &self.txn) {
            (SnapshotAction::Export, Some(_)) => "'export') must not be called inside a transaction",
            (SnapshotAction::Use, None) => "'use') must be called inside a transaction",
            (SnapshotAction::Use, Some(txn)) if txn.options.isolation != Isolation::RepeatableRead => {
                "'use') must be called in REPEATABLE READ isolation mode transaction"
            }
            (SnapshotAction::Use, Some(txn)) if txn.statements > 0 || txn.savepoint_count() > 0 => {
                "'use') must be called before any query"
            }
            _ => return Ok(()),
        };
        Err(SqlError::new(
            SqlState::ACTIVE_TRANSACTION,
            format!("CREATE_REPLICATION_SLOT ... (SNAPSHOT {problem}"),
        ))
    }

    /// Uses or exports the snapshot of a new slot at `lsn`. Returns its name if it is exported.
    async fn apply_snapshot_action(&mut self, action: SnapshotAction, lsn: u64) -> Result<Datum> {
        let ts = timestamp_before(lsn);
        match action {
            SnapshotAction::Nothing => Ok(Datum::Null),
            SnapshotAction::Use => {
                // The subscriber will copy tables, whose rows can be almost as large as the budget.
                memory::raise_allowance(memory::budget().saturating_mul(8));
                self.begin_historical_read(ts).await.map(|()| Datum::Null)
            }
            SnapshotAction::Export => {
                let options =
                    TxnOptions { session: self.id.into(), is_resumable: true, ..TxnOptions::default() };
                let mut exporter = self.node.db().begin(options);
                exporter.lock(&snapshot_lock(ts), LockStrength::AccessShare).await?;
                self.walsender.get_or_insert_default().exporter = Some(exporter);
                Ok(Datum::text(format_snapshot_name(ts)))
            }
        }
    }
}

impl SessionContext {
    /// Executes a function of logical replication. No argument is NULL.
    #[boxed]
    pub(super) async fn call_replication_function(&self, op: ReplicationOp, args: &[Datum]) -> Result<Datum> {
        let text = |position: usize| args[position].as_str().unwrap_or_default();
        let flag = |position: usize| args.get(position).and_then(Datum::as_bool) == Some(true);
        let user = self.slot_user(&self.acting.current);
        let lsn = match op {
            ReplicationOp::CurrentLsn => {
                check_online(&self.node)?;
                unless_canceled(&self.cancel, slot::current_lsn(&self.node)).await??
            }
            ReplicationOp::ReadChanges { .. }
            | ReplicationOp::ControlSystem
            | ReplicationOp::ControlCheckpoint => unreachable!("the function returns rows"),
            ReplicationOp::CreateSlot if flag(3) => return Err(command::two_phase_unsupported()),
            ReplicationOp::CreateSlot => {
                let user = user.await?;
                self.effects.lock().has_temporary_slots |= flag(2);
                let (name, plugin) = (text(0).to_owned(), text(1).to_owned());
                let new = NewSlot { name, plugin, is_temporary: flag(2), failover: flag(4) };
                let create = async {
                    let lsn = slot::create(&self.node, user, &new, &self.aux_txn_options()).await?;
                    Ok::<_, SqlError>(Datum::Int8(from_unsigned(lsn)))
                };
                return self.call_once(AsyncOp::Replication(op), args, Box::pin(create)).await;
            }
            ReplicationOp::AdvanceSlot => {
                let (user, lsn) = (user.await?, args[1].as_i64().map_or(0, to_unsigned));
                self.effects.lock().volatile_log.mark_unrepeatable();
                let mut moves = self.effects.lock().effect_log.slot_moves.clone();
                let lsn = slot::advance(&self.node, user, text(0), lsn, &mut moves).await?;
                self.effects.lock().effect_log.slot_moves = moves;
                lsn
            }
            ReplicationOp::DropSlot => {
                let removal = slot::remove(&self.node, user.await?, text(0), None);
                let removal = async {
                    let dropped = removal.await?;
                    self.record_dropped_slot(AsyncOp::Replication(op), args, dropped);
                    Ok::<_, SqlError>(Datum::text(""))
                };
                return self.call_once(AsyncOp::Replication(op), args, Box::pin(removal)).await;
            }
        };
        Ok(Datum::Int8(from_unsigned(lsn)))
    }

    /// Executes a function of logical replication that returns rows.
    pub(super) async fn produce_replication_rows(
        &self,
        op: ReplicationOp,
        args: &[Datum],
        sink: &mut RowSink<'_>,
    ) -> Result<()> {
        if matches!(op, ReplicationOp::ControlSystem | ReplicationOp::ControlCheckpoint) {
            let row = self.control_data(op).await?;
            return sink(row);
        }
        let ReplicationOp::ReadChanges { consumes, is_binary } = op else {
            if args.iter().any(Datum::is_null) {
                return Ok(());
            }
            let lsn = self.call_replication_function(op, args).await?;
            return sink(vec![args[0].clone(), lsn]);
        };
        let cx = self.decoding_context(self.slot_user(&self.acting.current).await?, self.cancel.clone());
        let request = ChangeRequest {
            slot: args[0].as_str().ok_or_else(|| null_argument("slot name"))?,
            // As in PostgreSQL, 0 means no limit.
            upto_lsn: args[1].as_i64().map(to_unsigned).filter(|lsn| *lsn != 0),
            upto_rows: args[2].as_i64().filter(|count| *count != 0).map(|count| count.max(0) as u64),
            options: plugin_options(&args[3])?,
            consumes,
            is_binary,
        };
        if consumes {
            self.effects.lock().volatile_log.mark_unrepeatable();
        }
        let work_mem = self.settings.number("work_mem") as usize * 1024;
        let mut add_output = |lsn: u64, xid: u32, output: Output| -> Result<()> {
            let data = match output {
                Output::Data(data) | Output::Description(data) if is_binary => Datum::Bytea(data.into()),
                // A logical message can have any bytes.
                Output::Data(data) | Output::Description(data) => match String::from_utf8_lossy(&data) {
                    text if text.contains('\0') => Datum::text(text.replace('\0', "\u{FFFD}")),
                    text => Datum::text(&*text),
                },
                Output::Partial(_) => unreachable!("the parts have been joined"),
                Output::Warning(warning) => {
                    self.effects.lock().notices.push((Severity::Warning, warning));
                    return Ok(());
                }
            };
            // The session must be able to return the row, perhaps in a later FETCH. The buffer of
            // the rows may have twice the capacity that it uses.
            memory::raise_allowance(2 * work_mem + memory_for_changes(data.heap_size()));
            sink(vec![Datum::Int8(from_unsigned(lsn)), Datum::Oid(xid), data])
        };
        let mut moves = self.effects.lock().effect_log.slot_moves.clone();
        changes::read(&cx, request, &mut moves, &mut add_output).await?;
        self.effects.lock().effect_log.slot_moves = moves;
        Ok(())
    }

    /// Returns the row of `pg_control_system` or `pg_control_checkpoint`. The last checkpoint is
    /// reported as the present. Counters that Cairn lacks have PostgreSQL's initial values.
    async fn control_data(&self, op: ReplicationOp) -> Result<Vec<Datum>> {
        let now =
            Datum::Timestamp(self.node.db().store().env().clock.wall_micros() as i64 - EPOCH_UNIX_MICROS);
        if op == ReplicationOp::ControlSystem {
            let identifier = Datum::Int8(system_identifier(&self.node) as i64);
            return Ok(vec![Datum::Int4(CONTROL_VERSION), Datum::Int4(CATALOG_VERSION), identifier, now]);
        }
        let lsn = self.call_replication_function(ReplicationOp::CurrentLsn, &[]).await?;
        let position = lsn.as_i64().map_or(0, to_unsigned);
        let file = Datum::text(format!("00000001{:08X}{:08X}", position >> 32, (position >> 24) & 0xff));
        let mut row = vec![
            lsn.clone(),
            lsn,
            file,
            Datum::Int4(1),
            Datum::Int4(1),
            Datum::Bool(true),
            Datum::text("0:3"),
        ];
        // The columns from `next_oid` to `newest_commit_ts_xid`.
        row.extend([16384, 1, 0, 3, 1, 0, 1, 1, 0, 0].map(Datum::Oid));
        row.push(now);
        Ok(row)
    }

    fn decoding_context(&self, user: SlotUser, stop: CancelToken) -> DecodingContext {
        let (view, settings, temp_space) = (self.clone(), self.settings.clone(), self.temp_space.clone());
        let text_context = move |catalog| {
            let names = SessionContext { catalog, ..view.clone() }.names();
            TextContext { names: Some(names), ..view.settings.text_context() }
        };
        DecodingContext {
            node: self.node.clone(),
            user,
            encoding: self.settings.encoding(),
            text_context: Arc::new(text_context),
            memory: Box::new(move || {
                // A sort holds up to 3 times its limit, and the budget does not stop a decoder.
                let wanted = memory_account(&settings, "logical_decoding_work_mem", &temp_space);
                let (space, file_limit) = wanted.temp_space();
                MemoryAccount::new(wanted.limit().min(memory::budget() / 16))
                    .with_temp_files(space, file_limit)
            }),
            stop,
        }
    }

    /// Checks the current attributes of `role`, which another node may have changed.
    async fn slot_user(&self, role: &Role) -> Result<SlotUser> {
        check_online(&self.node)?;
        self.node.refresh_catalog(&self.cancel).await?;
        let current = self.node.catalog().roles.get(role.id).cloned();
        check_privilege(
            &current.unwrap_or_else(|| Arc::new(Role::new(role.id, ""))),
            "use replication slots",
        )?;
        let started = self.node.session(self.id).map_or(0, |entry| entry.started);
        Ok(SlotUser { session: SlotOwner { pid: self.id, started }, database: self.catalog.database })
    }
}

/// Converts an array of alternating names and values.
fn plugin_options(options: &Datum) -> Result<Vec<(String, String)>> {
    let Datum::Array(array) = options else { return Err(null_argument("options array")) };
    let texts: Option<Vec<&str>> = array.items.iter().map(Datum::as_str).collect();
    let problem = match texts {
        _ if array.dimensions().len() > 1 => "be one-dimensional",
        None => "not contain nulls",
        Some(texts) if !texts.len().is_multiple_of(2) => "have even number of elements",
        Some(texts) => {
            return Ok(texts.chunks(2).map(|pair| (pair[0].to_owned(), pair[1].to_owned())).collect());
        }
    };
    Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, format!("array must {problem}")))
}

fn null_argument(name: &str) -> SqlError {
    SqlError::new(SqlState::NULL_NOT_ALLOWED, format!("{name} must not be null"))
}

fn check_online(node: &SqlNode) -> Result<()> {
    match node.offline_notice() {
        Some(_) => Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, "recovery is in progress")
            .hint("WAL control functions cannot be executed during recovery.")),
        None => Ok(()),
    }
}

/// Returns a number that is the same on all nodes of a cluster, and fits a `bigint`.
fn system_identifier(node: &SqlNode) -> u64 {
    let digest = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, node.secret()), b"system identifier");
    u64::from_be_bytes(*digest.as_ref().first_chunk().expect("the digest has 32 bytes")) >> 1
}

fn send_row(cells: [(&str, Datum); 4], tag: &str, sink: &mut dyn ResultSink) {
    let columns = cells.each_ref().map(|(name, value)| {
        let kind = if matches!(value, Datum::Int4(_)) { TypeKind::Int4 } else { TypeKind::Text };
        OutputColumn { name: (*name).to_owned(), ty: kind.into(), source: (0, 0) }
    });
    sink.row_description(&columns, &[]);
    sink.row(&cells.map(|(_, value)| value), &columns, &[]);
    sink.complete(tag);
}
