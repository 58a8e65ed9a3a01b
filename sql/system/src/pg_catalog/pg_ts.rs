//! The `pg_ts_*` catalogs: text search configurations, dictionaries, templates and the parser.

use cairn_sql_catalog::Descriptor;
use cairn_sql_catalog::descriptor::text_search::SearchDefinition;
use cairn_sql_types::regconfig::{
    self, DEFAULT_PARSER, Dictionary, SIMPLE_TEMPLATE, SNOWBALL_TEMPLATE, SearchKind,
};

use crate::cell::*;
use crate::{CatalogSource, Row};

views! { PG_CATALOG {
    CONFIG "pg_ts_config" 3602 configs { "oid" Oid, "cfgname" Name, "cfgnamespace" Oid, "cfgowner" Oid, "cfgparser" Oid }
    CONFIG_MAP "pg_ts_config_map" 3603 maps { "mapcfg" Oid, "maptokentype" Int4, "mapseqno" Int4, "mapdict" Oid }
    DICT "pg_ts_dict" 3600 dictionaries { "oid" Oid, "dictname" Name, "dictnamespace" Oid, "dictowner" Oid, "dicttemplate" Oid, "dictinitoption" Text }
    PARSER "pg_ts_parser" 3601 parsers { "oid" Oid, "prsname" Name, "prsnamespace" Oid, "prsstart" Regproc, "prstoken" Regproc, "prsend" Regproc, "prsheadline" Regproc, "prslextype" Regproc }
    TEMPLATE "pg_ts_template" 3764 templates { "oid" Oid, "tmplname" Name, "tmplnamespace" Oid, "tmplinit" Regproc, "tmpllexize" Regproc }
} }

/// Returns the configurations and dictionaries of the current database that are not built in.
pub(crate) fn user_objects(source: &dyn CatalogSource) -> Vec<(SearchKind, Descriptor)> {
    let Some(reader) = source.reader() else { return Vec::new() };
    let catalog = &reader.catalog;
    let all = catalog.all().filter_map(|object| Some((object.search_kind()?, object.clone())));
    all.filter(|(_, object)| catalog.database_of(object) == catalog.database).collect()
}

/// Returns each object's OID, its first four columns and, if it has one, its stored definition.
fn list(source: &dyn CatalogSource, kind: SearchKind) -> Vec<(u32, Row, Option<SearchDefinition>)> {
    let builtins = kind
        .builtins()
        .iter()
        .map(|(id, own)| (*id, vec![oid(*id), name(own), oid(PG_CATALOG_OID), oid(OWNER)], None));
    let others = user_objects(source).into_iter().filter(|(other, _)| *other == kind).map(|(_, found)| {
        let row = vec![oid(found.id), name(&found.name), oid(found.schema), oid(found.owner)];
        (found.id, row, found.as_text_search().map(|desc| desc.definition.clone()))
    });
    builtins.chain(others).collect()
}

fn configs(source: &dyn CatalogSource) -> Vec<Row> {
    let all = list(source, SearchKind::Configuration).into_iter();
    all.map(|(_, row, _)| [row, vec![oid(DEFAULT_PARSER)]].concat()).collect()
}

fn maps(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for (id, _, definition) in list(source, SearchKind::Configuration) {
        let mapping = match definition {
            Some(SearchDefinition::Configuration(mapping)) => mapping,
            _ => regconfig::builtin_mapping(id).unwrap_or_default(),
        };
        for ((token, dictionary), position) in
            mapping.chunk_by(|a, b| a.0 == b.0).flat_map(|chain| chain.iter().zip(1..))
        {
            rows.push(vec![oid(id), int4(i32::from(*token)), int4(position), oid(*dictionary)]);
        }
    }
    rows
}

fn dictionaries(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for (id, mut row, definition) in list(source, SearchKind::Dictionary) {
        // Valid options need no escaping.
        let (template, options): (u32, Vec<String>) = match (definition, regconfig::builtin_dictionary(id)) {
            (Some(SearchDefinition::Dictionary { template, options, .. }), _) => {
                (template, options.iter().map(|(key, value)| format!("{key} = '{value}'")).collect())
            }
            (_, Some(Dictionary::Snowball { language, stop_words })) => {
                let mut options = vec![format!("language = '{}'", language.name)];
                options.extend(stop_words.map(|list| format!("stopwords = '{}'", list.name)));
                (SNOWBALL_TEMPLATE, options)
            }
            (_, Some(_)) => (SIMPLE_TEMPLATE, Vec::new()),
            (_, None) => (id, vec!["rules = 'unaccent'".to_owned()]),
        };
        row.extend([oid(template), if options.is_empty() { Datum::Null } else { text(&options.join(", ")) }]);
        rows.push(row);
    }
    rows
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

fn templates(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |id, own: &str, schema| vec![oid(id), name(own), oid(schema), oid(0), oid(0)];
    let mut rows = vec![
        row(SIMPLE_TEMPLATE, "simple", PG_CATALOG_OID),
        row(SNOWBALL_TEMPLATE, "snowball", PG_CATALOG_OID),
    ];
    let extensions = user_objects(source).into_iter().filter(|(_, found)| found.as_extension().is_some());
    rows.extend(extensions.map(|(_, found)| row(found.id, &found.name, found.schema)));
    rows
}
