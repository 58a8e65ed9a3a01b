//! Functions and operators for `json` and `jsonb` (PostgreSQL manual, "JSON Functions and
//! Operators").

mod access;
mod aggregate;
mod build;
mod casts;
pub mod constructor;
mod conversion;
mod datetime;
mod document;
mod modify;
mod path;
mod query;
mod record;
mod set_returning;
pub mod sql_query;
pub mod sql_table;

use super::{Body, Builtin};

pub use access::JSONB_SUBSCRIPT;
pub use aggregate::JsonAgg;
pub(super) use build::write_json;
pub(super) use casts::CASTS;
pub(super) use document::JsonView;
pub use modify::ASSIGN_JSONB_PATH;
pub use record::{JSON_FIELD, JSON_FIELD_OR, JSON_RECORD_FUNCTIONS};
pub(super) use set_returning::SETS;

pub(super) static LISTS: &[&[Builtin]] = &[
    build::FUNCTIONS,
    &access::JSON_ACCESSORS,
    &access::JSONB_ACCESSORS,
    access::OPERATORS,
    modify::FUNCTIONS,
    query::FUNCTIONS,
    record::FUNCTIONS,
];
