//! The views of `information_schema` (PostgreSQL manual, "The Information Schema").

pub(crate) mod attributes;
pub(crate) mod catalog_name;
pub(crate) mod characters;
pub(crate) mod check_constraints;
pub(crate) mod columns;
pub(crate) mod constraint_column_usage;
pub(crate) mod constraints;
pub(crate) mod data_type;
pub(crate) mod domains;
pub(crate) mod elements;
pub(crate) mod enabled_roles;
pub(crate) mod key_column_usage;
pub(crate) mod parameters;
pub(crate) mod privileges;
pub(crate) mod referential_constraints;
pub(crate) mod routines;
pub(crate) mod schemata;
pub(crate) mod sequences;
pub(crate) mod standard_domains;
pub(crate) mod table_constraints;
pub(crate) mod tables;
pub(crate) mod triggers;
pub(crate) mod usage;
pub(crate) mod views;
