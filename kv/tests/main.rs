//! The integration tests of `cairn-kv`.

mod changes;
mod column_cache;
mod encoding;
mod mvcc_scripts;
mod overlay_model;
mod prefix_filter;
mod sim;
