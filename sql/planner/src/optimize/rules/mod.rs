//! Plan transformations, one in each file. `docs/design/optimizer.md` lists when each applies.

pub(crate) mod ctid_equality;
pub(crate) mod decorrelation;
pub(crate) mod implied_conditions;
pub(crate) mod incremental_sort;
pub(crate) mod inheritance;
pub(crate) mod init_plan;
pub(crate) mod join_removal;
pub(crate) mod late_columns;
pub(crate) mod late_projection;
pub(crate) mod min_max;
pub(crate) mod nearest_neighbors;
pub(crate) mod one_time_conditions;
pub(crate) mod or_factoring;
pub(crate) mod outer_join_reduction;
pub(crate) mod parameterized_join;
pub(crate) mod prune;
pub(crate) mod pushdown;
pub(crate) mod semijoin;
pub(crate) mod simplify;
pub(crate) mod sorted_grouping;
