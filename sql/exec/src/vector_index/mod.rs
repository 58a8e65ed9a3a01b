//! The approximate nearest neighbor index behind `USING hnsw` and `USING ivfflat`.
//!
//! Statements add *pending entries*, and [`maintenance`] merges them into immutable *segments*. A
//! segment clusters its rows with k-means, and has a *posting* with a RaBitQ code for each. A
//! search uses both only to choose candidates: it reads their rows at its snapshot and ranks them
//! by their true distance. Stale or repeated entries are therefore harmless, as long as every row
//! has at least one (invariant `vector-index-coverage`). See `docs/design/vector-index.md`.

mod build;
mod candidates;
pub(crate) mod cursor;
mod kmeans;
pub mod maintenance;
mod partition;
mod quantize;
mod reader;
pub(crate) mod scan;
mod segment;
mod space;
pub mod worker;

pub use build::SegmentBuilder;
pub(crate) use segment::SegmentCache;
