//! `information_schema.character_sets`, `collations` and `collation_character_set_applicability`.
//! The only character set is UTF8.

use cairn_sql_types::collation::ALL;

use crate::cell::*;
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
    let row = |collation: &str| vec![name(&database), name(PG_CATALOG), name(collation), text("NO PAD")];
    ALL.iter().map(|collation| row(collation.name)).collect()
}

fn collations_of_sets(source: &dyn CatalogSource) -> Vec<Row> {
    let database = source.database();
    let row = |collation: &str| {
        let set = [Datum::Null, Datum::Null, name("UTF8")];
        [name(&database), name(PG_CATALOG), name(collation)].into_iter().chain(set).collect()
    };
    ALL.iter().map(|collation| row(collation.name)).collect()
}
