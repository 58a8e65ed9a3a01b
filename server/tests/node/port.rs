//! Ports for processes that are still to be started.

use std::net::{TcpListener, UdpSocket};

/// Below those that the system hands out, to who connects or asks for any.
const FIRST: u32 = 10_000;
const COUNT: u32 = 6_000;

/// A port that no other test gets while this process lives, nor this one again: also while its node is down.
pub fn free_port() -> u16 {
    let start = std::process::id() % COUNT * 16;
    for step in 0..COUNT {
        let port = (FIRST + (start + step) % COUNT) as u16;
        // Who has the number for UDP has it for TCP.
        if let Ok(claim) = UdpSocket::bind(("127.0.0.1", port))
            && TcpListener::bind(("127.0.0.1", port)).is_ok()
        {
            std::mem::forget(claim);
            return port;
        }
    }
    panic!("no port is free");
}
