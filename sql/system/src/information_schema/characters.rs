//! `information_schema.character_sets`, `collations` and `collation_character_set_applicability`.
//! The only character set is UTF8.

use crate::cell::*;
use crate::pg_catalog::pg_collation::names;
use crate::{CatalogSource, Row};

views! { INFORMATION_SCHEMA {
    SETS "character_sets" 13250 sets { "character_set_catalog" Name, "character_set_schema" Name, "character_set_name" Name, "character_repertoire" Name, "form_of_use" Name, "default_collate_catalog" Name, "default_collate_schema" Name, "default_collate_name" Name }
    COLLATIONS "collations" 13265 collations { "collation_catalog" Name, "collation_schema" Name, "collation_name" Name, "pad_attribute" Varchar }
    COLLATIONS_OF_SETS "collation_character_set_applicability" 13270 collations_of_sets { "collation_catalog" Name, "collation_schema" Name, "collation_name" Name, "character_set_catalog" Name, "character_set_schema" Name, "character_set_name" Name }
} }

fn sets(source: &dyn CatalogSource) -> Vec<Row> {
    vec![SETS.row(&[
        ("character_set_name", name("UTF8")),
        ("character_repertoire", name("UCS")),
        ("form_of_use", name("UTF8")),
        ("default_collate_catalog", name(&source.database())),
        ("default_collate_schema", name(PG_CATALOG)),
        ("default_collate_name", name("C")),
    ])]
}

fn collations(source: &dyn CatalogSource) -> Vec<Row> {
    let database = source.database();
    let row = |(schema, collation, _): &(String, String, u32)| {
        vec![name(&database), name(schema), name(collation), text("NO PAD")]
    };
    names(source).iter().map(row).collect()
}

fn collations_of_sets(source: &dyn CatalogSource) -> Vec<Row> {
    let database = source.database();
    let row = |(schema, collation, _): &(String, String, u32)| {
        let set = [Datum::Null, Datum::Null, name("UTF8")];
        [name(&database), name(schema), name(collation)].into_iter().chain(set).collect()
    };
    names(source).iter().map(row).collect()
}
