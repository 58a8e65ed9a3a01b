//! The descriptors of each kind of object, and their parts. `object` holds what they share.

pub mod aggregate;
pub mod cast;
pub mod collation;
pub(crate) mod constraint;
pub mod event_trigger;
pub mod extension;
pub mod function_ref;
pub(crate) mod index;
pub mod inheritance;
pub mod namespace;
pub(crate) mod object;
pub mod operator;
pub mod policy;
pub mod publication;
pub mod routine;
pub mod row_expression;
pub mod row_ttl;
pub(crate) mod rule;
pub mod sequence;
pub mod statistics;
pub mod storage_option;
pub mod subscription;
pub mod text_search;
pub mod trigger;
pub mod user_type;
pub mod view;
