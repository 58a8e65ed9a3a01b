//! Describes plan nodes for EXPLAIN, and prints the descriptions in PostgreSQL's text format.
//! [`document`] prints them as JSON, YAML or XML.

pub(crate) mod document;

use cairn_sql_catalog::rowenc::inverted::SearchStrategy;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::deparse::{deparse, format_in_list};

use super::cost::operators::startup_cost;
use super::cost::row_width;
use crate::plan::OutputColumn;
use crate::plan::physical::{
    AccessPath, ApplyKind, JoinKind, KeyCondition, Node, Op, Pattern, RowSource, SortKey,
};

/// Formats a plan as lines of text. `costs` adds the estimates and `verbose` the output columns.
/// `analyze_suffix` returns the EXPLAIN ANALYZE suffix for a node; nodes are numbered in output
/// order.
pub fn explain(
    node: &Node,
    costs: bool,
    verbose: bool,
    analyze_suffix: &dyn Fn(usize) -> String,
) -> Vec<String> {
    let mut printer = Printer { lines: Vec::new(), costs, verbose, measured: analyze_suffix, number: 0 };
    printer.node(node, 0, true, "");
    printer.lines
}

struct Printer<'a> {
    lines: Vec<String>,
    costs: bool,
    verbose: bool,
    measured: &'a dyn Fn(usize) -> String,
    number: usize,
}

impl Printer<'_> {
    fn node(&mut self, node: &Node, indent: usize, root: bool, prefix: &str) {
        let names = |i: usize| column_name(&node.schema, i);
        let NodeDescription { title, children, details } = describe(node);
        let arrow = if root { "" } else { "->  " };
        let costs = if self.costs {
            format!(
                "  (cost={:.2}..{:.2} rows={:.0} width={})",
                startup_cost(node),
                node.cost,
                node.rows.max(if node.rows > 0.0 { 1.0 } else { 0.0 }),
                row_width(&node.schema)
            )
        } else {
            String::new()
        };
        let analyze_suffix = (self.measured)(self.number);
        self.number += 1;
        self.lines.push(format!("{}{arrow}{prefix}{title}{costs}{analyze_suffix}", " ".repeat(indent)));
        let inner = indent + if root { 2 } else { 6 };
        if self.verbose {
            let list: Vec<String> = (0..node.schema.len()).map(names).collect();
            if !list.is_empty() {
                self.lines.push(format!("{}Output: {}", " ".repeat(inner), list.join(", ")));
            }
        }
        for detail in details {
            let NodeDetail { label, items, .. } = detail;
            self.lines.push(format!("{}{label}: {}", " ".repeat(inner), items.join(", ")));
        }
        for (label, child) in children {
            self.node(child, inner, false, label);
        }
    }
}

pub fn column_name(schema: &[OutputColumn], index: usize) -> String {
    match schema.get(index) {
        Some(column) if !column.name.is_empty() => match column.name.as_str() {
            "?column?" => column.name.clone(),
            name => cairn_sql_types::keyword::quote_identifier(name),
        },
        _ => format!("column{}", index + 1),
    }
}

/// The description of a plan node, independent of the output format.
pub struct NodeDescription<'n> {
    /// The node's heading, such as `Seq Scan on t`.
    pub title: String,
    /// The inputs and subplans, each with a label.
    pub children: Vec<(&'static str, &'n Node)>,
    /// Properties such as filters and sort keys.
    pub details: Vec<NodeDetail>,
}

/// A property of a node, printed on its own line.
pub struct NodeDetail {
    pub label: &'static str,
    pub items: Vec<String>,
    /// Whether the structured formats show `items` as a list.
    pub is_list: bool,
}

impl NodeDetail {
    fn one(label: &'static str, item: String) -> NodeDetail {
        NodeDetail { label, items: vec![item], is_list: false }
    }

    fn list(label: &'static str, items: Vec<String>) -> NodeDetail {
        NodeDetail { label, items, is_list: true }
    }
}

pub fn describe(node: &Node) -> NodeDescription<'_> {
    let (title, children, details) = describe_parts(node);
    NodeDescription { title, children, details }
}

fn describe_parts(node: &Node) -> (String, Vec<(&'static str, &Node)>, Vec<NodeDetail>) {
    let deparse_over = |schema: &[OutputColumn], s: &Scalar| {
        let schema = schema.to_vec();
        deparse(s, &move |i| column_name(&schema, i))
    };
    let filter = |label: &'static str, schema: &[OutputColumn], f: &Option<Scalar>| -> Vec<NodeDetail> {
        f.iter().map(|f| NodeDetail::one(label, deparse_over(schema, f))).collect()
    };
    let both =
        |l: &Node, r: &[OutputColumn]| -> Vec<OutputColumn> { l.schema.iter().chain(r).cloned().collect() };
    match &node.op {
        Op::Values { rows } => {
            let title = match rows.as_slice() {
                [] => "Result (no rows)".to_owned(),
                [_] => "Result".to_owned(),
                _ => "Values Scan".to_owned(),
            };
            (title, Vec::new(), Vec::new())
        }
        Op::TableScan { table, access, filter: f, .. } => {
            let index = &table.indexes[access.index];
            let keyed = access.is_keyed();
            let backward = if access.reverse { " Backward" } else { "" };
            let name = if access.index == 0 && !keyed && !access.reverse {
                format!("Seq Scan on {}", table.name)
            } else if index.positions().any(|position| table.columns[position].hidden) {
                format!("Seq Scan{backward} on {}", table.name)
            } else {
                format!("Index Scan{backward} using {} on {}", index_name(table, access), table.name)
            };
            let mut details = Vec::new();
            if let Some(condition) = index_condition(access, table, &[]) {
                let label = if access.is_by_distance() { "Order By" } else { "Index Cond" };
                details.push(NodeDetail::one(label, condition));
            }
            details.extend(bucket_condition(access, table, &[]));
            details.extend(filter("Filter", &node.schema, f));
            (name, Vec::new(), details)
        }
        Op::SystemScan { view, filter: f, .. } => {
            (format!("Seq Scan on {}", view.name), Vec::new(), filter("Filter", &node.schema, f))
        }
        Op::FunctionScan { sources, .. } => {
            let names = sources.iter().map(|source| match source {
                RowSource::Call { function, .. } => function.name,
                RowSource::Routine { called, .. } => called.desc.name(),
                RowSource::Value(Scalar::Call { function, .. }) | RowSource::Blocking { function, .. } => {
                    function.name
                }
                RowSource::Value(_) => "value",
            });
            let names: Vec<&str> = names.collect();
            (format!("Function Scan on {}", names.join(", ")), Vec::new(), Vec::new())
        }
        Op::Filter { input, predicate } => (
            "Filter".to_owned(),
            vec![("", &**input)],
            vec![NodeDetail::one("Filter", deparse_over(&input.schema, predicate))],
        ),
        Op::Project { input, exprs } => {
            let list: Vec<String> = exprs.iter().map(|e| deparse_over(&input.schema, e)).collect();
            ("Project".to_owned(), vec![("", &**input)], vec![NodeDetail::list("Expressions", list)])
        }
        Op::NestedLoopJoin { kind, left, right, on } => (
            format!("Nested Loop{}", join_word(*kind)),
            vec![("", &**left), ("", &**right)],
            filter("Join Filter", &both(left, &right.schema), on),
        ),
        Op::HashJoin { kind, left, right, left_keys, right_keys, residual, .. } => {
            let pairs: Vec<String> = left_keys
                .iter()
                .zip(right_keys)
                .map(|(l, r)| {
                    format!("({} = {})", deparse_over(&left.schema, l), deparse_over(&right.schema, r))
                })
                .collect();
            let mut details = vec![NodeDetail::one("Hash Cond", joined_by_and(pairs))];
            details.extend(filter("Join Filter", &both(left, &right.schema), residual));
            (format!("Hash{} Join", join_word(*kind)), vec![("", &**left), ("", &**right)], details)
        }
        Op::LookupJoin { kind, left, table, access, columns, residual } => {
            let mut details = Vec::new();
            if let Some(condition) = index_condition(access, table, &left.schema) {
                details.push(NodeDetail::one("Index Cond", condition));
            }
            details.extend(bucket_condition(access, table, &left.schema));
            let right: Vec<OutputColumn> = columns
                .iter()
                .map(|c| OutputColumn {
                    name: table.columns.get(*c).map_or_else(String::new, |c| c.name.clone()),
                    ty: cairn_sql_types::Type::new(cairn_sql_types::TypeKind::Bytea),
                    source: (0, 0),
                })
                .collect();
            details.extend(filter("Join Filter", &both(left, &right), residual));
            let title = format!(
                "Lookup{} Join using {} on {}",
                join_word(*kind),
                index_name(table, access),
                table.name
            );
            (title, vec![("", &**left)], details)
        }
        Op::Apply { input, subplan, kind, .. } => {
            let kind_name = match kind {
                ApplyKind::Scalar => "scalar",
                ApplyKind::Exists => "exists",
                ApplyKind::Quantified { all: false, .. } => "any",
                ApplyKind::Quantified { all: true, .. } => "all",
                ApplyKind::Array => "array",
            };
            (format!("Apply ({kind_name})"), vec![("", &**input), ("SubPlan: ", &**subplan)], Vec::new())
        }
        Op::Conditional { input, subqueries, value } => {
            let mut children = vec![("", &**input)];
            children.extend(subqueries.iter().map(|b| ("SubPlan: ", &b.subplan)));
            let expression = NodeDetail::one("Expression", deparse_over(&input.schema, value));
            ("Conditional".to_owned(), children, vec![expression])
        }
        Op::LateralJoin { kind, left, right, on, .. } => (
            format!("Nested Loop{} (lateral)", join_word(*kind)),
            vec![("", &**left), ("", &**right)],
            filter("Join Filter", &both(left, &right.schema), on),
        ),
        Op::Aggregate { input, keys, is_sorted, .. } => {
            let title = match is_sorted {
                true => "GroupAggregate",
                false if keys.is_empty() => "Aggregate",
                false => "HashAggregate",
            };
            let list: Vec<String> = keys.iter().map(|k| deparse_over(&input.schema, k)).collect();
            let details =
                if keys.is_empty() { Vec::new() } else { vec![NodeDetail::list("Group Key", list)] };
            (title.to_owned(), vec![("", &**input)], details)
        }
        Op::Sort { input, keys, limit } => {
            let list: Vec<String> =
                keys.iter().map(|k| sort_key(k, &deparse_over(&input.schema, &k.expr))).collect();
            let title = if limit.is_some() { "Top-N Sort" } else { "Sort" };
            (title.to_owned(), vec![("", &**input)], vec![NodeDetail::list("Sort Key", list)])
        }
        Op::Limit { input, .. } => ("Limit".to_owned(), vec![("", &**input)], Vec::new()),
        Op::Distinct { input, on } => {
            let title = if on.is_empty() { "HashAggregate" } else { "Unique" };
            (title.to_owned(), vec![("", &**input)], Vec::new())
        }
        Op::Append { inputs, order, .. } => {
            let name = if order.is_empty() { "Append" } else { "Merge Append" };
            (name.to_owned(), inputs.iter().map(|i| ("", i)).collect(), Vec::new())
        }
        Op::SetOp { left, right, except, all } => {
            let word = if *except { "Except" } else { "Intersect" };
            let all = if *all { " All" } else { "" };
            (format!("HashSetOp {word}{all}"), vec![("", &**left), ("", &**right)], Vec::new())
        }
        Op::Window { input, .. } => ("WindowAgg".to_owned(), vec![("", &**input)], Vec::new()),
        Op::Recursive { first, next, .. } => {
            ("Recursive Union".to_owned(), vec![("", &**first), ("", &**next)], Vec::new())
        }
        Op::With { tables, input } => {
            let names: Vec<&str> = tables.iter().map(|table| &*table.name).collect();
            let mut children: Vec<(&str, &Node)> =
                tables.iter().map(|table| ("CTE: ", &table.plan)).collect();
            children.push(("", input));
            (format!("With {}", names.join(", ")), children, Vec::new())
        }
        Op::CteScan { name, .. } => (format!("CTE Scan on {name}"), Vec::new(), Vec::new()),
        Op::Insert { table, input, .. } => {
            (format!("Insert on {}", table.name), vec![("", &**input)], Vec::new())
        }
        Op::Update { table, input, .. } => {
            (format!("Update on {}", table.name), vec![("", &**input)], Vec::new())
        }
        Op::Delete { table, input, .. } => {
            (format!("Delete on {}", table.name), vec![("", &**input)], Vec::new())
        }
        Op::Merge { table, input, .. } => {
            (format!("Merge on {}", table.name), vec![("", &**input)], Vec::new())
        }
        Op::LockRows { input, .. } => ("LockRows".to_owned(), vec![("", &**input)], Vec::new()),
    }
}

fn sort_key(key: &SortKey, expr: &str) -> String {
    let direction = if key.descending { " DESC" } else { "" };
    let nulls = match (key.descending, key.nulls_first) {
        (false, true) => " NULLS FIRST",
        (true, false) => " NULLS LAST",
        _ => "",
    };
    format!("{expr}{direction}{nulls}")
}

fn join_word(kind: JoinKind) -> &'static str {
    match kind {
        JoinKind::Inner => "",
        JoinKind::Left => " Left",
        JoinKind::Right => " Right",
        JoinKind::Full => " Full",
        JoinKind::Semi => " Semi",
        JoinKind::Anti => " Anti",
    }
}

fn joined_by_and(parts: Vec<String>) -> String {
    match parts.as_slice() {
        [one] => one.clone(),
        _ => format!("({})", parts.join(" AND ")),
    }
}

fn index_condition(
    access: &AccessPath,
    table: &cairn_sql_catalog::TableDesc,
    outer: &[OutputColumn],
) -> Option<String> {
    let index = &table.indexes[access.index];
    let text = |s: &Scalar| deparse(s, &|i| column_name(outer, i));
    let name = |n: usize| match index.columns[n].column() {
        Some(position) => table.columns[position].name.clone(),
        None => {
            index.columns[n].expression().map_or_else(String::new, |expression| expression.deparse(table))
        }
    };
    let equal = access.prefix.iter().enumerate().map(|(n, s)| format!("({} = {})", name(n), text(s)));
    let parts: Vec<String> =
        equal.chain(access.conditions.iter().map(|c| key_condition(c, &name, &text))).collect();
    (!parts.is_empty()).then(|| joined_by_and(parts))
}

fn index_name<'a>(table: &'a cairn_sql_catalog::TableDesc, access: &AccessPath) -> &'a str {
    if access.index == 0 && table.has_prefixed_key() { "row key" } else { &table.indexes[access.index].name }
}

fn bucket_condition(
    access: &AccessPath,
    table: &cairn_sql_catalog::TableDesc,
    outer: &[OutputColumn],
) -> Option<NodeDetail> {
    let (condition, column) = (access.buckets.as_deref()?, &table.columns[table.distribution_column()?]);
    let text = |s: &Scalar| deparse(s, &|i| column_name(outer, i));
    Some(NodeDetail::one("Bucket Cond", key_condition(condition, &|_| column.name.clone(), &text)))
}

fn key_condition(
    condition: &KeyCondition,
    name: &dyn Fn(usize) -> String,
    text: &dyn Fn(&Scalar) -> String,
) -> String {
    let all = |items: &[KeyCondition], word: &str| {
        let parts: Vec<String> = items.iter().map(|c| key_condition(c, name, text)).collect();
        format!("({})", parts.join(word))
    };
    match condition {
        KeyCondition::Compare { column, comparison, value } => {
            format!("({} {} {})", name(*column), comparison.symbol(), text(value))
        }
        KeyCondition::OneOf { column, values } => {
            format!("({} = ANY ({}))", name(*column), format_in_list(values, text))
        }
        KeyCondition::OneOfArray { column, array } => format!("({} = ANY ({}))", name(*column), text(array)),
        KeyCondition::Null { column, negated } => {
            format!("({} IS {}NULL)", name(*column), if *negated { "NOT " } else { "" })
        }
        KeyCondition::Matches { column, value, pattern } => {
            let symbol = match pattern {
                Pattern::Like => "~~",
                Pattern::Regex => "~",
                Pattern::Prefix => "^@",
                Pattern::Supported(support) => support.symbol,
            };
            format!("({} {symbol} {})", name(*column), text(value))
        }
        KeyCondition::Terms { column, value, search: SearchStrategy::Element } => {
            format!("({} = ANY ({}))", text(value), name(*column))
        }
        KeyCondition::Terms { column, value, search } => {
            format!("({} {} {})", name(*column), search.symbol(), text(value))
        }
        KeyCondition::Spatial { column, window, nearest } => match (nearest, window.as_slice()) {
            (Some(target), _) => format!("({} <-> {})", name(*column), text(target)),
            (None, [shape, margin]) => {
                format!("({} && st_expand({}, {}))", name(*column), text(shape), text(margin))
            }
            (None, _) => format!("({} && {})", name(*column), text(&window[0])),
        },
        KeyCondition::Nearest { value, metric } => {
            format!("({} {} {})", name(0), metric.symbol(), text(value))
        }
        KeyCondition::All(items) => all(items, " AND "),
        KeyCondition::Any(items) => all(items, " OR "),
    }
}
