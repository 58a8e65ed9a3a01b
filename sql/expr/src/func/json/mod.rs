//! Functions and operators of json and jsonb (PostgreSQL's documentation, 9.16).

mod access;
mod aggregate;
mod change;
mod document;
mod make;
mod moment;
mod path;
mod query;
mod record;
mod scalar;
mod sets;

use super::{Body, Builtin};

pub use access::SUBSCRIPT;
pub use aggregate::JsonAgg;
pub use change::ASSIGN;
pub(super) use document::Document;
pub(super) use make::names as field_names;
pub use record::{FIELD_OF, FIELD_OR, OBJECTS};
pub(super) use scalar::CASTS;
pub(super) use sets::SETS;

pub(super) static LISTS: &[&[Builtin]] = &[
    make::FUNCTIONS,
    &access::OF_JSON,
    &access::OF_JSONB,
    access::OPERATORS,
    change::FUNCTIONS,
    query::FUNCTIONS,
    record::FUNCTIONS,
];
