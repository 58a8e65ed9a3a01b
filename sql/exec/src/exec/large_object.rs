//! Functions of large objects: `lo_open` and its like, and the views that show them.
//!
//! An object that is opened has a number until the transaction ends. What is read and written by that is seen at once, as if each
//! call were a statement of its own; `lo_get` sees what its statement does.

use std::sync::Arc;

use cairn_txn::{LockStrength, Txn, TxnOptions};
use parking_lot::Mutex;

use super::Context;
use crate::catalog::FIRST_USER_OID;
use crate::catalog::session::CatalogSession;
use crate::catalog::store::system_key;
use crate::catalog::system::{CatalogSource, Row};
use crate::exec::ExecEnv;
use crate::func::ObjectCall;
use crate::role::denied;
use crate::storage::ids;
use crate::storage::large_object::{LargeObjects, Part, Place};
use crate::storage::object_lock;
use crate::types::{Datum, Oid};
use crate::{Result, SqlError, SqlState};

/// Flags of `lo_open`.
const WRITES: i32 = 0x2_0000;
const READS: i32 = 0x4_0000;

/// Greatest length, as PostgreSQL has it: 2^31 pages of 2 kB.
const MOST_BYTES: i64 = (i32::MAX as i64) * 2048;

/// Most that is read at once.
const MOST_READ: i64 = 256 << 20;

/// Bytes of a row of `pg_largeobject`.
const SHOWN_PAGE: usize = 2048;

/// An object that is open.
#[derive(Clone, Copy, Debug)]
struct Open {
    object: Oid,
    position: i64,
    writes: bool,
}

/// The objects that a transaction has opened, by number.
#[derive(Debug, Default)]
pub struct OpenObjects {
    now: Vec<Option<Open>>,
    /// As they were when the running statement began, once it has changed them.
    before: Option<Vec<Option<Open>>>,
}

impl OpenObjects {
    /// A statement is through, which need not be done again.
    pub fn settle(&mut self) {
        self.before = None;
    }

    /// The running statement fails, or begins anew.
    pub fn go_back(&mut self) {
        if let Some(before) = self.before.take() {
            self.now = before;
        }
    }

    fn change(&mut self) -> &mut Vec<Option<Open>> {
        self.before.get_or_insert_with(|| self.now.clone());
        &mut self.now
    }

    fn get(&self, number: i32) -> Result<Open> {
        let found = usize::try_from(number).ok().and_then(|number| *self.now.get(number)?);
        found.ok_or_else(|| {
            let message = format!("invalid large-object descriptor: {number}");
            SqlError::new(SqlState::UNDEFINED_OBJECT, message)
        })
    }
}

fn missing(object: Oid) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("large object {object} does not exist"))
}

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message.into())
}

fn number(datum: &Datum) -> i64 {
    datum.as_i64().unwrap_or(0)
}

fn bytes(datum: &Datum) -> &[u8] {
    match datum {
        Datum::Bytea(bytes) => bytes,
        _ => unreachable!("it takes a bytea"),
    }
}

/// A position as the function returns it: those of old know 32 bits only.
fn told(function: &str, fd: i32, position: i64) -> Result<Datum> {
    if function.ends_with("64") {
        return Ok(Datum::Int8(position));
    }
    i32::try_from(position).map(Datum::Int4).map_err(|_| {
        let message = format!("{function} result out of range for large-object descriptor {fd}");
        SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message)
    })
}

/// Calls a function, none of whose arguments is NULL.
pub async fn serve(
    cx: &mut Context<'_>,
    (function, call): (&'static str, ObjectCall),
    args: &[Datum],
) -> Result<Datum> {
    if call == ObjectCall::Get {
        return Served::begin(cx, function)?.get(args).await;
    }
    let around = cx.txn.enter_statement(false);
    let done = match cx.txn.begin_statement().await {
        Ok(()) => match Served::begin(cx, function) {
            Ok(mut served) => served.serve(call, args).await,
            Err(error) => Err(error),
        },
        Err(error) => Err(error.into()),
    };
    cx.txn.leave_statement(around);
    done
}

/// A call of a function.
struct Served<'a> {
    objects: LargeObjects<'a>,
    node: &'a ExecEnv,
    source: Arc<dyn CatalogSource>,
    open: Arc<Mutex<OpenObjects>>,
    function: &'static str,
    user: String,
}

fn objects<'a>(txn: &'a mut Txn, source: &dyn CatalogSource) -> Result<LargeObjects<'a>> {
    let reader = source.reader().ok_or_else(|| SqlError::unsupported("large objects here"))?;
    Ok(LargeObjects { txn, database: reader.catalog.database })
}

impl Served<'_> {
    fn begin<'a>(cx: &'a mut Context<'_>, function: &'static str) -> Result<Served<'a>> {
        let none = || SqlError::unsupported("large objects here");
        let source = cx.eval.session.catalog().ok_or_else(none)?;
        let open = cx.eval.session.service::<Arc<Mutex<OpenObjects>>>().ok_or_else(none)?;
        let (node, user) = (&**cx.node, cx.eval.session.current_user());
        Ok(Served { objects: objects(cx.txn, &*source)?, node, source, open, function, user })
    }

    /// Reads the latest owner outside the statement's snapshot; `None` if the object was removed.
    async fn current_owner(&mut self, object: Oid) -> Result<Option<Oid>> {
        let cancel = self.objects.txn.cancel_token().clone();
        let mut txn = self.node.db().begin(TxnOptions { read_only: true, cancel, ..TxnOptions::default() });
        txn.begin_statement().await?;
        let owner = LargeObjects { txn: &mut txn, database: self.objects.database }.owner(object).await;
        txn.rollback().await;
        owner
    }

    /// Fails where there is no such object, or it is another one's.
    async fn check(&mut self, object: Oid) -> Result<()> {
        let mut owner = self.objects.owner(object).await?.ok_or_else(|| missing(object))?;
        if self.source.reader().is_some_and(|reader| reader.catalog.is_historical()) {
            owner = Box::pin(self.current_owner(object)).await?.unwrap_or(owner);
        }
        if self.source.is_superuser() || self.source.acts_for(owner) {
            return Ok(());
        }
        Err(denied(match self.function {
            "lo_unlink" => format!("must be owner of large object {object}"),
            _ => format!("permission denied for large object {object}"),
        }))
    }

    async fn get(&mut self, args: &[Datum]) -> Result<Datum> {
        let object = number(&args[0]) as Oid;
        self.check(object).await?;
        let (from, count) = match args {
            [_, from, count] => (number(from), number(count)),
            _ => (0, MOST_BYTES),
        };
        if count < 0 {
            return Err(invalid("requested length cannot be negative"));
        }
        if from < 0 {
            return Err(invalid(format!("invalid large object seek target: {from}")));
        }
        self.read(object, from, count).await
    }

    async fn read(&mut self, object: Oid, from: i64, count: i64) -> Result<Datum> {
        if count > MOST_READ && self.objects.length(object).await? - from > MOST_READ {
            return Err(SqlError::new(SqlState::PROGRAM_LIMIT, "large object read request is too large"));
        }
        Ok(Datum::Bytea(self.objects.read(object, from, count).await?.into()))
    }

    async fn write(&mut self, object: Oid, from: i64, data: &[u8]) -> Result<()> {
        if from > MOST_BYTES - data.len() as i64 {
            return Err(invalid(format!("invalid large object write request size: {}", data.len())));
        }
        self.objects.write(object, from, data).await
    }

    /// Locks the current role against DROP ROLE and returns it. Fails with 42704 if it was dropped.
    async fn hold_current_role(&mut self) -> Result<Oid> {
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
        self.node.catch_up_with(txn).await?;
        // The node's catalog also lacks a role that this transaction has created.
        let is_committed = self.node.catalog().roles.get(role).is_some();
        if is_committed || txn.get_newest(&system_key(ids::ROLES, role.into())).await?.is_some() {
            return Ok(role);
        }
        Err(dropped(&self.user))
    }

    /// Makes an object, of some OID where none is given.
    async fn create(&mut self, wanted: Oid) -> Result<Oid> {
        let user = self.hold_current_role().await?;
        loop {
            let object = if wanted == 0 { self.node.new_oid().await? } else { wanted };
            if self.objects.create(object, user).await? {
                return Ok(object);
            }
            if wanted != 0 {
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

    async fn serve(&mut self, call: ObjectCall, args: &[Datum]) -> Result<Datum> {
        let first = number(&args[0]);
        let object = first as Oid;
        match call {
            ObjectCall::New => self.create(0).await.map(Datum::Oid),
            ObjectCall::Create => self.create(object).await.map(Datum::Oid),
            ObjectCall::FromBytes => {
                let object = self.create(object).await?;
                self.write(object, 0, bytes(&args[1])).await?;
                Ok(Datum::Oid(object))
            }
            ObjectCall::Open => {
                let mode = number(&args[1]) as i32;
                if mode & (WRITES | READS) == 0 {
                    return Err(invalid(format!("invalid flags for opening a large object: {mode}")));
                }
                self.check(object).await?;
                let mut open = self.open.lock();
                let open = open.change();
                let place = open.iter().position(Option::is_none).unwrap_or(open.len());
                open.resize(open.len().max(place + 1), None);
                open[place] = Some(Open { object, position: 0, writes: mode & WRITES != 0 });
                Ok(Datum::Int4(place as i32))
            }
            ObjectCall::Unlink => {
                self.check(object).await?;
                self.objects.remove(object).await?;
                let mut open = self.open.lock();
                let is_it = |open: &Option<Open>| open.is_some_and(|open| open.object == object);
                open.change().iter_mut().filter(|open| is_it(open)).for_each(|open| *open = None);
                Ok(Datum::Int4(1))
            }
            ObjectCall::Put => {
                self.check(object).await?;
                let from = number(&args[1]);
                if from < 0 {
                    return Err(invalid(format!("invalid large object seek target: {from}")));
                }
                self.write(object, from, bytes(&args[2])).await?;
                Ok(Datum::text(""))
            }
            _ => self.serve_open(call, first as i32, args).await,
        }
    }

    /// What is done to an object that is open.
    async fn serve_open(&mut self, call: ObjectCall, fd: i32, args: &[Datum]) -> Result<Datum> {
        let Open { object, mut position, writes } = self.open.lock().get(fd)?;
        let mut is_closed = false;
        if matches!(call, ObjectCall::Write | ObjectCall::Truncate) {
            if !writes {
                let message = format!("large object descriptor {fd} was not opened for writing");
                return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
            }
            // Since it was opened others may have removed it, or ROLLBACK TO what made it.
            self.objects.owner(object).await?.ok_or_else(|| missing(object))?;
        }
        let result = match call {
            ObjectCall::Close => {
                is_closed = true;
                Datum::Int4(0)
            }
            ObjectCall::Read => {
                let read = self.read(object, position, number(&args[1])).await?;
                position += bytes(&read).len() as i64;
                read
            }
            ObjectCall::Write => {
                let data = bytes(&args[1]);
                self.write(object, position, data).await?;
                position += data.len() as i64;
                Datum::Int4(data.len() as i32)
            }
            ObjectCall::Seek => {
                let from = match number(&args[2]) {
                    0 => 0,
                    1 => position,
                    2 => self.objects.length(object).await?,
                    whence => return Err(invalid(format!("invalid whence setting: {whence}"))),
                };
                position = from.saturating_add(number(&args[1]));
                if !(0..=MOST_BYTES).contains(&position) {
                    return Err(invalid(format!("invalid large object seek target: {position}")));
                }
                told(self.function, fd, position)?
            }
            ObjectCall::Truncate => {
                let length = number(&args[1]);
                if !(0..=MOST_BYTES).contains(&length) {
                    return Err(invalid(format!("invalid large object truncation target: {length}")));
                }
                self.objects.truncate(object, length).await?;
                Datum::Int4(0)
            }
            _ => told(self.function, fd, position)?,
        };
        let now = (!is_closed).then_some(Open { object, position, writes });
        self.open.lock().change()[fd as usize] = now;
        Ok(result)
    }
}

/// Where the rows of a view go on.
pub struct Shown {
    place: Option<Place>,
    has_pages: bool,
}

impl Shown {
    /// All of `pg_largeobject`, which has their pages, or of `pg_largeobject_metadata`.
    pub fn new(has_pages: bool) -> Shown {
        Shown { place: None, has_pages }
    }

    /// The next rows; none: there are no more.
    pub async fn next(&mut self, txn: &mut Txn, source: &dyn CatalogSource) -> Result<Vec<Row>> {
        const ROWS: usize = 512;
        let mut objects = objects(txn, source)?;
        let mut place = self.place.take().unwrap_or_else(|| objects.begin());
        let mut rows = Vec::new();
        while rows.len() < ROWS {
            if self.has_pages {
                let Some(((object, from, data), next)) = objects.next_page(place.clone()).await? else {
                    break;
                };
                rows.extend(pages(&(object, from, data)));
                place = next;
            } else {
                let Some((object, owner, next)) = objects.next(place.clone()).await? else { break };
                rows.push(vec![Datum::Oid(object), Datum::Oid(owner), Datum::Null]);
                place = next;
            }
        }
        self.place = Some(place);
        Ok(rows)
    }
}

/// A part of an object as rows of PostgreSQL's size.
fn pages((object, from, data): &Part) -> Vec<Row> {
    let first = *from / SHOWN_PAGE as i64;
    let row = |(number, page): (i64, &[u8])| {
        vec![Datum::Oid(*object), Datum::Int4(number as i32), Datum::Bytea(page.into())]
    };
    (first..).zip(data.chunks(SHOWN_PAGE)).map(row).collect()
}
