//! `to_tsvector` and `json[b]_to_tsvector` for JSON documents.

use cairn_sql_types::text_search::{MAX_POSITION, TsVectorData};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::{split_config, tsvector_datum};
use crate::EvalContext;
use crate::func::json::JsonView;

const HINT: &str = "Possible values are: \"string\", \"numeric\", \"boolean\", \"key\", and \"all\".";

/// The kinds of JSON values to index.
#[derive(Clone, Copy, Default)]
struct JsonFilter {
    strings: bool,
    numbers: bool,
    booleans: bool,
    keys: bool,
}

impl JsonFilter {
    /// Parses the `filter` argument of `jsonb_to_tsvector`: a keyword or an array of keywords.
    fn parse(filter: JsonView<'_>) -> Result<JsonFilter> {
        let invalid = |message: String| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
        if filter.is_object() {
            return Err(invalid("wrong flag type, only arrays and scalars are allowed".into()));
        }
        let names = if filter.is_array() { filter.elements() } else { vec![filter] };
        let mut parts = JsonFilter::default();
        for name in names {
            if name.type_name() != "string" {
                return Err(invalid("flag array element is not a string".into()).hint(HINT));
            }
            match name.to_unquoted()?.as_str().unwrap_or_default().to_ascii_lowercase().as_str() {
                "all" => parts = JsonFilter { strings: true, numbers: true, booleans: true, keys: true },
                "key" => parts.keys = true,
                "string" => parts.strings = true,
                "numeric" => parts.numbers = true,
                "boolean" => parts.booleans = true,
                other => return Err(invalid(format!("wrong flag in flag array: \"{other}\"")).hint(HINT)),
            }
        }
        Ok(parts)
    }

    /// Calls `visit` with the text of each selected key and value, in document order.
    fn visit(self, document: JsonView<'_>, visit: &mut dyn FnMut(&str)) -> Result<()> {
        if document.is_object() {
            for (key, value) in document.members()? {
                if self.keys {
                    visit(&key);
                }
                self.visit(value, visit)?;
            }
            return Ok(());
        }
        if document.is_array() {
            return document.elements().into_iter().try_for_each(|element| self.visit(element, visit));
        }
        let is_selected = match document.type_name() {
            "string" => self.strings,
            "number" => self.numbers,
            "boolean" => self.booleans,
            _ => false,
        };
        if is_selected {
            visit(document.to_unquoted()?.as_str().unwrap_or_default());
        }
        Ok(())
    }
}

fn build_tsvector(
    context: &EvalContext,
    args: &[Datum],
    choose: impl Fn(&[Datum]) -> Result<JsonFilter>,
) -> Result<Datum> {
    let (config, rest) = split_config(context, args)?;
    let (mut last, mut lexemes) = (0, Vec::new());
    choose(rest)?.visit(JsonView::from_datum(&rest[0]), &mut |text| {
        let before = lexemes.len();
        config.append_lexemes(text, &mut last, &mut lexemes);
        // Leave a gap in the positions, so that a phrase cannot span two values.
        last += u16::from(lexemes.len() > before && last < MAX_POSITION);
    })?;
    tsvector_datum(TsVectorData::of_document(lexemes))
}

/// `to_tsvector`, which indexes only the string values.
pub fn strings_to_tsvector(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    build_tsvector(context, args, |_| Ok(JsonFilter { strings: true, ..JsonFilter::default() }))
}

/// `json_to_tsvector` and `jsonb_to_tsvector`.
pub fn filtered_to_tsvector(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    build_tsvector(context, args, |rest| JsonFilter::parse(JsonView::from_datum(&rest[1])))
}
