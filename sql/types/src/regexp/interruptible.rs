//! Interruptible regular expression search.
//!
//! A search by the regex crate cannot be stopped, and takes up to pattern size × text length steps.
//! If that product is large, we step through the crate's automata here, with checkpoints. The
//! results are the same: the leftmost match, with the alternatives preferred in pattern order.
//!
//! The lazy DFAs find a match. Capture groups, and word boundaries in non-ASCII text, need an NFA
//! simulation (Russ Cox, "Regular Expression Matching: the Virtual Machine Approach", 2009).

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::hybrid::regex;
use regex_automata::nfa::thompson::{NFA, State};
use regex_automata::util::primitives::StateID;
use regex_automata::{Anchored, Input, MatchKind};

use super::regex_engine::CaptureGroups;
use crate::interrupt::checkpoint;

/// The automata of one pattern.
pub(super) struct InterruptibleRegex {
    dfas: regex::Regex,
    caches: RefCell<regex::Cache>,
    nfa: NFA,
}

/// The DFA cannot search this text.
pub(super) struct GaveUp;

/// Start and end offsets of each group, shared between NFA threads until one of them writes.
type Slots = Rc<Vec<Option<usize>>>;

impl InterruptibleRegex {
    /// Compiles a pattern that the regex crate has accepted.
    pub fn new(pattern: &str) -> Option<InterruptibleRegex> {
        let config = DFA::config().skip_cache_capacity_check(true).unicode_word_boundary(true);
        let dfas = regex::Regex::builder().dfa(config).build(pattern).ok()?;
        checkpoint();
        Some(InterruptibleRegex {
            caches: RefCell::new(dfas.create_cache()),
            dfas,
            nfa: NFA::new(pattern).ok()?,
        })
    }

    /// Returns the first match that starts at or after byte offset `from`.
    pub fn find(&self, text: &str, from: usize) -> Option<Range<usize>> {
        self.find_by_dfa(text, from).unwrap_or_else(|GaveUp| self.captures(text, from)?.swap_remove(0))
    }

    fn find_by_dfa(&self, text: &str, from: usize) -> Result<Option<Range<usize>>, GaveUp> {
        let mut caches = self.caches.borrow_mut();
        let (forward, reverse) = caches.as_parts_mut();
        let input = Input::new(text).range(from..);
        let Some(end) = match_end(self.dfas.forward(), forward, &input)? else { return Ok(None) };
        let input = input.range(from..end).anchored(Anchored::Yes);
        Ok(match_start(self.dfas.reverse(), reverse, &input)?.map(|start| start..end))
    }

    /// Like [`InterruptibleRegex::find`], but returns the groups too.
    pub fn captures(&self, text: &str, from: usize) -> Option<CaptureGroups> {
        self.simulate(text, from, MatchKind::LeftmostFirst)
    }

    /// Returns the end of the longest match that starts at byte offset `start`.
    pub fn longest_end(&self, text: &str, start: usize) -> Option<usize> {
        Some(self.simulate(text, start, MatchKind::All)?.swap_remove(0)?.end)
    }

    /// Runs the NFA. With `MatchKind::LeftmostFirst`, a match ends all threads of lower priority.
    /// With `MatchKind::All`, the search is anchored at `from` and all threads continue, so the
    /// last match is the longest.
    fn simulate(&self, text: &str, from: usize, kind: MatchKind) -> Option<CaptureGroups> {
        let is_longest = kind == MatchKind::All;
        let (nfa, bytes) = (&self.nfa, text.as_bytes());
        let unset: Slots = Rc::new(vec![None; nfa.group_info().slot_len()]);
        let mut visited_at = vec![usize::MAX; nfa.states().len()];
        // `next` is in descending order of priority; `stack` has the highest priority on top.
        let (mut stack, mut next) = (Vec::<(StateID, Slots)>::new(), Vec::new());
        let mut found = None;
        for at in from..=bytes.len() {
            let may_start = if is_longest { at == from } else { found.is_none() };
            if !may_start && next.is_empty() {
                break;
            }
            if may_start && text.is_char_boundary(at) {
                stack.push((nfa.start_anchored(), unset.clone()));
            }
            stack.extend(next.drain(..).rev());
            while let Some((id, mut slots)) = stack.pop() {
                checkpoint();
                if std::mem::replace(&mut visited_at[id.as_usize()], at) == at {
                    continue;
                }
                match nfa.state(id) {
                    State::ByteRange { trans } => {
                        next.extend(trans.matches(bytes, at).then_some((trans.next, slots)));
                    }
                    State::Sparse(all) => next.extend(all.matches(bytes, at).map(|to| (to, slots))),
                    State::Dense(all) => next.extend(all.matches(bytes, at).map(|to| (to, slots))),
                    State::Look { look, next: to } => {
                        stack.extend(nfa.look_matcher().matches(*look, bytes, at).then_some((*to, slots)));
                    }
                    State::Union { alternates } => {
                        stack.extend(alternates.iter().rev().map(|to| (*to, slots.clone())));
                    }
                    State::BinaryUnion { alt1, alt2 } => {
                        stack.extend([(*alt2, slots.clone()), (*alt1, slots)])
                    }
                    State::Capture { next: to, slot, .. } => {
                        Rc::make_mut(&mut slots)[slot.as_usize()] = Some(at);
                        stack.push((*to, slots));
                    }
                    State::Fail => {}
                    State::Match { .. } => {
                        found = Some(slots);
                        if !is_longest {
                            stack.clear();
                        }
                    }
                }
            }
        }
        Some(found?.chunks(2).map(|group| Some(group[0]?..group[1]?)).collect())
    }
}

/// Runs a forward DFA to the end of the text, and returns the end of the last match that it
/// reports.
pub(super) fn match_end(dfa: &DFA, cache: &mut Cache, input: &Input<'_>) -> Result<Option<usize>, GaveUp> {
    let start = dfa.start_state_forward(cache, input).map_err(|_| GaveUp)?;
    let text = input.haystack();
    run(dfa, cache, start, (input.start()..text.len() + 1).map(|at| (at, text.get(at).copied())))
}

/// Runs a reverse DFA from the end of a match, and returns the start of the match.
fn match_start(dfa: &DFA, cache: &mut Cache, input: &Input<'_>) -> Result<Option<usize>, GaveUp> {
    let start = dfa.start_state_reverse(cache, input).map_err(|_| GaveUp)?;
    let offsets = (input.start()..input.end() + 1).rev();
    run(dfa, cache, start, offsets.map(|at| (at, input.haystack()[..at].last().copied())))
}

/// Each step is an offset and the byte that follows it in search direction, if there is one. The
/// DFA reports a match at an offset after it has read that byte.
fn run(
    dfa: &DFA,
    cache: &mut Cache,
    mut state: regex_automata::hybrid::LazyStateID,
    steps: impl Iterator<Item = (usize, Option<u8>)>,
) -> Result<Option<usize>, GaveUp> {
    let mut found = None;
    for (at, byte) in steps {
        checkpoint();
        let next = match byte {
            Some(byte) => dfa.next_state(cache, state, byte),
            None => dfa.next_eoi_state(cache, state),
        };
        state = next.map_err(|_| GaveUp)?;
        if state.is_match() {
            found = Some(at);
        } else if state.is_dead() {
            break;
        } else if state.is_quit() {
            return Err(GaveUp);
        }
    }
    Ok(found)
}
