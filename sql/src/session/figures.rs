//! What statements have taken, for `pg_stat_statements`: how often they ran, how long, with how many rows.
//!
//! Statements that differ in constants only are one. Each node counts for itself, in memory. A plan remembers whose it is
//! ([`Compiled::figure`](super::plan_cache::Compiled)), so that a run costs two looks at the clock and a lock that is free.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::Session;
use super::plan_cache::Compiled;
use crate::catalog::system::figures::{Key, Taken};
use crate::parse::{without_constants, without_widths};
use crate::types::Oid;
use crate::types::order::StableHasher;

/// Most statements that are kept: where there are more, those that ran seldom go.
const MOST: usize = 5000;

/// Longer texts are kept in part.
const TEXT_BYTES: usize = 4096;

/// Statements and what they have taken.
#[derive(Default)]
pub struct Figures(Mutex<All>);

#[derive(Default)]
struct All {
    statements: BTreeMap<Key, Arc<Figure>>,
    /// How often some had to go.
    evictions: i64,
    /// When counting began anew, microseconds since the Unix epoch; 0: when the node started.
    since: u64,
}

/// A statement.
#[derive(Debug)]
pub struct Figure {
    /// What tells it from others.
    pub key: Key,
    /// Its text, without constants.
    pub text: Box<str>,
    taken: Mutex<Taken>,
    /// It is among [`All::statements`].
    is_listed: AtomicBool,
}

impl All {
    /// The statement that is counted under a key, which is this one unless there is another.
    fn list(&mut self, figure: Arc<Figure>) -> Arc<Figure> {
        if let Some(known) = self.statements.get(&figure.key) {
            return known.clone();
        }
        if self.statements.len() >= MOST {
            let calls = self.statements.iter().map(|(key, known)| (known.taken.lock().calls, *key));
            let mut calls: Vec<(i64, Key)> = calls.collect();
            calls.select_nth_unstable(MOST / 20);
            for (_, key) in &calls[..MOST / 20] {
                let gone = self.statements.remove(key);
                gone.iter().for_each(|gone| gone.is_listed.store(false, Ordering::Relaxed));
            }
            self.evictions += 1;
        }
        figure.is_listed.store(true, Ordering::Relaxed);
        self.statements.insert(figure.key, figure.clone());
        figure
    }
}

impl Figures {
    /// The statement of a text, as `generic` makes it the same for all constants.
    fn of(&self, database: Oid, role: Oid, generic: &str) -> Arc<Figure> {
        let mut hasher = StableHasher::default();
        hasher.write(generic.as_bytes());
        let key = Key { database, role, id: hasher.finish().cast_signed() };
        let mut all = self.0.lock();
        if let Some(known) = all.statements.get(&key) {
            return known.clone();
        }
        let text = generic[..generic.floor_char_boundary(TEXT_BYTES)].into();
        all.list(Arc::new(Figure { key, text, taken: Mutex::default(), is_listed: AtomicBool::new(false) }))
    }

    fn note(&self, figure: &Arc<Figure>, millis: f64, rows: u64) {
        if figure.is_listed.load(Ordering::Relaxed) {
            return figure.taken.lock().add(millis, rows);
        }
        // It had to go, and comes back.
        let listed = self.0.lock().list(figure.clone());
        listed.taken.lock().add(millis, rows);
    }

    /// All that have run, and what they have taken.
    pub fn shown(&self) -> Vec<(Arc<Figure>, Taken)> {
        let all = self.0.lock();
        let taken = all.statements.values().map(|figure| (figure.clone(), *figure.taken.lock()));
        taken.filter(|(_, taken)| taken.calls > 0).collect()
    }

    /// How often statements had to go, and since when they are counted.
    pub fn history(&self) -> (i64, u64) {
        let all = self.0.lock();
        (all.evictions, all.since)
    }

    /// Begins anew with those that are meant; `now`: all are.
    pub fn reset(&self, is_meant: impl Fn(&Key) -> bool, now: Option<u64>) {
        let mut all = self.0.lock();
        let meant = all.statements.values().filter(|figure| is_meant(&figure.key));
        meant.for_each(|figure| *figure.taken.lock() = Taken::default());
        if let Some(now) = now {
            (all.evictions, all.since) = (0, now);
        }
    }
}

impl Session {
    /// Notes what a query has taken that began then, unless a routine runs it.
    pub(super) fn note_query_taken(&mut self, compiled: &Compiled, text: &str, began: u64, rows: u64) {
        if self.routines.is_inside() {
            return;
        }
        let millis = (self.nanos() - began) as f64 / 1e6;
        let figure = match compiled.figure.get() {
            Some(figure) => figure,
            None => {
                let (database, role) = self.counted_for();
                let generic = without_constants(without_widths(text));
                compiled.figure.get_or_init(|| self.node.figures.of(database, role, &generic))
            }
        };
        self.node.figures.note(figure, millis, rows);
    }

    /// The same of any other statement, whose constants are part of it.
    pub(super) fn note_utility_taken(&mut self, text: &str, began: u64, rows: u64) {
        if self.routines.is_inside() {
            return;
        }
        let millis = (self.nanos() - began) as f64 / 1e6;
        let (database, role) = self.counted_for();
        let text = text.trim().trim_end_matches(';').trim_end();
        let figure = self.node.figures.of(database, role, text);
        self.node.figures.note(&figure, millis, rows);
    }

    fn counted_for(&mut self) -> (Oid, Oid) {
        (self.database.id, self.derived().view.acting.current.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_statements_take_is_added_up() {
        let figures = Figures::default();
        let figure = figures.of(5, 10, "SELECT $1");
        for millis in [2.0, 4.0, 4.0, 4.0, 5.0, 5.0, 7.0, 9.0] {
            figures.note(&figure, millis, 1);
        }
        assert!(Arc::ptr_eq(&figure, &figures.of(5, 10, "SELECT $1")));
        assert!(!Arc::ptr_eq(&figure, &figures.of(5, 11, "SELECT $1")));
        let [(_, taken)] = figures.shown()[..] else { panic!("one has run") };
        assert_eq!((taken.calls, taken.rows, taken.total), (8, 8, 40.0));
        assert_eq!((taken.least, taken.most, taken.mean, taken.deviation()), (2.0, 9.0, 5.0, 2.0));
        figures.reset(|key| key.role == 10, None);
        assert!(figures.shown().is_empty());
    }

    #[test]
    fn statements_that_ran_seldom_go() {
        let figures = Figures::default();
        let often = figures.of(5, 10, "often");
        (0..3).for_each(|_| figures.note(&often, 1.0, 0));
        let seldom = figures.of(5, 10, "seldom");
        figures.note(&seldom, 1.0, 0);
        for n in 0..MOST {
            let figure = figures.of(5, 10, &n.to_string());
            (0..2).for_each(|_| figures.note(&figure, 1.0, 0));
        }
        let has = |text: &str| figures.shown().iter().any(|(figure, _)| &*figure.text == text);
        assert!(has("often") && !has("seldom") && figures.history().0 > 0);
        figures.note(&seldom, 1.0, 0);
        assert!(has("seldom"));
    }
}
