//! The `wal2json` plugin, which outputs the changes of any table as JSON.
//!
//! Format version 1 has one object per transaction, with parallel arrays of column names, types and
//! values. Version 2 has one object per change. The output equals that of PostgreSQL's plugin byte
//! for byte, because some consumers search it as text.

use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_types::json::write_string;
use cairn_sql_types::long_text::{self, escape_json};
use cairn_sql_types::{Datum, TextContext, Type, TypeKind, write_text};

use super::builder::{MessageBuilder, constant_part};
use super::{
    Output, OutputPlugin, PluginOptions, TableCache, boolean, format_time, invalid_value, is_identity,
    is_number, require_off, unknown_option, unsupported_option,
};
use crate::replication::pgoutput::Lsn;
use crate::replication::publisher::event::{Event, EventKind, RowChange, Transaction};
use crate::replication::publisher::table::PublishedTable;
use crate::{Result, SqlError, SqlState};

const ACTIONS: [&str; 4] = ["insert", "update", "delete", "truncate"];

/// Size at which a part of a transaction's object is passed on.
const MAX_PENDING_BYTES: usize = 1 << 20;

pub struct Wal2Json {
    options: Options,
    tables: TableCache<Table>,
    /// The open transaction.
    txn: Option<Transaction>,
    /// In version 1, its output that has not been passed on, and whether it has had a change.
    pending: Vec<u8>,
    has_changes: bool,
}

#[derive(Default)]
struct Options {
    is_version_2: bool,
    omits_transaction: bool,
    omits_schemas: bool,
    omits_types: bool,
    omits_typmod: bool,
    includes_xids: bool,
    includes_timestamp: bool,
    includes_lsn: bool,
    includes_pk: bool,
    includes_type_oids: bool,
    includes_positions: bool,
    includes_not_null: bool,
    quotes_numbers: bool,
    is_pretty: bool,
    writes_chunks: bool,
    /// `None` selects all, here and in the other lists.
    actions: Option<Vec<String>>,
    added_tables: Option<Vec<TablePattern>>,
    filtered_tables: Vec<TablePattern>,
    added_prefixes: Option<Vec<String>>,
    filtered_prefixes: Vec<String>,
    time_format: TextContext,
}

/// A schema name and a table name. `None` matches any.
type TablePattern = [Option<String>; 2];

/// The description of a table.
struct Table {
    is_selected: bool,
    /// Whether the consumer has been warned that the table lacks a replica identity.
    has_warned: bool,
    columns: Vec<Column>,
}

struct Column {
    /// The position in a row.
    position: usize,
    name: String,
    ty: Type,
    type_name: String,
    attnum: i16,
    is_nullable: bool,
    is_identity: bool,
    is_primary_key: bool,
}

/// A change of a row.
struct Change<'a> {
    table: &'a PublishedTable,
    columns: &'a [Column],
    text: &'a Arc<TextContext>,
    action: &'static str,
    old: Option<&'a [Datum]>,
    new: Option<&'a [Datum]>,
}

impl Wal2Json {
    pub fn new(given: &PluginOptions, time_format: TextContext) -> Result<Wal2Json> {
        let mut options = Options { time_format, ..Options::default() };
        given.iter().try_for_each(|(name, value)| options.set(name, value))?;
        options.is_pretty &= !options.is_version_2;
        Ok(Wal2Json {
            options,
            tables: TableCache::new(),
            txn: None,
            pending: Vec::new(),
            has_changes: false,
        })
    }

    /// Returns the object for a change of a row, unless the options or the table exclude it.
    fn row(
        &mut self,
        lsn: u64,
        (table, text, change): (&PublishedTable, &Arc<TextContext>, &RowChange),
        out: &mut Vec<Output>,
    ) -> Option<Json> {
        let (action, old, new) = match change {
            RowChange::Insert { new } => ("insert", None, Some(&new[..])),
            RowChange::Update { old, new } => ("update", Some(&old[..]), Some(&new[..])),
            RowChange::Delete { old } => ("delete", Some(&old[..]), None),
        };
        let options = &self.options;
        let described = self.tables.get(table, || options.describe(table, text));
        if !described.is_selected || !is_listed(options.actions.as_deref(), action) {
            return None;
        }
        if old.is_some() && !described.columns.iter().any(|column| column.is_identity) {
            if !std::mem::replace(&mut described.has_warned, true) {
                let name = &table.target.name;
                let message = format!("skipping the updates and deletions of table \"{name}\"");
                let warning = SqlError::new(SqlState::WARNING, message);
                out.push(Output::Warning(warning.detail("The table has no replica identity.")));
            }
            return None;
        }
        let change = Change { table, columns: &described.columns, text, action, old, new };
        Some(if options.is_version_2 {
            options.row_v2(self.txn, lsn, &change)
        } else {
            options.row_v1(&change)
        })
    }

    /// Outputs the object for a change within a transaction.
    fn add(&mut self, object: Json, out: &mut Vec<Output>) {
        let mut line = object.finish();
        if self.options.is_version_2 {
            return line.emit(out);
        }
        let separator: &[u8] = if std::mem::replace(&mut self.has_changes, true) { b"," } else { b"" };
        line.prepend(&[self.options.space(b"\t\t"), separator].concat());
        self.add_line(line, out);
    }

    /// Appends to the transaction's object in version 1. A line is a chunk if chunks are wanted.
    fn add_line(&mut self, line: MessageBuilder, out: &mut Vec<Output>) {
        if self.options.writes_chunks {
            return line.emit(out);
        }
        if !self.pending.is_empty() {
            self.pending.extend(self.options.space(b"\n"));
        }
        if !line.parts.is_empty() || self.pending.len() + line.tail.len() > MAX_PENDING_BYTES {
            out.push(Output::Partial(constant_part(std::mem::replace(&mut self.pending, line.tail))));
            out.extend(line.parts.into_iter().map(Output::Partial));
        } else {
            self.pending.extend(line.tail);
        }
    }
}

impl OutputPlugin for Wal2Json {
    fn format(&mut self, event: &Event, out: &mut Vec<Output>) -> Result<()> {
        let options = &self.options;
        match &event.kind {
            EventKind::Begin(txn) if options.is_version_2 => {
                self.txn = Some(*txn);
                out.extend(options.boundary_v2("B", *txn));
            }
            EventKind::Commit(txn) if options.is_version_2 => out.extend(options.boundary_v2("C", *txn)),
            EventKind::Begin(txn) => {
                let start = options.start_v1(Some(*txn));
                self.has_changes = false;
                self.add_line(MessageBuilder::new(start), out);
            }
            EventKind::Commit(_) => {
                let end = options.end_v1();
                self.add_line(MessageBuilder::new(end), out);
                if !self.pending.is_empty() {
                    out.push(Output::Data(std::mem::take(&mut self.pending)));
                }
            }
            EventKind::Row { table, text, change } => {
                if let Some(object) = self.row(event.lsn, (table, text, change), out) {
                    self.add(object, out);
                }
            }
            // Version 1 has no form for a truncation.
            EventKind::Truncate { tables, .. } => {
                let is_wanted = options.is_version_2 && is_listed(options.actions.as_deref(), "truncate");
                for table in tables.iter().filter(|table| is_wanted && options.selects(table)) {
                    let mut object = options.start_v2("T", self.txn, event.lsn);
                    options.name_table(table, &mut object);
                    object.finish().emit(out);
                }
            }
            EventKind::Message { is_transactional, prefix, content } => {
                if options.filtered_prefixes.contains(prefix)
                    || !is_listed(options.added_prefixes.as_deref(), prefix)
                {
                    return Ok(());
                }
                let mut object = match options.is_version_2 {
                    true => options.start_v2("M", self.txn.filter(|_| *is_transactional), event.lsn),
                    false => options.start_change_v1("message"),
                };
                object.key("transactional").raw(is_transactional);
                object.key("prefix").lossy_string(prefix.clone().into());
                let before_nul = content.split(|byte| *byte == 0).next().unwrap_or_default();
                object.key("content").lossy_string(content.slice(..before_nul.len()));
                if *is_transactional || options.is_version_2 {
                    self.add(object, out);
                    return Ok(());
                }
                let mut message = object.finish();
                message.prepend(&[&options.start_v1(None)[..], options.space(b"\n\t\t")].concat());
                message.tail.extend([options.space(b"\n"), &options.end_v1()[..]].concat());
                message.emit(out);
            }
        }
        Ok(())
    }
}

impl Options {
    fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let flag = || boolean(name, value);
        let list = || split_list(value).ok_or_else(|| invalid_value(name, value));
        let patterns = || -> Result<Vec<TablePattern>> {
            list()?.iter().map(|item| parse_pattern(item).ok_or_else(|| invalid_value(name, value))).collect()
        };
        match name {
            "format-version" => match value.trim().parse::<i32>().map_err(|_| invalid_value(name, value))? {
                version @ (1 | 2) => self.is_version_2 = version == 2,
                version => return Err(SqlError::unsupported(format!("wal2json format version {version}"))),
            },
            "include-transaction" => self.omits_transaction = !flag()?,
            "include-schemas" => self.omits_schemas = !flag()?,
            "include-types" => self.omits_types = !flag()?,
            "include-typmod" => self.omits_typmod = !flag()?,
            "include-xids" => self.includes_xids = flag()?,
            "include-timestamp" => self.includes_timestamp = flag()?,
            "include-lsn" => self.includes_lsn = flag()?,
            "include-pk" => self.includes_pk = flag()?,
            "include-type-oids" => self.includes_type_oids = flag()?,
            "include-column-positions" => self.includes_positions = flag()?,
            "include-not-null" => self.includes_not_null = flag()?,
            "numeric-data-types-as-string" => self.quotes_numbers = flag()?,
            "pretty-print" => self.is_pretty = flag()?,
            "write-in-chunks" => self.writes_chunks = flag()?,
            "actions" => {
                let actions = list()?;
                if let Some(unknown) = actions.iter().find(|action| !ACTIONS.contains(&action.as_str())) {
                    return Err(invalid_value(name, unknown));
                }
                self.actions = Some(actions);
            }
            "add-tables" => self.added_tables = Some(patterns()?),
            "filter-tables" => self.filtered_tables = patterns()?,
            "add-msg-prefixes" => self.added_prefixes = Some(list()?).filter(|list| !list.is_empty()),
            "filter-msg-prefixes" => self.filtered_prefixes = list()?,
            "include-default" | "include-domain-data-type" | "include-origin" => {
                require_off("wal2json", name, value)?;
            }
            "filter-origins" => return Err(unsupported_option("wal2json", name)),
            _ => return Err(unknown_option(name, value)),
        }
        Ok(())
    }

    fn selects(&self, table: &PublishedTable) -> bool {
        let names = [table.catalog.schema_name(table.target.schema), table.target.name.as_str()];
        let matches = |pattern: &TablePattern| {
            pattern
                .iter()
                .zip(names)
                .all(|(wanted, name)| wanted.as_deref().is_none_or(|wanted| wanted == name))
        };
        !self.filtered_tables.iter().any(matches)
            && self.added_tables.as_ref().is_none_or(|added| added.iter().any(matches))
    }

    fn describe(&self, table: &PublishedTable, text: &TextContext) -> Table {
        let primary_key = table.desc.indexes.iter().filter(|index| index.primary_key);
        let primary_key: Vec<usize> = primary_key.flat_map(|index| index.positions()).collect();
        let column = |position: &usize| {
            let desc = &table.desc.columns[*position];
            Column {
                position: *position,
                name: desc.name.clone(),
                ty: desc.ty,
                type_name: self.type_name(table, desc.ty, text),
                attnum: desc.attnum,
                is_nullable: !desc.not_null,
                is_identity: is_identity(table, *position),
                is_primary_key: primary_key.contains(position),
            }
        };
        let columns = table.columns.iter().map(column).collect();
        Table { is_selected: self.selects(table), has_warned: false, columns }
    }

    fn type_name(&self, table: &PublishedTable, ty: Type, text: &TextContext) -> String {
        if self.omits_typmod && !self.is_version_2 {
            let (oid, is_array) = ty.named_oid();
            return match table.catalog.get(oid) {
                Some(found) => format!("{}{}", if is_array { "_" } else { "" }, found.name),
                None => ty.kind.info().name.to_owned(),
            };
        }
        // The quotes of a lone identifier also serve as those of the JSON string.
        let name = text.type_name(ty);
        let inner = name.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        inner.filter(|inner| !inner.contains('"')).unwrap_or(&name).to_owned()
    }

    fn name_table(&self, table: &PublishedTable, object: &mut Json) {
        if !self.omits_schemas {
            object.key("schema").string(table.catalog.schema_name(table.target.schema));
        }
        object.key("table").string(&table.target.name);
    }

    /// Appends a value. As JSON has no number for NaN or infinity, they become null.
    fn value(&self, column: &Column, row: &[Datum], context: &Arc<TextContext>, json: &mut Json) {
        let (value, mut bytes) = (&row[column.position], Vec::new());
        if value.is_null() {
            return json.raw("null");
        }
        if json.out.is_long(value) {
            let (value, ty, context) = (value.clone(), column.ty, context.clone());
            let is_hex = ty.domain().is_none() && ty.kind == TypeKind::Bytea && !context.bytea_escape;
            json.raw('"');
            json.out.defer(move |sink| {
                long_text::print(&value, ty, &context, &mut |piece| {
                    sink(
                        escape_json(piece.strip_prefix("\\x").filter(|_| is_hex).unwrap_or(piece)).as_bytes(),
                    )
                })
            });
            return json.raw('"');
        }
        write_text(value, column.ty, context, &mut bytes);
        let text = String::from_utf8_lossy(&bytes);
        match column.ty.domain().is_none().then_some(column.ty.kind) {
            Some(kind) if is_number(kind) && !self.quotes_numbers => {
                json.raw(if text.ends_with(|last: char| last.is_ascii_digit()) { &*text } else { "null" });
            }
            Some(TypeKind::Bool) => json.raw(value.as_bool() == Some(true)),
            Some(TypeKind::Bytea) => json.string(text.strip_prefix("\\x").unwrap_or(&text)),
            _ => json.string(&text),
        }
    }

    /// Returns white space that only pretty printing has.
    fn space(&self, space: &'static [u8]) -> &'static [u8] {
        if self.is_pretty { space } else { b"" }
    }

    /// Returns the text before the first change of a transaction, or before a lone message.
    fn start_v1(&self, txn: Option<Transaction>) -> Vec<u8> {
        let mut object = Json::new(self.is_pretty, 0);
        if let Some(txn) = txn {
            if self.includes_xids {
                object.key("xid").raw(txn.xid);
            }
            if self.includes_lsn {
                object.key("nextlsn").string(&Lsn(txn.end_lsn).to_string());
            }
            if self.includes_timestamp {
                object.key("timestamp").string(&format_time(txn.commit_time, &self.time_format));
            }
        }
        object.key("change").raw('[');
        object.out.tail
    }

    fn end_v1(&self) -> Vec<u8> {
        if self.is_pretty { b"\t]\n}".to_vec() } else { b"]}".to_vec() }
    }

    fn start_change_v1(&self, kind: &str) -> Json {
        let mut object = Json::new(self.is_pretty, 2);
        object.key("kind").string(kind);
        object
    }

    fn row_v1(&self, change: &Change<'_>) -> Json {
        let mut object = self.start_change_v1(change.action);
        self.name_table(change.table, &mut object);
        if let Some(row) = change.new {
            let all: Vec<&Column> = change.columns.iter().collect();
            self.describe_v1("column", &all, &mut object);
            if self.includes_positions {
                object.list("columnpositions", &all, |json, column| json.raw(column.attnum));
            }
            if self.includes_not_null {
                object.list("columnoptionals", &all, |json, column| json.raw(column.is_nullable));
            }
            object.list("columnvalues", &all, |json, column| self.value(column, row, change.text, json));
        }
        let key = select(change.columns, |column| self.includes_pk && column.is_primary_key);
        if !key.is_empty() {
            object.key("pk").open();
            object.list("pknames", &key, |json, column| json.string(&column.name));
            let typed = if self.omits_types { &key[..0] } else { &key[..] };
            object.list("pktypes", typed, |json, column| json.string(&column.type_name));
            object.close();
        }
        if let Some(row) = change.old {
            let identity =
                select(change.columns, |column| column.is_identity && !row[column.position].is_null());
            object.key("oldkeys").open();
            self.describe_v1("key", &identity, &mut object);
            object.list("keyvalues", &identity, |json, column| self.value(column, row, change.text, json));
            object.close();
        }
        object
    }

    fn describe_v1(&self, prefix: &str, columns: &[&Column], object: &mut Json) {
        object.list(&format!("{prefix}names"), columns, |json, column| json.string(&column.name));
        if !self.omits_types {
            object.list(&format!("{prefix}types"), columns, |json, column| json.string(&column.type_name));
        }
        if self.includes_type_oids {
            object.list(&format!("{prefix}typeoids"), columns, |json, column| json.raw(column.ty.oid()));
        }
    }

    fn start_v2(&self, action: &str, txn: Option<Transaction>, lsn: u64) -> Json {
        let mut object = Json::new(false, 0);
        object.key("action").string(action);
        match txn {
            Some(txn) if self.includes_xids => object.key("xid").raw(txn.xid),
            None if self.includes_xids => object.key("xid").raw("null"),
            _ => {}
        }
        match txn {
            Some(txn) if self.includes_timestamp => {
                object.key("timestamp").string(&format_time(txn.commit_time, &self.time_format));
            }
            None if self.includes_timestamp => object.key("timestamp").raw("null"),
            _ => {}
        }
        if self.includes_lsn {
            object.key("lsn").string(&Lsn(lsn).to_string());
        }
        object
    }

    fn boundary_v2(&self, action: &str, txn: Transaction) -> Option<Output> {
        if self.omits_transaction {
            return None;
        }
        let mut object = self.start_v2(action, Some(txn), txn.commit_lsn);
        if self.includes_lsn {
            object.key("nextlsn").string(&Lsn(txn.end_lsn).to_string());
        }
        Some(Output::Data(object.finish().tail))
    }

    fn row_v2(&self, txn: Option<Transaction>, lsn: u64, change: &Change<'_>) -> Json {
        let mut object = self.start_v2(&change.action[..1].to_ascii_uppercase(), txn, lsn);
        self.name_table(change.table, &mut object);
        let mut list = |name: &str, columns: Vec<&Column>, row: Option<&[Datum]>| {
            object.list(name, &columns, |json, column| {
                json.open();
                json.key("name").string(&column.name);
                if !self.omits_types {
                    json.key("type").string(&column.type_name);
                }
                if self.includes_type_oids {
                    json.key("typeoid").raw(column.ty.oid());
                }
                if let Some(row) = row {
                    self.value(column, row, change.text, json.key("value"));
                }
                if name == "columns" && self.includes_not_null {
                    json.key("optional").raw(column.is_nullable);
                }
                if name == "columns" && self.includes_positions {
                    json.key("position").raw(column.attnum);
                }
                json.close();
            });
        };
        if change.new.is_some() {
            list("columns", change.columns.iter().collect(), change.new);
        }
        if change.old.is_some() {
            list("identity", select(change.columns, |column| column.is_identity), change.old);
        }
        if self.includes_pk {
            list("pk", select(change.columns, |column| column.is_primary_key), None);
        }
        object
    }
}

/// Writes a JSON object. Pretty printing puts each key on its own line, indented with tabs.
struct Json {
    out: MessageBuilder,
    is_pretty: bool,
    /// The indentation of the next key.
    depth: usize,
}

impl Json {
    /// Starts an object whose braces are indented by `depth`.
    fn new(is_pretty: bool, depth: usize) -> Json {
        Json { out: MessageBuilder::new(vec![b'{']), is_pretty, depth: depth + 1 }
    }

    fn finish(mut self) -> MessageBuilder {
        self.close();
        self.out
    }

    fn open(&mut self) {
        self.out.tail.push(b'{');
        self.depth += 1;
    }

    fn close(&mut self) {
        self.depth -= 1;
        self.break_line();
        self.out.tail.push(b'}');
    }

    fn key(&mut self, name: &str) -> &mut Json {
        if self.out.tail.last() != Some(&b'{') {
            self.out.tail.push(b',');
        }
        self.break_line();
        self.string(name);
        self.raw(if self.is_pretty { ": " } else { ":" });
        self
    }

    fn list(&mut self, name: &str, columns: &[&Column], write: impl Fn(&mut Json, &Column)) {
        self.key(name).raw('[');
        for (index, column) in columns.iter().enumerate() {
            if index > 0 {
                self.raw(if self.is_pretty { ", " } else { "," });
            }
            write(self, column);
        }
        self.raw(']');
    }

    fn string(&mut self, text: &str) {
        write_string(text, &mut self.out.tail);
    }

    /// Appends a string of any length, in which invalid UTF-8 is replaced.
    fn lossy_string(&mut self, bytes: Bytes) {
        self.raw('"');
        self.out.defer(move |sink| {
            for chunk in bytes.utf8_chunks() {
                long_text::pieces(chunk.valid()).try_for_each(|piece| sink(escape_json(piece).as_bytes()))?;
                if !chunk.invalid().is_empty() {
                    sink("\u{FFFD}".as_bytes())?;
                }
            }
            Ok(())
        });
        self.raw('"');
    }

    fn raw(&mut self, value: impl std::fmt::Display) {
        std::io::Write::write_fmt(&mut self.out.tail, format_args!("{value}"))
            .expect("a vector accepts all writes");
    }

    fn break_line(&mut self) {
        if self.is_pretty {
            self.out.tail.push(b'\n');
            self.out.tail.resize(self.out.tail.len() + self.depth, b'\t');
        }
    }
}

fn select(columns: &[Column], is_wanted: impl Fn(&Column) -> bool) -> Vec<&Column> {
    columns.iter().filter(|column| is_wanted(column)).collect()
}

fn is_listed(list: Option<&[String]>, item: &str) -> bool {
    list.is_none_or(|list| list.iter().any(|listed| listed == item))
}

/// Splits at each `separator` that no backslash precedes, and keeps the backslashes.
fn split_unescaped(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_escaped = false;
    // `str::split` tests each character once, in order.
    text.split(move |c: char| {
        let splits = c == separator && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        splits
    })
}

/// Parses a list with commas. Returns `None` if an item is empty or has an unescaped space.
fn split_list(text: &str) -> Option<Vec<String>> {
    if text.trim().is_empty() {
        return Some(Vec::new());
    }
    let item = |item: &str| {
        let mut words = split_unescaped(item.trim_start(), ' ').filter(|word| !word.trim().is_empty());
        let first = words.next()?.to_owned();
        words.next().is_none().then_some(first)
    };
    split_unescaped(text, ',').map(item).collect()
}

/// Parses `schema.table`. Either name can be `*`, and a backslash escapes the next character.
fn parse_pattern(text: &str) -> Option<TablePattern> {
    let schema = split_unescaped(text, '.').next()?;
    let name = |escaped: &str| {
        let (mut rest, mut name) = (escaped.chars(), String::new());
        while let Some(c) = rest.next() {
            name.extend(if c == '\\' { rest.next() } else { Some(c) });
        }
        (escaped != "*").then_some(name)
    };
    Some([name(schema), name(text.get(schema.len() + 1..)?)])
}
