//! Generates random expressions and queries.

use super::SplitMix;
use super::schema::Table;

/// The kind of value that an expression returns. Several SQL types can have the same kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    Int,
    /// Always has scale 2, so that equal values print identically.
    Numeric,
    Float,
    Text,
    Bool,
    Date,
    Timestamp,
    Json,
    IntArray,
    /// The user-defined enum `mood`.
    Mood,
}

impl ValueKind {
    /// Returns the kind of a SQL type, or `None` if the generator does not support it.
    pub fn from_type_name(type_name: &str) -> Option<ValueKind> {
        Some(match type_name {
            "int2" | "int4" | "int8" => ValueKind::Int,
            "numeric" => ValueKind::Numeric,
            "float8" => ValueKind::Float,
            "text" | "varchar" | "bpchar" => ValueKind::Text,
            "bool" => ValueKind::Bool,
            "date" => ValueKind::Date,
            "timestamp" => ValueKind::Timestamp,
            "jsonb" => ValueKind::Json,
            "_int4" => ValueKind::IntArray,
            "mood" => ValueKind::Mood,
            _ => return None,
        })
    }
}

/// The kinds to choose from. Common ones are repeated to give them more weight.
pub const KINDS: [ValueKind; 14] = [
    ValueKind::Int,
    ValueKind::Int,
    ValueKind::Int,
    ValueKind::Numeric,
    ValueKind::Float,
    ValueKind::Text,
    ValueKind::Text,
    ValueKind::Bool,
    ValueKind::Bool,
    ValueKind::Date,
    ValueKind::Timestamp,
    ValueKind::Json,
    ValueKind::IntArray,
    ValueKind::Mood,
];

/// The kinds that support `min` and `max`.
const ORDERED: [ValueKind; 7] = [
    ValueKind::Int,
    ValueKind::Numeric,
    ValueKind::Float,
    ValueKind::Text,
    ValueKind::Date,
    ValueKind::Timestamp,
    ValueKind::Mood,
];

/// An operand that is in scope for a generated expression.
#[derive(Clone)]
pub struct Operand {
    pub sql: String,
    pub kind: ValueKind,
    /// Whether this is a plain column, which subqueries may also reference.
    pub is_column: bool,
}

impl Operand {
    pub fn column(sql: impl Into<String>, kind: ValueKind) -> Operand {
        Operand { sql: sql.into(), kind, is_column: true }
    }
}

/// Joins the SQL of the operands with commas. Sorting by this list breaks all ties.
fn operand_list(operands: &[Operand]) -> String {
    operands.iter().map(|operand| operand.sql.as_str()).collect::<Vec<_>>().join(", ")
}

/// Generates random statements over the current tables.
pub struct Generator {
    pub rng: SplitMix,
    pub tables: Vec<Table>,
    aliases: usize,
}

impl Generator {
    pub fn new(rng: SplitMix) -> Generator {
        Generator { rng, tables: Vec::new(), aliases: 0 }
    }

    pub fn alias(&mut self) -> String {
        self.aliases += 1;
        format!("r{}", self.aliases)
    }

    pub fn kind(&mut self) -> ValueKind {
        self.rng.choose(&KINDS)
    }

    pub fn literal(&mut self, kind: ValueKind) -> String {
        match kind {
            ValueKind::Int => (self.rng.below(9) as i32 - 2).to_string(),
            ValueKind::Numeric => format!("{}.{}", self.rng.below(5), self.rng.choose(&["00", "50", "25"])),
            ValueKind::Float => format!("{}.{}::float8", self.rng.below(5), self.rng.choose(&["5", "25"])),
            ValueKind::Text => self.rng.choose(&["'a'", "'b'", "''", "'ab'", "'c'"]).to_owned(),
            ValueKind::Bool => self.rng.choose(&["true", "false", "NULL::bool"]).to_owned(),
            ValueKind::Date => format!("date '2024-01-0{}'", 1 + self.rng.below(6)),
            ValueKind::Timestamp => {
                let hour = self.rng.choose(&["00:00", "12:30"]);
                format!("timestamp '2024-01-0{} {hour}'", 1 + self.rng.below(6))
            }
            ValueKind::Json => {
                let documents = ["{}", "[1, 2]", r#"{"a": 1}"#, r#"{"a": null, "b": "a"}"#, r#""a""#, "1"];
                format!("'{}'::jsonb", self.rng.choose(&documents))
            }
            ValueKind::IntArray => {
                format!("'{}'::int[]", self.rng.choose(&["{}", "{1}", "{1,2}", "{3,NULL}", "{2,1,1}"]))
            }
            ValueKind::Mood => format!("'{}'::mood", self.rng.choose(&["sad", "ok", "happy"])),
        }
    }

    pub fn value(&mut self, kind: ValueKind, operands: &[Operand], depth: usize) -> String {
        let own: Vec<&Operand> = operands.iter().filter(|operand| operand.kind == kind).collect();
        if depth == 0 || self.rng.one_in(3) {
            return if own.is_empty() || self.rng.one_in(6) {
                self.literal(kind)
            } else {
                own[self.rng.below(own.len())].sql.clone()
            };
        }
        let depth = depth - 1;
        let (a, b) = (self.value(kind, operands, depth), self.value(kind, operands, depth));
        match self.rng.below(10) {
            0 => return format!("coalesce({a}, {b})"),
            1 => {
                return format!(
                    "CASE WHEN {} THEN {a} ELSE {b} END",
                    self.value(ValueKind::Bool, operands, depth)
                );
            }
            2 => return format!("nullif({a}, {b})"),
            3 if kind != ValueKind::Bool => {
                return format!("{}({a}, {b})", self.rng.choose(&["greatest", "least"]));
            }
            4 if depth > 0 => return self.scalar_subquery(kind, operands),
            5 => return self.user_call(kind, &a, &b),
            _ => {}
        }
        self.call(kind, [a, b], operands, depth)
    }

    /// Generates a use of a function, operator or domain of `setup.sql`. None of them can fail.
    fn user_call(&mut self, kind: ValueKind, a: &str, b: &str) -> String {
        match (kind, self.rng.below(6)) {
            (ValueKind::Int, 0) => format!("fixed.inlined({a})"),
            (ValueKind::Int, 1) => format!("fixed.looked_up({a})"),
            (ValueKind::Int, 2) => format!("({a} OPERATOR(fixed.<->) {b})"),
            (ValueKind::Int, 3) => format!("({a})::fixed.whole"),
            (ValueKind::Text, 0 | 1) => format!("fixed.initial({a})"),
            (_, 4) => format!("fixed.sql_coalesce({a}, {b})"),
            _ => format!("fixed.plpgsql_coalesce({a}, {b})"),
        }
    }

    /// Generates a function call or operator specific to `kind`, using two operands of that kind.
    fn call(&mut self, kind: ValueKind, [a, b]: [String; 2], operands: &[Operand], depth: usize) -> String {
        let which = self.rng.below(6);
        let mut other = |kind: ValueKind| self.value(kind, operands, depth);
        match (kind, which) {
            (ValueKind::Int, 0) => format!("({a} - {b})"),
            (ValueKind::Int, 1) => format!("abs({a} % 4)"),
            (ValueKind::Int, 2) => format!("length({})", other(ValueKind::Text)),
            (ValueKind::Int, 3) => format!("({} - {})", other(ValueKind::Date), other(ValueKind::Date)),
            (ValueKind::Int, 4) => format!("({})[1]", other(ValueKind::IntArray)),
            (ValueKind::Numeric, 0 | 1) => format!("round({a} * {b}, 2)"),
            (ValueKind::Numeric, 2) => format!("round({}::numeric, 2)", other(ValueKind::Int)),
            (ValueKind::Float, 0) => format!("{}::float8", other(ValueKind::Int)),
            (ValueKind::Int | ValueKind::Numeric | ValueKind::Float, _) => format!("({a} + {b})"),
            (ValueKind::Text, 0) => format!("upper({a})"),
            (ValueKind::Text, 1) => format!("substr({a}, 1, 2)"),
            (ValueKind::Text, 2) => format!("({})::text", other(ValueKind::Int)),
            (ValueKind::Text, 3) => format!("({} ->> 'a')", other(ValueKind::Json)),
            (ValueKind::Text, 4) => format!("{}::text", other(ValueKind::Mood)),
            (ValueKind::Text, _) => format!("({a} || {b})"),
            (ValueKind::Date, 0) => format!("{}::date", other(ValueKind::Timestamp)),
            (ValueKind::Date, _) => format!("({a} + {which})"),
            (ValueKind::Timestamp, 0 | 1) => format!("{}::timestamp", other(ValueKind::Date)),
            (ValueKind::Timestamp, 2) => format!("date_trunc('day', {a})"),
            (ValueKind::Timestamp, _) => format!("({a} + interval '{which} hours')"),
            (ValueKind::Json, 0) => format!("({a} -> 'a')"),
            (ValueKind::Json, 1) => format!("to_jsonb({})", other(ValueKind::Bool)),
            (ValueKind::Json, 2) => format!("to_jsonb({})", other(ValueKind::IntArray)),
            (ValueKind::Json, _) => {
                format!(
                    "jsonb_build_object('a', {}, 'b', ({})::text)",
                    other(ValueKind::Int),
                    other(ValueKind::Text)
                )
            }
            (ValueKind::IntArray, 0) => format!("ARRAY[({})::int, {which}]", other(ValueKind::Int)),
            (ValueKind::IntArray, 1) => format!("array_remove({a}, ({})::int)", other(ValueKind::Int)),
            (ValueKind::IntArray, _) => format!("({a} || {b})"),
            (ValueKind::Mood, _) => format!("coalesce({a}, {b})"),
            (ValueKind::Bool, 0) => format!("({} @> {})", other(ValueKind::Json), other(ValueKind::Json)),
            (ValueKind::Bool, 1) => {
                format!("({} = ANY ({}))", other(ValueKind::Int), other(ValueKind::IntArray))
            }
            (ValueKind::Bool, 2) => format!("({} LIKE '%a%')", other(ValueKind::Text)),
            (ValueKind::Bool, _) => self.condition(operands, depth),
        }
    }

    fn condition(&mut self, operands: &[Operand], depth: usize) -> String {
        let kind = self.kind();
        let (a, b) = (self.value(kind, operands, depth), self.value(kind, operands, depth));
        match self.rng.below(12) {
            0 => format!("({a} IS NULL)"),
            1 => format!("({a} IS DISTINCT FROM {b})"),
            // An IN list of arrays would need an array of arrays.
            2 if kind != ValueKind::IntArray => format!("({a} IN ({b}, {}))", self.literal(kind)),
            3 => format!("({a} BETWEEN {b} AND {})", self.value(kind, operands, depth)),
            4 => format!("(NOT {})", self.value(ValueKind::Bool, operands, depth)),
            5 | 6 => {
                let (a, b) = (
                    self.value(ValueKind::Bool, operands, depth),
                    self.value(ValueKind::Bool, operands, depth),
                );
                format!("({a} {} {b})", self.rng.choose(&["AND", "OR"]))
            }
            7 if depth > 0 => {
                let query = self.select(&[kind], operands, 0);
                format!("({a} {} ({query}))", self.rng.choose(&["IN", "NOT IN", "= ANY", "> ALL"]))
            }
            8 if depth > 0 => {
                format!("{} ({})", self.rng.choose(&["EXISTS", "NOT EXISTS"]), self.select(&[], operands, 0))
            }
            9 if depth > 0 => {
                let other = self.kind();
                let c = self.value(other, operands, depth);
                let query = self.select(&[kind, other], operands, 0);
                format!("(({a}, {c}) {} ({query}))", self.rng.choose(&["IN", "NOT IN"]))
            }
            _ => format!("({a} {} {b})", self.rng.choose(&["=", "<>", "<", "<=", ">", ">="])),
        }
    }

    fn scalar_subquery(&mut self, kind: ValueKind, operands: &[Operand]) -> String {
        let query = self.select(&[kind], operands, 0);
        if ORDERED.contains(&kind) && self.rng.one_in(2) {
            return format!("(SELECT {}(q.c1) FROM ({query}) q)", self.rng.choose(&["min", "max"]));
        }
        format!("(SELECT q.c1 FROM ({query}) q ORDER BY q.c1 LIMIT 1)")
    }

    /// Generates a FROM item and returns it with its columns.
    fn relation(&mut self, before: &[Operand], depth: usize) -> (String, Vec<Operand>) {
        let alias = self.alias();
        let first = format!("{alias}.c1");
        match self.rng.below(if depth == 0 { 10 } else { 14 }) {
            0 => {
                let (from, to) = (self.rng.below(3), 1 + self.rng.below(5));
                return (
                    format!("generate_series({from}, {to}) {alias} (c1)"),
                    vec![Operand::column(first, ValueKind::Int)],
                );
            }
            1 => {
                let kind = self.kind();
                let rows: Vec<String> =
                    (0..1 + self.rng.below(3)).map(|_| format!("({})", self.literal(kind))).collect();
                return (
                    format!("(VALUES {}) {alias} (c1)", rows.join(", ")),
                    vec![Operand::column(first, kind)],
                );
            }
            2 if !before.is_empty() => {
                let list = self.value(ValueKind::IntArray, before, 0);
                return (
                    format!("LATERAL unnest({list}) {alias} (c1)"),
                    vec![Operand::column(first, ValueKind::Int)],
                );
            }
            10.. => {
                let kinds: Vec<ValueKind> = (0..1 + self.rng.below(3)).map(|_| self.kind()).collect();
                let is_lateral = self.rng.one_in(3);
                let query = self.query(&kinds, if is_lateral { before } else { &[] }, depth - 1);
                let columns = kinds.iter().enumerate();
                let columns =
                    columns.map(|(i, kind)| Operand::column(format!("{alias}.c{}", i + 1), *kind)).collect();
                return (format!("{}({query}) {alias}", if is_lateral { "LATERAL " } else { "" }), columns);
            }
            _ => {}
        }
        let table = &self.tables[self.rng.below(self.tables.len())];
        (format!("{} {alias}", table.name), table.operands(&alias))
    }

    /// Generates a FROM clause and returns it with the columns that it brings into scope.
    fn join_tree(&mut self, outer: &[Operand], depth: usize) -> (String, Vec<Operand>) {
        let (mut sql, mut operands) = self.relation(outer, depth);
        for _ in 0..self.rng.choose(&[0, 0, 1, 1, 2]) {
            let kind =
                self.rng.choose(&["JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN", "CROSS JOIN"]);
            let allows_lateral = matches!(kind, "JOIN" | "LEFT JOIN" | "CROSS JOIN");
            let before: Vec<Operand> =
                if allows_lateral { [outer, &operands].concat() } else { outer.to_vec() };
            let (other, columns) = self.relation(&before, depth);
            let key = |operands: &[Operand], rng: &mut SplitMix| {
                let ints: Vec<&Operand> =
                    operands.iter().filter(|operand| operand.kind == ValueKind::Int).collect();
                if ints.is_empty() { "1".to_owned() } else { ints[rng.below(ints.len())].sql.clone() }
            };
            let (left, right) = (key(&operands, &mut self.rng), key(&columns, &mut self.rng));
            // PostgreSQL supports FULL JOIN only on a condition that compares the two sides.
            let kind =
                if left == "1" || right == "1" { kind.replace("FULL", "RIGHT") } else { kind.to_owned() };
            let visible = match self.rng.below(4) {
                0 => operands.clone(),
                1 => columns.clone(),
                _ => [&operands[..], &columns].concat(),
            };
            operands.extend(columns);
            sql += &format!(" {kind} {other}");
            if kind != "CROSS JOIN" {
                sql += &format!(" ON {left} = {right}");
                if self.rng.one_in(3) {
                    // Only a query of some depth has subqueries here, so that the recursion ends.
                    let condition = self.value(ValueKind::Bool, &visible, 2.min(depth + 1));
                    sql += &format!(" AND {condition}");
                }
            }
        }
        (sql, operands)
    }

    fn window(&mut self, operands: &[Operand]) -> Operand {
        let partition = match self.rng.below(3) {
            0 => {
                let kind = self.kind();
                format!("PARTITION BY {} ", self.value(kind, operands, 0))
            }
            _ => String::new(),
        };
        let ints = self.value(ValueKind::Int, operands, 1);
        let direction = self.rng.choose(&["", " DESC", " NULLS FIRST", " DESC NULLS LAST"]);
        let total_order = format!("{partition}ORDER BY {ints}{direction}, {}", operand_list(operands));
        let which = self.rng.below(9);
        // Non-aggregate window functions depend on the order of rows.
        let order_sensitive = which < 3;
        let (kind, call) = match which {
            0 => (ValueKind::Int, self.rng.choose(&["row_number()", "ntile(3)"]).to_owned()),
            1 => {
                let kind = self.kind();
                let (value, other) = (self.value(kind, operands, 0), self.value(kind, operands, 0));
                let function = self.rng.choose(&["lag", "lead"]);
                (kind, format!("{function}({value}, {}, {other})", self.rng.below(3)))
            }
            2 => {
                let kind = self.kind();
                let value = self.value(kind, operands, 0);
                // A bare literal has no type, which PostgreSQL rejects.
                (
                    kind,
                    format!("{}(coalesce({value}, NULL))", self.rng.choose(&["first_value", "last_value"])),
                )
            }
            3 => {
                let function = self.rng.choose(&["rank()", "dense_rank()"]);
                let sql = format!("{function} OVER ({partition}ORDER BY {ints}{direction})");
                return Operand { sql, kind: ValueKind::Int, is_column: false };
            }
            4 => {
                let (kind, call) = self.aggregate(operands);
                // FILTER must not contain an aggregate.
                let columns: Vec<Operand> =
                    operands.iter().filter(|operand| operand.is_column).cloned().collect();
                (kind, format!("{call} FILTER (WHERE {})", self.value(ValueKind::Bool, &columns, 1)))
            }
            _ => self.aggregate(operands),
        };
        let bounds = [
            "UNBOUNDED PRECEDING",
            "2 PRECEDING",
            "1 PRECEDING",
            "CURRENT ROW",
            "1 FOLLOWING",
            "3 FOLLOWING",
            "UNBOUNDED FOLLOWING",
        ];
        let start = self.rng.below(5);
        let end = start.max(2) + self.rng.below(7 - start.max(2));
        let unit = self.rng.choose(&["ROWS", "GROUPS", "RANGE"]);
        let exclusion =
            self.rng.choose(&["", "", "", " EXCLUDE CURRENT ROW", " EXCLUDE GROUP", " EXCLUDE TIES"]);
        let frame = format!(" {unit} BETWEEN {} AND {}{exclusion}", bounds[start], bounds[end]);
        let order = if unit == "RANGE" {
            format!("{partition}ORDER BY {ints}{direction}")
        } else {
            total_order.clone()
        };
        let over = match self.rng.below(3) {
            0 if !order_sensitive => partition,
            1 => total_order,
            _ if order_sensitive && unit == "RANGE" => total_order,
            _ => order + &frame,
        };
        Operand { sql: format!("{call} OVER ({over})"), kind, is_column: false }
    }

    /// Generates an aggregate call that does not depend on the order of rows.
    fn aggregate(&mut self, operands: &[Operand]) -> (ValueKind, String) {
        match self.rng.below(8) {
            0 => (ValueKind::Int, "count(*)".into()),
            1 => {
                let kind = self.kind();
                (ValueKind::Int, format!("count({})", self.value(kind, operands, 1)))
            }
            2 => (ValueKind::Int, format!("sum(({})::int)", self.value(ValueKind::Int, operands, 1))),
            3 => {
                let kind = self.rng.choose(&[ValueKind::Numeric, ValueKind::Float]);
                (kind, format!("sum({})", self.value(kind, operands, 1)))
            }
            4 => {
                let function = self.rng.choose(&["bool_and", "bool_or"]);
                (ValueKind::Bool, format!("{function}({})", self.value(ValueKind::Bool, operands, 1)))
            }
            _ => {
                let kind = self.rng.choose(&ORDERED);
                let function = self.rng.choose(&["min", "max"]);
                (kind, format!("{function}({})", self.value(kind, operands, 1)))
            }
        }
    }

    fn grouped(&mut self, operands: &[Operand]) -> (String, Vec<Operand>) {
        let keys: Vec<Operand> =
            (0..1 + self.rng.below(3)).map(|_| operands[self.rng.below(operands.len())].clone()).collect();
        let list = operand_list(&keys);
        let by = match self.rng.below(7) {
            0 => format!("ROLLUP ({list})"),
            1 => format!("CUBE ({list})"),
            2 => format!("GROUPING SETS (({list}), ({}), ())", keys[0].sql),
            _ => list,
        };
        let mut over_groups: Vec<Operand> = keys;
        let operand = |sql, kind| Operand { sql, kind, is_column: false };
        for _ in 0..3 {
            let (kind, call) = self.aggregate(operands);
            let sql = match self.rng.below(6) {
                0 | 2 => format!("{call} FILTER (WHERE {})", self.value(ValueKind::Bool, operands, 1)),
                1 if !call.contains('*') => call.replacen('(', "(DISTINCT ", 1),
                _ => call,
            };
            over_groups.push(operand(sql, kind));
        }
        let text = self.value(ValueKind::Text, operands, 0);
        over_groups.push(operand(format!("string_agg({text}, ',' ORDER BY {text})"), ValueKind::Text));
        let int = self.value(ValueKind::Int, operands, 0);
        over_groups.push(operand(format!("array_agg(({int})::int ORDER BY {int})"), ValueKind::IntArray));
        (by, over_groups)
    }

    /// Generates a SELECT with the output columns `c1`, `c2` and so on.
    pub fn select(&mut self, kinds: &[ValueKind], outer: &[Operand], depth: usize) -> String {
        let outer: Vec<Operand> = outer.iter().filter(|operand| operand.is_column).cloned().collect();
        let (from, mut operands) = self.join_tree(&outer, depth);
        let own = operands.clone();
        operands.extend(outer);
        let mut sql = format!(" FROM {from}");
        if self.rng.one_in(2) {
            sql += &format!(" WHERE {}", self.value(ValueKind::Bool, &operands, 2));
        }
        let mut item_depth = depth.min(1) + 1;
        if !kinds.is_empty() && self.rng.one_in(3) {
            let (by, over_groups) = self.grouped(&own);
            sql += &format!(" GROUP BY {by}");
            operands = over_groups;
            item_depth = 1;
            if self.rng.one_in(4) {
                sql += &format!(" HAVING {}", self.value(ValueKind::Bool, &operands, 1));
            }
        }
        if depth > 0 && self.rng.one_in(3) {
            let windows = [self.window(&operands), self.window(&operands)];
            operands.extend(windows);
            item_depth = 1;
        }
        let items: Vec<String> = kinds
            .iter()
            .enumerate()
            .map(|(i, kind)| format!("{} AS c{}", self.value(*kind, &operands, item_depth), i + 1))
            .collect();
        let distinct = if !items.is_empty() && self.rng.one_in(6) { "DISTINCT " } else { "" };
        format!("SELECT {distinct}{}{sql}", items.join(", "))
    }

    /// Generates a query without a defined row order.
    pub fn query(&mut self, kinds: &[ValueKind], outer: &[Operand], depth: usize) -> String {
        let first = self.select(kinds, outer, depth);
        if !self.rng.one_in(5) {
            return first;
        }
        let operator = self.rng.choose(&["UNION", "UNION ALL", "INTERSECT", "EXCEPT", "EXCEPT ALL"]);
        format!("{first} {operator} {}", self.select(kinds, outer, depth))
    }

    pub fn sorted_query(&mut self) -> String {
        let kinds: Vec<ValueKind> = (0..1 + self.rng.below(4)).map(|_| self.kind()).collect();
        let keys: Vec<String> = (1..=kinds.len())
            .map(|n| format!("{n}{}", self.rng.choose(&["", " DESC", " NULLS FIRST"])))
            .collect();
        let query = self.query(&kinds, &[], 2);
        let mut sql = match self.rng.below(12) {
            0 => format!("SELECT * FROM (WITH w AS ({query}) SELECT * FROM w UNION ALL SELECT * FROM w) u"),
            1 => format!("SELECT DISTINCT ON (1) * FROM ({query}) q"),
            2 => self.recursive(),
            _ => query,
        };
        let keys = if sql.starts_with("WITH") { "1".to_owned() } else { keys.join(", ") };
        sql += &format!(" ORDER BY {keys}");
        match self.rng.below(6) {
            0 => sql += &format!(" LIMIT {}", self.rng.below(6)),
            1 => sql += &format!(" OFFSET {} LIMIT 4", self.rng.below(3)),
            2 => sql += &format!(" FETCH FIRST {} ROWS WITH TIES", self.rng.below(4)),
            _ => {}
        }
        sql
    }

    /// Generates a recursive CTE that follows links between integers. UNION guarantees that it
    /// terminates.
    fn recursive(&mut self) -> String {
        let (from, operands) = self.join_tree(&[], 0);
        let (key, next) =
            (self.value(ValueKind::Int, &operands, 0), self.value(ValueKind::Int, &operands, 0));
        let first = self.literal(ValueKind::Int);
        format!(
            "WITH RECURSIVE w (c1) AS (SELECT {first}::bigint UNION SELECT {next} FROM w, {from} WHERE w.c1 = {key}) SELECT c1 FROM w"
        )
    }
}
