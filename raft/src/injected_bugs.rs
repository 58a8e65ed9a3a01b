//! Switches for deliberate bugs, which tests enable to prove that their checkers find them.
//!
//! The switches exist only with the Cargo feature `injected-bugs`, which tests and `cairn-jepsen`
//! request. Without it the switch structs are empty and each check is the constant `false`, so the
//! shipped binary contains neither the switches nor the faulty code. The feature belongs to the
//! lowest crate that has a switch, so that the server and the tests share one build of the others.

/// Declares a struct of `bool` switches. It has no fields without the `injected-bugs` feature.
#[cfg(feature = "injected-bugs")]
#[macro_export]
macro_rules! bug_switches {
    ($switches:item) => {
        $switches
    };
}

/// Declares a struct of `bool` switches. It has no fields without the `injected-bugs` feature.
#[cfg(not(feature = "injected-bugs"))]
#[macro_export]
macro_rules! bug_switches {
    ($(#[$attribute:meta])* pub struct $name:ident $fields:tt) => {
        $(#[$attribute])* pub struct $name {}
    };
}

/// Returns whether a switch declared by [`bug_switches!`] is on.
#[cfg(feature = "injected-bugs")]
#[macro_export]
macro_rules! injected {
    ($switches:expr, $bug:ident) => {
        $switches.$bug
    };
}

/// Returns whether a switch declared by [`bug_switches!`] is on: never in this build.
#[cfg(not(feature = "injected-bugs"))]
#[macro_export]
macro_rules! injected {
    ($switches:expr, $bug:ident) => {{
        let _ = &$switches;
        false
    }};
}
