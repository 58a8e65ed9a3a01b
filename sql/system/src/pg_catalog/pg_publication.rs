//! `pg_publication` and the views of the tables and schemas in publications.

use cairn_sql_catalog::descriptor::publication::PublicationDesc;
use cairn_sql_catalog::{Catalog, RowExpression};

use crate::cell::*;
use crate::{CatalogSource, Row, deparse};

views! { PG_CATALOG {
    PG_PUBLICATION "pg_publication" 6104 publications { "oid" Oid, "pubname" Name, "pubowner" Oid, "puballtables" Bool, "pubinsert" Bool, "pubupdate" Bool, "pubdelete" Bool, "pubtruncate" Bool, "pubviaroot" Bool, "pubgencols" InternalChar }
    PG_PUBLICATION_REL "pg_publication_rel" 6106 member_tables { "oid" Oid, "prpubid" Oid, "prrelid" Oid, "prqual" PgNodeTree, "prattrs" Int2Vector }
    PG_PUBLICATION_NAMESPACE "pg_publication_namespace" 6237 member_schemas { "oid" Oid, "pnpubid" Oid, "pnnspid" Oid }
    PG_PUBLICATION_TABLES "pg_publication_tables" 12068 published_tables { "pubname" Name, "schemaname" Name, "tablename" Name, "attnames" NameArray, "rowfilter" Text }
} }

/// Returns a column list as an `int2vector`, or NULL if it is empty.
pub(crate) fn column_list(table: &TableDesc, attnums: &[i16]) -> Datum {
    let numbers = attnums.iter().map(|attnum| Datum::Int2(table.client_attnum(*attnum)));
    if attnums.is_empty() { Datum::Null } else { Datum::array(Int2, numbers.collect()) }
}

/// Returns a row filter as a `pg_node_tree`.
pub(crate) fn row_filter(filter: Option<&RowExpression>) -> Datum {
    filter.map_or(Datum::Null, |filter| text(&filter.text))
}

fn publications(source: &dyn CatalogSource) -> Vec<Row> {
    collect_rows(source, |_, publication, rows| {
        let PublicationDesc { all_tables, actions, via_root, .. } = *publication;
        let flags = [all_tables, actions.insert, actions.update, actions.delete, actions.truncate, via_root];
        rows.push(
            [oid(publication.id), name(&publication.name), oid(publication.owner)]
                .into_iter()
                .chain(flags.map(flag))
                .chain([letter(b'n')])
                .collect(),
        );
    })
}

/// Returns the columns that a publication with this column list publishes.
pub(crate) fn published_columns<'a>(
    table: &'a TableDesc,
    listed: &'a [i16],
) -> impl Iterator<Item = &'a cairn_sql_catalog::ColumnDesc> {
    let is_listed = move |attnum| listed.is_empty() || listed.contains(&attnum);
    table
        .columns
        .iter()
        .filter(move |column| !column.hidden && column.generated.is_none() && is_listed(column.attnum))
}

fn member_tables(source: &dyn CatalogSource) -> Vec<Row> {
    collect_rows(source, |catalog, publication, rows| {
        for member in &publication.members {
            let Some(table) = catalog.table(member.object) else { continue };
            let (filter, columns) = (row_filter(member.filter.as_ref()), column_list(table, &member.columns));
            rows.push(vec![oid(member.id), oid(publication.id), oid(table.id), filter, columns]);
        }
    })
}

fn member_schemas(source: &dyn CatalogSource) -> Vec<Row> {
    collect_rows(source, |catalog, publication, rows| {
        let schemas = publication.members.iter().filter(|member| catalog.table(member.object).is_none());
        rows.extend(schemas.map(|member| vec![oid(member.id), oid(publication.id), oid(member.object)]));
    })
}

fn published_tables(source: &dyn CatalogSource) -> Vec<Row> {
    collect_rows(source, |catalog, publication, rows| {
        for found in publication.targets(catalog) {
            let table = found.target;
            let columns = published_columns(table, found.columns);
            let filter =
                found.filter.map(|filter| deparse::expression(source, &filter.text, &table.columns, false));
            rows.push(vec![
                name(&publication.name),
                name(catalog.schema_name(table.schema)),
                name(&table.name),
                Datum::array(Name, columns.map(|column| name(&column.name)).collect()),
                filter.map_or(Datum::Null, |filter| text(&filter.text)),
            ]);
        }
    })
}

fn collect_rows(
    source: &dyn CatalogSource,
    add: impl Fn(&Catalog, &PublicationDesc, &mut Vec<Row>),
) -> Vec<Row> {
    let mut rows = Vec::new();
    if let Some(view) = source.reader() {
        view.catalog.publications().for_each(|publication| add(&view.catalog, publication, &mut rows));
    }
    rows
}
