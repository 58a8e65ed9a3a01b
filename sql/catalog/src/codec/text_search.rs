//! The on-disk encoding of text search configurations and dictionaries.

use cairn_sql_types::{Result, SqlError};

use crate::descriptor::text_search::SearchDefinition;
use crate::proto::StoredTextSearch;

impl From<&SearchDefinition> for StoredTextSearch {
    fn from(definition: &SearchDefinition) -> StoredTextSearch {
        match definition {
            SearchDefinition::Configuration(mapping) => {
                let (token_types, dictionaries) =
                    mapping.iter().map(|(token, id)| (u32::from(*token), *id)).unzip();
                StoredTextSearch { token_types, dictionaries, ..Default::default() }
            }
            SearchDefinition::Dictionary { template, options, .. } => {
                let (option_names, option_values) = options.iter().cloned().unzip();
                StoredTextSearch {
                    template: Some(*template),
                    option_names,
                    option_values,
                    ..Default::default()
                }
            }
        }
    }
}

impl TryFrom<StoredTextSearch> for SearchDefinition {
    type Error = SqlError;

    fn try_from(stored: StoredTextSearch) -> Result<SearchDefinition> {
        if let Some(template) = stored.template {
            let options = stored.option_names.into_iter().zip(stored.option_values);
            return SearchDefinition::dictionary(template, options.collect());
        }
        let tokens = stored.token_types.into_iter().map(|token| token as u8);
        Ok(SearchDefinition::Configuration(tokens.zip(stored.dictionaries).collect()))
    }
}
