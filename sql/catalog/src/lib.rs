//! Catalog descriptors, roles and settings, and the encoding of rows and index entries.

pub mod catalog;
pub mod notify;
pub mod role;
pub mod settings;
pub mod storage;

use cairn_sql_expr::{expr, func};
use cairn_sql_parser::{ast, parse};
use cairn_sql_types::{Result, SqlError, SqlState, batch, interrupt, memory, types};
