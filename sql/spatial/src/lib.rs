//! Shapes in the plane and on the Earth, for the `postgis` extension.
//!
//! The model is that of OGC 06-103r4, "Simple feature access", in two dimensions. This crate knows
//! nothing of SQL, and its interface is not generic, so the algorithms of the `geo` crates are
//! compiled only here. See `docs/design/spatial.md`.

pub mod bounds;
pub mod buffer;
pub mod edit;
pub mod index;
pub mod measure;
pub mod overlay;
pub mod projection;
pub mod relate;
mod segment;
mod shape;
pub mod sphere;
pub mod text;
pub mod validity;
pub mod wkb;
pub mod wkt;

use std::sync::OnceLock;

pub use shape::{Coord, Feature, Kind, MAX_DEPTH, MAX_SRID, Shape};

#[derive(Debug, PartialEq, Eq)]
pub enum Error {
    /// Text or bytes that describe no shape.
    Malformed(&'static str),
    /// An argument for which the operation is not defined.
    Invalid(String),
    /// Names a feature of PostGIS that is not implemented.
    Unsupported(String),
}

pub type Result<T> = std::result::Result<T, Error>;

static CHECKPOINT: OnceLock<fn()> = OnceLock::new();

/// Sets the function that long computations call regularly. It stops them by unwinding.
pub fn set_checkpoint(function: fn()) {
    CHECKPOINT.get_or_init(|| function);
}

fn checkpoint() {
    if let Some(function) = CHECKPOINT.get() {
        function();
    }
}

impl Error {
    pub fn third_dimension() -> Error {
        Error::Unsupported("a geometry with Z or M coordinates".into())
    }
}

fn invalid<T>(message: &str) -> Result<T> {
    Err(Error::Invalid(message.into()))
}

/// Runs a library routine that may panic on invalid shapes. It must reach no checkpoint.
fn guarded<T>(routine: impl FnOnce() -> T) -> Result<T> {
    checkpoint();
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(routine))
        .or_else(|_| invalid("the topology of a geometry is invalid"))
}
