//! Hybrid logical timestamps, packed into a `u64`.

use std::fmt;

/// A hybrid logical timestamp. The upper 52 bits are microseconds since the Unix epoch and the
/// lower 12 bits are a logical counter, so integer order is time order. Zero means "none".
///
/// One clock ([`crate::hlc::Hlc`]) never issues a timestamp twice, but **two nodes may issue the
/// same timestamp**. Equal timestamps therefore imply no order, and each comparison is chosen to be
/// safe for either order:
///
/// - A snapshot at `ts` includes commits at `ts`: reads and refreshes compare with `<=`.
/// - A write takes effect strictly above every read, version and threshold of its keys that is
///   known to the evaluating node. A read at `ts` is therefore never invalidated by a later write
///   at `ts`.
/// - A lease starts strictly above every read and commit served under earlier leases.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Bits of the logical counter.
    pub const LOGICAL_BITS: u32 = 12;
    /// Below every real timestamp.
    pub const ZERO: Timestamp = Timestamp(0);
    /// Above every real timestamp.
    pub const MAX: Timestamp = Timestamp(u64::MAX);

    /// Creates a timestamp at `micros` since the epoch, with a logical part of zero.
    pub const fn from_micros(micros: u64) -> Timestamp {
        Timestamp(micros << Self::LOGICAL_BITS)
    }

    /// Microseconds since the Unix epoch.
    pub const fn micros(self) -> u64 {
        self.0 >> Self::LOGICAL_BITS
    }

    pub const fn logical(self) -> u16 {
        (self.0 & ((1 << Self::LOGICAL_BITS) - 1)) as u16
    }

    /// Returns the immediate successor.
    #[must_use]
    pub const fn next(self) -> Timestamp {
        Timestamp(self.0 + 1)
    }

    /// Returns the next odd timestamp. Clocks issue only even timestamps, so a commit that merely
    /// needs to be above `self` can use this one without colliding with a timestamp that another
    /// transaction took from a clock.
    #[must_use]
    pub const fn next_odd(self) -> Timestamp {
        Timestamp((self.0 + 1) | 1)
    }

    /// Returns the immediate predecessor, saturating at `ZERO`.
    #[must_use]
    pub const fn prev(self) -> Timestamp {
        Timestamp(self.0.saturating_sub(1))
    }

    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }

    #[must_use]
    pub const fn add_micros(self, micros: u64) -> Timestamp {
        Timestamp(self.0.saturating_add(micros << Self::LOGICAL_BITS))
    }

    #[must_use]
    pub const fn sub_micros(self, micros: u64) -> Timestamp {
        Timestamp(self.0.saturating_sub(micros << Self::LOGICAL_BITS))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06},{}", self.micros() / 1_000_000, self.micros() % 1_000_000, self.logical())
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
