//! The binder, the optimizer, plans, and the PL/pgSQL compiler.

pub mod bind;
pub mod check;
pub mod optimize;
pub mod plan;
pub mod plpgsql;
