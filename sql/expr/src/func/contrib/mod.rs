//! Functions of the PostgreSQL extensions that are built into Cairn, one module for each extension.

pub(crate) mod citext;
pub(crate) mod cube;
pub(crate) mod earthdistance;
pub(crate) mod fuzzystrmatch;
pub(crate) mod hstore;
pub(crate) mod intarray;
pub(crate) mod ltree;
pub(crate) mod pg_cron;
pub mod pg_trgm;
pub(crate) mod pgcrypto;
pub mod postgis;
pub(crate) mod unaccent;
pub(crate) mod uuid_ossp;
pub(crate) mod vector;

use cairn_sql_types::{SqlError, SqlState};

/// Builds a list of strict, immutable functions that exist only while an extension is installed.
/// Calls of methods of [`Builtin`](super::Builtin) may follow each body.
macro_rules! extension_functions {
    ($extension:literal: $(
        $name:literal ($($arg:ident)*) -> $result:ident $body:expr $(, $method:ident($($value:expr),*))*;
    )*) => {
        &[$(
            Builtin::new($name, &[$($arg),*], $result, $crate::func::Body::Plain($body))
                .of_extension($extension)$(.$method($($value),*))*,
        )*]
    };
}

use extension_functions;

fn null_element_error() -> SqlError {
    SqlError::new(SqlState::NULL_NOT_ALLOWED, "array must not contain nulls")
}
