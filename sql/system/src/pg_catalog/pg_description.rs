//! `pg_description` and `pg_shdescription`: comments set with COMMENT ON.

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::extension::BUILT_IN;
use cairn_sql_catalog::system::lookup;
use cairn_sql_catalog::{Descriptor, DescriptorKind};

use super::pg_extension::PLPGSQL;
use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row, SystemView, descriptors};

view! {
    PG_CATALOG "pg_description" 2609 { "objoid" Oid, "classoid" Oid, "objsubid" Int4, "description" Text }
}

pub(crate) static SHARED: SystemView = SystemView {
    schema: PG_CATALOG,
    name: "pg_shdescription",
    oid: 2396,
    columns: &[("objoid", Oid), ("classoid", Oid), ("description", Text)],
    rows: crate::Rows::Catalog(shared_rows),
};

/// OIDs of the shared catalogs for databases and roles.
const PG_DATABASE: u32 = 1262;
pub(crate) const PG_AUTHID: u32 = 1260;

/// A comment as (`objoid`, `classoid`, `objsubid`, text).
type CommentEntry = (u32, u32, i32, String);

/// Returns all objects in the current database.
pub(crate) fn objects(source: &dyn CatalogSource) -> Vec<Descriptor> {
    [
        descriptors(source.relations()),
        descriptors(source.types()),
        super::pg_ts::user_objects(source)
            .iter()
            .filter_map(|(_, found)| found.as_text_search().map(Descriptor::from))
            .collect(),
        descriptors(source.routines()),
        descriptors(source.collations()),
        descriptors(source.operators()),
        descriptors(source.casts()),
        descriptors(source.extensions()),
        descriptors(crate::schemas(source)),
        source.reader().iter().flat_map(|view| view.catalog.publications()).map(Descriptor::from).collect(),
    ]
    .concat()
}

/// Returns the OID of the system catalog for objects of this kind.
pub(crate) fn class_of(kind: DescriptorKind) -> u32 {
    match kind {
        DescriptorKind::Type => 1247,
        DescriptorKind::Schema => 2615,
        DescriptorKind::Routine => 1255,
        DescriptorKind::TextSearch(kind) => kind.catalog_oid(),
        DescriptorKind::Extension => 3079,
        DescriptorKind::Collation => 3456,
        DescriptorKind::Operator => 2617,
        DescriptorKind::Cast => 2605,
        DescriptorKind::Publication => 6104,
        DescriptorKind::Database => PG_DATABASE,
        DescriptorKind::Tablespace => 1213,
        _ => 1259,
    }
}

/// Returns a superset of the objects that have this OID, or a part with it.
fn objects_with_oid(source: &dyn CatalogSource, oid: u32) -> Vec<Descriptor> {
    let catalog = source.objects();
    if is_domain_constraint(oid) {
        return descriptors(source.types());
    }
    let filter = KeyFilter { oid: Some(index_of_constraint(oid)), ..KeyFilter::default() };
    // The catalog also has the databases, and may have the schemas of other databases.
    let is_local = |object: &&Descriptor| match object {
        Descriptor::Database(_) | Descriptor::RoleSettings(_) | Descriptor::Tablespace(_) => false,
        Descriptor::Schema(schema) => schema.schema == catalog.database,
        _ => true,
    };
    filter.candidates(&catalog).into_iter().filter(is_local).cloned().collect()
}

/// Returns the comments on the objects in the current database. With `only`, it may omit those on
/// other OIDs.
fn local_comments(source: &dyn CatalogSource, only: Option<u32>) -> Vec<CommentEntry> {
    let current = source.database();
    let database = source.databases().into_iter().find(|database| database.name == current);
    let plpgsql = database.as_ref().and_then(|database| database.plpgsql_comment.clone());
    let plpgsql = plpgsql.unwrap_or_else(|| BUILT_IN.comment.to_owned());
    let mut all = if plpgsql.is_empty() { Vec::new() } else { vec![(PLPGSQL, 3079, 0, plpgsql)] };
    for object in only.map_or_else(|| objects(source), |oid| objects_with_oid(source, oid)) {
        let (class, table) = (class_of(object.kind), object.as_table());
        for (part, text) in &object.comments {
            let (id, class, column) = match part {
                Part::Whole => (object.id, class, 0),
                Part::Column(attnum) => {
                    (object.id, 1259, i32::from(table.map_or(*attnum, |table| table.client_attnum(*attnum))))
                }
                Part::Index(id) => (*id, 1259, 0),
                Part::Constraint(position) if object.kind == DescriptorKind::Type => {
                    (domain_constraint_oid(object.id, *position), 2606, 0)
                }
                Part::Constraint(id) => {
                    let is_index =
                        table.is_some_and(|table| table.indexes.iter().any(|index| index.id == *id));
                    (if is_index { constraint_oid(*id) } else { *id }, 2606, 0)
                }
                Part::Trigger(id) => (*id, 2620, 0),
                Part::Policy(id) => (*id, 3256, 0),
                Part::Statistics(id) => (*id, 3381, 0),
                Part::Rule(id) => (*id, 2618, 0),
                Part::Default(_) | Part::Array | Part::Publication(_) => continue,
            };
            all.push((id, class, column, text.clone()));
        }
    }
    all
}

/// Returns the databases, and the tablespaces that have descriptors.
pub(super) fn shared_objects(source: &dyn CatalogSource) -> Vec<Descriptor> {
    let mut all = descriptors(source.databases());
    all.extend(source.objects().stored_tablespaces().map(Descriptor::from));
    all
}

/// Returns the comments on shared objects and roles.
fn shared_comments(source: &dyn CatalogSource) -> Vec<CommentEntry> {
    let object_comments = shared_objects(source).into_iter().filter_map(|object| {
        Some((object.id, class_of(object.kind), 0, object.comments.get(&Part::Whole)?.clone()))
    });
    let roles = source.roles();
    let role_comments = roles.iter().filter_map(|role| Some((role.id, PG_AUTHID, 0, role.comment.clone()?)));
    object_comments.chain(role_comments).collect()
}

/// Finds the comment on an object or column. If `class` is given, the object must be in the system
/// catalog of that name.
pub fn comment(source: &dyn CatalogSource, object: u32, class: Option<&str>, column: i32) -> Option<String> {
    let class = class.map(|name| lookup(None, name).map_or(0, |view| view.oid));
    let mut all = local_comments(source, Some(object)).into_iter().chain(shared_comments(source));
    let is_match = |found: &CommentEntry| {
        (found.0, found.2) == (object, column) && class.is_none_or(|class| class == found.1)
    };
    all.find(is_match).map(|(.., text)| text)
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let cells = |(object, class, column, description): CommentEntry| {
        vec![oid(object), oid(class), int4(column), text(&description)]
    };
    local_comments(source, KeyFilter::of(source, &VIEW).oid).into_iter().map(cells).collect()
}

fn shared_rows(source: &dyn CatalogSource) -> Vec<Row> {
    let cells =
        |(object, class, _, description): CommentEntry| vec![oid(object), oid(class), text(&description)];
    shared_comments(source).into_iter().map(cells).collect()
}
