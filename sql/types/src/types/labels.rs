//! The labels of enum types.
//!
//! A value is its label's place, a number by which it is ordered. Places are far apart, so that a label comes between
//! two others without a change to what is stored.

/// A label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    /// `pg_enum.oid`.
    pub id: u32,
    /// Its place.
    pub place: i64,
    /// Its name.
    pub name: String,
}

/// The labels of a type in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels(Vec<Label>);

/// How far apart labels are that were not put between others.
const DISTANCE: i64 = 1 << 44;

impl Labels {
    /// From what was stored.
    pub fn new(mut labels: Vec<Label>) -> Labels {
        labels.sort_by_key(|label| label.place);
        Labels(labels)
    }

    /// All of them.
    pub fn iter(&self) -> std::slice::Iter<'_, Label> {
        self.0.iter()
    }

    /// The label at a place.
    pub fn at(&self, place: i64) -> Option<&Label> {
        self.0.binary_search_by_key(&place, |label| label.place).ok().map(|i| &self.0[i])
    }

    /// The label of a name.
    pub fn named(&self, name: &str) -> Option<&Label> {
        self.0.iter().find(|label| label.name == name)
    }

    /// Puts a new label so that `before` others are in front of it; `false`: there is no room.
    #[must_use]
    pub fn insert(&mut self, before: usize, id: u32, name: &str) -> bool {
        let place = between(
            before.checked_sub(1).and_then(|i| self.0.get(i)).map(|label| label.place),
            self.0.get(before).map(|label| label.place),
        );
        if let Some(place) = place {
            self.0.insert(before, Label { id, place, name: name.to_owned() });
        }
        place.is_some()
    }

    /// Gives a label another name.
    pub fn rename(&mut self, id: u32, name: &str) {
        if let Some(label) = self.0.iter_mut().find(|label| label.id == id) {
            label.name = name.to_owned();
        }
    }
}

/// A place between two others.
fn between(lower: Option<i64>, upper: Option<i64>) -> Option<i64> {
    let place = match (lower, upper) {
        (None, None) => DISTANCE,
        (Some(lower), None) => lower.checked_add(DISTANCE).unwrap_or(lower.midpoint(i64::MAX)),
        (None, Some(upper)) => upper.checked_sub(DISTANCE).unwrap_or(upper.midpoint(i64::MIN)),
        (Some(lower), Some(upper)) => lower.midpoint(upper),
    };
    (Some(place) != lower && Some(place) != upper).then_some(place)
}

/// `pg_enum.enumsortorder` of a place: 1, 2, 3 for those that a type began with.
pub fn sort_order(place: i64) -> f32 {
    (place as f64 / DISTANCE as f64) as f32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(labels: &Labels) -> String {
        labels.iter().map(|label| label.name.as_str()).collect()
    }

    #[test]
    fn labels_come_between_others() {
        let mut labels = Labels::default();
        for (at, name) in [(0, "a"), (1, "c"), (1, "b"), (0, "_"), (4, "d")] {
            assert!(labels.insert(at, 0, name));
        }
        assert_eq!(names(&labels), "_abcd");
        assert!(labels.iter().map(|label| label.place).is_sorted_by(|a, b| a < b));
        assert_eq!(labels.iter().map(|l| sort_order(l.place)).collect::<Vec<_>>(), [0.0, 1.0, 1.5, 2.0, 3.0]);
    }

    #[test]
    fn room_ends_without_a_wrong_order() {
        let mut labels = Labels::default();
        assert!(labels.insert(0, 0, "a") && labels.insert(1, 0, "z"));
        let room = (0..100).take_while(|_| labels.insert(1, 0, "b")).count();
        assert_eq!(room, 44);
        assert!(labels.iter().map(|label| label.place).is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn places_end_without_an_overflow() {
        for lower in [i64::MAX - 5, 0, i64::MIN] {
            assert!(between(Some(lower), None).is_some_and(|place| place > lower));
        }
        assert!(between(None, Some(i64::MIN + 5)).is_some_and(|place| place < i64::MIN + 5));
        assert_eq!((between(Some(i64::MAX), None), between(None, Some(i64::MIN))), (None, None));
    }
}
