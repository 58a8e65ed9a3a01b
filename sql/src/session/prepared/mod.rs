//! From statement text to an executable plan: compilation, the plan cache, prepared statements and
//! portals.

pub(crate) mod compile;
pub(crate) mod describe;
pub(crate) mod footprint;
pub(crate) mod inferred_types;
pub(crate) mod plan_cache;
pub(crate) mod plan_choice;
pub(crate) mod portal;
pub(crate) mod revalidate;
pub(crate) mod statements;
