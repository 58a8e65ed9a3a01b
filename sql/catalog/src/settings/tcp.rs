//! The settings that configure a session's socket.

use std::time::Duration;

use super::Settings;

/// The values of `tcp_keepalives_*` and `tcp_user_timeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpOptions {
    /// Idle time before the first probe.
    pub idle: Duration,
    /// Time between probes.
    pub interval: Duration,
    /// Number of unanswered probes after which the connection is closed.
    pub count: u32,
    /// How long sent data may stay unacknowledged; 0 leaves that to the operating system.
    pub user_timeout_millis: u32,
}

impl TcpOptions {
    /// The defaults of the settings, which also apply before authentication.
    pub const DEFAULT: TcpOptions = TcpOptions {
        idle: Duration::from_secs(30),
        interval: Duration::from_secs(30),
        count: 3,
        user_timeout_millis: 0,
    };
}

impl Settings {
    /// Returns the options for the session's socket.
    pub fn tcp_options(&self) -> TcpOptions {
        TcpOptions {
            idle: Duration::from_secs(self.number("tcp_keepalives_idle") as u64),
            interval: Duration::from_secs(self.number("tcp_keepalives_interval") as u64),
            count: self.number("tcp_keepalives_count") as u32,
            user_timeout_millis: self.number("tcp_user_timeout") as u32,
        }
    }
}

/// Returns the value that takes effect if the setting `name` is given `number`, or `None` if it is
/// not a TCP setting. Zero selects the default, and the maxima are those of Linux.
pub(super) fn effective_value(name: &str, number: i64) -> Option<i64> {
    let (default, max) = match name {
        "tcp_keepalives_idle" => (TcpOptions::DEFAULT.idle.as_secs() as i64, 32_767),
        "tcp_keepalives_interval" => (TcpOptions::DEFAULT.interval.as_secs() as i64, 32_767),
        "tcp_keepalives_count" => (TcpOptions::DEFAULT.count.into(), 127),
        "tcp_user_timeout" => return Some(number),
        _ => return None,
    };
    Some(if number == 0 { default } else { number.min(max) })
}
