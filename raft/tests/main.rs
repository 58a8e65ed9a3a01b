//! The integration tests of `cairn-raft`.

mod cluster;
mod disk_health;
mod log;
mod membership;
mod outages;
mod promises;
mod repair;
mod scripts;
mod shards;
mod store;
mod support;
