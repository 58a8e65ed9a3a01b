//! Fault testing of real processes. Each node runs in its own process and uses the operating
//! system's sockets, files and clocks.
//!
//! A node's process runs the production node with wrappers around its environment ([`injector`]),
//! which are controlled by commands ([`control`]). They can hang a disk, skew a clock or cut a link
//! without root privileges or network namespaces. Other faults are injected with signals
//! ([`cluster`]).
//!
//! The [`nemesis`] injects one [`fault`] at a time. Meanwhile, clients run the workloads over
//! sockets ([`clients`], [`connection`]), a [`probe`] writes through every node at a fixed rate
//! regardless of the responses, and [`ranges`] splits ranges and transfers leases. At the end,
//! [`run`] heals all faults and checks the histories. The [`timeline`] logs when each event
//! happened. A [`drill`] follows an operator's runbook instead of injecting random faults.

pub mod clients;
pub mod cluster;
pub mod connection;
pub mod control;
pub mod drill;
pub mod fault;
pub mod injector;
pub mod nemesis;
pub mod probe;
pub mod ranges;
pub mod run;
pub mod timeline;
pub mod upgrade;
