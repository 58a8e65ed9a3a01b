//! Plan transformations, one in each file. The parent module lists the order in which they run.

pub(crate) mod inheritance;
pub(crate) mod init_plan;
pub(crate) mod join_order;
pub(crate) mod late_columns;
pub(crate) mod min_max;
pub(crate) mod prune;
pub(crate) mod pushdown;
pub(crate) mod semijoin;
pub(crate) mod simplify;
pub(crate) mod sorted_grouping;
