//! EXPLAIN in JSON, YAML and XML: a plan as the document that tools read, with PostgreSQL's keys.

use std::fmt::Write as _;

use super::estimate::width;
use super::explain::{Described, column_name, describe, start_cost};
use crate::ast::DocumentFormat;
use crate::catalog::TableDesc;
use crate::expr::deparse::deparse;
use crate::plan::physical::{JoinKind, Node, Op};
use crate::types::keyword::quote_identifier;

/// What was measured of an operator, by PostgreSQL's keys.
pub type Measured = Vec<(&'static str, String)>;

type Fields = Vec<(&'static str, Value)>;

enum Value {
    Number(String),
    Text(String),
    Texts(Vec<String>),
    Plan(Fields),
    Plans(Vec<Fields>),
}

/// The document. Operators are numbered as in [`super::explain()`]; `last`: what follows the plan.
pub fn explain_document(
    node: &Node,
    format: DocumentFormat,
    costs: bool,
    verbose: bool,
    measured: &dyn Fn(usize) -> Measured,
    last: Measured,
) -> String {
    let mut scans = Vec::new();
    find_scans(node, &mut scans);
    let plan = Describer { costs, verbose, measured, number: 0, scans }.node(node, "");
    let query: Fields = [("Plan", Value::Plan(plan))].into_iter().chain(numbers(last)).collect();
    match format {
        DocumentFormat::Json => format!("[\n  {}\n]", json(&query, 2)),
        DocumentFormat::Yaml => format!("- {}", yaml(&query, 2)),
        DocumentFormat::Xml => {
            let query = element("Query", &xml(&query, 4), 2);
            format!("<explain xmlns=\"http://www.postgresql.org/2009/explain\">\n{query}</explain>")
        }
    }
}

fn numbers(measured: Measured) -> impl Iterator<Item = (&'static str, Value)> {
    measured.into_iter().map(|(key, number)| (key, Value::Number(number)))
}

struct Describer<'a> {
    costs: bool,
    verbose: bool,
    measured: &'a dyn Fn(usize) -> Measured,
    number: usize,
    scans: Vec<Scan<'a>>,
}

/// A node that reads a table.
type Scan<'a> = (&'a Node, &'a TableDesc);

impl Describer<'_> {
    fn node(&mut self, mut node: &Node, relationship: &str) -> Fields {
        // PostgreSQL's nodes compute what they hand on: clients look right at the top for joins, and for what may be NULL
        // behind them.
        let (schema, output) =
            (&node.schema, if self.verbose { outputs(node, &self.scans) } else { Vec::new() });
        while let Op::Project { input, .. } = &node.op {
            self.number += 1;
            node = input;
        }
        let Described { title, children, details } = describe(node);
        let (kind, name) = title.split_once(" on ").unwrap_or((&title, ""));
        let (kind, index) = kind.split_once(" using ").unwrap_or((kind, ""));
        let text = |value: &str| Value::Text(value.to_owned());
        let said = [
            ("Node Type", kind),
            ("Parent Relationship", relationship),
            ("Join Type", join_type(&node.op).unwrap_or("")),
            ("Index Name", index),
            ("Relation Name", name),
        ];
        let said = said.into_iter().filter(|(_, value)| !value.is_empty());
        let mut fields: Fields = said.map(|(key, value)| (key, text(value))).collect();
        if self.costs {
            fields.extend(numbers(vec![
                ("Startup Cost", format!("{:.2}", start_cost(node))),
                ("Total Cost", format!("{:.2}", node.cost)),
                ("Plan Rows", format!("{:.0}", node.rows)),
                ("Plan Width", width(schema).to_string()),
            ]));
        }
        fields.extend(numbers((self.measured)(self.number)));
        self.number += 1;
        if self.verbose {
            fields.push(("Output", Value::Texts(output)));
        }
        for detail in details {
            let value =
                if detail.is_list { Value::Texts(detail.items) } else { text(&detail.items.join(", ")) };
            fields.push((detail.label, value));
        }
        let mut plans = Vec::new();
        for (i, (label, child)) in children.into_iter().enumerate() {
            let relationship = match (label, i) {
                ("", 0) => "Outer",
                ("", _) => "Inner",
                ("CTE: ", _) => "InitPlan",
                _ => "SubPlan",
            };
            plans.push(self.node(child, relationship));
        }
        if let Op::LookupJoin { left, .. } = &node.op
            && self.verbose
        {
            // What is looked up has a node of its own there.
            let found = outputs(node, &self.scans).into_iter().skip(left.schema.len()).collect();
            plans.push(vec![
                ("Node Type", text("Index Scan")),
                ("Parent Relationship", text("Inner")),
                ("Output", Value::Texts(found)),
            ]);
        }
        if !plans.is_empty() {
            fields.push(("Plans", Value::Plans(plans)));
        }
        fields
    }
}

fn find_scans<'a>(node: &'a Node, scans: &mut Vec<Scan<'a>>) {
    crate::plan::physical::children(node).into_iter().for_each(|child| find_scans(child, scans));
    if let Op::TableScan { table, .. } | Op::LookupJoin { table, .. } = &node.op {
        scans.push((node, &**table));
    }
}

/// What a node hands on, columns with their tables. One that is read again has a number then: clients tell by these names which
/// side of a join a column is of.
fn outputs(node: &Node, scans: &[Scan<'_>]) -> Vec<String> {
    let outputs = |node: &Node| outputs(node, scans);
    let own: Vec<String> = (0..node.schema.len()).map(|i| column_name(&node.schema, i)).collect();
    let of_table = |table: &TableDesc| {
        let before = scans.iter().take_while(|(other, _)| !std::ptr::eq(*other, node));
        let table = match before.filter(|(_, other)| other.name == table.name).count() {
            0 => quote_identifier(&table.name),
            number => quote_identifier(&format!("{}_{number}", table.name)),
        };
        own.iter().map(|name| format!("{table}.{name}")).collect::<Vec<_>>()
    };
    match &node.op {
        Op::TableScan { table, .. } => of_table(table),
        Op::Project { input, exprs } => {
            let below = outputs(input);
            let name = |i: usize| below.get(i).cloned().unwrap_or_default();
            exprs.iter().map(|expr| deparse(expr, &name)).collect()
        }
        Op::Filter { input, .. } | Op::Sort { input, .. } | Op::Limit { input, .. } => outputs(input),
        Op::NestedLoopJoin { left, right, .. }
        | Op::HashJoin { left, right, .. }
        | Op::LateralJoin { left, right, .. } => {
            let both = outputs(left).into_iter().chain(outputs(right));
            both.take(node.schema.len()).collect()
        }
        Op::LookupJoin { left, table, .. } => {
            let found = of_table(table).into_iter().skip(left.schema.len());
            outputs(left).into_iter().chain(found).collect()
        }
        _ => own,
    }
}

fn join_type(op: &Op) -> Option<&'static str> {
    let (Op::NestedLoopJoin { kind, .. }
    | Op::HashJoin { kind, .. }
    | Op::LookupJoin { kind, .. }
    | Op::LateralJoin { kind, .. }) = op
    else {
        return None;
    };
    Some(match kind {
        JoinKind::Inner => "Inner",
        JoinKind::Left => "Left",
        JoinKind::Right => "Right",
        JoinKind::Full => "Full",
        JoinKind::Semi => "Semi",
        JoinKind::Anti => "Anti",
    })
}

/// An object whose braces stand so far in.
fn json(fields: &Fields, indent: usize) -> String {
    let inner = " ".repeat(indent + 2);
    let field = |(key, value): &(&str, Value)| {
        let value = match value {
            Value::Number(number) => number.clone(),
            Value::Text(text) => quote(text),
            Value::Texts(items) => {
                format!("[{}]", items.iter().map(|item| quote(item)).collect::<Vec<_>>().join(", "))
            }
            Value::Plan(plan) => json(plan, indent + 2),
            Value::Plans(plans) => {
                let plans = plans.iter().map(|plan| format!("\n{inner}  {}", json(plan, indent + 4)));
                format!("[{}\n{inner}]", plans.collect::<Vec<_>>().join(","))
            }
        };
        format!("{inner}{}: {value}", quote(key))
    };
    format!("{{\n{}\n{}}}", fields.iter().map(field).collect::<Vec<_>>().join(",\n"), " ".repeat(indent))
}

/// A mapping whose keys stand so far in, from its first key on.
fn yaml(fields: &Fields, indent: usize) -> String {
    let line = format!("\n{}", " ".repeat(indent));
    let field = |(key, value): &(&str, Value)| {
        let value = match value {
            Value::Number(number) => number.clone(),
            Value::Text(text) => quote(text),
            Value::Texts(items) => {
                items.iter().map(|item| format!("{line}  - {}", quote(item))).collect::<Vec<_>>().concat()
            }
            Value::Plan(plan) => format!("{line}  {}", yaml(plan, indent + 2)),
            Value::Plans(plans) => plans
                .iter()
                .map(|plan| format!("{line}  - {}", yaml(plan, indent + 4)))
                .collect::<Vec<_>>()
                .concat(),
        };
        format!("{key}: {value}")
    };
    fields.iter().map(field).collect::<Vec<_>>().join(&line)
}

/// Lines with elements that stand so far in.
fn xml(fields: &Fields, indent: usize) -> String {
    let leaf = |tag: &str, text: &str, indent: usize| {
        let text =
            text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('\r', "&#x0d;");
        format!("{}<{tag}>{text}</{tag}>\n", " ".repeat(indent))
    };
    let field = |(key, value): &(&str, Value)| {
        let tag = key.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let within: String = match value {
            Value::Number(text) | Value::Text(text) => return leaf(&tag, text, indent),
            Value::Texts(items) => items.iter().map(|item| leaf("Item", item, indent + 2)).collect(),
            Value::Plan(plan) => xml(plan, indent + 2),
            Value::Plans(plans) => {
                plans.iter().map(|plan| element("Plan", &xml(plan, indent + 4), indent + 2)).collect()
            }
        };
        element(&tag, &within, indent)
    };
    fields.iter().map(field).collect()
}

fn element(tag: &str, lines: &str, indent: usize) -> String {
    format!("{0}<{tag}>\n{lines}{0}</{tag}>\n", " ".repeat(indent))
}

fn quote(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            c if c.is_control() => {
                let _ = write!(out, "\\u{:04x}", u32::from(c));
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}
