//! The SQL layer: parse, bind, optimize, execute; catalog, types and functions; session semantics.
//!
//! A statement's way: [`parse`] lowers text into [`ast`]; [`bind`] resolves names and types into a
//! [`plan::logical`] plan; [`optimize`] turns that into a [`plan::physical`] plan, which is cached; [`exec`]
//! runs it over `cairn-txn`. [`session`] is what a connection holds; it knows nothing of sockets. [`inspect`]
//! shows what lies in a store.

pub mod session;

use cairn_sql_catalog::notify;
pub use cairn_sql_catalog::{catalog, role, settings, storage};
pub use cairn_sql_ddl::ddl;
pub use cairn_sql_exec::{copy, exec, statistics};
pub use cairn_sql_expr::{expr, func};
pub use cairn_sql_parser::{ast, parse};
use cairn_sql_planner::plpgsql;
pub use cairn_sql_planner::{bind, check, optimize, plan};
pub use cairn_sql_system::{inspect, system};
use cairn_sql_types::error;
pub use cairn_sql_types::{batch, interrupt, memory, types};
pub use error::{Result, SqlError, SqlState};
