//! Comparison and sort keys through ICU4X, and the collated types that carry a collator.
//!
//! A *collated type* is an internal string type whose OID contains a [`Collator`]. Its values are
//! ordinary text. Like `citext`, it has [`Repr::FoldedText`], so sorting, hashing and key encoding
//! call its functions instead of using the bytes.

use std::borrow::Cow;
use std::cell::RefCell;
use std::cmp::Ordering;

use icu_collator::options::{AlternateHandling, CaseLevel, CollatorOptions, MaxVariable, Strength};
use icu_collator::preferences::{CollationCaseFirst, CollationNumericOrdering};
use icu_collator::{CollatorBorrowed, CollatorPreferences};

use super::interruptible;
use super::locale::TAILORINGS;
use crate::case_mapping::to_lower;
use crate::order::trim_blank_bytes;
use crate::text_type::{TextType, unfolded};
use crate::{Repr, TypeKind, citext, interrupt};

/// Identifies the sort keys and case mappings that this binary computes. Each index records it.
/// Increment it if an update of ICU4X or of its data can change them. Version 1 is CLDR 49.
pub const VERSION: u32 = 2;

/// The behavior of a collation, as 24 bits. The bits are stored, so their meaning must not change.
/// The default value compares bytes and maps case one character at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Collator(u32);

/// A field of a [`Collator`], as its mask. In the fields for ICU's options, 0 is the locale's
/// default, and other values count from 1 through the choices in `locale::KEYWORDS`.
pub(super) type Setting = u32;

/// A position in `TAILORINGS`, from 1. 0 means bytewise order.
pub(super) const TAILORING: Setting = 0xff;
pub(super) const STRENGTH: Setting = 7 << 8;
pub(super) const ALTERNATE: Setting = 3 << 11;
pub(super) const MAX_VARIABLE: Setting = 7 << 13;
pub(super) const CASE_FIRST: Setting = 3 << 16;
pub(super) const NUMERIC: Setting = 1 << 18;
pub(super) const CASE_LEVEL: Setting = 1 << 19;
pub(super) const NONDETERMINISTIC: Setting = 1 << 20;
pub(super) const FULL_CASE_MAPPING: Setting = 1 << 21;
/// The values come from `char(n)`, whose trailing spaces are insignificant.
const PADDED: Setting = 1 << 22;
/// The values come from `citext`.
const FOLDED: Setting = 1 << 23;

/// Set in the OID of a collated type.
const COLLATED_OID: u32 = 1 << 30;
const MAX_CACHED_COLLATORS: usize = 16;

/// The functions of all collated types. Keys and hashes use [`Collator::key`] instead of `fold`.
pub(crate) const FUNCTIONS: TextType = TextType {
    compare: |a, b, kind| kind.collator().expect("the type is collated").compare(a.as_bytes(), b.as_bytes()),
    fold: unfolded,
    ..citext::FUNCTIONS
};

thread_local! {
    static ICU_COLLATORS: RefCell<Vec<(Collator, CollatorBorrowed<'static>)>> = const { RefCell::new(Vec::new()) };
}

impl Collator {
    pub fn to_stored(self) -> u32 {
        self.0
    }

    /// Returns `None` if `bits` uses a field or a tailoring that this binary lacks.
    pub fn from_stored(bits: u32) -> Option<Collator> {
        (bits < PADDED && Collator(bits).get(TAILORING) <= TAILORINGS.len()).then_some(Collator(bits))
    }

    /// Returns true if strings sort by their bytes.
    pub fn is_bytewise(self) -> bool {
        self.0 & TAILORING == 0
    }

    /// Returns true if only identical strings are equal.
    pub fn is_deterministic(self) -> bool {
        self.0 & NONDETERMINISTIC == 0
    }

    /// Returns the collated type that orders the values of `kind`, a string type or an array of
    /// one.
    pub fn collated_type(self, kind: TypeKind) -> TypeKind {
        let bits = match kind.element().unwrap_or(kind) {
            TypeKind::Bpchar => self.0 | PADDED,
            // As in PostgreSQL, the equality of `citext` does not depend on the collation.
            TypeKind::Citext => self.0 & !NONDETERMINISTIC | FOLDED,
            _ => self.0,
        };
        let oid = COLLATED_OID | bits;
        let scalar = TypeKind::scalar(oid, oid | 1 << 31, Repr::FoldedText);
        scalar.array().filter(|_| kind.is_array()).unwrap_or(scalar)
    }

    /// Compares two UTF-8 strings.
    pub fn compare(self, a: &[u8], b: &[u8]) -> Ordering {
        let (a, b) = (self.significant(a), self.significant(b));
        if a == b {
            return Ordering::Equal;
        }
        let order = self.with_icu(|icu| interruptible::compare(icu, &a, &b));
        if self.is_deterministic() { order.then_with(|| a.cmp(&b)) } else { order }
    }

    /// Returns bytes that sort as [`Collator::compare`] sorts the strings: ICU's sort key and, for
    /// a deterministic collator, a zero byte and the string itself.
    pub fn key(self, text: &[u8]) -> Vec<u8> {
        let (text, capacity) = (self.significant(text), 3 * text.len() + 8);
        interrupt::reserve(capacity);
        let mut key = self.with_icu(|icu| interruptible::sort_key(icu, &text, Vec::with_capacity(capacity)));
        if self.is_deterministic() {
            key.push(0);
            key.extend_from_slice(&text);
        }
        key
    }

    /// Returns true if a key contains the original string.
    pub fn has_exact_keys(self) -> bool {
        self.0 & (NONDETERMINISTIC | PADDED | FOLDED) == 0
    }

    pub(super) fn get(self, setting: Setting) -> usize {
        ((self.0 & setting) >> setting.trailing_zeros()) as usize
    }

    pub(super) fn with(self, setting: Setting, value: usize) -> Collator {
        Collator(self.0 & !setting | (value as u32) << setting.trailing_zeros())
    }

    /// Returns the ICU locale whose rules apply.
    pub(super) fn tailoring(self) -> &'static str {
        self.choice(TAILORING, &TAILORINGS).unwrap_or("und")
    }

    fn choice<T: Copy>(self, setting: Setting, choices: &[T]) -> Option<T> {
        choices.get(self.get(setting).checked_sub(1)?).copied()
    }

    fn significant(self, text: &[u8]) -> Cow<'_, [u8]> {
        match self.0 & (PADDED | FOLDED) {
            0 => text.into(),
            PADDED => trim_blank_bytes(text).into(),
            _ => to_lower(&String::from_utf8_lossy(text)).into_bytes().into(),
        }
    }

    fn with_icu<T>(self, run: impl FnOnce(&CollatorBorrowed<'static>) -> T) -> T {
        ICU_COLLATORS.with_borrow_mut(|cached| {
            let position = cached.iter().position(|(own, _)| *own == self).unwrap_or_else(|| {
                cached.truncate(MAX_CACHED_COLLATORS - 1);
                cached.insert(0, (self, self.load()));
                0
            });
            run(&cached[position].1)
        })
    }

    #[cold]
    fn load(self) -> CollatorBorrowed<'static> {
        use CollationCaseFirst::{False, Lower, Upper};
        use MaxVariable::{Currency, Punctuation, Space, Symbol};
        use Strength::{Identical, Primary, Quaternary, Secondary, Tertiary};
        let locale: icu_locale_core::Locale = self.tailoring().parse().expect("tailorings are valid locales");
        let mut preferences = CollatorPreferences::from(&locale);
        preferences.case_first = self.choice(CASE_FIRST, &[Upper, Lower, False]);
        preferences.numeric_ordering = self.choice(NUMERIC, &[CollationNumericOrdering::True]);
        let mut options = CollatorOptions::default();
        options.strength = self.choice(STRENGTH, &[Primary, Secondary, Tertiary, Quaternary, Identical]);
        options.alternate_handling =
            self.choice(ALTERNATE, &[AlternateHandling::NonIgnorable, AlternateHandling::Shifted]);
        options.max_variable = self.choice(MAX_VARIABLE, &[Space, Punctuation, Symbol, Currency]);
        options.case_level = self.choice(CASE_LEVEL, &[CaseLevel::On]);
        CollatorBorrowed::try_new(preferences, options).expect("the data of all tailorings is compiled in")
    }
}

impl TypeKind {
    /// Returns the collator of a collated type, or `None` for other types, including arrays.
    #[inline]
    pub fn collator(self) -> Option<Collator> {
        let is_collated = self.repr() == Repr::FoldedText && self.oid() & COLLATED_OID != 0;
        is_collated.then(|| Collator(self.oid() & !COLLATED_OID))
    }

    /// Reverses [`Collator::collated_type`], except that `varchar` and `name` become `text`.
    #[must_use]
    pub fn uncollated(self) -> TypeKind {
        let scalar =
            match self.element().unwrap_or(self).collator().map(|collator| collator.0 & (PADDED | FOLDED)) {
                None => return self,
                Some(PADDED) => TypeKind::Bpchar,
                Some(FOLDED) => TypeKind::Citext,
                Some(_) => TypeKind::Text,
            };
        scalar.array().filter(|_| self.is_array()).unwrap_or(scalar)
    }

    /// Returns true for a collated type or an array of one.
    pub fn is_collated(self) -> bool {
        self.element().unwrap_or(self).collator().is_some()
    }
}

/// Returns the string in a [`Collator::key`], or `None` if the collator is nondeterministic.
pub(crate) fn text_of_key(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(&key[key.iter().rposition(|byte| *byte == 0)? + 1..]).ok()
}
