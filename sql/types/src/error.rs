//! SQL errors and notices, with the SQLSTATE codes and fields of PostgreSQL's `ErrorResponse`, and
//! the mapping from transaction errors to them.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use cairn_txn_types::{DeadlockCycle, RetryReason, UnavailableCause};

/// A five-character SQLSTATE code (PostgreSQL manual, appendix A).
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct SqlState(pub [u8; 5]);

impl SqlState {
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("states are ASCII")
    }
}

impl fmt::Debug for SqlState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

macro_rules! states {
    ($($(#[$doc:meta])* $name:ident = $code:literal;)*) => {
        impl SqlState { $($(#[$doc])* pub const $name: SqlState = SqlState(*$code);)* }
    };
}

states! {
    /// successful_completion
    SUCCESS = b"00000";
    /// warning
    WARNING = b"01000";
    /// invalid_grant_operation
    INVALID_GRANT = b"0LP01";
    /// feature_not_supported
    FEATURE_NOT_SUPPORTED = b"0A000";
    /// protocol_violation
    PROTOCOL_VIOLATION = b"08P01";
    /// cardinality_violation
    CARDINALITY_VIOLATION = b"21000";
    /// string_data_right_truncation
    STRING_TRUNCATION = b"22001";
    /// numeric_value_out_of_range
    NUMERIC_OUT_OF_RANGE = b"22003";
    /// null_value_not_allowed
    NULL_NOT_ALLOWED = b"22004";
    /// invalid_datetime_format
    INVALID_DATETIME_FORMAT = b"22007";
    /// datetime_field_overflow
    DATETIME_OVERFLOW = b"22008";
    /// invalid_time_zone_displacement_value
    INVALID_TIME_ZONE_DISPLACEMENT = b"22009";
    /// substring_error
    SUBSTRING_ERROR = b"22011";
    /// division_by_zero
    DIVISION_BY_ZERO = b"22012";
    /// invalid_argument_for_logarithm
    INVALID_LOGARITHM_ARGUMENT = b"2201E";
    /// invalid_argument_for_power_function
    INVALID_POWER_ARGUMENT = b"2201F";
    /// interval_field_overflow
    INTERVAL_FIELD_OVERFLOW = b"22015";
    /// invalid_escape_sequence
    INVALID_ESCAPE = b"22025";
    /// invalid_regular_expression
    INVALID_REGULAR_EXPRESSION = b"2201B";
    /// array_subscript_error
    ARRAY_SUBSCRIPT = b"2202E";
    /// invalid_parameter_value
    INVALID_PARAMETER_VALUE = b"22023";
    /// invalid_text_representation
    INVALID_TEXT = b"22P02";
    /// invalid_binary_representation
    INVALID_BINARY = b"22P03";
    /// bad_copy_file_format
    BAD_COPY_FORMAT = b"22P04";
    /// character_not_in_repertoire
    CHARACTER_NOT_IN_REPERTOIRE = b"22021";
    /// not_null_violation
    NOT_NULL_VIOLATION = b"23502";
    /// unique_violation
    UNIQUE_VIOLATION = b"23505";
    /// check_violation
    CHECK_VIOLATION = b"23514";
    /// exclusion_violation
    EXCLUSION_VIOLATION = b"23P01";
    /// restrict_violation
    RESTRICT_VIOLATION = b"23001";
    /// foreign_key_violation
    FOREIGN_KEY_VIOLATION = b"23503";
    /// active_sql_transaction
    ACTIVE_TRANSACTION = b"25001";
    /// read_only_sql_transaction
    READ_ONLY_TRANSACTION = b"25006";
    /// no_active_sql_transaction
    NO_ACTIVE_TRANSACTION = b"25P01";
    /// in_failed_sql_transaction
    IN_FAILED_TRANSACTION = b"25P02";
    /// invalid_sql_statement_name
    INVALID_STATEMENT_NAME = b"26000";
    /// dependent_objects_still_exist
    DEPENDENT_OBJECTS = b"2BP01";
    /// invalid_authorization_specification
    INVALID_AUTHORIZATION = b"28000";
    /// invalid_password
    INVALID_PASSWORD = b"28P01";
    /// invalid_cursor_name
    INVALID_CURSOR_NAME = b"34000";
    /// invalid_cursor_state
    INVALID_CURSOR_STATE = b"24000";
    /// invalid_catalog_name
    INVALID_CATALOG_NAME = b"3D000";
    /// invalid_schema_name
    INVALID_SCHEMA_NAME = b"3F000";
    /// serialization_failure
    SERIALIZATION_FAILURE = b"40001";
    /// statement_completion_unknown
    COMPLETION_UNKNOWN = b"40003";
    /// deadlock_detected
    DEADLOCK = b"40P01";
    /// syntax_error
    SYNTAX_ERROR = b"42601";
    /// insufficient_privilege
    INSUFFICIENT_PRIVILEGE = b"42501";
    /// cannot_coerce
    CANNOT_COERCE = b"42846";
    /// grouping_error
    GROUPING_ERROR = b"42803";
    /// wrong_object_type
    WRONG_OBJECT_TYPE = b"42809";
    /// invalid_object_definition
    INVALID_OBJECT_DEFINITION = b"42P17";
    /// datatype_mismatch
    DATATYPE_MISMATCH = b"42804";
    /// indeterminate_datatype
    INDETERMINATE_DATATYPE = b"42P18";
    /// undefined_column
    UNDEFINED_COLUMN = b"42703";
    /// undefined_function
    UNDEFINED_FUNCTION = b"42883";
    /// undefined_table
    UNDEFINED_TABLE = b"42P01";
    /// undefined_parameter
    UNDEFINED_PARAMETER = b"42P02";
    /// undefined_object
    UNDEFINED_OBJECT = b"42704";
    /// duplicate_column
    DUPLICATE_COLUMN = b"42701";
    /// duplicate_object
    DUPLICATE_OBJECT = b"42710";
    /// duplicate_prepared_statement
    DUPLICATE_STATEMENT = b"42P05";
    /// duplicate_cursor
    DUPLICATE_CURSOR = b"42P03";
    /// duplicate_table
    DUPLICATE_TABLE = b"42P07";
    /// duplicate_alias
    DUPLICATE_ALIAS = b"42712";
    /// ambiguous_column
    AMBIGUOUS_COLUMN = b"42702";
    /// ambiguous_function
    AMBIGUOUS_FUNCTION = b"42725";
    /// invalid_column_reference
    INVALID_COLUMN_REFERENCE = b"42P10";
    /// invalid_table_definition
    INVALID_TABLE_DEFINITION = b"42P16";
    /// windowing_error
    WINDOWING_ERROR = b"42P20";
    /// invalid_recursion
    INVALID_RECURSION = b"42P19";
    /// reserved_name
    RESERVED_NAME = b"42939";
    /// invalid_name
    INVALID_NAME = b"42602";
    /// name_too_long
    NAME_TOO_LONG = b"42622";
    /// out_of_memory
    OUT_OF_MEMORY = b"53200";
    /// configuration_limit_exceeded
    CONFIGURATION_LIMIT = b"53400";
    /// disk_full
    DISK_FULL = b"53100";
    /// too_many_connections
    TOO_MANY_CONNECTIONS = b"53300";
    /// program_limit_exceeded
    PROGRAM_LIMIT = b"54000";
    /// statement_too_complex
    STATEMENT_TOO_COMPLEX = b"54001";
    /// with_check_option_violation
    WITH_CHECK_OPTION = b"44000";
    /// object_not_in_prerequisite_state
    OBJECT_NOT_IN_STATE = b"55000";
    /// object_in_use
    OBJECT_IN_USE = b"55006";
    /// lock_not_available
    LOCK_NOT_AVAILABLE = b"55P03";
    /// unsafe_new_enum_value_usage
    UNSAFE_NEW_ENUM_VALUE = b"55P04";
    /// query_canceled
    QUERY_CANCELED = b"57014";
    /// admin_shutdown
    ADMIN_SHUTDOWN = b"57P01";
    /// cannot_connect_now
    CANNOT_CONNECT_NOW = b"57P03";
    /// idle_session_timeout
    IDLE_SESSION_TIMEOUT = b"57P05";
    /// transaction_timeout
    TRANSACTION_TIMEOUT = b"25P04";
    /// idle_in_transaction_session_timeout
    IDLE_IN_TRANSACTION_TIMEOUT = b"25P03";
    /// io_error
    IO_ERROR = b"58030";
    /// snapshot_too_old
    SNAPSHOT_TOO_OLD = b"72000";
    /// internal_error
    INTERNAL = b"XX000";
    /// data_corrupted
    DATA_CORRUPTED = b"XX001";
}

/// An error or notice, as sent to the client. The fields are boxed to keep `Result` small.
#[derive(Clone, Debug)]
pub struct SqlError(Box<ErrorFields>);

/// The fields of an error: those of the wire protocol, and internal ones for retry handling.
#[derive(Clone, Debug)]
pub struct ErrorFields {
    /// SQLSTATE.
    pub state: SqlState,
    /// The primary message.
    pub message: Cow<'static, str>,
    /// DETAIL.
    pub detail: Option<String>,
    /// HINT.
    pub hint: Option<String>,
    /// 0-based byte offset in the statement text. The connection converts it to a 1-based character
    /// position.
    pub position: Option<usize>,
    /// The internal position and internal query: a byte offset in a statement that the server ran
    /// itself, such as one in a function, and that statement.
    pub internal_query: Option<(usize, String)>,
    /// CONTEXT.
    pub context: Option<String>,
    /// Schema name of the object.
    pub schema: Option<String>,
    /// Table name.
    pub table: Option<String>,
    /// Column name.
    pub column: Option<String>,
    /// Name of the data type.
    pub datatype: Option<String>,
    /// Constraint name.
    pub constraint: Option<String>,
    /// The PostgreSQL source function that raises this error. Set only where drivers identify the
    /// error by it.
    pub routine: Option<&'static str>,
    /// Whether retrying the statement or transaction on the server may succeed. Set only for
    /// `TxnError::Retry` and `TxnError::StaleCatalog`.
    pub retryable: bool,
    /// The plan was built from an outdated catalog, so a retry may succeed after the catalog is
    /// refreshed.
    pub stale: bool,
    /// The error is a conflict that PostgreSQL would not report. It is retried if possible, even if
    /// the client has asked to see conflicts.
    pub is_spurious: bool,
    /// The conflicting key and session. Set only for `TxnError::Retry`.
    pub conflict: Option<Conflict>,
    /// The deadlock cycle. Set only for `TxnError::Deadlock`.
    pub cycle: Option<DeadlockCycle>,
}

/// The key on which a transaction conflicted with another one.
#[derive(Clone, Debug)]
pub struct Conflict {
    pub key: Bytes,
    /// The session that changed the key, if known.
    pub session: Option<u64>,
    /// This transaction also tried to write the key (a concurrent update).
    pub is_write_conflict: bool,
}

pub type Result<T, E = SqlError> = std::result::Result<T, E>;

impl SqlError {
    /// Creates an error. The message should use PostgreSQL's wording if it has the same error.
    pub fn new(state: SqlState, message: impl Into<Cow<'static, str>>) -> SqlError {
        SqlError(Box::new(ErrorFields {
            state,
            message: message.into(),
            detail: None,
            hint: None,
            position: None,
            internal_query: None,
            context: None,
            schema: None,
            table: None,
            column: None,
            datatype: None,
            constraint: None,
            routine: None,
            retryable: false,
            stale: false,
            is_spurious: false,
            conflict: None,
            cycle: None,
        }))
    }

    /// Returns the error for a statement that has exceeded `statement_timeout`.
    pub fn statement_timeout() -> SqlError {
        SqlError::new(SqlState::QUERY_CANCELED, "canceling statement due to statement timeout")
    }

    /// Returns true if a conversion that failed with this error has rejected its input, which
    /// PostgreSQL calls a soft error: a data exception, a constraint violation, or one of the
    /// errors that the input functions of `tsquery`, `regclass`, `hstore` and `ltree` use instead.
    pub fn is_input_error(&self) -> bool {
        matches!(self.state().0, [b'2', b'2' | b'3', ..])
            || [SqlState::SYNTAX_ERROR, SqlState::UNDEFINED_TABLE, SqlState::NAME_TOO_LONG]
                .contains(&self.state())
    }

    /// Like [`SqlError::is_input_error`], for a conversion to `kind`. An object identifier type
    /// also rejects a name that it cannot resolve.
    pub fn is_input_error_of(&self, kind: crate::TypeKind) -> bool {
        use SqlState as S;
        let unresolved = [
            S::UNDEFINED_OBJECT,
            S::UNDEFINED_FUNCTION,
            S::AMBIGUOUS_FUNCTION,
            S::INVALID_SCHEMA_NAME,
            S::INVALID_NAME,
        ];
        self.is_input_error()
            || kind.element().unwrap_or(kind).is_oid_alias() && unresolved.contains(&self.state())
    }

    /// Returns the error "`feature` is not supported" (SQLSTATE 0A000).
    pub fn unsupported(feature: impl fmt::Display) -> SqlError {
        SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, format!("{feature} is not supported"))
    }

    /// Adds DETAIL.
    #[must_use]
    pub fn detail(mut self, detail: impl Into<String>) -> SqlError {
        self.0.detail = Some(detail.into());
        self
    }

    /// Adds HINT.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> SqlError {
        self.0.hint = Some(hint.into());
        self
    }

    /// Sets the byte position in the statement, unless one is set.
    #[must_use]
    pub fn at(mut self, position: usize) -> SqlError {
        self.0.position.get_or_insert(position);
        self
    }

    /// Adds CONTEXT.
    #[must_use]
    pub fn context(mut self, context: impl Into<String>) -> SqlError {
        self.0.context = Some(context.into());
        self
    }

    /// Sets the name of the PostgreSQL source function that raises this error.
    #[must_use]
    pub fn routine(mut self, name: &'static str) -> SqlError {
        self.0.routine = Some(name);
        self
    }

    pub fn fields(&self) -> &ErrorFields {
        &self.0
    }

    pub fn fields_mut(&mut self) -> &mut ErrorFields {
        &mut self.0
    }

    pub fn state(&self) -> SqlState {
        self.0.state
    }

    pub fn message(&self) -> &str {
        &self.0.message
    }
}

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.0.state.as_str(), self.0.message)
    }
}

impl std::error::Error for SqlError {}

impl From<cairn_txn_types::TxnError> for SqlError {
    fn from(error: cairn_txn_types::TxnError) -> SqlError {
        use cairn_txn_types::TxnError as E;
        let message = error.to_string();
        match error {
            E::Retry { reason, key, other_session: session } => {
                let is_write_conflict = reason == RetryReason::ConcurrentUpdate;
                let mut e = SqlError::new(SqlState::SERIALIZATION_FAILURE, message);
                if !is_write_conflict {
                    e = e.hint("The transaction might succeed if retried.");
                }
                e.0.retryable = true;
                e.0.conflict = key.map(|key| Conflict { key, session, is_write_conflict });
                e
            }
            E::Exists { .. } => SqlError::new(SqlState::UNIQUE_VIOLATION, message),
            E::Deadlock { cycle } => {
                // A routine that catches the error sees this generic detail. Keys may contain
                // values that the role must not read, so it is left to the session to describe
                // them.
                let detail = cycle.describe(|_| "a row or an object".to_owned());
                let mut e = SqlError::new(SqlState::DEADLOCK, message).detail(detail);
                e.0.cycle = Some(cycle);
                e
            }
            E::LockTimeout => SqlError::new(SqlState::LOCK_NOT_AVAILABLE, message),
            E::Canceled => SqlError::new(SqlState::QUERY_CANCELED, message),
            E::Ambiguous(_) => SqlError::new(SqlState::COMPLETION_UNKNOWN, message),
            E::SnapshotTooOld { .. } => SqlError::new(SqlState::SNAPSHOT_TOO_OLD, message),
            E::TooLarge(_) => SqlError::new(SqlState::PROGRAM_LIMIT, message),
            E::ReadOnly => SqlError::new(SqlState::READ_ONLY_TRANSACTION, message),
            E::Unsupported(_) => SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message),
            // Nothing has been read yet, so the statement can be replanned with the current catalog
            // and retried.
            E::StaleCatalog => {
                let mut e = SqlError::new(SqlState::SERIALIZATION_FAILURE, message);
                (e.0.retryable, e.0.stale) = (true, true);
                e
            }
            E::Unavailable(cause) => {
                let state = match cause {
                    // Reconnecting does not help with these.
                    UnavailableCause::LargeTransaction { .. } | UnavailableCause::SnapshotInUse { .. } => {
                        SqlState::OBJECT_IN_USE
                    }
                    UnavailableCause::FutureTimestamp { .. } => SqlState::INVALID_PARAMETER_VALUE,
                    _ => SqlState::CANNOT_CONNECT_NOW,
                };
                let mut e = SqlError::new(state, message);
                e.0.hint = cause.hint().map(str::to_owned);
                e
            }
            E::Storage(cairn_kv::Error::Corruption(_)) => SqlError::new(SqlState::DATA_CORRUPTED, message),
            E::Storage(cairn_kv::Error::DiskFull(_)) => SqlError::new(SqlState::DISK_FULL, message),
            E::Storage(_) => SqlError::new(SqlState::IO_ERROR, message),
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_txn_types::TxnError;

    use super::*;

    #[test]
    fn unavailable_cause_sets_state_and_hint() {
        let cause =
            UnavailableCause::ClockOffset { node: 1, peer: Some(3), offset_ms: 412, max_offset_ms: 100 };
        let error = SqlError::from(TxnError::Unavailable(cause));
        assert_eq!(
            error.to_string(),
            "57P03: clock of node 3 is 412 ms ahead of node 1 (maximum offset: 100 ms)"
        );
        assert_eq!(error.fields().hint.as_deref(), Some("Check time synchronization on both nodes."));
        assert!(!error.fields().retryable);

        let cause = UnavailableCause::LargeTransaction { shard: 2, timeout_ms: 5000 };
        assert_eq!(SqlError::from(TxnError::Unavailable(cause)).state(), SqlState::OBJECT_IN_USE);
    }

    #[test]
    fn only_concurrent_update_is_a_write_conflict() {
        for (reason, expected) in [
            (RetryReason::ConcurrentUpdate, true),
            (RetryReason::ReadWriteConflict, false),
            (RetryReason::LeaseholderChanged, false),
        ] {
            let key = Some(Bytes::from_static(b"k"));
            let error = SqlError::from(TxnError::Retry { reason, key, other_session: None });
            let conflict = error.fields().conflict.as_ref().expect("the error has a key");
            assert_eq!(conflict.is_write_conflict, expected);
            assert_eq!(error.fields().hint.is_none(), expected);
        }
    }
}
