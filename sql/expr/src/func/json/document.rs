//! A common read-only view of `json` and `jsonb` values, so that a function is written once for
//! both. `json` is scanned as text, and `jsonb` is navigated in its binary form.

use std::borrow::Cow;

use cairn_sql_types::json::RawJson;
use cairn_sql_types::jsonb::{Jsonb, JsonbRef};
use cairn_sql_types::{Datum, Result, TypeKind};

/// A borrowed `json` or `jsonb` value, or a value nested in one.
#[derive(Clone, Copy)]
pub enum JsonView<'a> {
    Json(RawJson<'a>),
    Jsonb(JsonbRef<'a>),
}

impl<'a> JsonView<'a> {
    /// Wraps a `json` or `jsonb` argument.
    pub fn from_datum(value: &'a Datum) -> JsonView<'a> {
        match value {
            Datum::Jsonb(value) => JsonView::Jsonb(value.root()),
            Datum::Text(text) => JsonView::Json(RawJson::new(text)),
            other => unreachable!("expected a json or jsonb argument, found {other:?}"),
        }
    }

    /// Returns the SQL type.
    pub fn kind(self) -> TypeKind {
        match self {
            JsonView::Json(_) => TypeKind::Json,
            JsonView::Jsonb(_) => TypeKind::Jsonb,
        }
    }

    /// Copies the value into a datum of the same SQL type.
    pub fn to_datum(self) -> Datum {
        match self {
            JsonView::Json(text) => Datum::text(text.as_str()),
            JsonView::Jsonb(node) => Datum::Jsonb(node.to_jsonb()),
        }
    }

    /// Returns the value as `->>` does: strings are unquoted, and a JSON null becomes SQL NULL.
    pub fn to_unquoted(self) -> Result<Datum> {
        let text = match self {
            JsonView::Json(text) => text.unquoted()?.map(Cow::into_owned),
            JsonView::Jsonb(node) => node.to_plain_text(),
        };
        Ok(text.map_or(Datum::Null, Datum::text))
    }

    /// Returns the value as JSON text.
    pub fn to_text(self) -> Cow<'a, str> {
        match self {
            JsonView::Json(text) => Cow::Borrowed(text.as_str()),
            JsonView::Jsonb(node) => Cow::Owned(node.to_text()),
        }
    }

    pub fn to_jsonb(self) -> Result<Jsonb> {
        match self {
            JsonView::Json(text) => Jsonb::parse(text.as_str()),
            JsonView::Jsonb(node) => Ok(node.to_jsonb()),
        }
    }

    /// Returns the JSON type name, as `json_typeof` does.
    pub fn type_name(self) -> &'static str {
        match self {
            JsonView::Json(text) => text.type_name(),
            JsonView::Jsonb(node) => node.type_name(),
        }
    }

    pub fn is_array(self) -> bool {
        self.type_name() == "array"
    }

    pub fn is_object(self) -> bool {
        self.type_name() == "object"
    }

    pub fn is_null(self) -> bool {
        self.type_name() == "null"
    }

    /// Returns the member `key`, or `None` if it is missing or this is not an object.
    pub fn member(self, key: &str) -> Result<Option<JsonView<'a>>> {
        Ok(match self {
            JsonView::Json(text) => text.member(key)?.map(JsonView::Json),
            JsonView::Jsonb(node) => node.as_object().and_then(|object| object.get(key)).map(JsonView::Jsonb),
        })
    }

    /// Returns the element at index `at`, or `None` if it is out of range or this is not an array.
    pub fn element(self, at: i64) -> Option<JsonView<'a>> {
        match self {
            JsonView::Json(text) => text.element(at).map(JsonView::Json),
            JsonView::Jsonb(node) => node.as_array()?.at(at).map(JsonView::Jsonb),
        }
    }

    /// Follows one path step: an index for an array, and a key otherwise.
    pub fn step(self, step: &str) -> Result<Option<JsonView<'a>>> {
        if self.is_array() {
            return Ok(cairn_sql_types::jsonb::parse_path_index(step).and_then(|at| self.element(at)));
        }
        self.member(step)
    }

    /// Returns the members of an object. For `json`, this includes duplicate keys.
    pub fn members(self) -> Result<Vec<(Cow<'a, str>, JsonView<'a>)>> {
        match self {
            JsonView::Json(text) => {
                let members = text
                    .members()
                    .map(|(key, value)| Ok((key.unquoted()?.unwrap_or_default(), JsonView::Json(value))));
                members.collect()
            }
            JsonView::Jsonb(node) => {
                let members = node.as_object().into_iter().flat_map(|object| object.iter());
                Ok(members.map(|(key, value)| (Cow::Borrowed(key), JsonView::Jsonb(value))).collect())
            }
        }
    }

    pub fn elements(self) -> Vec<JsonView<'a>> {
        match self {
            JsonView::Json(text) => text.elements().map(JsonView::Json).collect(),
            JsonView::Jsonb(node) => node.children().map(JsonView::Jsonb).collect(),
        }
    }
}
