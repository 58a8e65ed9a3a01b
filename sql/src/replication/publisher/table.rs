//! How a stream's publications, taken together, publish one version of a table.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::descriptor::publication::{Inclusion, PublishedActions};
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::large_value;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::row::RowLayout;
use cairn_sql_catalog::{Catalog, ColumnDesc, ReplicaIdentity, TableDesc};
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::PlanSettings;
use cairn_sql_types::encoding::ConversionDirection::ToClient;
use cairn_sql_types::{Datum, Oid, TextContext, write_binary, write_text};
use cairn_txn::unless_canceled;

use super::stream::StreamContext;
use crate::backup::snapshot::Snapshot;
use crate::jobs::store::retry_conflicts;
use crate::replication::pgoutput::{Column, Field, Message, OldTuple, Relation, Tuple};
use crate::{Result, SqlError, SqlState};

/// Types below this OID are the same on every PostgreSQL server, and need no Type message.
const FIRST_UNSTABLE_OID: Oid = 10_000;

/// A table that stores published rows. All column positions refer to `desc`.
pub struct PublishedTable {
    /// Distinguishes this value from all others of the stream.
    pub serial: u64,
    pub desc: Arc<TableDesc>,
    /// The table that the messages name: `desc` or a partitioned ancestor.
    pub target: Arc<TableDesc>,
    pub layout: TableLayout,
    /// The published columns, in the order of `target`.
    pub columns: Vec<usize>,
    /// The columns of the replica identity index. Empty if there is none.
    pub key: Vec<usize>,
    /// The encoded Type and Relation messages.
    pub description: Arc<[Bytes]>,
    /// The actions and the row filter of each publication.
    rules: Vec<(PublishedActions, Option<Program>)>,
    eval: EvalContext,
}

impl PublishedTable {
    /// Returns `None` if none of the stream's publications includes the table.
    pub fn new(
        cx: &StreamContext,
        (catalog, text): (&Arc<Catalog>, &Arc<TextContext>),
        desc: &Arc<TableDesc>,
        serial: u64,
    ) -> Result<Option<PublishedTable>> {
        let publications = cx.options.publications.iter().filter_map(|name| catalog.publication(name).ok());
        let inclusions: Vec<_> = publications.filter_map(|found| found.inclusion(catalog, desc)).collect();
        let topmost = inclusions.iter().min_by_key(|found| catalog.ancestors(found.target).len());
        let Some(topmost) = topmost else { return Ok(None) };
        let (target, listed) = (topmost.target, listed_columns(topmost));
        let own_position = |position: usize| {
            let found = desc.columns.iter().position(|own| own.name == target.columns[position].name);
            found.expect("a partition has the columns of its ancestors")
        };
        let view = CatalogView { catalog: catalog.clone(), search_path: Arc::new([]) };
        let settings = PlanSettings { text: text.clone(), ..PlanSettings::default() };
        let binder = Binder::new(&view, &settings, &[]);
        binder.bind_table_expressions(desc)?;
        let mut rules = Vec::new();
        for inclusion in &inclusions {
            // A publication of a lower ancestor adds only its actions.
            let source = if inclusion.target.id == target.id { inclusion } else { topmost };
            if listed_columns(source) != listed {
                let name = view.display_name(target);
                let message = format!(
                    "cannot use different column lists for table \"{name}\" in different publications"
                );
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            let mut filter =
                source.filter.map(|filter| binder.bind_row_filter(target, filter)).transpose()?;
            filter.iter_mut().for_each(|filter| filter.map_columns(&mut { own_position }));
            rules.push((inclusion.publication.actions, filter.as_ref().map(Program::compile).transpose()?));
        }
        let key: Vec<usize> =
            target.replica_identity_index().into_iter().flat_map(|index| index.positions()).collect();
        Ok(Some(PublishedTable {
            serial,
            desc: desc.clone(),
            target: target.clone(),
            layout: TableLayout::new(desc),
            description: describe(cx, catalog, target, &listed, &key)?,
            columns: listed.into_iter().map(own_position).collect(),
            key: key.into_iter().map(own_position).collect(),
            rules,
            eval: EvalContext::constant(),
        }))
    }

    /// Returns whether some publication has the action that `selects` tests.
    pub fn publishes(&self, selects: fn(&PublishedActions) -> bool) -> bool {
        self.rules.iter().any(|(actions, _)| selects(actions))
    }

    /// Returns `row` if it passes the filter of some publication with the selected action.
    pub fn filter<'r>(
        &self,
        row: Option<&'r [Datum]>,
        selects: fn(&PublishedActions) -> bool,
    ) -> Result<Option<&'r [Datum]>> {
        let Some(row) = row else { return Ok(None) };
        for (_, filter) in self.rules.iter().filter(|(actions, _)| selects(actions)) {
            let result = filter.as_ref().map(|filter| filter.eval_row(&self.eval, row)).transpose()?;
            if matches!(result, None | Some(Datum::Bool(true))) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Formats the published columns of a row, with NULL for those that are not in `wanted`.
    pub fn tuple(
        &self,
        cx: &StreamContext,
        text: &TextContext,
        row: &[Datum],
        wanted: Option<&[usize]>,
    ) -> Result<Tuple> {
        let field = |position: &usize| -> Result<Field> {
            let (value, ty, mut out) = (&row[*position], self.desc.columns[*position].ty, Vec::new());
            if value.is_null() || wanted.is_some_and(|wanted| !wanted.contains(position)) {
                return Ok(Field::Null);
            }
            let converted = if cx.options.is_binary {
                write_binary(value, ty, text, &mut out);
                cx.encoding.convert_binary(&out, ty.kind, ToClient, text)?
            } else {
                write_text(value, ty, text, &mut out);
                cx.encoding.convert_text(&out, ToClient)?
            };
            if let Cow::Owned(converted) = converted {
                out = converted;
            }
            Ok(if cx.options.is_binary { Field::Binary(out.into()) } else { Field::Text(out.into()) })
        };
        self.columns.iter().map(field).collect()
    }

    /// Formats the columns by which a subscriber finds a row.
    pub fn identity(&self, cx: &StreamContext, text: &TextContext, row: &[Datum]) -> Result<OldTuple> {
        match self.key.is_empty() {
            true => self.tuple(cx, text, row, None).map(OldTuple::Full),
            false => self.tuple(cx, text, row, Some(&self.key)).map(OldTuple::Key),
        }
    }
}

/// Decodes the version of a row that is visible at `ts`.
pub async fn decode_row(
    cx: &StreamContext,
    layout: &RowLayout,
    key: &[u8],
    value: &[u8],
    ts: Timestamp,
) -> Result<Vec<Datum>> {
    if large_value::has_references(value) {
        let snapshot = Snapshot::empty(&cx.node, ts.0);
        let read = || async {
            let (mut txn, mut row) = (snapshot.begin().await?, Vec::new());
            large_value::decode_row(&mut txn, layout, key, value, &mut row).await?;
            Ok(row)
        };
        return Box::pin(unless_canceled(&cx.stop, retry_conflicts(&cx.node, read))).await?;
    }
    let mut row = Vec::new();
    layout.decode(&key[PREFIX_LEN..], value, &mut row)?;
    Ok(row)
}

pub fn encode(message: &Message) -> Bytes {
    let mut out = Vec::new();
    message.encode(&mut out);
    out.into()
}

/// Returns the positions of the published columns in the target table.
fn listed_columns(Inclusion { target, columns, .. }: &Inclusion<'_>) -> Vec<usize> {
    let is_listed = |column: &ColumnDesc| {
        !column.hidden
            && column.generated.is_none()
            && (columns.is_empty() || columns.contains(&column.attnum))
    };
    (0..target.columns.len()).filter(|position| is_listed(&target.columns[*position])).collect()
}

fn describe(
    cx: &StreamContext,
    catalog: &Catalog,
    target: &TableDesc,
    listed: &[usize],
    key: &[usize],
) -> Result<Arc<[Bytes]>> {
    let name = |name: &str| match name.is_ascii() || !cx.encoding.needs_conversion() {
        true => Ok(name.to_owned()),
        false => {
            Err(SqlError::unsupported(format!("replicating the name \"{name}\" in {}", cx.encoding.name())))
        }
    };
    let (mut messages, mut columns) = (Vec::new(), Vec::new());
    for position in listed {
        let column = &target.columns[*position];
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
            is_key: target.replica_identity == ReplicaIdentity::Full || key.contains(position),
            name: name(&column.name)?,
            type_oid: oid,
            type_modifier: if column.ty.domain().is_some() { -1 } else { column.ty.modifier },
        });
    }
    let (schema, name) = (name(catalog.schema_name(target.schema))?, name(&target.name)?);
    let replica_identity = target.replica_identity.letter();
    messages.push(Message::Relation(Relation { oid: target.id, schema, name, replica_identity, columns }));
    Ok(messages.iter().map(encode).collect())
}
