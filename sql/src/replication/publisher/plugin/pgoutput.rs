//! The `pgoutput` plugin, which sends the changes of publications as binary [`Message`]s.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BufMut;
use cairn_sql_types::encoding::ConversionDirection::ToClient;
use cairn_sql_types::encoding::Encoding;
use cairn_sql_types::text::parse_bool;
use cairn_sql_types::{Datum, Oid, TextContext, Type, long_text, write_binary, write_text};

use super::builder::{ByteSink, MessageBuilder};
use super::{Output, OutputPlugin, PluginOptions, check_length, invalid, is_identity, sends_old_row};
use crate::replication::pgoutput::{Column, Lsn, Message, Relation};
use crate::replication::publisher::command::{parse_names, two_phase_unsupported};
use crate::replication::publisher::decoder::TableSelection;
use crate::replication::publisher::event::{Event, EventKind, RowChange};
use crate::replication::publisher::table::PublishedTable;
use crate::{Result, SqlError};

/// Types below this OID are the same on every PostgreSQL server, and need no Type message.
const FIRST_UNSTABLE_OID: Oid = 10_000;

pub struct PgOutput {
    publications: Vec<String>,
    has_binary_values: bool,
    wants_messages: bool,
    encoding: Encoding,
    /// The description that the consumer has of each target, and the serial that last gave it.
    described: BTreeMap<Oid, (u64, Vec<Message>)>,
}

impl PgOutput {
    pub fn new(options: &PluginOptions, encoding: Encoding) -> Result<PgOutput> {
        let (mut publications, mut has_version) = (Vec::new(), false);
        let (mut has_binary_values, mut wants_messages) = (false, false);
        for (option, value) in options {
            match (option.as_str(), value.as_str(), parse_bool(value)) {
                // Later versions only add messages for transactions that have not committed.
                ("proto_version", "1" | "2" | "3" | "4", _) => has_version = true,
                ("publication_names", names, _) => publications = parse_names(names)?,
                ("binary", _, Some(is_on)) => has_binary_values = is_on,
                ("messages", _, Some(is_on)) => wants_messages = is_on,
                ("two_phase", _, Some(true)) => return Err(two_phase_unsupported()),
                ("origin", "none", _) => return Err(SqlError::unsupported("filtering changes by origin")),
                // These permit messages that the publisher need not send.
                ("streaming" | "two_phase", _, Some(_))
                | ("streaming", "parallel", _)
                | ("origin", "any", _) => {}
                _ => return Err(invalid(format!("unrecognized pgoutput option: {option} '{value}'"))),
            }
        }
        if !has_version || publications.is_empty() {
            let missing = if has_version { "publication_names" } else { "proto_version" };
            return Err(invalid(format!("option \"{missing}\" missing")));
        }
        Ok(PgOutput { publications, has_binary_values, wants_messages, encoding, described: BTreeMap::new() })
    }

    /// Builds an Insert, Update or Delete message. A [`Message`] would hold all its text in memory.
    fn row_message(
        &self,
        table: &PublishedTable,
        text: &Arc<TextContext>,
        change: &RowChange,
    ) -> Result<MessageBuilder> {
        let (tag, old, new) = match change {
            RowChange::Insert { new } => (b'I', None, Some(new)),
            RowChange::Update { old, new } => {
                (b'U', sends_old_row(table, old, new)?.then_some(old), Some(new))
            }
            RowChange::Delete { old } => (b'D', Some(old), None),
        };
        let mut message = MessageBuilder::new(vec![tag]);
        message.tail.put_u32(table.target.id);
        for (tag, row) in [(if table.key.is_empty() { b'O' } else { b'K' }, old), (b'N', new)] {
            let Some(row) = row else { continue };
            message.tail.push(tag);
            message.tail.put_u16(table.columns.len() as u16);
            for position in &table.columns {
                if row[*position].is_null() || tag == b'K' && !table.key.contains(position) {
                    message.tail.push(b'n');
                } else {
                    self.field(&row[*position], table.desc.columns[*position].ty, text, &mut message)?;
                }
            }
        }
        Ok(message)
    }

    /// Appends a value that is not NULL, after its format and its length.
    fn field(
        &self,
        value: &Datum,
        ty: Type,
        text: &Arc<TextContext>,
        message: &mut MessageBuilder,
    ) -> Result<()> {
        let (is_binary, encoding) = (self.has_binary_values, self.encoding);
        message.tail.push(if is_binary { b'b' } else { b't' });
        // The binary form of `jsonb` is a version number and the text.
        if (!is_binary || matches!(value, Datum::Jsonb(_))) && message.is_long(value) {
            let (value, text) = (value.clone(), text.clone());
            message.defer(move |sink| {
                let print = |sink: &mut ByteSink<'_>| -> Result<()> {
                    if is_binary {
                        sink(&[1])?;
                    }
                    long_text::print(&value, ty, &text, &mut |piece| {
                        sink(&encoding.convert_text(piece.as_bytes(), ToClient)?)
                    })
                };
                let mut length = 0_usize;
                print(&mut |bytes: &[u8]| {
                    length += bytes.len();
                    check_length(length)
                })?;
                sink(&(length as u32).to_be_bytes())?;
                print(sink)
            });
            return Ok(());
        }
        let out = &mut message.tail;
        out.put_u32(0);
        let start = out.len();
        let converted = if is_binary {
            write_binary(value, ty, text, out);
            encoding.convert_binary(&out[start..], ty.kind, ToClient, text)?
        } else {
            write_text(value, ty, text, out);
            encoding.convert_text(&out[start..], ToClient)?
        };
        if let Cow::Owned(converted) = converted {
            out.truncate(start);
            out.extend(converted);
        }
        let length = (out.len() - start) as u32;
        out[start - 4..start].copy_from_slice(&length.to_be_bytes());
        Ok(())
    }

    /// Outputs the table's description, unless the consumer already has it.
    fn describe(&mut self, table: &PublishedTable, out: &mut Vec<Output>) -> Result<()> {
        let known = self.described.get(&table.target.id);
        if known.is_some_and(|(serial, _)| *serial == table.serial) {
            return Ok(());
        }
        let messages = self.description(table)?;
        if known.is_none_or(|(_, known)| *known != messages) {
            out.extend(messages.iter().map(|message| Output::Description(encode(message))));
        }
        self.described.insert(table.target.id, (table.serial, messages));
        Ok(())
    }

    /// Returns the Type and Relation messages of a table.
    fn description(&self, table: &PublishedTable) -> Result<Vec<Message>> {
        let (catalog, target, encoding) = (&table.catalog, &table.target, self.encoding);
        let name = |name: &str| match name.is_ascii() || !encoding.needs_conversion() {
            true => Ok(name.to_owned()),
            false => {
                Err(SqlError::unsupported(format!("replicating the name \"{name}\" in {}", encoding.name())))
            }
        };
        let (mut messages, mut columns) = (Vec::new(), Vec::new());
        for (position, in_target) in table.columns.iter().zip(&table.target_columns) {
            let column = &target.columns[*in_target];
            let (oid, kind) = (column.ty.oid(), column.ty.kind);
            if oid >= FIRST_UNSTABLE_OID {
                // A domain has its own OID and the name of its base type.
                let (schema, own) = match catalog.type_header(kind.oid()) {
                    Some(ty) if kind.is_array() => (catalog.schema_name(ty.schema), format!("_{}", ty.name)),
                    Some(ty) => (catalog.schema_name(ty.schema), ty.name.clone()),
                    None => ("", kind.info().name.to_owned()),
                };
                messages.push(Message::Type { oid, schema: name(schema)?, name: name(&own)? });
            }
            columns.push(Column {
                is_key: is_identity(table, *position),
                name: name(&column.name)?,
                type_oid: oid,
                type_modifier: if column.ty.domain().is_some() { -1 } else { column.ty.modifier },
            });
        }
        let (schema, name) = (name(catalog.schema_name(target.schema))?, name(&target.name)?);
        let replica_identity = target.replica_identity.letter();
        messages.push(Message::Relation(Relation {
            oid: target.id,
            schema,
            name,
            replica_identity,
            columns,
        }));
        Ok(messages)
    }
}

impl OutputPlugin for PgOutput {
    fn tables(&self) -> TableSelection {
        TableSelection::Publications(self.publications.clone())
    }

    fn wants_messages(&self) -> bool {
        self.wants_messages
    }

    fn is_binary(&self) -> bool {
        true
    }

    fn format(&mut self, event: &Event, out: &mut Vec<Output>) -> Result<()> {
        let message = match &event.kind {
            EventKind::Begin(txn) => {
                Message::Begin { commit_lsn: Lsn(txn.commit_lsn), commit_time: txn.commit_time, xid: txn.xid }
            }
            EventKind::Row { table, text, change } => {
                self.describe(table, out)?;
                self.row_message(table, text, change)?.emit(out);
                return Ok(());
            }
            EventKind::Truncate { tables, cascade, restart_identity } => {
                tables.iter().try_for_each(|table| self.describe(table, out))?;
                let relations = tables.iter().map(|table| table.target.id).collect();
                Message::Truncate { relations, cascade: *cascade, restart_identity: *restart_identity }
            }
            EventKind::Message { is_transactional, prefix, content } => Message::Logical {
                transactional: *is_transactional,
                lsn: Lsn(event.lsn),
                prefix: prefix.clone(),
                content: content.clone(),
            },
            EventKind::Commit(txn) => Message::Commit {
                commit_lsn: Lsn(txn.commit_lsn),
                end_lsn: Lsn(txn.end_lsn),
                commit_time: txn.commit_time,
            },
        };
        out.push(Output::Data(encode(&message)));
        Ok(())
    }
}

fn encode(message: &Message) -> Vec<u8> {
    let mut out = Vec::new();
    message.encode(&mut out);
    out
}
