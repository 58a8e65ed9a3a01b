//! The labels of enum types.
//!
//! An enum value is stored as its label's position, an integer that defines the sort order.
//! Positions are widely spaced, so `ALTER TYPE ... ADD VALUE` can insert a label between two others
//! without rewriting stored data.

use crate::{Result, SqlError, SqlState, TextContext, TypeKind};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnumLabel {
    /// `pg_enum.oid`.
    pub id: u32,
    /// Sort position, which is also the stored value.
    pub position: i64,
    pub name: String,
    /// Whether the running transaction has added the label and may not use it yet. Not stored.
    pub is_uncommitted: bool,
}

/// The labels of an enum type, sorted by position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnumLabels(Vec<EnumLabel>);

/// Gap between the positions of labels that are added at either end.
const POSITION_GAP: i64 = 1 << 44;

impl EnumLabel {
    /// Returns the position as a value of type `kind`. Fails with 55P04 if it is uncommitted.
    pub fn usable_position(&self, kind: TypeKind, context: &TextContext) -> Result<i64> {
        if !self.is_uncommitted {
            return Ok(self.position);
        }
        let message =
            format!("unsafe use of new value \"{}\" of enum type {}", self.name, context.type_name(kind));
        Err(SqlError::new(SqlState::UNSAFE_NEW_ENUM_VALUE, message)
            .hint("New enum values must be committed before they can be used."))
    }
}

impl EnumLabels {
    /// Sorts labels that were loaded from the catalog.
    pub fn new(mut labels: Vec<EnumLabel>) -> EnumLabels {
        labels.sort_by_key(|label| label.position);
        EnumLabels(labels)
    }

    pub fn iter(&self) -> std::slice::Iter<'_, EnumLabel> {
        self.0.iter()
    }

    pub fn by_position(&self, position: i64) -> Option<&EnumLabel> {
        self.0.binary_search_by_key(&position, |label| label.position).ok().map(|i| &self.0[i])
    }

    pub fn by_name(&self, name: &str) -> Option<&EnumLabel> {
        self.0.iter().find(|label| label.name == name)
    }

    /// Inserts a label at index `before`. Returns false if there is no free position between its
    /// neighbors.
    #[must_use]
    pub fn insert(&mut self, before: usize, id: u32, name: &str) -> bool {
        let position = position_between(
            before.checked_sub(1).and_then(|i| self.0.get(i)).map(|label| label.position),
            self.0.get(before).map(|label| label.position),
        );
        if let Some(position) = position {
            self.0.insert(before, EnumLabel { id, position, name: name.to_owned(), is_uncommitted: false });
        }
        position.is_some()
    }

    /// Makes the label at `index` unusable until [`EnumLabels::mark_committed`].
    pub fn mark_uncommitted(&mut self, index: usize) {
        self.0[index].is_uncommitted = true;
    }

    pub fn mark_committed(&mut self) {
        self.0.iter_mut().for_each(|label| label.is_uncommitted = false);
    }

    pub fn rename(&mut self, id: u32, name: &str) {
        if let Some(label) = self.0.iter_mut().find(|label| label.id == id) {
            label.name = name.to_owned();
        }
    }
}

/// Returns a position strictly between two optional bounds, or `None` if there is none.
fn position_between(lower: Option<i64>, upper: Option<i64>) -> Option<i64> {
    let position = match (lower, upper) {
        (None, None) => POSITION_GAP,
        (Some(lower), None) => lower.checked_add(POSITION_GAP).unwrap_or(lower.midpoint(i64::MAX)),
        (None, Some(upper)) => upper.checked_sub(POSITION_GAP).unwrap_or(upper.midpoint(i64::MIN)),
        (Some(lower), Some(upper)) => lower.midpoint(upper),
    };
    (Some(position) != lower && Some(position) != upper).then_some(position)
}

/// Converts a position to `pg_enum.enumsortorder`. The initial labels of a type get 1, 2, 3 and so
/// on.
pub fn sort_order(position: i64) -> f32 {
    (position as f64 / POSITION_GAP as f64) as f32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(labels: &EnumLabels) -> String {
        labels.iter().map(|label| label.name.as_str()).collect()
    }

    #[test]
    fn inserts_labels_between_others() {
        let mut labels = EnumLabels::default();
        for (at, name) in [(0, "a"), (1, "c"), (1, "b"), (0, "_"), (4, "d")] {
            assert!(labels.insert(at, 0, name));
        }
        assert_eq!(names(&labels), "_abcd");
        assert!(labels.iter().map(|label| label.position).is_sorted_by(|a, b| a < b));
        assert_eq!(
            labels.iter().map(|l| sort_order(l.position)).collect::<Vec<_>>(),
            [0.0, 1.0, 1.5, 2.0, 3.0]
        );
    }

    #[test]
    fn insert_fails_when_gap_is_exhausted() {
        let mut labels = EnumLabels::default();
        assert!(labels.insert(0, 0, "a") && labels.insert(1, 0, "z"));
        let inserted = (0..100).take_while(|_| labels.insert(1, 0, "b")).count();
        assert_eq!(inserted, 44);
        assert!(labels.iter().map(|label| label.position).is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn positions_do_not_overflow() {
        for lower in [i64::MAX - 5, 0, i64::MIN] {
            assert!(position_between(Some(lower), None).is_some_and(|position| position > lower));
        }
        assert!(position_between(None, Some(i64::MIN + 5)).is_some_and(|position| position < i64::MIN + 5));
        assert_eq!(
            (position_between(Some(i64::MAX), None), position_between(None, Some(i64::MIN))),
            (None, None)
        );
    }
}
