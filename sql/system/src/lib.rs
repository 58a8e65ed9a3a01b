//! `pg_catalog`, `information_schema`, `cairn_internal`, and the functions that read the catalog.

pub mod inspect;
pub mod system;

use cairn_sql_catalog::{catalog, role, settings, storage};
use cairn_sql_expr::{expr, func};
use cairn_sql_parser::ast;
use cairn_sql_planner::{bind, plan};
use cairn_sql_types::{Result, SqlError, SqlState, interrupt, types};
