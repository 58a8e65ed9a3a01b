//! Checkers of histories.

pub mod append;
pub mod catch;
pub mod group;
pub mod linear;
pub mod monotonic;
pub mod serial;
