//! Translates workload operations to SQL text, and results and errors back. Shared by the sessions
//! of simulated nodes and by socket connections.

use crate::client::{Op, OpError, OpResult, Table};

/// Returns the statements that create the standard tables and their indexes.
pub fn create_tables() -> Vec<String> {
    let table = |table: Table| {
        let name = table.name();
        let index = table.is_indexed().then(|| format!("CREATE INDEX {name}_v ON {name} (v)"));
        [create_table(table)].into_iter().chain(index)
    };
    Table::STANDARD.into_iter().flat_map(table).collect()
}

/// Distributes about three quarters of the tables, each by its first key column or else its first
/// column. The others stay in place, so that foreign keys and joins also cross between the two
/// kinds. The tables of the availability probe stay too.
pub const DISTRIBUTE_TABLES: &str = "
    DO $$BEGIN PERFORM create_distributed_table(c.oid, attname) FROM pg_class c
    LEFT JOIN pg_index ON indrelid = c.oid AND indisprimary
    JOIN pg_attribute ON attrelid = c.oid AND attnum = coalesce(indkey[0], 1)
    WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p') AND NOT relispartition
        AND relname NOT LIKE 'probe\\_%' AND hashtext(relname) & 3 > 0
    ORDER BY c.oid; END$$";

/// Moves about half of the tables and partitions into two tablespaces. All nodes must be in the
/// region `a`.
pub const PLACE_TABLES: [&str; 3] = [
    "CREATE TABLESPACE space_0 WITH (regions = 'a')",
    "CREATE TABLESPACE space_1 WITH (regions = 'a')",
    "DO $$DECLARE name text; BEGIN
    FOR name IN SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind = 'r'
        AND relname NOT LIKE 'probe\\_%' AND hashtext(relname) & 2 = 0 ORDER BY oid
    LOOP EXECUTE format('ALTER TABLE %I SET TABLESPACE space_%s', name, hashtext(name) & 1); END LOOP; END$$",
];

/// Returns the statement that creates a table, without its index.
pub fn create_table(table: Table) -> String {
    let key = if table.has_key() { "PRIMARY KEY" } else { "NOT NULL" };
    format!("CREATE TABLE {} (k bigint {key}, v {} NOT NULL)", table.name(), table.value_type())
}

pub fn to_sql(op: &Op) -> String {
    match op {
        Op::Get { table, key, lock } => {
            let lock = if *lock { " FOR UPDATE" } else { "" };
            format!("SELECT k, v FROM {} WHERE k = {key}{lock}", table.name())
        }
        Op::Add { table, key, delta } => {
            format!("UPDATE {} SET v = v + ({delta}) WHERE k = {key}", table.name())
        }
        Op::Set { table, key, value } => format!("UPDATE {} SET v = {value} WHERE k = {key}", table.name()),
        Op::CompareAndSet { table, key, old, new } => {
            format!("UPDATE {} SET v = {new} WHERE k = {key} AND v = {old}", table.name())
        }
        Op::Insert { table, key, value } => format!("INSERT INTO {} VALUES ({key}, {value})", table.name()),
        Op::Delete { table, key } => format!("DELETE FROM {} WHERE k = {key}", table.name()),
        Op::Transfer { from, to, amount } => format!(
            "UPDATE accounts SET v = v + CASE k WHEN {from} THEN {} ELSE {amount} END WHERE k IN ({from}, {to})",
            -amount
        ),
        Op::Load { table, .. } => format!("COPY {} (k, v) FROM STDIN", table.name()),
        Op::UpdateByValue { table, value, new: Some(new) } => {
            format!("UPDATE {} SET v = {new} WHERE v = {value}", table.name())
        }
        Op::UpdateByValue { table, value, new: None } => {
            format!("DELETE FROM {} WHERE v = {value}", table.name())
        }
        Op::Append { key, element } => format!("UPDATE lists SET v = v || ' {element}' WHERE k = {key}"),
        Op::ReadList { key } => format!("SELECT k, v FROM lists WHERE k = {key}"),
        Op::LockFirst { table } => {
            format!("SELECT k, v FROM {} ORDER BY k LIMIT 1 FOR UPDATE SKIP LOCKED", table.name())
        }
        Op::Scan { table } => format!("SELECT k, v FROM {} ORDER BY k", table.name()),
        Op::ScanByValue { table, value } => {
            format!("SELECT k, v FROM {} WHERE v = {value} ORDER BY k", table.name())
        }
        Op::Sql(text) => text.clone(),
    }
}

/// Returns the COPY input for `count` rows with consecutive keys and the same value.
pub fn copy_data(first: i64, count: i64, value: i64) -> String {
    (first..first + count).map(|key| format!("{key}\t{value}\n")).collect()
}

/// Builds an operation's result from the returned rows or the command tag's row count.
pub fn parse_result(op: &Op, rows: &[&[Option<String>]], changed: u64) -> Result<OpResult, OpError> {
    if let Op::ReadList { key } = op {
        let list = match rows {
            [[_, Some(list)]] => parse_list(list),
            _ => None,
        };
        return list
            .map(OpResult::Elements)
            .ok_or_else(|| OpError::Unexpected(format!("list {key} is {rows:?}")));
    }
    let is_query = match op {
        Op::Get { .. } | Op::LockFirst { .. } | Op::Scan { .. } | Op::ScanByValue { .. } => true,
        Op::Sql(_) => !rows.is_empty(),
        _ => false,
    };
    if !is_query {
        return Ok(OpResult::Changed(changed));
    }
    let row = |row: &[Option<String>]| match row {
        [Some(key), Some(value)] => Some((key.parse().ok()?, value.parse().ok()?)),
        _ => None,
    };
    rows.iter()
        .map(|r| row(r).ok_or_else(|| OpError::Unexpected(format!("not a row of two numbers: {r:?}"))))
        .collect::<Result<_, _>>()
        .map(OpResult::Rows)
}

/// Parses the text of a list, skipping the initial placeholder 0.
fn parse_list(list: &str) -> Option<Vec<i64>> {
    list.split_whitespace().skip(1).map(|element| element.parse().ok()).collect()
}

/// Extracts the time from the result of `SELECT clock_timestamp()`.
pub fn parse_time(rows: &[&[Option<String>]]) -> Result<String, OpError> {
    match rows {
        [[Some(now)]] => Ok(now.clone()),
        other => Err(OpError::Unexpected(format!("clock_timestamp() gave {other:?}"))),
    }
}

/// Classifies the SQLSTATE that `sql` failed with. `is_historical` is true in a historical
/// transaction.
pub fn classify_error(state: &str, message: &str, sql: &str, is_historical: bool) -> OpError {
    let message = format!("{message} ({sql})");
    match state {
        // The table did not exist yet, or the time is in the future because a clock was set back.
        "42P01" | "22023" if is_historical => OpError::TooOld,
        // A full disk, which its drill recognizes by the code.
        "53100" => OpError::Retry(format!("{state} {message}")),
        // A conflict or a canceled statement.
        "40001" | "40P01" | "57014" => OpError::Retry(message),
        "23505" => OpError::Duplicate,
        "23503" => OpError::ForeignKey,
        "72000" => OpError::TooOld,
        // Unknown outcome, shutdown or storage failure.
        "40003" | "57P01" | "57P02" | "57P03" | "58030" => OpError::Unknown(message),
        // A large transaction blocked a shard split. Some of the statement's splits may be done.
        "55006" if sql.contains("SPLIT AT") => OpError::Unknown(message),
        state if state.starts_with("08") => OpError::Unknown(message),
        state => OpError::Unexpected(format!("{state} {message}")),
    }
}
