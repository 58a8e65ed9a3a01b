//! Pushdown: runs parts of a plan at the leaseholders of their rows, on all nodes at once.
//!
//! Replicas move and plans are cached, so the executor decides this for each execution. A
//! [`fragment::Fragment`] is a subtree of the plan, and a request gives it some of the spans of its
//! *driving scan*. The leaseholder's node runs it with the ordinary operators, and
//! [`cairn_txn::fragment`] provides the isolation. Privileges were checked for the plan, and row
//! security is part of its filters, so that node needs no session. It reports no SQL errors either:
//! it declines the rows, and the gateway meets the error when it evaluates them itself.
//!
//! - [`colocation`]: which subtrees can run bucket by bucket
//! - [`gather`]: the operator that sends a subtree, and finishes its aggregation or sort
//! - [`rows`]: the filter and the columns of a table scan
//! - [`aggregate`]: the two stages of an aggregation
//! - [`client`], [`server`]: the requests of one execution, and the work of one request
//! - [`running`]: the requests that a node is working on
//! - [`wire`], [`wire_plan`]: which expressions and operators can be sent, and their encoding

mod aggregate;
mod client;
mod colocation;
pub(crate) mod fragment;
pub(crate) mod gather;
pub(crate) mod rows;
pub(crate) mod running;
pub(crate) mod server;
mod wire;
mod wire_plan;
