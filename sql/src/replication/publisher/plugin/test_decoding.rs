//! The `test_decoding` plugin, which prints one line of text for each change of any table.

use std::sync::Arc;

use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::name::bare_name;
use cairn_sql_types::text::text_of;
use cairn_sql_types::{Datum, TextContext, Type, TypeKind, long_text};

use super::builder::MessageBuilder;
use super::{
    Output, OutputPlugin, PluginOptions, TableCache, boolean, format_time, is_identity, is_number,
    require_off, sends_old_row, unknown_option,
};
use crate::Result;
use crate::replication::publisher::event::{Event, EventKind, RowChange};
use crate::replication::publisher::table::PublishedTable;

pub struct TestDecoding {
    includes_xids: bool,
    /// Set if commits show their time.
    time_format: Option<TextContext>,
    is_binary: bool,
    /// The text that precedes the value of each published column, such as ` id[integer]:`.
    labels: TableCache<Vec<String>>,
}

impl TestDecoding {
    pub fn new(options: &PluginOptions, time_format: TextContext) -> Result<TestDecoding> {
        let (mut includes_xids, mut includes_time, mut is_binary) = (true, false, false);
        for (name, value) in options {
            match name.as_str() {
                "include-xids" => includes_xids = boolean(name, value)?,
                "include-timestamp" => includes_time = boolean(name, value)?,
                "force-binary" => is_binary = boolean(name, value)?,
                // The decoder has neither empty transactions nor uncommitted ones.
                "skip-empty-xacts" | "stream-changes" => _ = boolean(name, value)?,
                "only-local" | "include-rewrites" => require_off("test_decoding", name, value)?,
                _ => return Err(unknown_option(name, value)),
            }
        }
        let time_format = includes_time.then_some(time_format);
        Ok(TestDecoding { includes_xids, time_format, is_binary, labels: TableCache::new() })
    }

    fn boundary(&self, word: &str, xid: u32) -> String {
        if self.includes_xids { format!("{word} {xid}") } else { word.to_owned() }
    }

    fn row_line(
        &mut self,
        table: &PublishedTable,
        text: &Arc<TextContext>,
        change: &RowChange,
    ) -> Result<MessageBuilder> {
        let labels: &[String] = self.labels.get(table, || column_labels(table, text));
        let mut line = MessageBuilder::new(format!("table {}: ", table_name(table)).into_bytes());
        let mut columns = |heading: &str, row: &[Datum], is_old: bool| {
            line.tail.extend(heading.as_bytes());
            for (position, label) in table.columns.iter().zip(labels) {
                if !is_old || is_identity(table, *position) && !row[*position].is_null() {
                    line.tail.extend(label.as_bytes());
                    add_literal(&row[*position], table.desc.columns[*position].ty, text, &mut line);
                }
            }
        };
        let has_identity = table.columns.iter().any(|at| is_identity(table, *at));
        match change {
            RowChange::Insert { new } => columns("INSERT:", new, false),
            RowChange::Update { old, new } if has_identity && sends_old_row(table, old, new)? => {
                columns("UPDATE: old-key:", old, true);
                columns(" new-tuple:", new, false);
            }
            RowChange::Update { new, .. } => columns("UPDATE:", new, false),
            RowChange::Delete { old } if has_identity => columns("DELETE:", old, true),
            RowChange::Delete { .. } => line.tail.extend(b"DELETE: (no-tuple-data)"),
        }
        Ok(line)
    }
}

impl OutputPlugin for TestDecoding {
    fn is_binary(&self) -> bool {
        self.is_binary
    }

    fn format(&mut self, event: &Event, out: &mut Vec<Output>) -> Result<()> {
        let line = match &event.kind {
            EventKind::Begin(txn) => self.boundary("BEGIN", txn.xid).into_bytes(),
            EventKind::Row { table, text, change } => {
                self.row_line(table, text, change)?.emit(out);
                return Ok(());
            }
            EventKind::Truncate { tables, cascade, restart_identity } => {
                let names: Vec<String> = tables.iter().map(|table| table_name(table)).collect();
                let flags = match (*restart_identity, *cascade) {
                    (false, false) => "(no-flags)",
                    (false, true) => "cascade",
                    (true, false) => "restart_seqs",
                    (true, true) => "restart_seqs cascade",
                };
                format!("table {}: TRUNCATE: {flags}", names.join(", ")).into_bytes()
            }
            EventKind::Message { is_transactional, prefix, content } => {
                let (flag, size) = (u8::from(*is_transactional), content.len());
                let head = format!("message: transactional: {flag} prefix: {prefix}, sz: {size} content:");
                [head.as_bytes(), &content[..]].concat()
            }
            EventKind::Commit(txn) => {
                let mut line = self.boundary("COMMIT", txn.xid);
                if let Some(time_format) = &self.time_format {
                    line += &format!(" (at {})", format_time(txn.commit_time, time_format));
                }
                line.into_bytes()
            }
        };
        out.push(Output::Data(line));
        Ok(())
    }
}

fn table_name(table: &PublishedTable) -> String {
    let schema = table.catalog.schema_name(table.target.schema);
    format!("{}.{}", quote_identifier(schema), quote_identifier(&table.target.name))
}

fn column_labels(table: &PublishedTable, text: &TextContext) -> Vec<String> {
    let label = |position: &usize| {
        let column = &table.desc.columns[*position];
        let is_built_in = TypeKind::from_oid(column.ty.oid()).is_some_and(|kind| !kind.is_extension());
        let ty = if is_built_in { bare_name(column.ty.kind) } else { text.type_name(column.ty.unmodified()) };
        format!(" {}[{ty}]:", quote_identifier(&column.name))
    };
    table.columns.iter().map(label).collect()
}

/// Appends a value as an SQL constant. The values of all domains are strings.
fn add_literal(value: &Datum, ty: Type, context: &Arc<TextContext>, line: &mut MessageBuilder) {
    let (open, close) = match ty.domain().is_none().then_some(ty.kind) {
        _ if value.is_null() => return line.tail.extend(b"null"),
        Some(TypeKind::Bool) => {
            return line.tail.extend((value.as_bool() == Some(true)).to_string().as_bytes());
        }
        Some(kind) if is_number(kind) => ("", ""),
        Some(TypeKind::Bit | TypeKind::VarBit) => ("B'", "'"),
        _ => ("'", "'"),
    };
    let escape = |text: &str| text.replace('\'', "''").into_bytes();
    line.tail.extend(open.as_bytes());
    if line.is_long(value) {
        let (value, context) = (value.clone(), context.clone());
        line.defer(move |sink| long_text::print(&value, ty, &context, &mut |piece| sink(&escape(piece))));
    } else {
        line.tail.extend(text_of(value, ty, context).map(|text| escape(&text)).unwrap_or_default());
    }
    line.tail.extend(close.as_bytes());
}
