//! Switches for deliberate bugs, which tests enable to prove that their checkers find them.
//!
//! A switch is a field of a configuration struct, which no option of the server sets. It has an
//! effect only if [`HAS_INJECTED_BUGS`] is true. Otherwise each check is the constant `false`, so
//! the shipped binary does not contain the faulty code.
//!
//! A check that states a condition is also counted (`bug_counts`), whether its switch is on or off.
//! A run without bugs thus shows which of them would have changed it.

/// Whether this build contains the injected bugs and the fault points.
///
/// It follows the profile, so that a development server and the tests share all libraries. The
/// Cargo feature is for optimized builds of the simulator.
pub const HAS_INJECTED_BUGS: bool = cfg!(any(debug_assertions, feature = "injected-bugs"));

/// Returns whether a switch is on.
///
/// A third argument is the condition under which the bug makes a difference. The result is then
/// true only if that holds too, and the check is counted.
#[macro_export]
macro_rules! injected {
    ($switches:expr, $bug:ident) => {
        $crate::HAS_INJECTED_BUGS && $switches.$bug
    };
    ($switches:expr, $bug:ident, $condition:expr) => {
        $crate::HAS_INJECTED_BUGS
            && $crate::bug_counts::record(stringify!($bug), $condition)
            && $switches.$bug
    };
}

/// Returns the condition of a safeguard, or false if the bug that omits it is on. The check is
/// counted.
#[macro_export]
macro_rules! unless_injected {
    ($switches:expr, $bug:ident, $condition:expr) => {{
        let condition = $condition;
        !$crate::injected!($switches, $bug, condition) && condition
    }};
}
