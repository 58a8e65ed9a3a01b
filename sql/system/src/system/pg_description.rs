//! `pg_description` and `pg_shdescription`: what COMMENT has said.

use std::sync::Arc;

use super::cell::*;
use super::pg_extension::PLPGSQL;
use super::{CatalogSource, Row, SystemView};
use crate::catalog::RelationKind;
use crate::catalog::dependency::Part;
use crate::catalog::extension::BUILT_IN;
use crate::catalog::system::lookup;

view! {
    PG_CATALOG "pg_description" 2609 { "objoid" Oid, "classoid" Oid, "objsubid" Int4, "description" Text }
}

pub(super) static SHARED: SystemView = SystemView {
    schema: PG_CATALOG,
    name: "pg_shdescription",
    oid: 2396,
    columns: &[("objoid", Oid), ("classoid", Oid), ("description", Text)],
    rows: super::Rows::Catalog(shared_rows),
};

/// Of databases, and of roles.
const PG_DATABASE: u32 = 1262;
pub(super) const PG_AUTHID: u32 = 1260;

/// A comment: object, class, part, text.
type Described = (u32, u32, i32, String);

/// What a database holds.
pub(super) fn objects(source: &dyn CatalogSource) -> Vec<Arc<TableDesc>> {
    let (relations, types, routines) = (source.relations(), source.types(), source.routines());
    [
        relations,
        types,
        routines,
        source.operators(),
        source.casts(),
        source.extensions(),
        super::schemas(source),
    ]
    .concat()
}

/// The OID of the catalog that has objects of a kind.
pub(super) fn class_of(kind: RelationKind) -> u32 {
    match kind {
        RelationKind::Type => 1247,
        RelationKind::Schema => 2615,
        RelationKind::Routine => 1255,
        RelationKind::Extension => 3079,
        RelationKind::Operator => 2617,
        RelationKind::Cast => 2605,
        RelationKind::Database => PG_DATABASE,
        _ => 1259,
    }
}

/// The comments on what a database holds.
fn described(source: &dyn CatalogSource) -> Vec<Described> {
    let current = source.database();
    let database = source.databases().into_iter().find(|database| database.name == current);
    let plpgsql = database.and_then(|database| database.database.as_ref()?.plpgsql_comment.clone());
    let plpgsql = plpgsql.unwrap_or_else(|| BUILT_IN.comment.to_owned());
    let mut all = if plpgsql.is_empty() { Vec::new() } else { vec![(PLPGSQL, 3079, 0, plpgsql)] };
    for object in objects(source) {
        let class = class_of(object.kind);
        for (part, text) in &object.comments {
            let (id, class, column) = match part {
                Part::Whole => (object.id, class, 0),
                Part::Column(attnum) => (object.id, 1259, i32::from(object.client_attnum(*attnum))),
                Part::Index(id) => (*id, 1259, 0),
                Part::Constraint(place) if object.domain().is_some() => {
                    (domain_constraint_oid(object.id, *place as usize - 1), 2606, 0)
                }
                Part::Constraint(id) => {
                    let is_index = object.indexes.iter().any(|index| index.id == *id);
                    (if is_index { constraint_oid(*id) } else { *id }, 2606, 0)
                }
                Part::Trigger(id) => (*id, 2620, 0),
                Part::Policy(id) => (*id, 3256, 0),
                Part::Rule(id) => (*id, 2618, 0),
                Part::Default(_) | Part::Array => continue,
            };
            all.push((id, class, column, text.clone()));
        }
    }
    all
}

/// The comments on what all databases share.
fn shared(source: &dyn CatalogSource) -> Vec<Described> {
    let databases = source.databases();
    let of_databases = databases.iter().filter_map(|database| {
        let text = database.comments.get(&Part::Whole)?;
        Some((database.id, PG_DATABASE, 0, text.clone()))
    });
    let roles = source.roles();
    let of_roles = roles.iter().filter_map(|role| Some((role.id, PG_AUTHID, 0, role.comment.clone()?)));
    of_databases.chain(of_roles).collect()
}

/// What was said of an object, of a class where one is given.
pub fn comment(source: &dyn CatalogSource, object: u32, class: Option<&str>, column: i32) -> Option<String> {
    let class = class.map(|name| lookup(None, name).map_or(0, |view| view.oid));
    let mut all = described(source).into_iter().chain(shared(source));
    let is_meant = |found: &Described| {
        (found.0, found.2) == (object, column) && class.is_none_or(|class| class == found.1)
    };
    all.find(is_meant).map(|(.., text)| text)
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let cells =
        |(object, class, column, said): Described| vec![oid(object), oid(class), int4(column), text(&said)];
    described(source).into_iter().map(cells).collect()
}

fn shared_rows(source: &dyn CatalogSource) -> Vec<Row> {
    let cells = |(object, class, _, said): Described| vec![oid(object), oid(class), text(&said)];
    shared(source).into_iter().map(cells).collect()
}
