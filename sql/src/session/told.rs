//! What event triggers are told of a schema change: the objects that the catalog has, or has in another form, behind it.

use std::sync::Arc;

use super::Session;
use super::utility::verb;
use crate::Result;
use crate::ast::CommandEvent;
use crate::catalog::event_trigger::is_told;
use crate::catalog::{Catalog, RelationKind, TableDesc, oids};
use crate::plan::Utility;
use crate::types::keyword::quote_identifier;
use crate::types::{Datum, Oid, TypeKind, format_type};

/// An object in the words of event triggers.
struct Named {
    class: u32,
    id: Oid,
    kind: &'static str,
    schema: Option<String>,
    name: Option<String>,
    identity: String,
    /// By what it is found, with `args`.
    path: Vec<String>,
    args: Vec<String>,
    is_temporary: bool,
}

impl Named {
    fn new(object: &TableDesc, catalog: &Catalog) -> Named {
        let schema = match object.kind {
            RelationKind::Schema | RelationKind::Extension | RelationKind::Cast => None,
            _ if object.is_temporary() && !object.takes_temporary => Some("pg_temp".to_owned()),
            _ => Some(catalog.schema_name(object.schema).to_owned()),
        };
        let (class, kind) = match object.kind {
            RelationKind::Type => (1247, "type"),
            RelationKind::Routine => match &object.routine {
                Some(routine) if routine.aggregate.is_some() => (1255, "aggregate"),
                Some(routine) if routine.is_procedure => (1255, "procedure"),
                _ => (1255, "function"),
            },
            RelationKind::Schema => (2615, "schema"),
            RelationKind::Extension => (3079, "extension"),
            RelationKind::Operator => (2617, "operator"),
            RelationKind::Cast => (2605, "cast"),
            kind => (1259, kind.word()),
        };
        let types = object.routine.as_ref().map(|routine| routine.signature());
        let types = types.or_else(|| object.operator.as_ref().map(|operator| operator.operands()));
        let args: Vec<String> = types.iter().flatten().map(|kind| identity_of_type(*kind, catalog)).collect();
        let own = match object.kind {
            RelationKind::Operator | RelationKind::Cast => object.name.clone(),
            _ => quote_identifier(&object.name),
        };
        let shown = if types.is_some() { format!("{own}({})", args.join(",")) } else { own };
        let identity = schema.as_ref().map(|schema| format!("{}.{shown}", quote_identifier(schema)));
        let identity = identity.unwrap_or(shown);
        let path = match object.kind {
            RelationKind::Type => vec![identity.clone()],
            _ => schema.iter().chain([&object.name]).cloned().collect(),
        };
        Named {
            class,
            id: object.id,
            kind,
            name: types.is_none().then(|| object.name.clone()),
            schema,
            identity,
            path,
            args,
            is_temporary: object.is_temporary(),
        }
    }

    fn of_index(table: &TableDesc, (id, name): (Oid, &str), catalog: &Catalog) -> Named {
        let schema = if table.is_temporary() { "pg_temp" } else { catalog.schema_name(table.schema) };
        Named {
            class: 1259,
            id,
            kind: "index",
            identity: format!("{}.{}", quote_identifier(schema), quote_identifier(name)),
            path: vec![schema.to_owned(), name.to_owned()],
            schema: Some(schema.to_owned()),
            name: Some(name.to_owned()),
            args: Vec::new(),
            is_temporary: table.is_temporary(),
        }
    }

    fn command(self, tag: &str) -> Vec<Datum> {
        vec![
            Datum::Oid(self.class),
            Datum::Oid(self.id),
            Datum::Int4(0),
            Datum::text(tag),
            Datum::text(self.kind),
            self.schema.map_or(Datum::Null, Datum::text),
            Datum::text(self.identity),
            Datum::Bool(false),
            Datum::Null,
        ]
    }

    /// `original`: the statement names it; `normal`: it went because of CASCADE.
    fn dropped(self, original: bool, normal: bool) -> Vec<Datum> {
        let texts =
            |texts: Vec<String>| Datum::array(TypeKind::Text, texts.into_iter().map(Datum::text).collect());
        vec![
            Datum::Oid(self.class),
            Datum::Oid(self.id),
            Datum::Int4(0),
            Datum::Bool(original),
            Datum::Bool(normal),
            Datum::Bool(self.is_temporary),
            Datum::text(self.kind),
            self.schema.map_or(Datum::Null, Datum::text),
            self.name.map_or(Datum::Null, Datum::text),
            Datum::text(self.identity),
            texts(self.path),
            texts(self.args),
        ]
    }
}

/// A type's name, with its schema unless the language has a word for it.
fn identity_of_type(kind: TypeKind, catalog: &Catalog) -> String {
    let scalar = kind.element().unwrap_or(kind);
    let brackets = if kind.is_array() { "[]" } else { "" };
    if let Some(own) = catalog.user_type(scalar.oid()) {
        let schema = quote_identifier(catalog.schema_name(own.schema));
        return format!("{schema}.{}{brackets}", quote_identifier(&own.name));
    }
    let shown = format_type(scalar.into());
    let is_word = shown != scalar.name()
        || matches!(scalar, TypeKind::Numeric | TypeKind::Interval | TypeKind::Bit | TypeKind::Bool);
    if is_word { format!("{shown}{brackets}") } else { format!("pg_catalog.{shown}{brackets}") }
}

fn indexes(table: &TableDesc) -> impl Iterator<Item = (Oid, &str)> {
    let shown = table.indexes.iter().filter(|index| !index.name.is_empty());
    shown.map(|index| (index.id, index.name.as_str()))
}

impl Session {
    /// The catalog before a schema change of which event triggers are told; `None`: there are none.
    pub(super) fn before_event(&mut self, utility: &Utility) -> Option<Arc<Catalog>> {
        let catalog = self.derived().view.catalog.clone();
        let database = catalog.get(self.database.id)?;
        let has_some = !database.event_triggers.is_empty() && is_told(verb(utility));
        has_some.then_some(catalog)
    }

    /// Tells them that it is done.
    pub(super) async fn after_event(&mut self, utility: &Utility, before: &Catalog) -> Result<()> {
        let (tag, now) = (verb(utility), self.derived().view.catalog.clone());
        let mut touched = now.changed_since(before);
        touched.retain(|id| match (now.get(*id), before.get(*id)) {
            (Some(now), Some(before)) => !Arc::ptr_eq(now, before),
            _ => true,
        });
        let dropped = dropped(&touched, before, &now, tag);
        if !dropped.is_empty() {
            self.fire_event(CommandEvent::Drop, tag, dropped).await?;
        }
        let commands =
            if tag.starts_with("DROP ") { Vec::new() } else { commands(&touched, before, &now, tag) };
        self.fire_event(CommandEvent::End, tag, commands).await
    }
}

/// What was made, or else altered.
fn commands(touched: &[Oid], before: &Catalog, now: &Catalog, tag: &str) -> Vec<Vec<Datum>> {
    let is_told =
        |found: &&Arc<TableDesc>| found.kind != RelationKind::Database && found.id != oids::TEMPORARY;
    let objects = || touched.iter().filter_map(|id| now.get(*id)).filter(is_told);
    let mut made: Vec<&Arc<TableDesc>> = objects().filter(|object| before.get(object.id).is_none()).collect();
    // Sequences come before the tables that they are for.
    made.sort_by_key(|object| object.kind != RelationKind::Sequence);
    let mut rows = Vec::new();
    for object in &made {
        let is_by_the_way = object.kind == RelationKind::Sequence && tag != "CREATE SEQUENCE";
        rows.push(Named::new(object, now).command(if is_by_the_way { "CREATE SEQUENCE" } else { tag }));
        rows.extend(indexes(object).map(|index| Named::of_index(object, index, now).command("CREATE INDEX")));
    }
    if !rows.is_empty() {
        return rows;
    }
    for table in objects() {
        let old = before.get(table.id);
        let is_new =
            |(id, _): &(Oid, &str)| old.is_some_and(|old| indexes(old).all(|(known, _)| known != *id));
        if tag == "CREATE INDEX" {
            let new = indexes(table).filter(is_new);
            rows.extend(new.map(|index| Named::of_index(table, index, now).command(tag)));
        }
    }
    if rows.is_empty() {
        // What others inherit from is stored anew with them.
        let is_above = |id: Oid| objects().any(|other| now.ancestors(other).contains(&id));
        let changed = objects().filter(|object| !is_above(object.id));
        rows.extend(changed.map(|object| Named::new(object, now).command(tag)));
    }
    rows
}

/// What is there no more.
fn dropped(touched: &[Oid], before: &Catalog, now: &Catalog, tag: &str) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for old in touched.iter().filter_map(|id| before.get(*id)) {
        let kept = now.get(old.id);
        if kept.is_none() {
            let named = Named::new(old, before);
            let is_meant =
                tag.strip_prefix("DROP ").is_some_and(|kind| kind.eq_ignore_ascii_case(named.kind))
                    || tag == "DROP DOMAIN" && old.kind == RelationKind::Type;
            let is_part = old.sequence.as_ref().is_some_and(|sequence| sequence.owned_by.is_some());
            rows.push((!is_meant, named.dropped(is_meant, !is_meant && !is_part)));
        }
        let is_gone =
            |(id, _): &(Oid, &str)| kept.is_none_or(|kept| indexes(kept).all(|(own, _)| own != *id));
        let is_meant = tag == "DROP INDEX";
        let gone = indexes(old).filter(is_gone);
        rows.extend(gone.map(|index| (true, Named::of_index(old, index, before).dropped(is_meant, false))));
    }
    // What the statement names comes first.
    rows.sort_by_key(|(is_other, _)| *is_other);
    rows.into_iter().map(|(_, row)| row).collect()
}
