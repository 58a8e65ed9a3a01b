//! Schema changes.

pub mod ddl;

use cairn_sql_catalog::{catalog, notify, role, settings, storage};
use cairn_sql_exec::exec;
use cairn_sql_expr::{expr, func};
use cairn_sql_parser::ast;
use cairn_sql_planner::{bind, check, plan};
use cairn_sql_system::system;
use cairn_sql_types::{Result, SqlError, SqlState, batch, interrupt, types};
