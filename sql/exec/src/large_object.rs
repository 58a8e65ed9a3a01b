//! The large object functions (`lo_open` and related functions), and the rows of `pg_largeobject`
//! and `pg_largeobject_metadata`.
//!
//! An open object has a descriptor that is valid until the transaction ends. Each call runs as its
//! own nested statement, so it sees the writes of earlier calls immediately. The exception is
//! `lo_get`, which reads from the snapshot of the calling statement.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::FIRST_USER_OID;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::rowenc::large_object::{LargeObjects, ObjectPage, ResumeKey};
use cairn_sql_catalog::rowenc::{ids, object_lock};
use cairn_sql_catalog::session::CatalogSession;
use cairn_sql_catalog::store::system_key;
use cairn_sql_catalog::system::{CatalogSource, Row};
use cairn_sql_expr::func::LargeObjectOp;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState};
use cairn_txn::{LockStrength, Locking, Txn, TxnOptions, View};
use parking_lot::Mutex;

use crate::{Context, ExecEnv};

/// Mode flags of `lo_open`.
const INV_WRITE: i32 = 0x2_0000;
const INV_READ: i32 = 0x4_0000;

/// Maximum object size, as in PostgreSQL: 2^31 pages of 2 kB.
const MAX_OBJECT_BYTES: i64 = (i32::MAX as i64) * 2048;

/// Maximum size of a single read.
const MAX_READ_BYTES: i64 = 256 << 20;

/// Page size reported by `pg_largeobject` (PostgreSQL's `LOBLKSIZE`).
const CATALOG_PAGE_BYTES: usize = 2048;

/// An open large object.
#[derive(Clone, Copy, Debug)]
struct LargeObjectFd {
    object: Oid,
    position: i64,
    is_writable: bool,
}

/// The large objects that a transaction has opened, indexed by descriptor.
#[derive(Debug, Default)]
pub struct LargeObjectFds {
    current: Vec<Option<LargeObjectFd>>,
    /// A copy of `current` from the start of the running statement. Set when the statement first
    /// changes it.
    saved: Option<Vec<Option<LargeObjectFd>>>,
}

impl LargeObjectFds {
    /// Keeps the changes of a statement that has completed and will not be retried.
    pub fn commit_statement(&mut self) {
        self.saved = None;
    }

    /// Undoes the changes of a statement that has failed or will be retried.
    pub fn rollback_statement(&mut self) {
        if let Some(before) = self.saved.take() {
            self.current = before;
        }
    }

    fn modify(&mut self) -> &mut Vec<Option<LargeObjectFd>> {
        self.saved.get_or_insert_with(|| self.current.clone());
        &mut self.current
    }

    fn get(&self, number: i32) -> Result<LargeObjectFd> {
        let found = usize::try_from(number).ok().and_then(|number| *self.current.get(number)?);
        found.ok_or_else(|| {
            let message = format!("invalid large-object descriptor: {number}");
            SqlError::new(SqlState::UNDEFINED_OBJECT, message)
        })
    }
}

fn undefined_object(object: Oid) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("large object {object} does not exist"))
}

fn invalid_parameter(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message.into())
}

fn int_arg(datum: &Datum) -> i64 {
    datum.as_i64().unwrap_or(0)
}

fn bytea_arg(datum: &Datum) -> &[u8] {
    match datum {
        Datum::Bytea(bytes) => bytes,
        _ => unreachable!("the argument has type bytea"),
    }
}

/// Converts a position to the function's result type: `int8` for the `64` variants, otherwise
/// `int4`.
fn position_result(function: &str, fd: i32, position: i64) -> Result<Datum> {
    if function.ends_with("64") {
        return Ok(Datum::Int8(position));
    }
    i32::try_from(position).map(Datum::Int4).map_err(|_| {
        let message = format!("{function} result out of range for large-object descriptor {fd}");
        SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message)
    })
}

/// Executes a large object function. No argument may be NULL.
pub async fn call_lo_function(
    cx: &mut Context<'_>,
    (function, call): (&'static str, LargeObjectOp),
    args: &[Datum],
) -> Result<Datum> {
    if call == LargeObjectOp::Get {
        return LargeObjectCall::new(cx, function)?.get(args).await;
    }
    let outer_statement = cx.txn.enter(View::Nested);
    let result = match cx.txn.begin_statement().await {
        Ok(()) => match LargeObjectCall::new(cx, function) {
            Ok(mut lo_call) => lo_call.execute(call, args).await,
            Err(error) => Err(error),
        },
        Err(error) => Err(error.into()),
    };
    cx.txn.leave(outer_statement);
    result
}

/// The state of one call of a large object function.
struct LargeObjectCall<'a> {
    objects: LargeObjects<'a>,
    node: &'a ExecEnv,
    source: Arc<dyn CatalogSource>,
    fds: Arc<Mutex<LargeObjectFds>>,
    function: &'static str,
    user: String,
}

fn open_store<'a>(txn: &'a mut Txn, source: &dyn CatalogSource) -> Result<LargeObjects<'a>> {
    let reader =
        source.reader().ok_or_else(|| SqlError::unsupported("access to large objects in this context"))?;
    Ok(LargeObjects { txn, database: reader.catalog.database })
}

impl LargeObjectCall<'_> {
    fn new<'a>(cx: &'a mut Context<'_>, function: &'static str) -> Result<LargeObjectCall<'a>> {
        let unsupported = || SqlError::unsupported("access to large objects in this context");
        let source = cx.eval.session.catalog().ok_or_else(unsupported)?;
        let fds = cx.eval.session.service::<Arc<Mutex<LargeObjectFds>>>().ok_or_else(unsupported)?;
        let (node, user) = (&**cx.node, cx.eval.session.current_user());
        Ok(LargeObjectCall { objects: open_store(cx.txn, &*source)?, node, source, fds, function, user })
    }

    /// Reads the latest owner outside the statement's snapshot; `None` if the object was removed.
    #[boxed]
    async fn current_owner(&mut self, object: Oid) -> Result<Option<Oid>> {
        let cancel = self.objects.txn.options.cancel.clone();
        let mut txn = self.node.db().begin(TxnOptions { read_only: true, cancel, ..TxnOptions::default() });
        txn.begin_statement().await?;
        let owner = LargeObjects { txn: &mut txn, database: self.objects.database }.owner(object).await;
        txn.rollback().await;
        owner
    }

    /// Fails if the object does not exist or the current user lacks the privileges of its owner.
    async fn check_access(&mut self, object: Oid) -> Result<()> {
        let mut owner = self.objects.owner(object).await?.ok_or_else(|| undefined_object(object))?;
        if self.source.reader().is_some_and(|reader| reader.catalog.is_historical()) {
            owner = self.current_owner(object).await?.unwrap_or(owner);
        }
        if self.source.is_superuser() || self.source.has_privs_of_role(owner) {
            return Ok(());
        }
        Err(permission_denied(match self.function {
            "lo_unlink" => format!("must be owner of large object {object}"),
            _ => format!("permission denied for large object {object}"),
        }))
    }

    async fn get(&mut self, args: &[Datum]) -> Result<Datum> {
        let object = int_arg(&args[0]) as Oid;
        self.check_access(object).await?;
        let (from, count) = match args {
            [_, from, count] => (int_arg(from), int_arg(count)),
            _ => (0, MAX_OBJECT_BYTES),
        };
        if count < 0 {
            return Err(invalid_parameter("requested length cannot be negative"));
        }
        if from < 0 {
            return Err(invalid_parameter(format!("invalid large object seek target: {from}")));
        }
        self.read(object, from, count).await
    }

    async fn read(&mut self, object: Oid, from: i64, count: i64) -> Result<Datum> {
        if count > MAX_READ_BYTES && self.objects.length(object).await? - from > MAX_READ_BYTES {
            return Err(SqlError::new(SqlState::PROGRAM_LIMIT, "large object read request is too large"));
        }
        Ok(Datum::Bytea(self.objects.read(object, from, count).await?.into()))
    }

    async fn write(&mut self, object: Oid, from: i64, data: &[u8]) -> Result<()> {
        if from > MAX_OBJECT_BYTES - data.len() as i64 {
            return Err(invalid_parameter(format!(
                "invalid large object write request size: {}",
                data.len()
            )));
        }
        self.objects.write(object, from, data).await
    }

    /// Locks the current role against DROP ROLE and returns it. Fails with 42704 if it was dropped.
    async fn lock_current_role(&mut self) -> Result<Oid> {
        let dropped = |name: &str| {
            SqlError::new(SqlState::UNDEFINED_OBJECT, format!("role \"{name}\" was concurrently dropped"))
        };
        let role = self.source.roles().find(&self.user).map(|role| role.id);
        let role = role.ok_or_else(|| dropped(&self.user))?;
        if role < FIRST_USER_OID {
            return Ok(role);
        }
        let txn = &mut *self.objects.txn;
        txn.lock(&object_lock(role), LockStrength::AccessShare).await?;
        self.node.refresh_catalog_for(txn).await?;
        // The node's catalog also lacks a role that this transaction has created.
        let is_committed = self.node.catalog().roles.get(role).is_some();
        if is_committed
            || txn.get_locked(&system_key(ids::ROLES, role.into()), Locking::UPSERT).await?.value.is_some()
        {
            return Ok(role);
        }
        Err(dropped(&self.user))
    }

    /// Creates an object with OID `requested_oid`, or with a new OID if `requested_oid` is 0.
    async fn create(&mut self, requested_oid: Oid) -> Result<Oid> {
        let user = self.lock_current_role().await?;
        loop {
            let object = if requested_oid == 0 { self.node.new_oid().await? } else { requested_oid };
            if self.objects.create(object, user).await? {
                return Ok(object);
            }
            if requested_oid != 0 {
                let constraint = "pg_largeobject_metadata_oid_index";
                let message = format!("duplicate key value violates unique constraint \"{constraint}\"");
                let mut error = SqlError::new(SqlState::UNIQUE_VIOLATION, message)
                    .detail(format!("Key (oid)=({object}) already exists."));
                let fields = error.fields_mut();
                fields.table = Some("pg_largeobject_metadata".to_owned());
                fields.constraint = Some(constraint.to_owned());
                return Err(error);
            }
        }
    }

    async fn execute(&mut self, call: LargeObjectOp, args: &[Datum]) -> Result<Datum> {
        let first = int_arg(&args[0]);
        let object = first as Oid;
        match call {
            LargeObjectOp::New => self.create(0).await.map(Datum::Oid),
            LargeObjectOp::Create => self.create(object).await.map(Datum::Oid),
            LargeObjectOp::FromBytes => {
                let object = self.create(object).await?;
                self.write(object, 0, bytea_arg(&args[1])).await?;
                Ok(Datum::Oid(object))
            }
            LargeObjectOp::Open => {
                let mode = int_arg(&args[1]) as i32;
                if mode & (INV_WRITE | INV_READ) == 0 {
                    return Err(invalid_parameter(format!(
                        "invalid flags for opening a large object: {mode}"
                    )));
                }
                self.check_access(object).await?;
                let mut open = self.fds.lock();
                let open = open.modify();
                let position = open.iter().position(Option::is_none).unwrap_or(open.len());
                open.resize(open.len().max(position + 1), None);
                open[position] =
                    Some(LargeObjectFd { object, position: 0, is_writable: mode & INV_WRITE != 0 });
                Ok(Datum::Int4(position as i32))
            }
            LargeObjectOp::Unlink => {
                self.check_access(object).await?;
                self.objects.remove(object).await?;
                let mut open = self.fds.lock();
                let refers_to_object =
                    |open: &Option<LargeObjectFd>| open.is_some_and(|open| open.object == object);
                open.modify().iter_mut().filter(|open| refers_to_object(open)).for_each(|open| *open = None);
                Ok(Datum::Int4(1))
            }
            LargeObjectOp::Put => {
                self.check_access(object).await?;
                let from = int_arg(&args[1]);
                if from < 0 {
                    return Err(invalid_parameter(format!("invalid large object seek target: {from}")));
                }
                self.write(object, from, bytea_arg(&args[2])).await?;
                Ok(Datum::text(""))
            }
            _ => self.execute_on_fd(call, first as i32, args).await,
        }
    }

    /// Executes a function that takes a descriptor.
    async fn execute_on_fd(&mut self, call: LargeObjectOp, fd: i32, args: &[Datum]) -> Result<Datum> {
        let LargeObjectFd { object, mut position, is_writable } = self.fds.lock().get(fd)?;
        let mut is_closed = false;
        if matches!(call, LargeObjectOp::Write | LargeObjectOp::Truncate) {
            if !is_writable {
                let message = format!("large object descriptor {fd} was not opened for writing");
                return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
            }
            // The object may have disappeared since it was opened: another transaction may have
            // removed it, or ROLLBACK TO may have undone its creation.
            self.objects.owner(object).await?.ok_or_else(|| undefined_object(object))?;
        }
        let result = match call {
            LargeObjectOp::Close => {
                is_closed = true;
                Datum::Int4(0)
            }
            LargeObjectOp::Read => {
                let read = self.read(object, position, int_arg(&args[1])).await?;
                position += bytea_arg(&read).len() as i64;
                read
            }
            LargeObjectOp::Write => {
                let data = bytea_arg(&args[1]);
                self.write(object, position, data).await?;
                position += data.len() as i64;
                Datum::Int4(data.len() as i32)
            }
            LargeObjectOp::Seek => {
                let from = match int_arg(&args[2]) {
                    0 => 0,
                    1 => position,
                    2 => self.objects.length(object).await?,
                    whence => return Err(invalid_parameter(format!("invalid whence setting: {whence}"))),
                };
                position = from.saturating_add(int_arg(&args[1]));
                if !(0..=MAX_OBJECT_BYTES).contains(&position) {
                    return Err(invalid_parameter(format!("invalid large object seek target: {position}")));
                }
                position_result(self.function, fd, position)?
            }
            LargeObjectOp::Truncate => {
                let length = int_arg(&args[1]);
                if !(0..=MAX_OBJECT_BYTES).contains(&length) {
                    return Err(invalid_parameter(format!(
                        "invalid large object truncation target: {length}"
                    )));
                }
                self.objects.truncate(object, length).await?;
                Datum::Int4(0)
            }
            _ => position_result(self.function, fd, position)?,
        };
        let updated = (!is_closed).then_some(LargeObjectFd { object, position, is_writable });
        self.fds.lock().modify()[fd as usize] = updated;
        Ok(result)
    }
}

/// A scan of `pg_largeobject` or `pg_largeobject_metadata`.
pub struct LargeObjectScan {
    position: Option<ResumeKey>,
    has_pages: bool,
}

impl LargeObjectScan {
    /// Starts a scan of `pg_largeobject` if `has_pages` is true, otherwise of
    /// `pg_largeobject_metadata`.
    pub fn new(has_pages: bool) -> LargeObjectScan {
        LargeObjectScan { position: None, has_pages }
    }

    /// Returns the next rows. An empty result marks the end.
    pub async fn next(&mut self, txn: &mut Txn, source: &dyn CatalogSource) -> Result<Vec<Row>> {
        const MIN_BATCH_ROWS: usize = 512;
        let mut objects = open_store(txn, source)?;
        let mut position = self.position.take().unwrap_or_else(|| objects.first_key());
        let mut rows = Vec::new();
        while rows.len() < MIN_BATCH_ROWS {
            if self.has_pages {
                let Some(((object, from, data), next)) = objects.next_page(position.clone()).await? else {
                    break;
                };
                rows.extend(to_page_rows(&(object, from, data)));
                position = next;
            } else {
                let Some((object, owner, next)) = objects.next(position.clone()).await? else { break };
                rows.push(vec![Datum::Oid(object), Datum::Oid(owner), Datum::Null]);
                position = next;
            }
        }
        self.position = Some(position);
        Ok(rows)
    }
}

/// Splits a stored chunk into `pg_largeobject` rows of PostgreSQL's page size.
fn to_page_rows((object, from, data): &ObjectPage) -> Vec<Row> {
    let first = *from / CATALOG_PAGE_BYTES as i64;
    let row = |(number, page): (i64, &[u8])| {
        vec![Datum::Oid(*object), Datum::Int4(number as i32), Datum::Bytea(page.into())]
    };
    (first..).zip(data.chunks(CATALOG_PAGE_BYTES)).map(row).collect()
}
