//! The integration tests of `cairn-raft`.

mod cluster;
mod latency;
mod log;
mod membership;
mod outages;
mod repair;
mod scripts;
mod shards;
mod store;
mod support;
