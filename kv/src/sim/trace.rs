//! The simulation trace: a running hash of all events and, optionally, a readable timeline.
//!
//! Every scheduling decision, disk operation and engine operation is hashed with its virtual time.
//! Comparing the hashes of two runs with the same seed therefore checks determinism.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use parking_lot::Mutex;

/// Hashes a byte string for the trace. The hash is unkeyed and not suitable for hash tables.
pub fn hash_bytes(data: &[u8]) -> u64 {
    let mut digest = Digest::default();
    digest.bytes(data);
    digest.value().0
}

/// A 128-bit running hash, made of two multiplicative lanes with different constants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    a: u64,
    b: u64,
}

impl Default for Digest {
    fn default() -> Digest {
        Digest { a: 0x243f_6a88_85a3_08d3, b: 0x1319_8a2e_0370_7344 }
    }
}

impl Digest {
    /// Adds one word to the hash.
    pub fn word(&mut self, word: u64) {
        self.a = (self.a.rotate_left(5) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.b = (self.b ^ word).wrapping_mul(0xc2b2_ae3d_27d4_eb4f).rotate_left(29);
    }

    /// Adds a byte string and its length to the hash.
    pub fn bytes(&mut self, data: &[u8]) {
        self.word(data.len() as u64);
        let (words, rest) = data.as_chunks::<8>();
        for word in words {
            self.word(u64::from_le_bytes(*word));
        }
        let mut last = [0u8; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.word(u64::from_le_bytes(last));
    }

    pub fn value(&self) -> (u64, u64) {
        (self.a, self.b)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.a, self.b)
    }
}

/// How much of the readable timeline to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Timeline {
    /// Only the hash.
    Off = 0,
    /// Keep the last lines for a failure report. Omits scheduling decisions, which are numerous and
    /// rarely useful.
    Tail = 1,
    /// Print every line immediately.
    Print = 2,
}

/// Event kind for a scheduling decision.
pub(super) const POLL: &str = "poll";

/// Number of lines kept for a failure report.
const TAIL_LINES: usize = 400;

/// The hash and timeline of one simulation. Clones refer to the same trace.
#[derive(Clone)]
pub struct Trace {
    shared: Arc<Shared>,
}

struct Shared {
    level: AtomicU8,
    now_nanos: AtomicU64,
    state: Mutex<State>,
}

struct State {
    digest: Digest,
    events: u64,
    tail: VecDeque<String>,
}

impl Trace {
    pub fn new() -> Trace {
        let state = State { digest: Digest::default(), events: 0, tail: VecDeque::new() };
        Trace {
            shared: Arc::new(Shared {
                level: AtomicU8::new(Timeline::Off as u8),
                now_nanos: AtomicU64::new(0),
                state: Mutex::new(state),
            }),
        }
    }

    pub fn set_timeline(&self, level: Timeline) {
        self.shared.level.store(level as u8, Ordering::Relaxed);
    }

    /// Sets the virtual time of subsequent events.
    pub(super) fn set_now(&self, nanos: u64) {
        self.shared.now_nanos.store(nanos, Ordering::Relaxed);
    }

    /// Adds an event to the hash. Calls `line` only if the timeline is kept.
    pub fn event(&self, kind: &'static str, words: &[u64], line: impl FnOnce() -> String) {
        let mut state = self.shared.state.lock();
        let now = self.shared.now_nanos.load(Ordering::Relaxed);
        state.digest.bytes(kind.as_bytes());
        state.digest.word(now);
        for word in words {
            state.digest.word(*word);
        }
        state.events += 1;
        self.push_line(&mut state, kind, line);
    }

    /// Adds a line to the timeline without affecting the hash.
    pub fn note(&self, kind: &'static str, line: impl FnOnce() -> String) {
        if self.shared.level.load(Ordering::Relaxed) != Timeline::Off as u8 {
            self.push_line(&mut self.shared.state.lock(), kind, line);
        }
    }

    /// Returns the current hash and the number of events.
    pub fn digest(&self) -> (Digest, u64) {
        let state = self.shared.state.lock();
        (state.digest, state.events)
    }

    /// Returns the last lines of the timeline, if it is kept.
    pub fn tail(&self) -> Vec<String> {
        self.shared.state.lock().tail.iter().cloned().collect()
    }

    fn push_line(&self, state: &mut State, kind: &'static str, line: impl FnOnce() -> String) {
        let level = self.shared.level.load(Ordering::Relaxed);
        if level == Timeline::Off as u8 || level == Timeline::Tail as u8 && kind == POLL {
            return;
        }
        let now = self.shared.now_nanos.load(Ordering::Relaxed);
        let text = format!("{:>6}.{:06} {kind:<8} {}", now / 1_000_000_000, now / 1000 % 1_000_000, line());
        if level == Timeline::Print as u8 {
            println!("{text}");
        }
        if state.tail.len() == TAIL_LINES {
            state.tail.pop_front();
        }
        state.tail.push_back(text);
    }
}

impl Default for Trace {
    fn default() -> Trace {
        Trace::new()
    }
}
