//! Switches for deliberate bugs, which tests enable to prove that their checkers find them.
//!
//! The switches exist only with the Cargo feature `injected-bugs`, which tests and `cairn-jepsen`
//! request. Without it the switch structs are empty and each check is the constant `false`, so the
//! shipped binary contains neither the switches nor the faulty code. The feature belongs to the
//! lowest crate that has a switch, so that the server and the tests share one build of the others.
//!
//! A check that states a condition is also counted (`bug_counts`), whether its switch is on or off.
//! A run without bugs thus shows which of them would have changed it.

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
///
/// A third argument is the condition under which the bug makes a difference. The result is then
/// true only if that holds too, and the check is counted.
#[cfg(feature = "injected-bugs")]
#[macro_export]
macro_rules! injected {
    ($switches:expr, $bug:ident) => {
        $switches.$bug
    };
    ($switches:expr, $bug:ident, $condition:expr) => {
        $crate::bug_counts::record(stringify!($bug), $condition) && $switches.$bug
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
    ($switches:expr, $bug:ident, $condition:expr) => {{
        let _ = &$switches;
        if false { $condition } else { false }
    }};
}

/// Returns the condition of a safeguard, or false if the bug that omits it is on. The check is
/// counted.
#[cfg(feature = "injected-bugs")]
#[macro_export]
macro_rules! unless_injected {
    ($switches:expr, $bug:ident, $condition:expr) => {
        $crate::bug_counts::record(stringify!($bug), $condition) && !$switches.$bug
    };
}

/// Returns the condition of a safeguard. No bug omits it in this build.
#[cfg(not(feature = "injected-bugs"))]
#[macro_export]
macro_rules! unless_injected {
    ($switches:expr, $bug:ident, $condition:expr) => {{
        let _ = &$switches;
        $condition
    }};
}
