//! Matches and groups by PostgreSQL's own rules, for patterns with references to groups, look-around, or quantifiers that
//! would rather match less.
//!
//! The earliest match counts; of those that begin there the longest, or the shortest where the pattern would rather match less.
//! Within it each part takes as much as it can, or as little, the earlier ones first. Which ends are possible is found by
//! stepping through all ways at once; a reference counts there as its group's pattern. Then the match is taken apart from the
//! left, and a reference must be what the group has matched.

use std::cell::{Cell, OnceCell};
use std::ops::Range;

use regex_syntax::hir::{Class, HirKind};

use super::posix::Groups;
use super::tree::Node;
use crate::interrupt::{self, CancelCheck};
use crate::types::json::too_deep;
use crate::{Result, SqlError};

/// Most steps of a pattern's programs.
const MOST_STEPS: usize = 50_000;

/// Most nodes that the compiler visits. Empty groups add no step, so they need this limit. It also
/// bounds the depth of a [`Part`], which visits all nodes below it once more.
const MAX_VISITS: usize = 500_000;

/// Deepest nesting of nodes, with each back reference replaced by its group.
const MAX_DEPTH: usize = 1_000;

/// Most repetitions of capturing groups in one match. Each takes a stack frame.
const MAX_REPETITIONS: usize = 200_000;

/// The stack that a repetition needs at most, and what it gets where there is less.
const ROOM: usize = 1 << 20;
const MORE: usize = 4 << 20;

enum Step {
    /// One of these characters.
    Set(Vec<(char, char)>),
    Place(Place),
    Look {
        program: Vec<Step>,
        is_behind: bool,
        is_negative: bool,
    },
    /// Both ways.
    Fork(usize, usize),
    Accept,
}

/// A property of a place.
#[derive(Clone, Copy)]
enum Place {
    Start,
    End,
    LineStart,
    LineEnd,
    Edge,
    Inside,
    WordStart,
    WordEnd,
}

/// A part of a pattern with its own program.
struct Part {
    program: Vec<Step>,
    is_greedy: bool,
    kind: Kind,
}

enum Kind {
    /// Nothing in it has to be told apart.
    Whole,
    /// The first part, and what follows it.
    Pair(Box<Part>, Box<Part>),
    Choice(Vec<Part>),
    Group(usize, Box<Part>),
    Repeat(Box<Part>, u32, Option<u32>),
    Again(usize),
}

/// A compiled pattern.
pub(super) struct Exact {
    root: Part,
    groups: usize,
}

/// A text that is looked at. Once its statement is canceled nothing matches there any more, and the search fails.
struct Source<'t> {
    text: &'t str,
    context: &'t dyn CancelCheck,
    steps: Cell<u32>,
    /// Current recursion depth of [`repeat`].
    repetitions: Cell<usize>,
    /// Why it has ended early.
    failure: OnceCell<SqlError>,
}

impl Source<'_> {
    fn goes_on(&self) -> bool {
        let steps = self.steps.get().wrapping_add(1);
        self.steps.set(steps);
        if steps.is_multiple_of(1 << 10)
            && let Err(error) = self.context.check_cancel()
        {
            // The first one counts.
            let _ = self.failure.set(error);
        }
        self.failure.get().is_none()
    }
}

struct Compiler {
    /// The patterns of groups that are referred to.
    groups: Vec<Node>,
    steps: usize,
    visits: usize,
    depth: usize,
}

impl Compiler {
    fn add(&mut self, program: &mut Vec<Step>, step: Step) -> Option<()> {
        interrupt::checkpoint();
        self.steps += 1;
        program.push(step);
        (self.steps <= MOST_STEPS).then_some(())
    }

    /// Appends a part's steps, which go on behind themselves.
    fn steps(&mut self, node: &Node, program: &mut Vec<Step>) -> Option<()> {
        self.visits += 1;
        if self.visits > MAX_VISITS || self.depth == MAX_DEPTH {
            return None;
        }
        self.depth += 1;
        self.emit(node, program)?;
        self.depth -= 1;
        Some(())
    }

    fn emit(&mut self, node: &Node, program: &mut Vec<Step>) -> Option<()> {
        match node {
            Node::Set(text) => self.add(program, Step::Set(set_of(text)?)),
            Node::Place(text) => self.add(program, Step::Place(place_of(text)?)),
            Node::Sequence(parts) => parts.iter().try_for_each(|part| self.steps(part, program)),
            Node::Group(_, node) => self.steps(node, program),
            Node::Again(number) => {
                let group = self.groups.get(number - 1)?.clone();
                self.steps(&group, program)
            }
            Node::Look { node, is_behind, is_negative } => {
                let mut inner = Vec::new();
                self.steps(node, &mut inner)?;
                self.add(&mut inner, Step::Accept)?;
                let (is_behind, is_negative) = (*is_behind, *is_negative);
                self.add(program, Step::Look { program: inner, is_behind, is_negative })
            }
            Node::Choice(parts) => {
                let mut ends = Vec::new();
                for (i, part) in parts.iter().enumerate() {
                    let fork = program.len();
                    let is_last = i + 1 == parts.len();
                    if !is_last {
                        self.add(program, Step::Fork(fork + 1, 0))?;
                    }
                    self.steps(part, program)?;
                    if !is_last {
                        ends.push(program.len());
                        self.add(program, Step::Fork(0, 0))?;
                        program[fork] = Step::Fork(fork + 1, program.len());
                    }
                }
                let end = program.len();
                ends.into_iter().for_each(|at| program[at] = Step::Fork(end, end));
                Some(())
            }
            Node::Repeat { node, least, most, .. } => {
                for _ in 0..*least {
                    self.steps(node, program)?;
                }
                match most {
                    None => {
                        let fork = program.len();
                        self.add(program, Step::Fork(0, 0))?;
                        self.steps(node, program)?;
                        self.add(program, Step::Fork(fork, fork))?;
                        program[fork] = Step::Fork(fork + 1, program.len());
                    }
                    Some(most) => {
                        let mut forks = Vec::new();
                        for _ in *least..*most {
                            forks.push(program.len());
                            self.add(program, Step::Fork(0, 0))?;
                            self.steps(node, program)?;
                        }
                        let end = program.len();
                        forks.into_iter().for_each(|at| program[at] = Step::Fork(at + 1, end));
                    }
                }
                Some(())
            }
        }
    }

    fn part(&mut self, node: &Node) -> Option<Part> {
        let mut program = Vec::new();
        self.steps(node, &mut program)?;
        self.add(&mut program, Step::Accept)?;
        let is_told_apart = node.any(&|node| matches!(node, Node::Group(Some(_), _) | Node::Again(_)));
        let kind = match node {
            _ if !is_told_apart => Kind::Whole,
            Node::Sequence(parts) => {
                let (first, rest) = parts.split_first()?;
                Kind::Pair(Box::new(self.part(first)?), Box::new(self.part(&Node::Sequence(rest.to_vec()))?))
            }
            Node::Choice(parts) => {
                Kind::Choice(parts.iter().map(|part| self.part(part)).collect::<Option<_>>()?)
            }
            Node::Group(Some(number), node) => Kind::Group(*number, Box::new(self.part(node)?)),
            Node::Group(None, node) => return self.part(node),
            Node::Repeat { node, least, most, .. } => Kind::Repeat(Box::new(self.part(node)?), *least, *most),
            Node::Again(number) => Kind::Again(*number),
            _ => Kind::Whole,
        };
        Some(Part { program, is_greedy: node.is_greedy().unwrap_or(true), kind })
    }
}

/// The characters of a class.
fn set_of(text: &str) -> Option<Vec<(char, char)>> {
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

fn place_of(text: &str) -> Option<Place> {
    Some(match text {
        "\\A" => Place::Start,
        "\\z" => Place::End,
        "(?m:^)" => Place::LineStart,
        "(?m:$)" => Place::LineEnd,
        "\\b" => Place::Edge,
        "\\B" => Place::Inside,
        "\\b{start}" => Place::WordStart,
        "\\b{end}" => Place::WordEnd,
        _ => return None,
    })
}

impl Place {
    fn holds(self, text: &str, at: usize) -> bool {
        let is_word = |c: char| c == '_' || c.is_alphanumeric();
        let (before, behind) = (text[..at].chars().next_back(), text[at..].chars().next());
        let (left, right) = (before.is_some_and(is_word), behind.is_some_and(is_word));
        match self {
            Place::Start => before.is_none(),
            Place::End => behind.is_none(),
            Place::LineStart => before.is_none_or(|c| c == '\n'),
            Place::LineEnd => behind.is_none_or(|c| c == '\n'),
            Place::Edge => left != right,
            Place::Inside => left == right,
            Place::WordStart => !left && right,
            Place::WordEnd => left && !right,
        }
    }
}

/// The ends, up to `limit`, of what a program matches from `start` on, in ascending order; at most so many.
fn ends(program: &[Step], source: &Source<'_>, start: usize, limit: usize, most: usize) -> Vec<usize> {
    let text = source.text;
    let mut found = Vec::new();
    let mut current = vec![0];
    let mut seen = vec![usize::MAX; program.len()];
    let mut at = start;
    while !current.is_empty() && found.len() < most && source.goes_on() {
        interrupt::checkpoint();
        let next_char = text[at..limit].chars().next();
        let mut following = Vec::new();
        // Steps that take no character go first, each once for a place.
        let mut open = std::mem::take(&mut current);
        while let Some(step) = open.pop() {
            if std::mem::replace(&mut seen[step], at) == at {
                continue;
            }
            match &program[step] {
                Step::Accept => found.push(at),
                Step::Fork(a, b) => open.extend([*b, *a]),
                Step::Place(place) if place.holds(text, at) => open.push(step + 1),
                Step::Place(_) => {}
                Step::Look { program, is_behind, is_negative } => {
                    let holds = if *is_behind {
                        let mut starts = (0..=at).rev().filter(|start| text.is_char_boundary(*start));
                        starts.any(|start| ends(program, source, start, at, usize::MAX).last() == Some(&at))
                    } else {
                        !ends(program, source, at, text.len(), 1).is_empty()
                    };
                    if holds != *is_negative {
                        open.push(step + 1);
                    }
                }
                Step::Set(set) => {
                    let has = |c: char| {
                        let place = set.partition_point(|(_, last)| *last < c);
                        set.get(place).is_some_and(|(first, _)| *first <= c)
                    };
                    if next_char.is_some_and(has) {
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

impl Part {
    fn matches(&self, source: &Source<'_>, range: &Range<usize>) -> bool {
        ends(&self.program, source, range.start, range.end, usize::MAX).last() == Some(&range.end)
    }

    /// The possible ends, those that it likes best first.
    fn liked(&self, source: &Source<'_>, start: usize, limit: usize) -> Vec<usize> {
        let mut ends = ends(&self.program, source, start, limit, usize::MAX);
        if self.is_greedy {
            ends.reverse();
        }
        ends
    }

    /// Takes a match apart: false where it is none after all.
    fn take_apart(&self, source: &Source<'_>, range: Range<usize>, groups: &mut Groups) -> bool {
        let Range { start, end } = range;
        match &self.kind {
            Kind::Whole => self.matches(source, &range),
            Kind::Again(number) => match groups[*number].clone() {
                Some(group) => source.text[group] == source.text[start..end],
                None => false,
            },
            Kind::Group(number, part) => {
                let is_match = part.take_apart(source, start..end, groups);
                if is_match {
                    groups[*number] = Some(start..end);
                }
                is_match
            }
            Kind::Choice(parts) => parts.iter().any(|part| {
                let before = groups.clone();
                let is_match =
                    part.matches(source, &(start..end)) && part.take_apart(source, start..end, groups);
                if !is_match {
                    *groups = before;
                }
                is_match
            }),
            Kind::Pair(first, rest) => first.liked(source, start, end).into_iter().any(|middle| {
                let before = groups.clone();
                let is_match = rest.matches(source, &(middle..end))
                    && first.take_apart(source, start..middle, groups)
                    && rest.take_apart(source, middle..end, groups);
                if !is_match {
                    *groups = before;
                }
                is_match
            }),
            Kind::Repeat(_, 0, _) if start == end => true,
            Kind::Repeat(part, least, most) => {
                repeat(part, source, start..end, ((*least).max(1), *most), groups)
            }
        }
    }
}

/// Takes so many matches of a part apart, which fill a range. Empty ones count only where they are needed.
fn repeat(
    part: &Part,
    source: &Source<'_>,
    range: Range<usize>,
    (least, most): (u32, Option<u32>),
    groups: &mut Groups,
) -> bool {
    let Range { start, end } = range;
    if least == 0 && start == end {
        return true;
    }
    if most == Some(0) {
        return false;
    }
    let mut from = |middle: usize| {
        if middle == start && start != end && least <= 1 {
            return false;
        }
        let before = groups.clone();
        let left = (least.saturating_sub(1), most.map(|most| most - 1));
        let is_match =
            part.take_apart(source, start..middle, groups) && repeat(part, source, middle..end, left, groups);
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
    let is_match =
        stacker::maybe_grow(ROOM, MORE, || part.liked(source, start, end).into_iter().any(&mut from));
    source.repetitions.set(depth);
    is_match
}

/// The patterns of groups, by their numbers.
fn collect(node: &Node, groups: &mut Vec<Node>) {
    match node {
        Node::Sequence(parts) | Node::Choice(parts) => parts.iter().for_each(|part| collect(part, groups)),
        Node::Group(number, inner) => {
            if let Some(number) = number {
                let missing = Node::Sequence(Vec::new());
                groups.resize(groups.len().max(*number), missing);
                groups[number - 1] = (**inner).clone();
            }
            collect(inner, groups);
        }
        Node::Repeat { node, .. } | Node::Look { node, .. } => collect(node, groups),
        Node::Set(_) | Node::Place(_) | Node::Again(_) => {}
    }
}

impl Exact {
    /// Compiles a pattern with so many groups. `None`: it is too complex.
    pub fn new(tree: &Node, groups: usize) -> Option<Exact> {
        let mut compiler = Compiler { groups: Vec::new(), steps: 0, visits: 0, depth: 0 };
        collect(tree, &mut compiler.groups);
        Some(Exact { root: compiler.part(tree)?, groups })
    }

    /// The first match from `at` on with its groups. `start`: where it begins, if that is known.
    pub fn groups(
        &self,
        context: &dyn CancelCheck,
        text: &str,
        at: usize,
        start: Option<usize>,
    ) -> Result<Option<Groups>> {
        let source = Source {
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
                self.root.take_apart(&source, start..end, &mut groups).then_some(groups)
            };
            // The shortest is found without looking at the rest.
            if !self.root.is_greedy
                && let [end] = ends(&self.root.program, &source, start, text.len(), 1)[..]
                && let Some(groups) = from(end)
            {
                return Some(groups);
            }
            self.root.liked(&source, start, text.len()).into_iter().find_map(from)
        });
        source.failure.into_inner().map_or(Ok(found), Err)
    }
}
