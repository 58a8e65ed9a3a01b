//! Fires the `sql_drop` and `ddl_command_end` event triggers. Builds their rows of
//! `pg_event_trigger_dropped_objects` and `pg_event_trigger_ddl_commands` by comparing the catalog
//! before and after the DDL statement.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::event_trigger::is_supported_tag;
use cairn_sql_catalog::{Catalog, Descriptor, DescriptorKind, ObjectHeader, oids};
use cairn_sql_parser::ast::{CommandEvent, CommentTarget, ObjectKind};
use cairn_sql_planner::plan::Utility;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Datum, Oid, Type, TypeKind, format_type};

use super::ddl::ddl_command_tag;
use crate::Result;
use crate::session::Session;

/// The position of `in_extension` in a row of `pg_event_trigger_ddl_commands`.
const IN_EXTENSION: usize = 7;

/// An object as event triggers describe it.
struct EventObject {
    class: u32,
    id: Oid,
    kind: &'static str,
    schema: Option<String>,
    name: Option<String>,
    identity: String,
    /// `address_names`. Together with `args` it identifies the object.
    path: Vec<String>,
    args: Vec<String>,
    is_temporary: bool,
}

impl EventObject {
    fn new(object: &Descriptor, catalog: &Catalog) -> EventObject {
        let schema = match object.kind {
            DescriptorKind::Schema
            | DescriptorKind::Extension
            | DescriptorKind::Cast
            | DescriptorKind::Publication => None,
            _ if object.is_temporary() && !object.uses_temp_objects => Some("pg_temp".to_owned()),
            _ => Some(catalog.schema_name(object.schema).to_owned()),
        };
        let (class, kind) = match object.kind {
            DescriptorKind::Type => (1247, "type"),
            DescriptorKind::Routine => (1255, object.kind_noun()),
            DescriptorKind::TextSearch(kind) => (kind.catalog_oid(), kind.noun()),
            DescriptorKind::Schema => (2615, "schema"),
            DescriptorKind::Extension => (3079, "extension"),
            DescriptorKind::Collation => (3456, "collation"),
            DescriptorKind::Operator => (2617, "operator"),
            DescriptorKind::Cast => (2605, "cast"),
            DescriptorKind::Publication => (6104, "publication"),
            kind => (1259, kind.noun()),
        };
        let types = object.as_routine().map(|routine| routine.definition.signature());
        let types = types.or_else(|| object.as_operator().map(|operator| operator.definition.operands()));
        let args: Vec<String> = types.iter().flatten().map(|ty| type_identity(*ty, catalog)).collect();
        let own = match object.kind {
            DescriptorKind::Operator | DescriptorKind::Cast => object.name.clone(),
            _ => quote_identifier(&object.name),
        };
        let shown = if types.is_some() { format!("{own}({})", args.join(",")) } else { own };
        let identity = schema.as_ref().map(|schema| format!("{}.{shown}", quote_identifier(schema)));
        let identity = identity.unwrap_or(shown);
        let path = match object.kind {
            DescriptorKind::Type => vec![identity.clone()],
            _ => schema.iter().chain([&object.name]).cloned().collect(),
        };
        EventObject {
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

    fn for_index(table: &ObjectHeader, (id, name): (Oid, &str), catalog: &Catalog) -> EventObject {
        let schema = if table.is_temporary() { "pg_temp" } else { catalog.schema_name(table.schema) };
        EventObject {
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

    fn into_command_row(self, tag: &str) -> Vec<Datum> {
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

    /// Builds a row of `pg_event_trigger_dropped_objects`. `original` means that the statement
    /// named the object, and `normal` that CASCADE dropped it.
    fn into_dropped_row(self, original: bool, normal: bool) -> Vec<Datum> {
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

/// Formats a type name. It is schema-qualified unless SQL has a keyword for the type.
fn type_identity(ty: Type, catalog: &Catalog) -> String {
    let (oid, is_array) = ty.named_oid();
    let scalar = ty.kind.element().filter(|_| is_array).unwrap_or(ty.kind);
    let brackets = if is_array { "[]" } else { "" };
    if let Some(own) = catalog.user_type(oid) {
        let schema = quote_identifier(catalog.schema_name(own.schema));
        return format!("{schema}.{}{brackets}", quote_identifier(&own.name));
    }
    let shown = format_type(scalar.into());
    let is_keyword = shown != scalar.name()
        || matches!(scalar, TypeKind::Numeric | TypeKind::Interval | TypeKind::Bit | TypeKind::Bool);
    if is_keyword { format!("{shown}{brackets}") } else { format!("pg_catalog.{shown}{brackets}") }
}

fn indexes(object: &Descriptor) -> impl Iterator<Item = (Oid, &str)> {
    let shown =
        object.as_table().into_iter().flat_map(|table| &table.indexes).filter(|index| !index.name.is_empty());
    shown.map(|index| (index.id, index.name.as_str()))
}

/// Returns the catalog before a DDL statement, for later comparison. Returns `None` if the
/// database has no event triggers or the statement does not fire them.
pub(crate) fn catalog_for_event_triggers(session: &mut Session, utility: &Utility) -> Option<Arc<Catalog>> {
    let catalog = session.derived().view.catalog.clone();
    let database = catalog.database_by_id(session.database.id)?;
    let has_triggers = !database.event_triggers.is_empty() && is_supported_tag(ddl_command_tag(utility));
    // The tags of these commands do not show whether the object belongs to the database.
    let is_shared = match utility {
        Utility::GrantRights(grant) => {
            matches!(grant.objects.kind, ObjectKind::Database | ObjectKind::Tablespace)
        }
        Utility::Comment(comment) => matches!(
            comment.target,
            CommentTarget::Role(_) | CommentTarget::Object(ObjectKind::Database | ObjectKind::Tablespace, _)
        ),
        _ => false,
    };
    (has_triggers && !is_shared).then_some(catalog)
}

/// Fires the `sql_drop` and `ddl_command_end` event triggers. A `refreshed` view is reported even
/// if its descriptor is unchanged.
#[boxed]
pub(crate) async fn fire_ddl_end_triggers(
    session: &mut Session,
    utility: &Utility,
    before: &Catalog,
    refreshed: Option<Oid>,
) -> Result<()> {
    let (tag, now) = (ddl_command_tag(utility), session.derived().view.catalog.clone());
    let mut touched = now.changed_since(before);
    touched.retain(|id| match (now.get(*id), before.get(*id)) {
        (Some(now), Some(before)) => !now.ptr_eq(before),
        _ => true,
    });
    touched.extend(refreshed.filter(|view| !touched.contains(view)));
    let dropped = dropped_rows(&touched, before, &now, tag);
    if !dropped.is_empty() && !matches!(utility, Utility::AlterExtension(_)) {
        session.fire_event(CommandEvent::Drop, tag, dropped).await?;
    }
    // The statements of an extension's script have been reported already.
    if matches!(utility, Utility::CreateExtension(_) | Utility::AlterExtension(_)) {
        touched.retain(|id| now.get(*id).is_some_and(|object| object.membership.is_none()));
    }
    let mut commands =
        if tag.starts_with("DROP ") { Vec::new() } else { command_rows(&touched, before, &now, tag) };
    let in_extension = session.effects.lock().extension.is_some();
    commands.iter_mut().for_each(|row| row[IN_EXTENSION] = Datum::Bool(in_extension));
    session.fire_event(CommandEvent::End, tag, commands).await
}

/// Returns rows for the created objects or, if there are none, for the altered ones.
fn command_rows(touched: &[Oid], before: &Catalog, now: &Catalog, tag: &str) -> Vec<Vec<Datum>> {
    let is_reported = |found: &&Descriptor| !found.kind.is_shared() && found.id != oids::TEMPORARY;
    let objects = || touched.iter().filter_map(|id| now.get(*id)).filter(is_reported);
    let mut created: Vec<&Descriptor> = objects().filter(|object| before.get(object.id).is_none()).collect();
    // Sequences come before the tables that own them.
    created.sort_by_key(|object| object.kind != DescriptorKind::Sequence);
    let mut rows = Vec::new();
    for object in &created {
        let is_implicit = object.kind == DescriptorKind::Sequence && tag != "CREATE SEQUENCE";
        rows.push(EventObject::new(object, now).into_command_row(if is_implicit {
            "CREATE SEQUENCE"
        } else {
            tag
        }));
        rows.extend(
            indexes(object)
                .map(|index| EventObject::for_index(object, index, now).into_command_row("CREATE INDEX")),
        );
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
            rows.extend(new.map(|index| EventObject::for_index(table, index, now).into_command_row(tag)));
        }
    }
    if rows.is_empty() {
        // A table's ancestors are rewritten along with it; do not report them.
        let is_ancestor = |id: Oid| {
            objects().filter_map(Descriptor::as_table).any(|other| now.ancestors(other).contains(&id))
        };
        let changed = objects().filter(|object| !is_ancestor(object.id));
        rows.extend(changed.map(|object| EventObject::new(object, now).into_command_row(tag)));
    }
    rows
}

/// Returns rows for the dropped objects.
fn dropped_rows(touched: &[Oid], before: &Catalog, now: &Catalog, tag: &str) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for old in touched.iter().filter_map(|id| before.get(*id)) {
        let current = now.get(old.id);
        if current.is_none() {
            let named = EventObject::new(old, before);
            let is_original =
                tag.strip_prefix("DROP ").is_some_and(|kind| kind.eq_ignore_ascii_case(named.kind))
                    || tag == "DROP DOMAIN" && old.kind == DescriptorKind::Type;
            let is_part = old.as_table().and_then(|table| table.sequence.as_ref()?.owned_by).is_some();
            rows.push((!is_original, named.into_dropped_row(is_original, !is_original && !is_part)));
        }
        let is_dropped =
            |(id, _): &(Oid, &str)| current.is_none_or(|current| indexes(current).all(|(own, _)| own != *id));
        let is_original = tag == "DROP INDEX";
        let dropped_indexes = indexes(old).filter(is_dropped);
        rows.extend(dropped_indexes.map(|index| {
            (true, EventObject::for_index(old, index, before).into_dropped_row(is_original, false))
        }));
    }
    // Objects that the statement names come first.
    rows.sort_by_key(|(is_other, _)| *is_other);
    rows.into_iter().map(|(_, row)| row).collect()
}
