//! Boolean expressions over `!`, `&`, `|` and parentheses, the syntax that `ltxtquery` and
//! `query_int` share.
//!
//! An expression is held in postfix order. Parsing, printing and evaluation use no recursion, so
//! the nesting depth is limited only by memory.

use std::fmt::{self, Display};

use crate::interrupt::{self, Interruptible};
use crate::{Result, SqlError, SqlState};

/// A non-empty expression with operands of type `T`.
#[derive(Debug)]
pub struct BooleanQuery<T> {
    nodes: Vec<Node<T>>,
}

/// One step of [`BooleanQuery::fold`]: an operand, or an operator with the results of its operands.
#[derive(Debug)]
pub enum Step<'a, T, R> {
    Operand(&'a T),
    Not(R),
    And(R, R),
    Or(R, R),
}

/// The last operand of an operator ends at the preceding node. A binary operator holds the position
/// at which its first operand ends.
#[derive(Debug)]
enum Node<T> {
    Operand(T),
    Not,
    And(usize),
    Or(usize),
}

impl<T> BooleanQuery<T> {
    /// Parses an expression. `take_operand` consumes one operand from the start of its argument.
    /// Fails with 42601.
    pub(crate) fn parse<'a>(
        mut rest: &'a str,
        is_space: fn(char) -> bool,
        take_operand: impl Fn(&mut &'a str) -> Result<T>,
    ) -> Result<BooleanQuery<T>> {
        // `None` stands for an opening parenthesis.
        let mut pending: Vec<Option<Node<T>>> = Vec::new();
        let (mut nodes, mut expects_operand) = (Vec::new(), true);
        loop {
            interrupt::checkpoint();
            rest = rest.trim_start_matches(is_space);
            let next = rest.bytes().next();
            match (expects_operand, next) {
                (true, Some(b'!')) => pending.push(Some(Node::Not)),
                (true, Some(b'(')) => pending.push(None),
                (true, _) => {
                    nodes.push(Node::Operand(take_operand(&mut rest)?));
                    expects_operand = false;
                    continue;
                }
                (false, Some(b'&' | b'|' | b')') | None) => {
                    let is_complete = |top: &mut Option<Node<T>>| match top {
                        Some(Node::Or(_)) => next != Some(b'&'),
                        other => other.is_some(),
                    };
                    while let Some(operator) = pending.pop_if(is_complete) {
                        nodes.extend(operator);
                    }
                    match next {
                        Some(b'&') => pending.push(Some(Node::And(nodes.len() - 1))),
                        Some(b'|') => pending.push(Some(Node::Or(nodes.len() - 1))),
                        Some(_) => drop(pending.pop().ok_or_else(syntax_error)?),
                        None if pending.is_empty() => return Ok(BooleanQuery { nodes }),
                        None => return Err(syntax_error()),
                    }
                    expects_operand = next != Some(b')');
                }
                (false, Some(_)) => return Err(syntax_error()),
            }
            rest = &rest[1..];
        }
    }

    /// Computes a result for the expression from the bottom up.
    pub fn fold<R>(&self, mut combine: impl FnMut(Step<'_, T, R>) -> R) -> R {
        let mut results = Vec::new();
        for node in self.nodes.iter().interruptible() {
            let mut pop = || results.pop().expect("operands precede their operator");
            let step = match node {
                Node::Operand(operand) => Step::Operand(operand),
                Node::Not => Step::Not(pop()),
                Node::And(_) | Node::Or(_) => {
                    let (right, left) = (pop(), pop());
                    if matches!(node, Node::And(_)) { Step::And(left, right) } else { Step::Or(left, right) }
                }
            };
            results.push(combine(step));
        }
        results.pop().expect("an expression is not empty")
    }

    /// Evaluates the expression, given the truth of each operand.
    pub fn evaluate(&self, is_true: impl Fn(&T) -> bool) -> bool {
        self.fold(|step: Step<'_, T, bool>| match step {
            Step::Operand(operand) => is_true(operand),
            Step::Not(value) => !value,
            Step::And(left, right) => left && right,
            Step::Or(left, right) => left || right,
        })
    }
}

/// Prints the spaces and parentheses that PostgreSQL does.
impl<T: Display> Display for BooleanQuery<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        enum Work {
            Text(&'static str),
            /// The position of a node, and whether a disjunction there needs parentheses.
            Node(usize, bool),
        }
        let mut stack = vec![Work::Node(self.nodes.len() - 1, false)];
        while let Some(work) = stack.pop() {
            interrupt::checkpoint();
            let (at, is_nested) = match work {
                Work::Text(text) => {
                    f.write_str(text)?;
                    continue;
                }
                Work::Node(at, is_nested) => (at, is_nested),
            };
            match &self.nodes[at] {
                Node::Operand(operand) => write!(f, "{operand}")?,
                Node::Not if matches!(self.nodes[at - 1], Node::Operand(_)) => {
                    stack.extend([Work::Node(at - 1, false), Work::Text("!")]);
                }
                Node::Not => stack.extend([Work::Text(" )"), Work::Node(at - 1, false), Work::Text("!( ")]),
                Node::And(left) => {
                    stack.extend([Work::Node(at - 1, true), Work::Text(" & "), Work::Node(*left, true)]);
                }
                Node::Or(left) => {
                    stack.extend(is_nested.then_some(Work::Text(" )")));
                    stack.extend([Work::Node(at - 1, true), Work::Text(" | "), Work::Node(*left, true)]);
                    stack.extend(is_nested.then_some(Work::Text("( ")));
                }
            }
        }
        Ok(())
    }
}

pub(crate) fn syntax_error() -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, "syntax error")
}
