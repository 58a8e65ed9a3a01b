//! The SQL layer: parser, binder, optimizer and executor, together with the catalog, types,
//! functions and sessions.
//!
//! A statement passes through these modules:
//!
//! - [`parse`] turns text into an [`ast`].
//! - [`bind`] resolves names and types, and produces a [`plan::logical`] plan.
//! - [`optimize`] turns that into a [`plan::physical`] plan, which is cached.
//! - [`exec`] runs the plan on top of `cairn-txn`.
//!
//! [`session`] holds the state of a connection and is independent of the network. [`inspect`]
//! displays the contents of a store.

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
