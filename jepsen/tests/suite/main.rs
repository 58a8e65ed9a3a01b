//! The simulator's tests in one program: each takes as long to link as all of them.

mod crews;
mod departures;
mod determinism;
mod dropped_statement;
mod planted;
mod same_answers;
mod sizes;
