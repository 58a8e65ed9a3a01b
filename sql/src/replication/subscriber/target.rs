//! Applies the row changes of one published table as prepared statements.
//!
//! Constraints, indexes, defaults, partitions and triggers then work as for any other write, and a
//! change by primary key takes the executor's point fast path. Columns are matched by name.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::{ColumnDesc, TableDesc};
use cairn_sql_types::binary::validate_utf8;
use cairn_sql_types::{Datum, TextContext, Type, interrupt, parse_text, read_binary, text_for_message};
use smallvec::SmallVec;

use super::worker::{is_transient, with_prefix};
use super::{find_table, only, protocol_violation, quoted, table_reference};
use crate::replication::pgoutput::{Field, Relation};
use crate::session::SqlNode;
use crate::session::apply::ApplySession;
use crate::session::prepared::portal::Prepared;
use crate::{Result, SqlError, SqlState};

/// Maximum number of prepared statements per table.
const MAX_STATEMENTS: usize = 32;

/// Maximum length of a key's value in an error.
const MAX_SHOWN_BYTES: usize = 64;

const NO_DATA_FOUND: SqlState = SqlState(*b"P0002");

#[derive(Clone, Copy)]
pub(super) enum RowChange<'a> {
    Insert(&'a [Field]),
    /// The old row, if the publisher sent one, and the new row.
    Update(Option<&'a [Field]>, &'a [Field]),
    Delete(&'a [Field]),
}

/// A published table and its local counterpart. Column numbers refer to the published table.
pub(super) struct Target {
    pub relation: Relation,
    /// The number of the local transaction that last called [`Target::lock`].
    pub locked_in: Option<u64>,
    table: Option<Arc<TableDesc>>,
    /// The local position of each column, up to the first that is missing.
    positions: Vec<usize>,
    /// The columns that identify a row.
    key: Columns,
    /// The key is the whole row, so it may match several rows, of which any one is meant.
    matches_whole_row: bool,
    statements: Vec<(StatementShape, Arc<Prepared>)>,
}

type Columns = SmallVec<[usize; 8]>;

/// Determines the text of a statement. The parameters are `assigned` followed by `compared`.
#[derive(Clone, PartialEq)]
struct StatementShape {
    command: Command,
    assigned: Columns,
    /// The key columns that are not NULL.
    compared: Columns,
}

#[derive(Clone, Copy, PartialEq)]
enum Command {
    Insert,
    Update,
    Delete,
    Select,
}

impl Target {
    pub fn new(relation: Relation) -> Target {
        Target {
            relation,
            locked_in: None,
            table: None,
            positions: Vec::new(),
            key: Columns::new(),
            matches_whole_row: false,
            statements: Vec::new(),
        }
    }

    /// Returns the local table. Panics unless [`Target::lock`] has succeeded.
    pub fn table(&self) -> &TableDesc {
        self.table.as_deref().expect("the table is locked")
    }

    /// Finds and locks the local table. Fails as [`find_table`] does.
    pub async fn lock(&mut self, node: &SqlNode, session: &mut ApplySession) -> Result<()> {
        let (schema, name) = (&self.relation.schema, &self.relation.name);
        if find_table(&session.catalog(), schema, name).is_err() {
            let cancel = session.cancel_token();
            node.refresh_catalog(&cancel).await?;
        }
        let mut locked = None;
        let table = loop {
            let table = find_table(&session.catalog(), schema, name)?;
            if locked.replace(table.id) == Some(table.id) {
                break table;
            }
            session.lock_table(table.id).await?;
        };
        if self.table.as_ref().is_none_or(|old| (old.id, old.version) != (table.id, table.version)) {
            self.map_columns(table);
        }
        Ok(())
    }

    /// Applies a change as the table's owner. An error names the table, the key and a remedy.
    pub async fn apply(&mut self, session: &mut ApplySession, change: RowChange<'_>) -> Result<()> {
        session.act_as(self.table().owner);
        let outcome = self.try_apply(session, change).await;
        outcome.map_err(|error| self.describe(error, change, session.text()))
    }

    fn map_columns(&mut self, table: Arc<TableDesc>) {
        let columns = &self.relation.columns;
        let position =
            |name: &str| table.columns.iter().position(|local| !local.hidden && local.name == name);
        self.positions = columns.iter().map_while(|column| position(&column.name)).collect();
        self.key = (0..columns.len()).filter(|n| columns[*n].is_key).collect();
        self.matches_whole_row = self.relation.replica_identity == b'f';
        if self.matches_whole_row
            && let Some(index) =
                table.indexes.iter().find(|index| index.primary_key && index.is_immediate_key())
            && let Some(key) =
                index.positions().map(|at| self.positions.iter().position(|p| *p == at)).collect()
        {
            (self.key, self.matches_whole_row) = (key, false);
        }
        self.statements.clear();
        self.table = Some(table);
    }

    async fn try_apply(&mut self, session: &mut ApplySession, change: RowChange<'_>) -> Result<()> {
        let (old, new) = change.rows();
        let mut shape = self.shape(change)?;
        loop {
            let prepared = match self.statements.iter().position(|(known, _)| *known == shape) {
                Some(found) => found,
                None => self.prepare(session, &shape).await?,
            };
            let params = interrupt::catch(|| {
                let fields =
                    shape.assigned.iter().map(|n| (*n, new)).chain(shape.compared.iter().map(|n| (*n, old)));
                let text = session.text();
                fields.map(|(n, row)| parse_field(&row[n], self.column(n).ty, text)).collect()
            })?;
            match (session.execute(&self.statements[prepared].1, params).await?, shape.command) {
                (1, _) | (_, Command::Insert) => return Ok(()),
                (0, Command::Select) => return Err(missing_row()),
                // If the row exists, a BEFORE trigger has suppressed the change on purpose.
                (0, _) if self.table().triggers.iter().any(|trigger| trigger.enabled.fires(true)) => {
                    (shape.command, shape.assigned) = (Command::Select, Columns::new());
                }
                (0, _) => return Err(missing_row()),
                (count, _) => {
                    return Err(SqlError::new(
                        SqlState::CARDINALITY_VIOLATION,
                        format!("{count} rows have the key"),
                    )
                    .hint("Delete the duplicates on the subscriber."));
                }
            }
        }
    }

    fn shape(&self, change: RowChange<'_>) -> Result<StatementShape> {
        let ((old, new), width) = (change.rows(), self.relation.columns.len());
        if old.len() != width || new.len() != width {
            return Err(protocol_violation("a row with a wrong number of columns"));
        }
        if let Some(missing) = self.relation.columns.get(self.positions.len()) {
            let message = format!("the replicated column \"{}\" is missing", missing.name);
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
                .hint("Add the column on the subscriber."));
        }
        let lacks_key = match self.matches_whole_row {
            true => matches!(change, RowChange::Update(None, _)),
            false => self.key.is_empty(),
        };
        let (command, assigned) = match change {
            RowChange::Insert(_) => {
                let assigned = (0..width).collect();
                return Ok(StatementShape { command: Command::Insert, assigned, compared: Columns::new() });
            }
            _ if lacks_key => {
                return Err(SqlError::new(
                    SqlState::OBJECT_NOT_IN_STATE,
                    "the publisher did not identify the old row",
                )
                .hint("Add the publisher's primary key to the table on the subscriber."));
            }
            RowChange::Update(..) => {
                // Assigning a key takes a stronger lock, even if the value stays the same.
                let is_same_key =
                    |n: usize| !self.matches_whole_row && self.key.contains(&n) && old[n] == new[n];
                (
                    Command::Update,
                    (0..width).filter(|n| new[*n] != Field::Unchanged && !is_same_key(*n)).collect(),
                )
            }
            RowChange::Delete(_) => (Command::Delete, Columns::new()),
        };
        let compared = self.key.iter().copied().filter(|n| old[*n] != Field::Null).collect();
        Ok(StatementShape { command, assigned, compared })
    }

    /// Prepares a statement and returns its position in `statements`.
    #[boxed]
    async fn prepare(&mut self, session: &mut ApplySession, shape: &StatementShape) -> Result<usize> {
        let columns = shape.assigned.iter().chain(&shape.compared);
        let types = columns.map(|n| Some(Type::new(self.column(*n).ty.kind))).collect();
        let prepared = session.prepare(&self.sql(shape), types).await?;
        if self.statements.len() == MAX_STATEMENTS {
            self.statements.remove(0);
        }
        self.statements.push((shape.clone(), prepared));
        Ok(self.statements.len() - 1)
    }

    fn sql(&self, shape: &StatementShape) -> String {
        let table = table_reference(self.table());
        let rows = format!("{}{table}", only(self.table().is_partitioned()));
        let list = |item: &dyn Fn(String, usize) -> String| {
            let items =
                shape.assigned.iter().zip(1..).map(|(n, param)| item(quoted(&self.column(*n).name), param));
            items.collect::<Vec<_>>().join(", ")
        };
        let mut filter =
            self.key.iter().fold("true".to_owned(), |all, n| all + " AND " + &self.condition(shape, *n));
        if self.matches_whole_row {
            filter = format!("ctid = (SELECT ctid FROM {rows} WHERE {filter} LIMIT 1)");
        }
        match shape.command {
            Command::Insert if shape.assigned.is_empty() => format!("INSERT INTO {table} DEFAULT VALUES"),
            Command::Insert => {
                let (names, values) = (list(&|name, _| name), list(&|_, param| format!("${param}")));
                format!("INSERT INTO {table} ({names}) VALUES ({values})")
            }
            Command::Update if !shape.assigned.is_empty() => {
                format!(
                    "UPDATE {rows} SET {} WHERE {filter}",
                    list(&|name, param| format!("{name} = ${param}"))
                )
            }
            // No published value has changed, but triggers still fire.
            Command::Update if !self.positions.is_empty() => {
                format!("UPDATE {rows} SET {0} = {0} WHERE {filter}", quoted(&self.column(0).name))
            }
            Command::Delete => format!("DELETE FROM {rows} WHERE {filter}"),
            Command::Update | Command::Select => format!("SELECT FROM {rows} WHERE {filter} LIMIT 1"),
        }
    }

    /// Returns the SQL condition on the key column `n`.
    fn condition(&self, shape: &StatementShape, n: usize) -> String {
        let name = quoted(&self.column(n).name);
        let Some(position) = shape.compared.iter().position(|compared| *compared == n) else {
            // IS NULL would also accept a composite value whose fields are NULL.
            return format!("num_nulls({name}) = 1");
        };
        let param = shape.assigned.len() + position + 1;
        let is_equal = format!("{name} = ${param}");
        if !self.matches_whole_row {
            return is_equal;
        }
        // Some types have no equality, and equal values can differ, as 1.0 and 1.00 do.
        let is_identical =
            format!("num_nulls({name}) = 0 AND concat({name}) COLLATE \"C\" = concat(${param})");
        let mut indexes = self.table().indexes.iter().filter(|index| !index.is_inverted());
        let is_indexed = indexes.any(|index| index.positions().any(|at| at == self.positions[n]));
        match is_indexed && self.column(n).ty.kind.is_ordered() {
            true => format!("{is_equal} AND {is_identical}"),
            false => is_identical,
        }
    }

    fn describe(&self, mut error: SqlError, change: RowChange<'_>, text: &TextContext) -> SqlError {
        let (row, columns) = (change.rows().0, &self.relation.columns);
        let value = |n: usize| match row.get(n)? {
            Field::Null => Some("null".into()),
            Field::Text(bytes) => Some(String::from_utf8_lossy(bytes).into()),
            field => {
                let ty = self.table().columns[*self.positions.get(n)?].ty;
                interrupt::catch(|| Ok(text_for_message(&parse_field(field, ty, text)?, ty, text))).ok()?
            }
        };
        let shown = (0..columns.len()).filter(|n| self.key.is_empty() || self.key.contains(n)).map(|n| {
            let value: Arc<str> = value(n).unwrap_or_else(|| "?".into());
            let ellipsis = if value.len() > MAX_SHOWN_BYTES { "..." } else { "" };
            (
                columns[n].name.as_str(),
                format!("{}{ellipsis}", &value[..value.floor_char_boundary(MAX_SHOWN_BYTES)]),
            )
        });
        let (names, values): (Vec<&str>, Vec<String>) = shown.unzip();
        let key = format!("The publisher's row has ({})=({}).", names.join(", "), values.join(", "));
        let fields = error.fields_mut();
        fields.detail = Some(fields.detail.iter().fold(key, |key, detail| key + " " + detail));
        if fields.hint.is_none() && !is_transient(fields.state.as_str()) {
            let hint = match fields.state {
                SqlState::UNIQUE_VIOLATION => "Delete or change the conflicting row on the subscriber.",
                _ => "Change the table on the subscriber so that it accepts the row.",
            };
            fields.hint = Some(hint.into());
        }
        let command = match change {
            RowChange::Insert(_) => "INSERT",
            RowChange::Update(..) => "UPDATE",
            RowChange::Delete(_) => "DELETE",
        };
        let Relation { schema, name, .. } = &self.relation;
        with_prefix(error, &format!("could not apply {command} to table \"{schema}.{name}\""))
    }

    fn column(&self, n: usize) -> &ColumnDesc {
        &self.table().columns[self.positions[n]]
    }
}

impl<'a> RowChange<'a> {
    /// Returns the row that has the key, and the row that has the new values.
    fn rows(self) -> (&'a [Field], &'a [Field]) {
        match self {
            RowChange::Insert(row) | RowChange::Delete(row) => (row, row),
            RowChange::Update(old, new) => (old.unwrap_or(new), new),
        }
    }
}

fn parse_field(field: &Field, ty: Type, text: &TextContext) -> Result<Datum> {
    match field {
        Field::Null => Ok(Datum::Null),
        Field::Text(bytes) => parse_text(validate_utf8(bytes)?, ty, text),
        Field::Binary(bytes) => read_binary(bytes, ty, text),
        // PostgreSQL does this for a row that enters a row filter. Storing NULL would lose data.
        Field::Unchanged => {
            Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, "the publisher omitted an out-of-line value")
                .hint("Set REPLICA IDENTITY FULL on the publisher, and copy the table again."))
        }
    }
}

fn missing_row() -> SqlError {
    SqlError::new(NO_DATA_FOUND, "the row does not exist").hint("Insert the missing row on the subscriber.")
}
