//! Functions of the PostgreSQL extensions that are built into Cairn, one module for each extension.

pub(crate) mod citext;
pub(crate) mod fuzzystrmatch;
pub(crate) mod hstore;
pub mod pg_trgm;
pub(crate) mod pgcrypto;
pub(crate) mod unaccent;
pub(crate) mod uuid_ossp;
pub(crate) mod vector;
