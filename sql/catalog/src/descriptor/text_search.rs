//! Descriptors of user-defined text search configurations and dictionaries.
//!
//! The dictionary and the template `unaccent` have no descriptors of their own. They have the OID,
//! name and schema of their extension, so a dependency on them is one on the extension.

use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::regconfig::{
    self, Configuration, Dictionary, Language, SIMPLE_TEMPLATE, SNOWBALL_TEMPLATE, SearchKind, TokenMapping,
};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::cache::CatalogView;
use crate::{Catalog, DescriptorKind, FIRST_USER_OID, ObjectHeader};

/// The descriptor of a text search configuration or dictionary.
#[derive(Clone, Debug)]
pub struct TextSearchDesc {
    pub header: ObjectHeader,
    pub definition: SearchDefinition,
}

#[derive(Clone, Debug, PartialEq)]
pub enum SearchDefinition {
    Configuration(TokenMapping),
    Dictionary {
        template: Oid,
        /// Names and values, as the user gave them.
        options: Vec<(String, String)>,
        /// What the template and the options mean.
        parsed: Dictionary,
    },
}

impl SearchDefinition {
    /// Defines a dictionary. Fails if the template does not accept the options.
    pub fn dictionary(template: Oid, options: Vec<(String, String)>) -> Result<SearchDefinition> {
        let invalid = |message: String| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
        let (noun, known): (_, &[&str]) = match template {
            SIMPLE_TEMPLATE => ("simple dictionary", &["StopWords", "Accept"]),
            SNOWBALL_TEMPLATE => ("Snowball", &["StopWords", "Language"]),
            _ => ("Unaccent", &["Rules"]),
        };
        for (position, (name, _)) in options.iter().enumerate() {
            let Some(shown) = known.iter().find(|other| other.to_lowercase() == *name) else {
                return Err(invalid(format!("unrecognized {noun} parameter: \"{name}\"")));
            };
            if options[..position].iter().any(|(other, _)| other == name) {
                return Err(invalid(format!("multiple {shown} parameters")));
            }
        }
        let get =
            |name: &str| options.iter().find(|option| option.0 == name).map(|option| option.1.to_lowercase());
        let stop_list = |name: String| {
            let language = Language::named(&name)?.filter(|language| language.has_stop_words);
            language.ok_or_else(|| SqlError::unsupported(format!("stop word file \"{name}\"")))
        };
        let stop_words = get("stopwords").map(stop_list).transpose()?;
        let parsed = match template {
            SIMPLE_TEMPLATE => match get("accept").as_deref() {
                None | Some("true" | "on" | "1") => Dictionary::Simple { stop_words, accept: true },
                Some("false" | "off" | "0") => Dictionary::Simple { stop_words, accept: false },
                Some(_) => {
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, "accept requires a Boolean value"));
                }
            },
            SNOWBALL_TEMPLATE => {
                let name = get("language").ok_or_else(|| invalid("missing Language parameter".into()))?;
                let language = Language::named(&name)?.ok_or_else(|| {
                    let message = format!(
                        "no Snowball stemmer available for language \"{name}\" and encoding \"UTF8\""
                    );
                    SqlError::new(SqlState::UNDEFINED_OBJECT, message)
                })?;
                Dictionary::Snowball { language, stop_words }
            }
            _ => match get("rules").as_deref() {
                Some("unaccent") => Dictionary::Unaccent,
                Some(name) => return Err(SqlError::unsupported(format!("unaccent rules file \"{name}\""))),
                None => return Err(invalid("missing Rules parameter".into())),
            },
        };
        Ok(SearchDefinition::Dictionary { template, options, parsed })
    }

    /// Returns the OIDs of the dictionaries or the template that it uses, except built-in ones.
    pub fn references(&self) -> std::collections::BTreeSet<Oid> {
        let all = match self {
            SearchDefinition::Configuration(mapping) => mapping.iter().map(|(_, id)| *id).collect(),
            SearchDefinition::Dictionary { template, .. } => vec![*template],
        };
        all.into_iter().filter(|id| *id >= FIRST_USER_OID).collect()
    }
}

impl ObjectHeader {
    /// Returns which kind of text search object this is, if any.
    pub fn search_kind(&self) -> Option<SearchKind> {
        match self.kind {
            DescriptorKind::TextSearch(kind) => Some(kind),
            DescriptorKind::Extension if self.name == "unaccent" => Some(SearchKind::Dictionary),
            _ => None,
        }
    }
}

impl Catalog {
    /// Finds a built-in or user-defined dictionary.
    pub fn search_dictionary(&self, id: Oid) -> Option<Dictionary> {
        if id < FIRST_USER_OID {
            return regconfig::builtin_dictionary(id);
        }
        let object = self.get(id)?;
        match object.as_text_search().map(|desc| &desc.definition) {
            Some(SearchDefinition::Dictionary { parsed, .. }) => Some(*parsed),
            Some(SearchDefinition::Configuration(_)) => None,
            None => object.search_kind().map(|_| Dictionary::Unaccent),
        }
    }

    /// Finds the mapping of a built-in or user-defined configuration.
    pub fn search_mapping(&self, id: Oid) -> Option<TokenMapping> {
        regconfig::builtin_mapping(id).or_else(|| match &self.get(id)?.as_text_search()?.definition {
            SearchDefinition::Configuration(mapping) => Some(mapping.clone()),
            SearchDefinition::Dictionary { .. } => None,
        })
    }

    /// Finds a configuration and its dictionaries.
    pub fn search_configuration(&self, id: Oid) -> Option<Configuration> {
        let mapping = self.search_mapping(id)?.into_iter();
        mapping.map(|(token, id)| Some((token, self.search_dictionary(id)?))).collect()
    }
}

impl CatalogView {
    /// Finds a configuration or dictionary in `schema`, or along the search path.
    pub fn search_object_oid(&self, kind: SearchKind, schema: Option<&str>, name: &str) -> Option<Oid> {
        kind.find_builtin(schema, name)
            .or_else(|| self.search(schema, |schema| self.catalog.find_search_object(kind, schema, name)))
    }

    /// Returns the name of a user-defined object, qualified unless the search path finds it.
    pub fn search_object_name(&self, kind: SearchKind, id: Oid) -> Option<String> {
        let object = self.catalog.get(id).filter(|object| object.search_kind() == Some(kind))?;
        let name = quote_identifier(&object.name);
        Some(match self.search_object_oid(kind, None, &object.name) == Some(id) {
            true => name,
            false => format!("{}.{name}", quote_identifier(self.catalog.schema_name(object.schema))),
        })
    }
}
