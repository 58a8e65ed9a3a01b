//! The `pg_ts_*` catalogs: the built-in text search configurations, dictionaries, parser and
//! templates.

use cairn_sql_types::regconfig;

use crate::cell::*;
use crate::{CatalogSource, Row};

views! { PG_CATALOG {
    CONFIG "pg_ts_config" 3602 configs { "oid" Oid, "cfgname" Name, "cfgnamespace" Oid, "cfgowner" Oid, "cfgparser" Oid }
    CONFIG_MAP "pg_ts_config_map" 3603 maps { "mapcfg" Oid, "maptokentype" Int4, "mapseqno" Int4, "mapdict" Oid }
    DICT "pg_ts_dict" 3600 dictionaries { "oid" Oid, "dictname" Name, "dictnamespace" Oid, "dictowner" Oid, "dicttemplate" Oid, "dictinitoption" Text }
    PARSER "pg_ts_parser" 3601 parsers { "oid" Oid, "prsname" Name, "prsnamespace" Oid, "prsstart" Regproc, "prstoken" Regproc, "prsend" Regproc, "prsheadline" Regproc, "prslextype" Regproc }
    TEMPLATE "pg_ts_template" 3764 templates { "oid" Oid, "tmplname" Name, "tmplnamespace" Oid, "tmplinit" Regproc, "tmpllexize" Regproc }
} }

/// OID of the only parser.
const DEFAULT_PARSER: u32 = 3722;
/// Each entry is (dictionary OID, dictionary name, template OID, template name, options).
const DICTIONARIES: [(u32, &str, u32, &str, Option<&str>); 2] = [
    (3765, "simple", 3727, "simple", None),
    (13_163, "english_stem", 13_162, "snowball", Some("language = 'english', stopwords = 'english'")),
];
/// The token types that are indexed, numbered as in `ts_token_type`.
const INDEXED_TOKEN_TYPES: [i32; 19] = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 15, 16, 17, 18, 19, 20, 21, 22];
/// The token types that are natural-language words, and are therefore stemmed.
const WORD_TOKEN_TYPES: [i32; 6] = [1, 2, 10, 11, 16, 17];

fn configs(_: &dyn CatalogSource) -> Vec<Row> {
    let row = |(id, object_name): (u32, &str)| {
        vec![oid(id), name(object_name), oid(PG_CATALOG_OID), oid(OWNER), oid(DEFAULT_PARSER)]
    };
    regconfig::ALL.into_iter().map(row).collect()
}

fn maps(_: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for (id, object_name) in regconfig::ALL {
        for token in INDEXED_TOKEN_TYPES {
            let is_stemmed = object_name != "simple" && WORD_TOKEN_TYPES.contains(&token);
            let dictionary = DICTIONARIES[usize::from(is_stemmed)].0;
            rows.push(vec![oid(id), int4(token), int4(1), oid(dictionary)]);
        }
    }
    rows
}

fn dictionaries(_: &dyn CatalogSource) -> Vec<Row> {
    let row = |(id, object_name, template, _, options): (u32, &str, u32, &str, Option<&str>)| {
        let options = options.map_or(Datum::Null, text);
        vec![oid(id), name(object_name), oid(PG_CATALOG_OID), oid(OWNER), oid(template), options]
    };
    DICTIONARIES.into_iter().map(row).collect()
}

fn parsers(_: &dyn CatalogSource) -> Vec<Row> {
    vec![PARSER.row(&[
        ("oid", oid(DEFAULT_PARSER)),
        ("prsname", name("default")),
        ("prsnamespace", oid(PG_CATALOG_OID)),
        ("prsstart", oid(0)),
        ("prstoken", oid(0)),
        ("prsend", oid(0)),
        ("prsheadline", oid(0)),
        ("prslextype", oid(0)),
    ])]
}

fn templates(_: &dyn CatalogSource) -> Vec<Row> {
    let row = |(_, _, id, object_name, _): (u32, &str, u32, &str, Option<&str>)| {
        vec![oid(id), name(object_name), oid(PG_CATALOG_OID), oid(0), oid(0)]
    };
    DICTIONARIES.into_iter().map(row).collect()
}
