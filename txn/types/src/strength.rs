//! Lock strengths and their conflict table.
//!
//! The strengths and their conflicts are PostgreSQL's table-level lock modes. PostgreSQL manages
//! row locks and advisory locks separately; Cairn maps them to a subset of the same modes:
//!
//! | row lock | strength | conflicts with |
//! |---|---|---|
//! | FOR KEY SHARE, foreign keys | [`LockStrength::KEY_SHARE`] | FOR UPDATE |
//! | FOR SHARE | [`LockStrength::Share`] | FOR NO KEY UPDATE, FOR UPDATE |
//! | FOR NO KEY UPDATE, an update | [`LockStrength::NO_KEY_UPDATE`] | all but FOR KEY SHARE |
//! | FOR UPDATE, a delete | [`LockStrength::Exclusive`] | all |

/// A lock mode, from weakest to strongest.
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
    /// Specific to Cairn. Conflicts with every mode, but does not block reads that take no locks.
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

/// For each strength, the strengths that it conflicts with.
const CONFLICTS: [StrengthSet; 9] = [
    StrengthSet::at_least(AccessExclusive),
    StrengthSet::at_least(Exclusive),
    StrengthSet::at_least(Share),
    StrengthSet::at_least(ShareUpdateExclusive),
    StrengthSet::of(RowExclusive).with(ShareUpdateExclusive).union(StrengthSet::at_least(ShareRowExclusive)),
    StrengthSet::at_least(RowExclusive),
    StrengthSet::at_least(RowShare),
    StrengthSet::at_least(AccessShare),
    StrengthSet::at_least(AccessShare),
];

impl LockStrength {
    /// Prevents deletion of a row, but allows updates that keep its key.
    pub const KEY_SHARE: LockStrength = RowShare;
    /// Taken to update a row without changing its key.
    pub const NO_KEY_UPDATE: LockStrength = ShareRowExclusive;

    /// Returns the strengths that conflict with this one.
    pub fn conflicts(self) -> StrengthSet {
        CONFLICTS[self as usize]
    }

    /// Returns the wire representation.
    pub fn to_wire(self) -> u32 {
        self as u32
    }

    /// Decodes the wire representation.
    pub fn from_wire(number: u32) -> Option<LockStrength> {
        ALL.get(number as usize).copied()
    }

    /// Returns PostgreSQL's name for the mode.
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

/// A set of lock strengths. A transaction may hold one key in several modes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StrengthSet(u16);

impl StrengthSet {
    pub const NONE: StrengthSet = StrengthSet(0);

    /// Returns the set that contains only `strength`.
    pub const fn of(strength: LockStrength) -> StrengthSet {
        StrengthSet(1 << strength as u16)
    }

    /// Returns `strength` and all stronger modes.
    const fn at_least(strength: LockStrength) -> StrengthSet {
        StrengthSet((1 << ALL.len()) - (1 << strength as u16))
    }

    /// Returns the set with `strength` added.
    #[must_use]
    pub const fn with(self, strength: LockStrength) -> StrengthSet {
        self.union(StrengthSet::of(strength))
    }

    /// Adds `strength` and removes the modes that it makes redundant.
    #[must_use]
    pub fn strengthened(self, strength: LockStrength) -> StrengthSet {
        let new = StrengthSet::of(strength);
        self.iter().filter(|held| !new.covers(*held)).fold(new, StrengthSet::with)
    }

    #[must_use]
    pub const fn union(self, other: StrengthSet) -> StrengthSet {
        StrengthSet(self.0 | other.0)
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn contains(self, strength: LockStrength) -> bool {
        self.0 & StrengthSet::of(strength).0 != 0
    }

    pub fn conflicts_with(self, strength: LockStrength) -> bool {
        self.0 & strength.conflicts().0 != 0
    }

    pub fn conflicts_with_any(self, others: StrengthSet) -> bool {
        others.iter().any(|other| self.conflicts_with(other))
    }

    /// Returns whether acquiring `strength` would add nothing, because this set already conflicts
    /// with every mode that `strength` conflicts with.
    pub fn covers(self, strength: LockStrength) -> bool {
        strength.conflicts().iter().all(|other| self.conflicts_with(other))
    }

    /// Returns whether these row locks are strong enough to update the row.
    pub fn allows_writing(self) -> bool {
        self.conflicts_with(Share)
    }

    pub fn iter(self) -> impl Iterator<Item = LockStrength> {
        ALL.into_iter().filter(move |strength| self.contains(*strength))
    }

    /// Returns the wire representation.
    pub fn bits(self) -> u32 {
        u32::from(self.0)
    }

    /// Decodes the wire representation, ignoring unknown bits.
    pub fn from_bits(bits: u32) -> StrengthSet {
        StrengthSet(bits as u16 & StrengthSet::at_least(AccessShare).0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflict_table_matches_postgresql() {
        // For each PostgreSQL mode, the modes that are compatible with it.
        let compatible: [&[LockStrength]; 8] = [
            &[AccessShare, RowShare, RowExclusive, ShareUpdateExclusive, Share, ShareRowExclusive, Exclusive],
            &[AccessShare, RowShare, RowExclusive, ShareUpdateExclusive, Share, ShareRowExclusive],
            &[AccessShare, RowShare, RowExclusive, ShareUpdateExclusive],
            &[AccessShare, RowShare, RowExclusive],
            &[AccessShare, RowShare, Share],
            &[AccessShare, RowShare],
            &[AccessShare],
            &[],
        ];
        for (strength, compatible) in ALL.into_iter().zip(compatible) {
            for other in ALL {
                let expected = !compatible.contains(&other);
                assert_eq!(
                    StrengthSet::of(strength).conflicts_with(other),
                    expected,
                    "{strength:?} {other:?}"
                );
                assert_eq!(
                    StrengthSet::of(other).conflicts_with(strength),
                    expected,
                    "{other:?} {strength:?}"
                );
            }
        }
    }

    #[test]
    fn row_lock_conflicts_match_postgresql() {
        let rows =
            [LockStrength::KEY_SHARE, Share, LockStrength::NO_KEY_UPDATE, Exclusive].map(StrengthSet::of);
        let excludes =
            |held: StrengthSet| rows.map(|other| other.iter().any(|other| held.conflicts_with(other)));
        assert_eq!(excludes(rows[0]), [false, false, false, true]);
        assert_eq!(excludes(rows[1]), [false, false, true, true]);
        assert_eq!(excludes(rows[2]), [false, true, true, true]);
        assert_eq!(excludes(rows[3]), [true; 4]);
        assert_eq!(rows.map(StrengthSet::allows_writing), [false, false, true, true]);
        assert!(
            rows[3].covers(Share) && rows[2].covers(LockStrength::KEY_SHARE) && !rows[2].covers(Exclusive)
        );
        let both = StrengthSet::of(Share).with(RowExclusive);
        assert!(both.covers(RowExclusive) && !StrengthSet::of(Share).covers(RowExclusive));
        assert_eq!(StrengthSet::from_bits(both.bits()), both);
    }
}
