//! Binds the definitions in DDL statements and builds the descriptors that `cairn-sql-ddl` stores.

pub(crate) mod alter_column_type;
pub(crate) mod attribute;
pub(crate) mod constraint;
pub(crate) mod create_aggregate;
pub(crate) mod create_operator;
pub(crate) mod create_routine;
pub(crate) mod index;
pub(crate) mod inherit;
pub(crate) mod like;
pub(crate) mod partition;
pub(crate) mod row_expression;
pub(crate) mod sql_body;
