//! The `test_decoding` plugin, which prints one line of text for each change of any table.

use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::name::bare_name;
use cairn_sql_types::text::text_of;
use cairn_sql_types::{Datum, TextContext, Type, TypeKind};

use super::{
    Output, OutputPlugin, PluginOptions, TableCache, boolean, format_time, is_identity, is_number,
    require_off, unknown_option,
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

    fn row_line(&mut self, table: &PublishedTable, text: &TextContext, change: &RowChange) -> String {
        let labels: &[String] = self.labels.get(table, || column_labels(table, text));
        let columns = |row: &[Datum], is_old: bool| {
            let mut line = String::new();
            for (position, label) in table.columns.iter().zip(labels) {
                if !is_old || is_identity(table, *position) && !row[*position].is_null() {
                    line += label;
                    line += &literal(&row[*position], table.desc.columns[*position].ty, text);
                }
            }
            line
        };
        let (name, has_identity) =
            (table_name(table), table.columns.iter().any(|at| is_identity(table, *at)));
        match change {
            RowChange::Insert { new } => format!("table {name}: INSERT:{}", columns(new, false)),
            RowChange::Update { old, new } => {
                let old = columns(old, true);
                match has_identity && (table.key.is_empty() || old != columns(new, true)) {
                    true => format!("table {name}: UPDATE: old-key:{old} new-tuple:{}", columns(new, false)),
                    false => format!("table {name}: UPDATE:{}", columns(new, false)),
                }
            }
            RowChange::Delete { old } if has_identity => {
                format!("table {name}: DELETE:{}", columns(old, true))
            }
            RowChange::Delete { .. } => format!("table {name}: DELETE: (no-tuple-data)"),
        }
    }
}

impl OutputPlugin for TestDecoding {
    fn is_binary(&self) -> bool {
        self.is_binary
    }

    fn format(&mut self, event: &Event, out: &mut Vec<Output>) -> Result<()> {
        let line = match &event.kind {
            EventKind::Begin(txn) => self.boundary("BEGIN", txn.xid).into_bytes(),
            EventKind::Row { table, text, change } => self.row_line(table, text, change).into_bytes(),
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

/// Formats a value as an SQL constant. The values of all domains are strings.
fn literal(value: &Datum, ty: Type, context: &TextContext) -> String {
    let Some(text) = text_of(value, ty, context) else { return "null".to_owned() };
    match ty.domain().is_none().then_some(ty.kind) {
        Some(kind) if is_number(kind) => text.to_string(),
        Some(TypeKind::Bit | TypeKind::VarBit) => format!("B'{text}'"),
        Some(TypeKind::Bool) => (value.as_bool() == Some(true)).to_string(),
        _ => format!("'{}'", text.replace('\'', "''")),
    }
}
