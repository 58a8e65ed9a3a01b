//! How keys are locked.
//!
//! The strengths are PostgreSQL's modes of locks on tables, and so is what keeps what out. Rows and advisory locks, which
//! PostgreSQL keeps elsewhere, use some of them:
//!
//! | | strength | keeps out |
//! |---|---|---|
//! | FOR KEY SHARE, foreign keys | [`LockStrength::KEY_SHARE`] | FOR UPDATE |
//! | FOR SHARE | [`LockStrength::Share`] | FOR NO KEY UPDATE, FOR UPDATE |
//! | FOR NO KEY UPDATE, a new value | [`LockStrength::NO_KEY_UPDATE`] | all but FOR KEY SHARE |
//! | FOR UPDATE, a deletion | [`LockStrength::Exclusive`] | all |

/// How a key is locked, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
#[allow(missing_docs)]
pub enum LockStrength {
    AccessShare,
    RowShare,
    RowExclusive,
    ShareUpdateExclusive,
    Share,
    ShareRowExclusive,
    Exclusive,
    AccessExclusive,
    /// PostgreSQL has none like it: it keeps all others out, save reads that lock nothing.
    SchemaChange,
}

use LockStrength::{
    AccessExclusive, AccessShare, Exclusive, RowExclusive, RowShare, SchemaChange, Share, ShareRowExclusive,
    ShareUpdateExclusive,
};

const ALL: [LockStrength; 9] = [
    AccessShare,
    RowShare,
    RowExclusive,
    ShareUpdateExclusive,
    Share,
    ShareRowExclusive,
    Exclusive,
    AccessExclusive,
    SchemaChange,
];

/// What each of them keeps out.
const EXCLUDED: [Strengths; 9] = [
    Strengths::at_least(AccessExclusive),
    Strengths::at_least(Exclusive),
    Strengths::at_least(Share),
    Strengths::at_least(ShareUpdateExclusive),
    Strengths::of(RowExclusive).with(ShareUpdateExclusive).and(Strengths::at_least(ShareRowExclusive)),
    Strengths::at_least(RowExclusive),
    Strengths::at_least(RowShare),
    Strengths::at_least(AccessShare),
    Strengths::at_least(AccessShare),
];

impl LockStrength {
    /// A row's key stays: whatever its value becomes, it is not deleted.
    pub const KEY_SHARE: LockStrength = RowShare;
    /// A row gets a new value under the same key.
    pub const NO_KEY_UPDATE: LockStrength = ShareRowExclusive;

    /// What it keeps out.
    pub fn excluded(self) -> Strengths {
        EXCLUDED[self as usize]
    }

    /// As it is sent.
    pub fn number(self) -> u32 {
        self as u32
    }

    /// As it was sent.
    pub fn from_number(number: u32) -> Option<LockStrength> {
        ALL.get(number as usize).copied()
    }

    /// PostgreSQL's name for it.
    pub fn name(self) -> &'static str {
        match self {
            AccessShare => "AccessShareLock",
            RowShare => "RowShareLock",
            RowExclusive => "RowExclusiveLock",
            ShareUpdateExclusive => "ShareUpdateExclusiveLock",
            Share => "ShareLock",
            ShareRowExclusive => "ShareRowExclusiveLock",
            Exclusive => "ExclusiveLock",
            AccessExclusive | SchemaChange => "AccessExclusiveLock",
        }
    }
}

/// Some of them: a transaction may hold a key in several ways.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Strengths(u16);

impl Strengths {
    /// None.
    pub const NONE: Strengths = Strengths(0);

    /// One.
    pub const fn of(strength: LockStrength) -> Strengths {
        Strengths(1 << strength as u16)
    }

    /// This one and all stronger ones.
    const fn at_least(strength: LockStrength) -> Strengths {
        Strengths((1 << ALL.len()) - (1 << strength as u16))
    }

    /// These and another one.
    #[must_use]
    pub const fn with(self, strength: LockStrength) -> Strengths {
        self.and(Strengths::of(strength))
    }

    /// What they are once `strength` is held, too: weaker ones do not count any more.
    #[must_use]
    pub fn strengthened(self, strength: LockStrength) -> Strengths {
        let new = Strengths::of(strength);
        self.each().filter(|held| !new.cover(*held)).fold(new, Strengths::with)
    }

    /// All of both.
    #[must_use]
    pub const fn and(self, other: Strengths) -> Strengths {
        Strengths(self.0 | other.0)
    }

    /// Whether there are none.
    pub fn is_none(self) -> bool {
        self.0 == 0
    }

    /// Whether `strength` is one of them.
    pub fn contain(self, strength: LockStrength) -> bool {
        self.0 & Strengths::of(strength).0 != 0
    }

    /// Whether one of them keeps `strength` out.
    pub fn exclude(self, strength: LockStrength) -> bool {
        self.0 & strength.excluded().0 != 0
    }

    /// Whether one of them keeps one of `others` out.
    pub fn exclude_any(self, others: Strengths) -> bool {
        others.each().any(|other| self.exclude(other))
    }

    /// Whether whoever holds these gains nothing by `strength`: they keep out all that it does.
    pub fn cover(self, strength: LockStrength) -> bool {
        strength.excluded().each().all(|other| self.exclude(other))
    }

    /// Whether they are a row's whose value may be changed.
    pub fn allow_writing(self) -> bool {
        self.exclude(Share)
    }

    /// Each of them.
    pub fn each(self) -> impl Iterator<Item = LockStrength> {
        ALL.into_iter().filter(move |strength| self.contain(*strength))
    }

    /// As they are sent.
    pub fn bits(self) -> u32 {
        u32::from(self.0)
    }

    /// As they were sent; what is not known is left out.
    pub fn from_bits(bits: u32) -> Strengths {
        Strengths(bits as u16 & Strengths::at_least(AccessShare).0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_out_is_as_in_postgresql() {
        // By strength, those of PostgreSQL that it goes with.
        let together: [&[LockStrength]; 8] = [
            &[AccessShare, RowShare, RowExclusive, ShareUpdateExclusive, Share, ShareRowExclusive, Exclusive],
            &[AccessShare, RowShare, RowExclusive, ShareUpdateExclusive, Share, ShareRowExclusive],
            &[AccessShare, RowShare, RowExclusive, ShareUpdateExclusive],
            &[AccessShare, RowShare, RowExclusive],
            &[AccessShare, RowShare, Share],
            &[AccessShare, RowShare],
            &[AccessShare],
            &[],
        ];
        for (strength, together) in ALL.into_iter().zip(together) {
            for other in ALL {
                let expected = !together.contains(&other);
                assert_eq!(Strengths::of(strength).exclude(other), expected, "{strength:?} {other:?}");
                assert_eq!(Strengths::of(other).exclude(strength), expected, "{other:?} {strength:?}");
            }
        }
    }

    #[test]
    fn rows_are_locked_in_four_ways() {
        let rows =
            [LockStrength::KEY_SHARE, Share, LockStrength::NO_KEY_UPDATE, Exclusive].map(Strengths::of);
        let excludes = |held: Strengths| rows.map(|other| other.each().any(|other| held.exclude(other)));
        assert_eq!(excludes(rows[0]), [false, false, false, true]);
        assert_eq!(excludes(rows[1]), [false, false, true, true]);
        assert_eq!(excludes(rows[2]), [false, true, true, true]);
        assert_eq!(excludes(rows[3]), [true; 4]);
        assert_eq!(rows.map(Strengths::allow_writing), [false, false, true, true]);
        assert!(rows[3].cover(Share) && rows[2].cover(LockStrength::KEY_SHARE) && !rows[2].cover(Exclusive));
        let both = Strengths::of(Share).with(RowExclusive);
        assert!(both.cover(RowExclusive) && !Strengths::of(Share).cover(RowExclusive));
        assert_eq!(Strengths::from_bits(both.bits()), both);
    }
}
