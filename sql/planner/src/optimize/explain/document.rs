//! EXPLAIN output in JSON, YAML and XML. It uses PostgreSQL's keys, so that existing tools can
//! parse it.

use std::fmt::Write as _;

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::deparse::deparse;
use cairn_sql_parser::ast::ExplainFormat;
use cairn_sql_types::keyword::quote_identifier;

use super::{NodeDescription, column_name, describe, startup_cost};
use crate::optimize::cost::row_width;
use crate::plan::physical::{JoinKind, Node, Op};

/// EXPLAIN ANALYZE measurements, as pairs of a PostgreSQL key and a formatted number.
pub type Measurements = Vec<(&'static str, String)>;

/// The members of an object of the document, in order.
pub type Fields = Vec<(&'static str, DocumentValue)>;

/// The value of a member.
#[allow(missing_docs)]
pub enum DocumentValue {
    Number(String),
    Text(String),
    Texts(Vec<String>),
    Object(Fields),
    Plans(Vec<Fields>),
}

/// Formats a plan as a document. Nodes are numbered as in [`crate::optimize::explain()`]. `summary`
/// holds the fields that follow the plan.
pub fn explain_document(
    node: &Node,
    format: ExplainFormat,
    costs: bool,
    verbose: bool,
    measured: &dyn Fn(usize) -> Measurements,
    summary: Fields,
) -> String {
    let mut scans = Vec::new();
    find_scans(node, &mut scans);
    let plan = DocumentBuilder { costs, verbose, measured, number: 0, scans }.node(node, "");
    let query: Fields = [("Plan", DocumentValue::Object(plan))].into_iter().chain(summary).collect();
    match format {
        ExplainFormat::Json => format!("[\n  {}\n]", json(&query, 2)),
        ExplainFormat::Yaml => format!("- {}", yaml(&query, 2)),
        ExplainFormat::Xml => {
            let query = element("Query", &xml(&query, 4), 2);
            format!("<explain xmlns=\"http://www.postgresql.org/2009/explain\">\n{query}</explain>")
        }
    }
}

fn numbers(measured: Measurements) -> impl Iterator<Item = (&'static str, DocumentValue)> {
    measured.into_iter().map(|(key, number)| (key, DocumentValue::Number(number)))
}

struct DocumentBuilder<'a> {
    costs: bool,
    verbose: bool,
    measured: &'a dyn Fn(usize) -> Measurements,
    number: usize,
    scans: Vec<ScannedTable<'a>>,
}

/// A node that reads a table.
type ScannedTable<'a> = (&'a Node, &'a TableDesc);

impl DocumentBuilder<'_> {
    fn node(&mut self, mut node: &Node, relationship: &str) -> Fields {
        // Fold Project nodes into their input, because PostgreSQL's nodes compute their own output.
        // Clients inspect the top node for joins, to determine which columns can be NULL.
        let (schema, output) =
            (&node.schema, if self.verbose { outputs(node, &self.scans) } else { Vec::new() });
        while let Op::Project { input, .. } = &node.op {
            self.number += 1;
            node = input;
        }
        let NodeDescription { title, children, details } = describe(node);
        let (kind, name) = title.split_once(" on ").unwrap_or((&title, ""));
        let (kind, index) = kind.split_once(" using ").unwrap_or((kind, ""));
        let text = |value: &str| DocumentValue::Text(value.to_owned());
        let properties = [
            ("Node Type", kind),
            ("Parent Relationship", relationship),
            ("Join Type", join_type(&node.op).unwrap_or("")),
            ("Index Name", index),
            ("Relation Name", name),
        ];
        let properties = properties.into_iter().filter(|(_, value)| !value.is_empty());
        let mut fields: Fields = properties.map(|(key, value)| (key, text(value))).collect();
        if self.costs {
            fields.extend(numbers(vec![
                ("Startup Cost", format!("{:.2}", startup_cost(node))),
                ("Total Cost", format!("{:.2}", node.cost)),
                ("Plan Rows", format!("{:.0}", node.rows)),
                ("Plan Width", row_width(schema).to_string()),
            ]));
        }
        fields.extend(numbers((self.measured)(self.number)));
        self.number += 1;
        if self.verbose {
            fields.push(("Output", DocumentValue::Texts(output)));
        }
        for detail in details {
            let value = if detail.is_list {
                DocumentValue::Texts(detail.items)
            } else {
                text(&detail.items.join(", "))
            };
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
            // PostgreSQL shows the inner side of such a join as a separate node.
            let inner_output = outputs(node, &self.scans).into_iter().skip(left.schema.len()).collect();
            plans.push(vec![
                ("Node Type", text("Index Scan")),
                ("Parent Relationship", text("Inner")),
                ("Output", DocumentValue::Texts(inner_output)),
            ]);
        }
        if !plans.is_empty() {
            fields.push(("Plans", DocumentValue::Plans(plans)));
        }
        fields
    }
}

fn find_scans<'a>(node: &'a Node, scans: &mut Vec<ScannedTable<'a>>) {
    crate::plan::physical::children(node).into_iter().for_each(|child| find_scans(child, scans));
    if let Op::TableScan { table, .. } | Op::LookupJoin { table, .. } = &node.op {
        scans.push((node, &**table));
    }
}

/// Returns a node's output expressions, with columns qualified by table name. Repeated scans of a
/// table get a numeric suffix, because clients use these names to tell which side of a join a
/// column comes from.
fn outputs(node: &Node, scans: &[ScannedTable<'_>]) -> Vec<String> {
    let outputs = |node: &Node| outputs(node, scans);
    let names: Vec<String> = (0..node.schema.len()).map(|i| column_name(&node.schema, i)).collect();
    let qualified = |table: &TableDesc| {
        let before = scans.iter().take_while(|(other, _)| !std::ptr::eq(*other, node));
        let table = match before.filter(|(_, other)| other.name == table.name).count() {
            0 => quote_identifier(&table.name),
            number => quote_identifier(&format!("{}_{number}", table.name)),
        };
        names.iter().map(|name| format!("{table}.{name}")).collect::<Vec<_>>()
    };
    match &node.op {
        Op::TableScan { table, .. } => qualified(table),
        Op::Project { input, exprs } => {
            let input_names = outputs(input);
            let name = |i: usize| input_names.get(i).cloned().unwrap_or_default();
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
            let inner_output = qualified(table).into_iter().skip(left.schema.len());
            outputs(left).into_iter().chain(inner_output).collect()
        }
        _ => names,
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

/// Formats a JSON object whose braces are indented by `indent`.
fn json(fields: &Fields, indent: usize) -> String {
    let inner = " ".repeat(indent + 2);
    let field = |(key, value): &(&str, DocumentValue)| {
        let value = match value {
            DocumentValue::Number(number) => number.clone(),
            DocumentValue::Text(text) => quote(text),
            DocumentValue::Texts(items) => {
                format!("[{}]", items.iter().map(|item| quote(item)).collect::<Vec<_>>().join(", "))
            }
            DocumentValue::Object(plan) => json(plan, indent + 2),
            DocumentValue::Plans(plans) => {
                let plans = plans.iter().map(|plan| format!("\n{inner}  {}", json(plan, indent + 4)));
                format!("[{}\n{inner}]", plans.collect::<Vec<_>>().join(","))
            }
        };
        format!("{inner}{}: {value}", quote(key))
    };
    let members = fields.iter().map(|member| format!("\n{}", field(member)));
    format!("{{{}\n{}}}", members.collect::<Vec<_>>().join(","), " ".repeat(indent))
}

/// Formats a YAML mapping whose keys are indented by `indent`. The first key is not indented.
fn yaml(fields: &Fields, indent: usize) -> String {
    let line = format!("\n{}", " ".repeat(indent));
    let field = |(key, value): &(&str, DocumentValue)| {
        let value = match value {
            DocumentValue::Number(number) => number.clone(),
            DocumentValue::Text(text) => quote(text),
            DocumentValue::Texts(items) => {
                items.iter().map(|item| format!("{line}  - {}", quote(item))).collect::<Vec<_>>().concat()
            }
            DocumentValue::Object(members) if members.is_empty() => String::new(),
            DocumentValue::Object(plan) => format!("{line}  {}", yaml(plan, indent + 2)),
            DocumentValue::Plans(plans) => plans
                .iter()
                .map(|plan| format!("{line}  - {}", yaml(plan, indent + 4)))
                .collect::<Vec<_>>()
                .concat(),
        };
        format!("{key}: {value}")
    };
    fields.iter().map(field).collect::<Vec<_>>().join(&line)
}

/// Formats XML elements, one per line, indented by `indent`.
fn xml(fields: &Fields, indent: usize) -> String {
    let leaf = |tag: &str, text: &str, indent: usize| {
        let text =
            text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('\r', "&#x0d;");
        format!("{}<{tag}>{text}</{tag}>\n", " ".repeat(indent))
    };
    let field = |(key, value): &(&str, DocumentValue)| {
        let tag = key.replace(|c: char| !c.is_ascii_alphanumeric() && !"_.".contains(c), "-");
        let content: String = match value {
            DocumentValue::Number(text) | DocumentValue::Text(text) => return leaf(&tag, text, indent),
            DocumentValue::Texts(items) => items.iter().map(|item| leaf("Item", item, indent + 2)).collect(),
            DocumentValue::Object(plan) => xml(plan, indent + 2),
            DocumentValue::Plans(plans) => {
                plans.iter().map(|plan| element("Plan", &xml(plan, indent + 4), indent + 2)).collect()
            }
        };
        element(&tag, &content, indent)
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
