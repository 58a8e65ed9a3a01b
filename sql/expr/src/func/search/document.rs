//! Documents of search from those of JSON.

use super::{configured, shown};
use crate::expr::EvalContext;
use crate::func::json::Document;
use crate::types::Datum;
use crate::types::search::{LAST_PLACE, Vector};
use crate::{Result, SqlError, SqlState};

const HINT: &str = "Possible values are: \"string\", \"numeric\", \"boolean\", \"key\", and \"all\".";

/// Which parts of a document have words.
#[derive(Clone, Copy, Default)]
struct Parts {
    strings: bool,
    numbers: bool,
    booleans: bool,
    keys: bool,
}

impl Parts {
    /// As `jsonb_to_tsvector` is told: a name, or an array of such.
    fn read(given: Document<'_>) -> Result<Parts> {
        let refused = |message: String| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
        if given.is_object() {
            return Err(refused("wrong flag type, only arrays and scalars are allowed".into()));
        }
        let names = if given.is_array() { given.elements() } else { vec![given] };
        let mut parts = Parts::default();
        for name in names {
            if name.type_name() != "string" {
                return Err(refused("flag array element is not a string".into()).hint(HINT));
            }
            match name.to_plain()?.as_str().unwrap_or_default().to_ascii_lowercase().as_str() {
                "all" => parts = Parts { strings: true, numbers: true, booleans: true, keys: true },
                "key" => parts.keys = true,
                "string" => parts.strings = true,
                "numeric" => parts.numbers = true,
                "boolean" => parts.booleans = true,
                other => return Err(refused(format!("wrong flag in flag array: \"{other}\"")).hint(HINT)),
            }
        }
        Ok(parts)
    }

    /// Visits the texts of a document, in order.
    fn visit(self, document: Document<'_>, visit: &mut dyn FnMut(&str)) -> Result<()> {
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
        let is_meant = match document.type_name() {
            "string" => self.strings,
            "number" => self.numbers,
            "boolean" => self.booleans,
            _ => false,
        };
        if is_meant {
            visit(document.to_plain()?.as_str().unwrap_or_default());
        }
        Ok(())
    }
}

fn vector(
    context: &EvalContext,
    args: &[Datum],
    choose: impl Fn(&[Datum]) -> Result<Parts>,
) -> Result<Datum> {
    let (language, rest) = configured(context, args)?;
    let (mut last, mut lexemes) = (0, Vec::new());
    choose(rest)?.visit(Document::of(&rest[0]), &mut |text| {
        let before = lexemes.len();
        language.add(text, &mut last, &mut lexemes);
        // No phrase reaches from one text into the next.
        last += u16::from(lexemes.len() > before && last < LAST_PLACE);
    })?;
    shown(Vector::new(lexemes))
}

/// `to_tsvector` of the strings.
pub fn strings(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    vector(context, args, |_| Ok(Parts { strings: true, ..Parts::default() }))
}

/// `jsonb_to_tsvector`
pub fn parts(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    vector(context, args, |rest| Parts::read(Document::of(&rest[1])))
}
