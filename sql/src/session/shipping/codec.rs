//! Converts rows, errors and session state to the messages of statement shipping, and back.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_catalog::rowenc::value::{decode_datum, put_datum};
use cairn_sql_catalog::settings::Settings;
use cairn_sql_catalog::{Catalog, Descriptor};
use cairn_sql_ddl::{SchemaChanges, TempRelations};
use cairn_sql_planner::plan::{OutputColumn, PlannedStatement, Utility};
use cairn_sql_types::error::{Conflict, ErrorFields};
use cairn_sql_types::{Datum, Oid, TypeKind};
use cairn_txn::rpc::LockList;
use cairn_txn::{DeadlockCycle, LockStrength};
use prost::Message;

use crate::proto::{
    ChangedSetting, ChangedSettings, EncodedError, EncodedRow, OutputItem, RecordedValue, RelationLock,
    SequenceValues, SessionValues, UncommittedObject,
};
use crate::session::context::{SessionCounters, SessionEffects};
use crate::session::prepared::describe::plan_column;
use crate::session::prepared::plan_cache::Compiled;
use crate::session::retry::volatile_log::{VolatileSource, VolatileValue};
use crate::session::{Session, Severity};
use crate::{Result, SqlError, SqlState};

/// Indexed by the number in a message.
const SEVERITIES: [Severity; 3] = [Severity::Notice, Severity::Warning, Severity::Info];

/// Each request carries all of them, and the worker cannot cache its plans.
const MAX_UNCOMMITTED_OBJECTS: usize = 32;

/// Added to the id of a sequence, as the source of a recorded value.
const FIRST_SEQUENCE_SOURCE: u64 = 4;

pub(in crate::session) fn malformed() -> SqlError {
    SqlError::new(SqlState::INTERNAL, "a shipped statement or its result is malformed")
}

pub(super) fn encode_row(row: &[Datum], kinds: impl Iterator<Item = TypeKind>) -> Result<EncodedRow> {
    let (mut lengths, mut values) = (Vec::with_capacity(row.len()), Vec::new());
    for (value, kind) in row.iter().zip(kinds) {
        let start = values.len();
        if !value.is_null() {
            put_datum(value, kind, &mut values)?;
        }
        lengths.push((values.len() - start) as u32 + u32::from(!value.is_null()));
    }
    Ok(EncodedRow { lengths, values: values.into() })
}

pub(super) fn decode_row(
    row: &EncodedRow,
    kinds: impl ExactSizeIterator<Item = TypeKind>,
) -> Result<Vec<Datum>> {
    if kinds.len() != row.lengths.len() {
        return Err(malformed());
    }
    let mut rest = &row.values[..];
    let values = row.lengths.iter().zip(kinds).map(|(length, kind)| match length.checked_sub(1) {
        Some(length) => decode_datum(rest.split_off(..length as usize).ok_or_else(malformed)?, kind),
        None => Ok(Datum::Null),
    });
    values.collect()
}

/// Returns `None` for an error that refers to this node's catalog or to a position in the text,
/// which may be only a part of the client's.
pub(super) fn encode_error(error: &SqlError) -> Option<EncodedError> {
    let ErrorFields {
        state,
        message,
        detail,
        hint,
        position: None,
        internal_query,
        context,
        schema,
        table,
        column,
        datatype,
        constraint,
        routine: None,
        retryable,
        stale: false,
        is_spurious,
        conflict,
        cycle,
    } = error.fields().clone()
    else {
        return None;
    };
    let (internal_position, internal_query) = internal_query.unzip();
    Some(EncodedError {
        state: Bytes::copy_from_slice(&state.0),
        message: message.into_owned(),
        detail,
        hint,
        internal_query,
        internal_position: internal_position.unwrap_or(0) as u64,
        context,
        schema,
        table,
        column,
        datatype,
        constraint,
        is_retryable: retryable,
        is_spurious,
        conflict_session: conflict.as_ref().and_then(|conflict| conflict.session),
        is_write_conflict: conflict.as_ref().is_some_and(|conflict| conflict.is_write_conflict),
        conflict_key: conflict.map(|conflict| conflict.key),
        deadlock_cycle: cycle.map(|cycle| LockList::from(cycle.0).encode_to_vec().into()),
    })
}

pub(super) fn decode_error(encoded: EncodedError) -> SqlError {
    let Ok(state) = encoded.state[..].try_into() else { return malformed() };
    let mut error = SqlError::new(SqlState(state), encoded.message);
    let fields = error.fields_mut();
    (fields.detail, fields.hint, fields.context) = (encoded.detail, encoded.hint, encoded.context);
    (fields.schema, fields.table, fields.column) = (encoded.schema, encoded.table, encoded.column);
    (fields.datatype, fields.constraint) = (encoded.datatype, encoded.constraint);
    (fields.retryable, fields.is_spurious) = (encoded.is_retryable, encoded.is_spurious);
    fields.internal_query = encoded.internal_query.map(|query| (encoded.internal_position as usize, query));
    let (session, is_write_conflict) = (encoded.conflict_session, encoded.is_write_conflict);
    fields.conflict = encoded.conflict_key.map(|key| Conflict { key, session, is_write_conflict });
    fields.cycle =
        encoded.deadlock_cycle.and_then(|cycle| Some(DeadlockCycle(LockList::decode(cycle).ok()?.into())));
    error
}

pub(super) fn encode_notice(severity: Severity, notice: &SqlError) -> Option<OutputItem> {
    let severity = SEVERITIES.iter().position(|known| *known == severity)? as u32;
    Some(OutputItem { row: None, notice: Some(Box::new(encode_error(notice)?)), severity })
}

pub(super) fn decode_notice(item: OutputItem) -> Option<(Severity, SqlError)> {
    Some((*SEVERITIES.get(item.severity as usize)?, decode_error(*item.notice?)))
}

/// Returns `None` unless only a few tables, views and routines have changed. Types and
/// sequences have state outside their descriptors. Omits temporary objects.
pub(super) fn encode_changes(changes: &SchemaChanges) -> Option<Vec<UncommittedObject>> {
    let has_other_changes = !changes.roles.is_empty()
        || changes.has_pending_writes()
        || !changes.indexes_after_snapshot.is_empty()
        || !changes.suspended_sequences.is_empty();
    if has_other_changes || changes.descriptors.iter().nth(MAX_UNCOMMITTED_OBJECTS).is_some() {
        return None;
    }
    let shared = changes.descriptors.iter().filter(|(id, object)| match object {
        Some(object) => !object.is_temporary(),
        None => !changes.temporary.relations.contains_key(*id),
    });
    let objects = shared.map(|(id, object)| {
        let descriptor = match object {
            None => None,
            Some(Descriptor::Relation(table)) if table.sequence.is_some() => return None,
            Some(object @ (Descriptor::Relation(_) | Descriptor::Routine(_))) => {
                Some(Bytes::from(cairn_sql_catalog::codec::encode(object).ok()?))
            }
            Some(_) => return None,
        };
        Some(UncommittedObject { id: *id, descriptor })
    });
    objects.collect()
}

/// Encodes the session's temporary objects, so that names resolve at the worker as they do here.
/// Returns `None` if there are many, or types.
pub(super) fn encode_temporary(changes: &SchemaChanges, catalog: &Catalog) -> Option<Vec<UncommittedObject>> {
    let committed = &changes.temporary.relations;
    let ids = committed.keys().chain(changes.descriptors.keys().filter(|id| !committed.contains_key(*id)));
    let mut objects = Vec::new();
    for object in ids.filter_map(|id| catalog.get(*id)).filter(|object| object.is_temporary()) {
        if objects.len() == MAX_UNCOMMITTED_OBJECTS
            || !matches!(object, Descriptor::Relation(_) | Descriptor::Routine(_))
        {
            return None;
        }
        let descriptor = Some(Bytes::from(cairn_sql_catalog::codec::encode(object).ok()?));
        objects.push(UncommittedObject { id: object.id, descriptor });
    }
    Some(objects)
}

/// Adds the results of [`encode_changes`] and [`encode_temporary`] to `changes`.
pub(super) fn decode_changes(
    objects: &[UncommittedObject],
    committed: &Catalog,
    changes: &mut SchemaChanges,
) -> Result<()> {
    for UncommittedObject { id, descriptor } in objects {
        let mut object = descriptor.as_deref().map(cairn_sql_catalog::codec::decode).transpose()?;
        if let Some((table, before)) =
            object.as_mut().and_then(Descriptor::as_table_mut).zip(committed.table(*id))
        {
            // These are not stored.
            (table.header.changed_at, table.layout_changed_at) =
                (before.changed_at, before.layout_changed_at);
        }
        if object.as_ref().is_some_and(|object| object.is_temporary()) {
            changes.temporary = Arc::new(TempRelations { has_schema: true, ..TempRelations::default() });
        }
        changes.descriptors.insert(*id, object);
        changes.count += 1;
    }
    Ok(())
}

pub(super) fn encode_settings(settings: &Settings) -> Bytes {
    let changed = settings.changed_values().map(|(name, text, number)| ChangedSetting {
        name: name.to_owned(),
        text: text.to_owned(),
        number,
    });
    let mut settings: Vec<_> = changed.collect();
    // Equal settings must give equal bytes.
    settings.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    ChangedSettings { settings }.encode_to_vec().into()
}

pub(super) fn decode_settings(encoded: &[u8]) -> Option<Settings> {
    let changed = ChangedSettings::decode(encoded).ok()?.settings;
    Settings::from_changed_values(
        changed.iter().map(|one| (one.name.as_str(), one.text.as_str(), one.number)),
    )
}

pub(super) fn encode_locks(locked: &[(Oid, LockStrength)]) -> Vec<RelationLock> {
    locked
        .iter()
        .map(|(relation, strength)| RelationLock { relation: *relation, strength: strength.to_wire() })
        .collect()
}

/// Omits malformed entries. Those locks are then requested again.
pub(super) fn decode_locks(locked: &[RelationLock]) -> Vec<(Oid, LockStrength)> {
    locked.iter().filter_map(|lock| Some((lock.relation, LockStrength::from_wire(lock.strength)?))).collect()
}

pub(super) fn export_values(effects: &SessionEffects, volatile: &[VolatileValue]) -> SessionValues {
    // A session with a seed ships nothing, and a worker declines to set one.
    let SessionCounters { currval, last, seeded: _, cursors, has_xid } = &effects.counters;
    let record = |(source, value): &VolatileValue| {
        let source = match source {
            VolatileSource::Random => 0,
            VolatileSource::Clock => 1,
            VolatileSource::AscendingClock => 2,
            VolatileSource::Sleep => 3,
            VolatileSource::Sequence(id) => FIRST_SEQUENCE_SOURCE + u64::from(*id),
        };
        RecordedValue { source, value: *value }
    };
    SessionValues {
        currval: currval.iter().map(|(id, value)| SequenceValues { id: *id, values: vec![*value] }).collect(),
        last_sequence: *last,
        unnamed_cursors: *cursors,
        has_xid: *has_xid,
        last_clock_nanos: effects.last_clock_nanos,
        volatile_values: volatile.iter().map(record).collect(),
    }
}

/// The inverse of [`export_values`]. Returns the volatile values.
pub(super) fn import_values(effects: &mut SessionEffects, values: &SessionValues) -> Vec<VolatileValue> {
    let currval =
        Arc::new(values.currval.iter().filter_map(|one| Some((one.id, *one.values.first()?))).collect());
    *effects.counters_mut() = SessionCounters {
        currval,
        last: values.last_sequence,
        seeded: None,
        cursors: values.unnamed_cursors,
        has_xid: values.has_xid,
    };
    effects.last_clock_nanos = values.last_clock_nanos;
    let source = |number: u64| match number {
        0 => VolatileSource::Random,
        1 => VolatileSource::Clock,
        2 => VolatileSource::AscendingClock,
        3 => VolatileSource::Sleep,
        _ => VolatileSource::Sequence((number - FIRST_SEQUENCE_SOURCE) as Oid),
    };
    values.volatile_values.iter().map(|recorded| (source(recorded.source), recorded.value)).collect()
}

/// Returns the columns of the rows that a shippable statement returns.
pub(super) fn result_columns(compiled: &Compiled) -> Cow<'_, [OutputColumn]> {
    match &compiled.planned {
        PlannedStatement::Query(plan) => Cow::Borrowed(&plan.columns[..]),
        PlannedStatement::Utility(utility) => match &**utility {
            Utility::Call { columns, .. } => Cow::Borrowed(&columns[..]),
            Utility::Explain { options, .. } => Cow::Owned(vec![plan_column(*options)]),
            _ => Cow::default(),
        },
    }
}

/// Describes what the plans of the gateway and the worker must have in common.
pub(super) fn signature(compiled: &Compiled) -> Bytes {
    let (mut encoded, columns) = (Vec::<u8>::with_capacity(128), result_columns(compiled));
    let params = compiled.parameter_types().iter().map(|ty| ("", *ty));
    for (name, ty) in params.chain(columns.iter().map(|column| (column.name.as_str(), column.ty))) {
        encoded.extend_from_slice(&ty.oid().to_be_bytes());
        encoded.extend_from_slice(name.as_bytes());
        encoded.push(0);
    }
    encoded.into()
}

/// Describes the roles of a session. Its settings have only their names, which can be reused.
pub(super) fn identity(session: &mut Session) -> Bytes {
    let view = &session.derived().view;
    let roles = [u32::from(view.login.is_superuser), view.acting.session.id, view.acting.current.id];
    [roles.map(u32::to_be_bytes).as_flattened(), view.database.as_bytes()].concat().into()
}
