//! Values of json and jsonb, looked at alike: json is read from its text, jsonb from its bytes.

use std::borrow::Cow;

use crate::Result;
use crate::types::json::Text;
use crate::types::jsonb::{Jsonb, Node};
use crate::types::{Datum, TypeKind};

/// A value of either type, or a part of one.
#[derive(Clone, Copy)]
pub enum Document<'a> {
    /// json
    Text(Text<'a>),
    /// jsonb
    Node(Node<'a>),
}

impl<'a> Document<'a> {
    /// The value of an argument of one of the types.
    pub fn of(value: &'a Datum) -> Document<'a> {
        match value {
            Datum::Jsonb(value) => Document::Node(value.root()),
            Datum::Text(text) => Document::Text(Text::new(text)),
            other => unreachable!("an argument of json or jsonb is {other:?}"),
        }
    }

    /// Its type's name.
    pub fn kind(self) -> TypeKind {
        match self {
            Document::Text(_) => TypeKind::Json,
            Document::Node(_) => TypeKind::Jsonb,
        }
    }

    /// The value by itself.
    pub fn to_datum(self) -> Datum {
        match self {
            Document::Text(text) => Datum::text(text.as_str()),
            Document::Node(node) => Datum::Jsonb(node.to_jsonb()),
        }
    }

    /// What `->>` gives.
    pub fn to_plain(self) -> Result<Datum> {
        let text = match self {
            Document::Text(text) => text.unquoted()?.map(Cow::into_owned),
            Document::Node(node) => node.to_plain_text(),
        };
        Ok(text.map_or(Datum::Null, Datum::text))
    }

    /// As JSON.
    pub fn to_text(self) -> Cow<'a, str> {
        match self {
            Document::Text(text) => Cow::Borrowed(text.as_str()),
            Document::Node(node) => Cow::Owned(node.to_text()),
        }
    }

    /// As jsonb.
    pub fn to_jsonb(self) -> Result<Jsonb> {
        match self {
            Document::Text(text) => Jsonb::parse(text.as_str()),
            Document::Node(node) => Ok(node.to_jsonb()),
        }
    }

    /// `json_typeof`
    pub fn type_name(self) -> &'static str {
        match self {
            Document::Text(text) => text.type_name(),
            Document::Node(node) => node.type_name(),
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

    /// A member of an object.
    pub fn member(self, key: &str) -> Result<Option<Document<'a>>> {
        Ok(match self {
            Document::Text(text) => text.member(key)?.map(Document::Text),
            Document::Node(node) => node.as_object().and_then(|object| object.get(key)).map(Document::Node),
        })
    }

    /// An element of an array.
    pub fn element(self, at: i64) -> Option<Document<'a>> {
        match self {
            Document::Text(text) => text.element(at).map(Document::Text),
            Document::Node(node) => node.as_array()?.at(at).map(Document::Node),
        }
    }

    /// What a step of a path leads to: a member's key or an element's number.
    pub fn step(self, step: &str) -> Result<Option<Document<'a>>> {
        if self.is_array() {
            return Ok(crate::types::jsonb::index_of(step).and_then(|at| self.element(at)));
        }
        self.member(step)
    }

    /// The members of an object; of json all that are written.
    pub fn members(self) -> Result<Vec<(Cow<'a, str>, Document<'a>)>> {
        match self {
            Document::Text(text) => {
                let members = text
                    .members()
                    .map(|(key, value)| Ok((key.unquoted()?.unwrap_or_default(), Document::Text(value))));
                members.collect()
            }
            Document::Node(node) => {
                let members = node.as_object().into_iter().flat_map(|object| object.iter());
                Ok(members.map(|(key, value)| (Cow::Borrowed(key), Document::Node(value))).collect())
            }
        }
    }

    /// The elements of an array.
    pub fn elements(self) -> Vec<Document<'a>> {
        match self {
            Document::Text(text) => text.elements().map(Document::Text).collect(),
            Document::Node(node) => node.parts().map(Document::Node).collect(),
        }
    }
}
