//! A regular expression matcher with PostgreSQL's semantics, for patterns with back references,
//! lookaround or non-greedy quantifiers. The `regex` crate lacks the first two and treats the third
//! differently.
//!
//! The earliest match wins. Among those that start there, the longest wins, or the shortest if the
//! pattern as a whole is non-greedy. Within the match, each subexpression takes as much (or as
//! little) as it can, from left to right.
//!
//! Matching has two phases, as in PostgreSQL's `regexec.c`. An NFA simulation finds the possible
//! end positions, treating a back reference as a copy of its group's pattern. The candidate match
//! is then *dissected* from the left with backtracking, which assigns the groups and verifies the
//! back references.

use std::cell::{Cell, OnceCell};
use std::ops::Range;

use regex_syntax::hir::{Class, HirKind};

use super::regex_engine::CaptureGroups;
use super::regex_parser::RegexNode;
use crate::interrupt::{self, CancelCheck};
use crate::json::too_deep;
use crate::{Result, SqlError};

/// Maximum total number of NFA instructions for a pattern.
const MAX_INSTRUCTIONS: usize = 50_000;

/// Maximum number of nodes that the compiler visits. Empty groups emit no instruction, so they need
/// this limit. It also bounds the depth of a [`Subexpr`], because compiling one visits all nodes
/// below it again.
const MAX_VISITS: usize = 500_000;

/// Maximum nesting depth of nodes, with each back reference replaced by its group.
const MAX_DEPTH: usize = 1_000;

/// Maximum number of repetitions of capturing groups in one match. Each takes a stack frame.
const MAX_REPETITIONS: usize = 200_000;

/// If less than `STACK_RED_ZONE` bytes of stack remain before a repetition, a new segment of
/// `STACK_SEGMENT` bytes is allocated.
const STACK_RED_ZONE: usize = 1 << 20;
const STACK_SEGMENT: usize = 4 << 20;

/// An NFA instruction.
enum Instruction {
    /// Consumes one character in these sorted, inclusive ranges.
    Set(Vec<(char, char)>),
    Assert(Assertion),
    Lookaround {
        program: Vec<Instruction>,
        is_behind: bool,
        is_negative: bool,
    },
    /// Continues at both instructions.
    Split(usize, usize),
    Accept,
}

/// A zero-width assertion about a position in the text.
#[derive(Clone, Copy)]
enum Assertion {
    Start,
    End,
    LineStart,
    LineEnd,
    WordBoundary,
    NotWordBoundary,
    WordStart,
    WordEnd,
}

/// A subexpression with its own NFA program (PostgreSQL's `subre`).
struct Subexpr {
    program: Vec<Instruction>,
    is_greedy: bool,
    kind: SubexprKind,
}

enum SubexprKind {
    /// Contains no capturing group or back reference, so it needs no dissection.
    Leaf,
    /// The first item of a sequence, and the rest.
    Concat(Box<Subexpr>, Box<Subexpr>),
    Alternation(Vec<Subexpr>),
    Group(usize, Box<Subexpr>),
    Repeat(Box<Subexpr>, u32, Option<u32>),
    BackReference(usize),
}

/// A compiled pattern.
pub(super) struct BacktrackMatcher {
    root: Subexpr,
    groups: usize,
}

/// The text being searched, and the state for aborting the search. After a cancellation nothing
/// matches any more, and the search returns the error.
struct SearchState<'t> {
    text: &'t str,
    context: &'t dyn CancelCheck,
    steps: Cell<u32>,
    /// Current recursion depth of [`dissect_repeat`].
    repetitions: Cell<usize>,
    /// The error that aborted the search.
    failure: OnceCell<SqlError>,
}

impl SearchState<'_> {
    fn should_continue(&self) -> bool {
        let steps = self.steps.get().wrapping_add(1);
        self.steps.set(steps);
        if steps.is_multiple_of(1 << 10)
            && let Err(error) = self.context.check_cancel()
        {
            // Keep the first error.
            let _ = self.failure.set(error);
        }
        self.failure.get().is_none()
    }
}

struct Compiler {
    /// The pattern of each capturing group, for expanding back references.
    groups: Vec<RegexNode>,
    instruction_count: usize,
    visits: usize,
    depth: usize,
}

impl Compiler {
    fn add(&mut self, program: &mut Vec<Instruction>, step: Instruction) -> Option<()> {
        interrupt::checkpoint();
        self.instruction_count += 1;
        program.push(step);
        (self.instruction_count <= MAX_INSTRUCTIONS).then_some(())
    }

    /// Appends the instructions for `node`. After a match, execution continues with the next
    /// instruction. Returns `None` if a limit is exceeded.
    fn compile_node(&mut self, node: &RegexNode, program: &mut Vec<Instruction>) -> Option<()> {
        self.visits += 1;
        if self.visits > MAX_VISITS || self.depth == MAX_DEPTH {
            return None;
        }
        self.depth += 1;
        self.emit(node, program)?;
        self.depth -= 1;
        Some(())
    }

    fn emit(&mut self, node: &RegexNode, program: &mut Vec<Instruction>) -> Option<()> {
        match node {
            RegexNode::CharSet(text) => self.add(program, Instruction::Set(parse_char_set(text)?)),
            RegexNode::Assertion(text) => self.add(program, Instruction::Assert(parse_assertion(text)?)),
            RegexNode::Sequence(parts) => parts.iter().try_for_each(|part| self.compile_node(part, program)),
            RegexNode::Group(_, node) => self.compile_node(node, program),
            RegexNode::BackReference(number) => {
                let group = self.groups.get(number - 1)?.clone();
                self.compile_node(&group, program)
            }
            RegexNode::Lookaround { node, is_behind, is_negative } => {
                let mut inner = Vec::new();
                self.compile_node(node, &mut inner)?;
                self.add(&mut inner, Instruction::Accept)?;
                let (is_behind, is_negative) = (*is_behind, *is_negative);
                self.add(program, Instruction::Lookaround { program: inner, is_behind, is_negative })
            }
            RegexNode::Alternation(parts) => {
                let mut ends = Vec::new();
                for (i, part) in parts.iter().enumerate() {
                    let fork = program.len();
                    let is_last = i + 1 == parts.len();
                    if !is_last {
                        self.add(program, Instruction::Split(fork + 1, 0))?;
                    }
                    self.compile_node(part, program)?;
                    if !is_last {
                        ends.push(program.len());
                        self.add(program, Instruction::Split(0, 0))?;
                        program[fork] = Instruction::Split(fork + 1, program.len());
                    }
                }
                let end = program.len();
                ends.into_iter().for_each(|at| program[at] = Instruction::Split(end, end));
                Some(())
            }
            RegexNode::Repeat { node, min, max, .. } => {
                for _ in 0..*min {
                    self.compile_node(node, program)?;
                }
                match max {
                    None => {
                        let fork = program.len();
                        self.add(program, Instruction::Split(0, 0))?;
                        self.compile_node(node, program)?;
                        self.add(program, Instruction::Split(fork, fork))?;
                        program[fork] = Instruction::Split(fork + 1, program.len());
                    }
                    Some(max) => {
                        let mut forks = Vec::new();
                        for _ in *min..*max {
                            forks.push(program.len());
                            self.add(program, Instruction::Split(0, 0))?;
                            self.compile_node(node, program)?;
                        }
                        let end = program.len();
                        forks.into_iter().for_each(|at| program[at] = Instruction::Split(at + 1, end));
                    }
                }
                Some(())
            }
        }
    }

    fn compile_subexpr(&mut self, node: &RegexNode) -> Option<Subexpr> {
        let mut program = Vec::new();
        self.compile_node(node, &mut program)?;
        self.add(&mut program, Instruction::Accept)?;
        let needs_dissection =
            node.any(&|node| matches!(node, RegexNode::Group(Some(_), _) | RegexNode::BackReference(_)));
        let kind = match node {
            _ if !needs_dissection => SubexprKind::Leaf,
            RegexNode::Sequence(parts) => {
                let (first, rest) = parts.split_first()?;
                SubexprKind::Concat(
                    Box::new(self.compile_subexpr(first)?),
                    Box::new(self.compile_subexpr(&RegexNode::Sequence(rest.to_vec()))?),
                )
            }
            RegexNode::Alternation(parts) => SubexprKind::Alternation(
                parts.iter().map(|part| self.compile_subexpr(part)).collect::<Option<_>>()?,
            ),
            RegexNode::Group(Some(number), node) => {
                SubexprKind::Group(*number, Box::new(self.compile_subexpr(node)?))
            }
            RegexNode::Group(None, node) => return self.compile_subexpr(node),
            RegexNode::Repeat { node, min, max, .. } => {
                SubexprKind::Repeat(Box::new(self.compile_subexpr(node)?), *min, *max)
            }
            RegexNode::BackReference(number) => SubexprKind::BackReference(*number),
            _ => SubexprKind::Leaf,
        };
        Some(Subexpr { program, is_greedy: node.is_greedy().unwrap_or(true), kind })
    }
}

/// Returns the character ranges of a class or literal in the `regex` crate's syntax.
fn parse_char_set(text: &str) -> Option<Vec<(char, char)>> {
    let tree = regex_syntax::parse(text).ok()?;
    match tree.kind() {
        HirKind::Class(Class::Unicode(class)) => {
            Some(class.iter().map(|range| (range.start(), range.end())).collect())
        }
        HirKind::Literal(literal) => {
            let c = std::str::from_utf8(&literal.0).ok()?.chars().next()?;
            Some(vec![(c, c)])
        }
        _ => None,
    }
}

fn parse_assertion(text: &str) -> Option<Assertion> {
    Some(match text {
        "\\A" => Assertion::Start,
        "\\z" => Assertion::End,
        "(?m:^)" => Assertion::LineStart,
        "(?m:$)" => Assertion::LineEnd,
        "\\b" => Assertion::WordBoundary,
        "\\B" => Assertion::NotWordBoundary,
        "\\b{start}" => Assertion::WordStart,
        "\\b{end}" => Assertion::WordEnd,
        _ => return None,
    })
}

impl Assertion {
    fn holds(self, text: &str, at: usize) -> bool {
        let is_word = |c: char| c == '_' || c.is_alphanumeric();
        let (before, after) = (text[..at].chars().next_back(), text[at..].chars().next());
        let (remaining, right) = (before.is_some_and(is_word), after.is_some_and(is_word));
        match self {
            Assertion::Start => before.is_none(),
            Assertion::End => after.is_none(),
            Assertion::LineStart => before.is_none_or(|c| c == '\n'),
            Assertion::LineEnd => after.is_none_or(|c| c == '\n'),
            Assertion::WordBoundary => remaining != right,
            Assertion::NotWordBoundary => remaining == right,
            Assertion::WordStart => !remaining && right,
            Assertion::WordEnd => remaining && !right,
        }
    }
}

/// Runs the NFA from `start` and returns, in ascending order, the first `max` positions up to
/// `limit` at which a match can end.
fn match_ends(
    program: &[Instruction],
    source: &SearchState<'_>,
    start: usize,
    limit: usize,
    max: usize,
) -> Vec<usize> {
    let text = source.text;
    let mut found = Vec::new();
    let mut current = vec![0];
    let mut seen = vec![usize::MAX; program.len()];
    let mut at = start;
    while !current.is_empty() && found.len() < max && source.should_continue() {
        interrupt::checkpoint();
        let next_char = text[at..limit].chars().next();
        let mut following = Vec::new();
        // Compute the epsilon closure, visiting each instruction once per position.
        let mut pending = std::mem::take(&mut current);
        while let Some(step) = pending.pop() {
            if std::mem::replace(&mut seen[step], at) == at {
                continue;
            }
            match &program[step] {
                Instruction::Accept => found.push(at),
                Instruction::Split(a, b) => pending.extend([*b, *a]),
                Instruction::Assert(place) if place.holds(text, at) => pending.push(step + 1),
                Instruction::Assert(_) => {}
                Instruction::Lookaround { program, is_behind, is_negative } => {
                    let holds = if *is_behind {
                        let mut starts = (0..=at).rev().filter(|start| text.is_char_boundary(*start));
                        starts.any(|start| {
                            match_ends(program, source, start, at, usize::MAX).last() == Some(&at)
                        })
                    } else {
                        !match_ends(program, source, at, text.len(), 1).is_empty()
                    };
                    if holds != *is_negative {
                        pending.push(step + 1);
                    }
                }
                Instruction::Set(set) => {
                    let contains = |c: char| {
                        let place = set.partition_point(|(_, last)| *last < c);
                        set.get(place).is_some_and(|(first, _)| *first <= c)
                    };
                    if next_char.is_some_and(contains) {
                        following.push(step + 1);
                    }
                }
            }
        }
        let Some(c) = next_char else { break };
        at += c.len_utf8();
        current = following;
    }
    found.dedup();
    found
}

impl Subexpr {
    fn matches(&self, source: &SearchState<'_>, range: &Range<usize>) -> bool {
        match_ends(&self.program, source, range.start, range.end, usize::MAX).last() == Some(&range.end)
    }

    /// Returns the possible end positions in order of preference: longest first if greedy.
    fn preferred_ends(&self, source: &SearchState<'_>, start: usize, limit: usize) -> Vec<usize> {
        let mut ends = match_ends(&self.program, source, start, limit, usize::MAX);
        if self.is_greedy {
            ends.reverse();
        }
        ends
    }

    /// Assigns the groups within a candidate match. Returns false if there is no valid assignment,
    /// for example because a back reference differs.
    fn dissect(&self, source: &SearchState<'_>, range: Range<usize>, groups: &mut CaptureGroups) -> bool {
        let Range { start, end } = range;
        match &self.kind {
            SubexprKind::Leaf => self.matches(source, &range),
            SubexprKind::BackReference(number) => match groups[*number].clone() {
                Some(group) => source.text[group] == source.text[start..end],
                None => false,
            },
            SubexprKind::Group(number, part) => {
                let is_match = part.dissect(source, start..end, groups);
                if is_match {
                    groups[*number] = Some(start..end);
                }
                is_match
            }
            SubexprKind::Alternation(parts) => parts.iter().any(|part| {
                let before = groups.clone();
                let is_match =
                    part.matches(source, &(start..end)) && part.dissect(source, start..end, groups);
                if !is_match {
                    *groups = before;
                }
                is_match
            }),
            SubexprKind::Concat(first, rest) => {
                first.preferred_ends(source, start, end).into_iter().any(|middle| {
                    let before = groups.clone();
                    let is_match = rest.matches(source, &(middle..end))
                        && first.dissect(source, start..middle, groups)
                        && rest.dissect(source, middle..end, groups);
                    if !is_match {
                        *groups = before;
                    }
                    is_match
                })
            }
            SubexprKind::Repeat(_, 0, _) if start == end => true,
            SubexprKind::Repeat(part, min, max) => {
                dissect_repeat(part, source, start..end, ((*min).max(1), *max), groups)
            }
        }
    }
}

/// Dissects `range` into `min` to `max` matches of `part`. An empty match is used only if it is
/// needed to reach `min`.
fn dissect_repeat(
    part: &Subexpr,
    source: &SearchState<'_>,
    range: Range<usize>,
    (min, max): (u32, Option<u32>),
    groups: &mut CaptureGroups,
) -> bool {
    let Range { start, end } = range;
    if min == 0 && start == end {
        return true;
    }
    if max == Some(0) {
        return false;
    }
    let mut from = |middle: usize| {
        if middle == start && start != end && min <= 1 {
            return false;
        }
        let before = groups.clone();
        let remaining = (min.saturating_sub(1), max.map(|max| max - 1));
        let is_match = part.dissect(source, start..middle, groups)
            && dissect_repeat(part, source, middle..end, remaining, groups);
        if !is_match {
            *groups = before;
        }
        is_match
    };
    let depth = source.repetitions.get();
    if depth == MAX_REPETITIONS {
        let detail = format!("A capturing group of this pattern can repeat at most {MAX_REPETITIONS} times.");
        let _ = source.failure.set(too_deep().detail(detail));
        return false;
    }
    source.repetitions.set(depth + 1);
    let is_match = stacker::maybe_grow(STACK_RED_ZONE, STACK_SEGMENT, || {
        part.preferred_ends(source, start, end).into_iter().any(&mut from)
    });
    source.repetitions.set(depth);
    is_match
}

/// Collects the pattern of each capturing group, indexed by group number minus 1.
fn collect_groups(node: &RegexNode, groups: &mut Vec<RegexNode>) {
    match node {
        RegexNode::Sequence(parts) | RegexNode::Alternation(parts) => {
            parts.iter().for_each(|part| collect_groups(part, groups))
        }
        RegexNode::Group(number, inner) => {
            if let Some(number) = number {
                let missing = RegexNode::Sequence(Vec::new());
                groups.resize(groups.len().max(*number), missing);
                groups[number - 1] = (**inner).clone();
            }
            collect_groups(inner, groups);
        }
        RegexNode::Repeat { node, .. } | RegexNode::Lookaround { node, .. } => collect_groups(node, groups),
        RegexNode::CharSet(_) | RegexNode::Assertion(_) | RegexNode::BackReference(_) => {}
    }
}

impl BacktrackMatcher {
    /// Compiles a pattern that has `groups` capturing groups. Returns `None` if it is too complex.
    pub fn new(tree: &RegexNode, groups: usize) -> Option<BacktrackMatcher> {
        let mut compiler = Compiler { groups: Vec::new(), instruction_count: 0, visits: 0, depth: 0 };
        collect_groups(tree, &mut compiler.groups);
        Some(BacktrackMatcher { root: compiler.compile_subexpr(tree)?, groups })
    }

    /// Returns the groups of the first match at or after `at`. `start` is the start of that match,
    /// if the caller already knows it.
    pub fn captures(
        &self,
        context: &dyn CancelCheck,
        text: &str,
        at: usize,
        start: Option<usize>,
    ) -> Result<Option<CaptureGroups>> {
        let source = SearchState {
            text,
            context,
            steps: Cell::new(0),
            repetitions: Cell::new(0),
            failure: OnceCell::new(),
        };
        let last = start.unwrap_or(text.len());
        let mut starts = (at..=last).filter(|start| text.is_char_boundary(*start));
        let found = starts.find_map(|start| {
            let from = |end: usize| {
                let mut groups = vec![None; self.groups + 1];
                groups[0] = Some(start..end);
                self.root.dissect(&source, start..end, &mut groups).then_some(groups)
            };
            // For a non-greedy pattern, try the shortest match first, which avoids scanning the
            // rest of the text.
            if !self.root.is_greedy
                && let [end] = match_ends(&self.root.program, &source, start, text.len(), 1)[..]
                && let Some(groups) = from(end)
            {
                return Some(groups);
            }
            self.root.preferred_ends(&source, start, text.len()).into_iter().find_map(from)
        });
        source.failure.into_inner().map_or(Ok(found), Err)
    }
}
