//! Text search configurations and dictionaries: the built-in ones, and the lookups behind
//! `regconfig` and `regdictionary`. User-defined ones come from [`crate::ObjectNames`].

use std::sync::{Arc, LazyLock};

use crate::{Oid, Result, SqlError, SqlState, TextContext};

/// The two kinds of text search objects that users can define. Each has its own namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchKind {
    Configuration,
    Dictionary,
}

/// A language with a Snowball stemmer. Its configuration has its name, and its dictionary has the
/// suffix `_stem`.
#[derive(Debug, PartialEq, Eq)]
pub struct Language {
    pub name: &'static str,
    /// OID of the dictionary. The configuration has the next one.
    dictionary: Oid,
    /// Whether PostgreSQL has a stop word file of this name.
    pub has_stop_words: bool,
}

/// A dictionary's template and options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dictionary {
    /// Converts to lower case. Unless `accept`, it recognizes only the stop words.
    Simple { stop_words: Option<&'static Language>, accept: bool },
    /// Converts to lower case and stems.
    Snowball { language: &'static Language, stop_words: Option<&'static Language> },
    /// Removes diacritics and passes the result to the next dictionary.
    Unaccent,
}

/// Pairs of a token type (see `ts_token_type`) and a dictionary OID. The dictionaries of a token
/// type are consulted in order.
pub type TokenMapping = Vec<(u8, Oid)>;

/// A [`TokenMapping`] whose dictionaries have been looked up.
pub type Configuration = Arc<[(u8, Dictionary)]>;

const SIMPLE_CONFIGURATION: Oid = 3748;
const SIMPLE_DICTIONARY: Oid = 3765;
const ENGLISH_DICTIONARY: Oid = 13_163;

/// OID of the only parser.
pub const DEFAULT_PARSER: Oid = 3722;
pub const SIMPLE_TEMPLATE: Oid = 3727;
pub const SNOWBALL_TEMPLATE: Oid = 13_150;

static LANGUAGES: [Language; 17] = [
    Language { name: "arabic", dictionary: 13_151, has_stop_words: false },
    Language { name: "danish", dictionary: 13_159, has_stop_words: true },
    Language { name: "dutch", dictionary: 13_161, has_stop_words: true },
    Language { name: "english", dictionary: ENGLISH_DICTIONARY, has_stop_words: true },
    Language { name: "finnish", dictionary: 13_165, has_stop_words: true },
    Language { name: "french", dictionary: 13_167, has_stop_words: true },
    Language { name: "german", dictionary: 13_169, has_stop_words: true },
    Language { name: "greek", dictionary: 13_171, has_stop_words: false },
    Language { name: "hungarian", dictionary: 13_175, has_stop_words: true },
    Language { name: "italian", dictionary: 13_181, has_stop_words: true },
    Language { name: "norwegian", dictionary: 13_187, has_stop_words: true },
    Language { name: "portuguese", dictionary: 13_189, has_stop_words: true },
    Language { name: "romanian", dictionary: 13_191, has_stop_words: false },
    Language { name: "russian", dictionary: 13_193, has_stop_words: true },
    Language { name: "spanish", dictionary: 13_197, has_stop_words: true },
    Language { name: "swedish", dictionary: 13_199, has_stop_words: true },
    Language { name: "turkish", dictionary: 13_203, has_stop_words: true },
];

/// PostgreSQL's other languages. Tamil has a stemmer, but the parser splits its words at combining
/// marks.
const UNSUPPORTED_LANGUAGES: &str =
    "armenian basque catalan estonian hindi indonesian irish lithuanian nepali serbian tamil yiddish";

impl SearchKind {
    /// Returns the name of the kind as used in messages.
    pub fn noun(self) -> &'static str {
        match self {
            SearchKind::Configuration => "text search configuration",
            SearchKind::Dictionary => "text search dictionary",
        }
    }

    /// Returns the OID of `pg_ts_config` or `pg_ts_dict`.
    pub fn catalog_oid(self) -> Oid {
        match self {
            SearchKind::Configuration => 3602,
            SearchKind::Dictionary => 3600,
        }
    }

    /// Returns the OID and name of each built-in object.
    pub fn builtins(self) -> &'static [(Oid, String)] {
        static ALL: LazyLock<[Vec<(Oid, String)>; 2]> = LazyLock::new(|| {
            [(SIMPLE_CONFIGURATION, 1, ""), (SIMPLE_DICTIONARY, 0, "_stem")].map(
                |(simple, offset, suffix)| {
                    let others =
                        LANGUAGES.iter().map(|l| (l.dictionary + offset, format!("{}{suffix}", l.name)));
                    [(simple, "simple".to_owned())].into_iter().chain(others).collect()
                },
            )
        });
        &ALL[self as usize]
    }

    /// Finds a built-in object. It hides user-defined objects of the same name.
    pub fn find_builtin(self, schema: Option<&str>, name: &str) -> Option<Oid> {
        let (oid, _) = self.builtins().iter().find(|(_, other)| other == name)?;
        schema.is_none_or(|schema| schema == "pg_catalog").then_some(*oid)
    }

    /// Returns the error for a name that was not found: 0A000 if PostgreSQL has it, else 42704.
    pub fn undefined(self, schema: Option<&str>, name: &str) -> SqlError {
        let noun = self.noun();
        if schema.is_none_or(|schema| schema == "pg_catalog")
            && let Err(error) = Language::named(name.strip_suffix("_stem").unwrap_or(name))
        {
            return error;
        }
        let prefix = schema.map_or(String::new(), |schema| format!("{schema}."));
        SqlError::new(SqlState::UNDEFINED_OBJECT, format!("{noun} \"{prefix}{name}\" does not exist"))
    }

    pub(crate) fn oid(self, schema: Option<&str>, name: &str, context: &TextContext) -> Result<Oid> {
        self.find_builtin(schema, name)
            .or_else(|| context.names.as_ref()?.search_object_oid(self, schema, name))
            .ok_or_else(|| self.undefined(schema, name))
    }

    /// Returns an object's name, or `None` if it is to be written as an OID.
    pub(crate) fn name(self, oid: Oid, context: &TextContext) -> Option<String> {
        match self.builtins().iter().find(|(other, _)| *other == oid) {
            Some((_, name)) => Some(name.clone()),
            None if context.is_stored => None,
            None => context.names.as_ref()?.search_object_name(self, oid),
        }
    }
}

impl Language {
    /// Finds a language. Fails with 0A000 if only PostgreSQL has it.
    pub fn named(name: &str) -> Result<Option<&'static Language>> {
        if UNSUPPORTED_LANGUAGES.split(' ').any(|other| other == name) {
            return Err(SqlError::unsupported(format!("text search language \"{name}\"")));
        }
        Ok(LANGUAGES.iter().find(|language| language.name == name))
    }
}

/// Returns the built-in dictionary with this OID.
pub fn builtin_dictionary(oid: Oid) -> Option<Dictionary> {
    if oid == SIMPLE_DICTIONARY {
        return Some(Dictionary::Simple { stop_words: None, accept: true });
    }
    let language = LANGUAGES.iter().find(|language| language.dictionary == oid)?;
    Some(Dictionary::Snowball { language, stop_words: language.has_stop_words.then_some(language) })
}

/// Returns the mapping of the built-in configuration with this OID.
pub fn builtin_mapping(oid: Oid) -> Option<TokenMapping> {
    let (ascii_words, other_words) = match LANGUAGES.iter().find(|language| language.dictionary + 1 == oid) {
        Some(language) if language.name == "russian" => (ENGLISH_DICTIONARY, language.dictionary),
        Some(language) => (language.dictionary, language.dictionary),
        None if oid == SIMPLE_CONFIGURATION => (SIMPLE_DICTIONARY, SIMPLE_DICTIONARY),
        None => return None,
    };
    let entry = |token| match token {
        1 | 11 | 16 => (token, ascii_words),
        2 | 10 | 17 => (token, other_words),
        _ => (token, SIMPLE_DICTIONARY),
    };
    // Blanks, tags, protocols and entities are not indexed.
    Some((1..=11).chain(15..=22).map(entry).collect())
}

/// Looks up a built-in or user-defined dictionary.
pub fn dictionary(oid: Oid, context: &TextContext) -> Result<Dictionary> {
    let found = builtin_dictionary(oid).or_else(|| context.names.as_ref()?.search_dictionary(oid));
    found.ok_or_else(|| lookup_failed(SearchKind::Dictionary, oid, context))
}

/// Looks up a built-in or user-defined configuration.
pub fn configuration(oid: Oid, context: &TextContext) -> Result<Configuration> {
    static BUILTINS: LazyLock<Vec<(Oid, Configuration)>> = LazyLock::new(|| {
        let resolve = |oid: Oid| {
            let mapping = builtin_mapping(oid).into_iter().flatten();
            mapping.filter_map(|(token, id)| Some((token, builtin_dictionary(id)?))).collect()
        };
        SearchKind::Configuration.builtins().iter().map(|(oid, _)| (*oid, resolve(*oid))).collect()
    });
    let found = match BUILTINS.iter().find(|(id, _)| *id == oid) {
        Some((_, found)) => Some(found.clone()),
        None => context.names.as_ref().and_then(|names| names.search_configuration(oid)),
    };
    found.ok_or_else(|| lookup_failed(SearchKind::Configuration, oid, context))
}

fn lookup_failed(kind: SearchKind, oid: Oid, context: &TextContext) -> SqlError {
    let noun = kind.noun();
    match context.names {
        Some(_) => SqlError::new(SqlState::INTERNAL, format!("cache lookup failed for {noun} {oid}")),
        None => SqlError::unsupported(format!("looking up a user-defined {noun} in an index expression"))
            .hint("Name the configuration with a constant, or index a generated column."),
    }
}
