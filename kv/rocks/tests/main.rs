//! The tests of the RocksDB engine, most of which compare it with the in-memory engine.

mod engine_contract;
mod mvcc_model;
mod resolve_model;
mod rocks_store;
