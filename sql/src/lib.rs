//! The SQL layer: parse, bind, optimize, execute; catalog, types and functions; session semantics.
//!
//! A statement's way: [`parse`] lowers text into [`ast`]; [`bind`] resolves names and types into a
//! [`plan::logical`] plan; [`optimize`] turns that into a [`plan::physical`] plan, which is cached; [`exec`]
//! runs it over `cairn-txn`. [`session`] is what a connection holds; it knows nothing of sockets. [`inspect`]
//! shows what lies in a store.

pub mod bind;
pub mod catalog;
pub mod check;
pub mod copy;
pub mod ddl;
pub mod exec;
pub mod inspect;
pub mod notify;
pub mod optimize;
pub mod plan;
mod plpgsql;
pub mod role;
pub mod session;
pub mod settings;
pub mod statistics;
pub mod storage;
pub mod system;

pub use cairn_sql_expr::{expr, func};
pub use cairn_sql_parser::{ast, parse};
pub use cairn_sql_types::{batch, error, interrupt, memory, types};
pub use error::{Result, SqlError, SqlState};
