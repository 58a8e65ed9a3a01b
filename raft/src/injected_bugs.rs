//! Switches for deliberate bugs, which tests enable to prove that their checkers find them.
//!
//! A switch is a field of a configuration struct, which no option of the server sets. It has an
//! effect only if [`HAS_INJECTED_BUGS`] is true. Otherwise each check is the constant `false`, so
//! the shipped binary does not contain the faulty code.
//!
//! A check that states a condition is also a [`cairn_kv::safeguard!`] with the name of its switch.

/// Whether this build contains the injected bugs and the fault points.
pub const HAS_INJECTED_BUGS: bool = cairn_kv::probe::IS_ENABLED;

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
        $crate::HAS_INJECTED_BUGS && {
            let condition: bool = $condition;
            (!cairn_kv::safeguard!($bug, condition) || $switches.$bug) && condition
        }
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
