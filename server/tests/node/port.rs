//! Allocates TCP ports for processes that have not started yet.

use std::net::{TcpListener, UdpSocket};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Start of the port range. It lies below the ephemeral ports that the system assigns to outgoing
/// connections and to port 0.
const FIRST: u32 = 10_000;
const COUNT: u32 = 6_000;

/// Returns a port that is reserved for as long as this process lives, even while its node is down.
/// Neither another test nor a later call gets the same port.
pub fn free_port() -> u16 {
    // Under `cargo test`, the reservations and connections of all tests belong to one process, and
    // exceed the usual soft limit of 1,024.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let start = std::process::id() % COUNT * 16;
    for step in 0..COUNT {
        let port = (FIRST + (start + step) % COUNT) as u16;
        // By convention among the tests, binding the UDP port reserves the TCP port with the same
        // number.
        if let Ok(claim) = UdpSocket::bind(("127.0.0.1", port))
            && TcpListener::bind(("127.0.0.1", port)).is_ok()
        {
            std::mem::forget(claim);
            return port;
        }
    }
    panic!("no port is free");
}
