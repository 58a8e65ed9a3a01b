//! Physical plans: the interface between optimizer and executor. Immutable once built, shared
//! through the plan cache; everything that varies per execution (parameters, timestamps) lies in the
//! execution context.

use std::sync::Arc;

use super::OutputColumn;
use super::aggregate::{AggregateFunction, DefinedAggregate};
use crate::ast::{Frame, LockWait, RowLock};
use crate::catalog::TableDesc;
use crate::catalog::family::Family;
use crate::expr::{Called, Scalar};
use crate::func::Comparison;
use crate::storage::inverted::Search;
use crate::types::Type;

/// A plan step with its estimates.
#[derive(Clone, Debug)]
pub struct Node {
    /// What it does.
    pub op: Op,
    /// Output columns.
    pub schema: Vec<OutputColumn>,
    /// Estimated rows.
    pub rows: f64,
    /// Estimated cost, in PostgreSQL's unit (a sequential page read is 1).
    pub cost: f64,
}

/// Which keys of which index a table access visits. Expressions here contain no columns of the
/// table itself (constants, parameters, outer slots; in a lookup join: columns of the left side).
#[derive(Clone, Debug)]
pub struct Access {
    /// Position in `table.indexes`; 0 is the primary index.
    pub index: usize,
    /// Equality on the first columns of the index.
    pub prefix: Vec<Scalar>,
    /// Conditions on the columns behind them, all of which hold.
    pub conditions: Vec<KeyCondition>,
    /// The conditions are lists that multiply, of lengths that only the execution knows: a filter checks them again, so
    /// that it may visit more keys instead of telling millions apart.
    pub may_widen: bool,
    /// Scan descending.
    pub reverse: bool,
    /// At most one row can match (all columns of a unique index are fixed).
    pub unique: bool,
}

impl Access {
    /// Whether it visits a part of the index only.
    pub fn is_keyed(&self) -> bool {
        !self.prefix.is_empty() || !self.conditions.is_empty()
    }
}

/// A condition on columns of an index. Columns are positions in the index.
#[derive(Clone, Debug)]
pub enum KeyCondition {
    /// `column comparison value`
    Compare {
        /// Column.
        column: usize,
        /// Comparison.
        comparison: Comparison,
        /// Value.
        value: Scalar,
    },
    /// `column IN (values)`
    OneOf {
        /// Column.
        column: usize,
        /// Values.
        values: Vec<Scalar>,
    },
    /// `column = ANY (array)`
    OneOfArray {
        /// Column.
        column: usize,
        /// Array.
        array: Scalar,
    },
    /// `column IS NULL`
    Null {
        /// Column.
        column: usize,
        /// IS NOT NULL.
        negated: bool,
    },
    /// The column matches a pattern. The keys visited are those with the pattern's fixed beginning.
    Matches {
        /// Column.
        column: usize,
        /// The pattern.
        value: Scalar,
        /// Its kind.
        pattern: Pattern,
    },
    /// The column contains what an inverted index is searched for: the only condition there.
    Terms {
        /// Column.
        column: usize,
        /// What is looked for.
        value: Scalar,
        /// How.
        search: Search,
    },
    /// All hold.
    All(Vec<KeyCondition>),
    /// One of them holds.
    Any(Vec<KeyCondition>),
}

/// Kind of a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pattern {
    /// LIKE
    Like,
    /// `~`
    Regex,
    /// `^@`
    Prefix,
}

/// Kind of a join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinKind {
    /// Matching pairs.
    Inner,
    /// And unmatched left rows, extended by NULLs.
    Left,
    /// And unmatched right rows.
    Right,
    /// Both.
    Full,
    /// Left rows with a match (columns of the left only).
    Semi,
    /// Left rows without a match (columns of the left only).
    Anti,
}

/// One key of a sort.
#[derive(Clone, Debug)]
pub struct SortKey {
    /// What to sort by.
    pub expr: Scalar,
    /// Descending.
    pub descending: bool,
    /// NULLs first.
    pub nulls_first: bool,
}

/// What is called over a window.
#[derive(Clone, Debug)]
pub enum OverWindow {
    /// An aggregate of the frame's rows.
    Aggregate(&'static crate::func::Aggregate),
    /// The same, of a user.
    Defined(Arc<DefinedAggregate>),
    /// Another window function.
    Function(&'static crate::func::WindowFunction),
}

/// A call of a window function.
#[derive(Clone, Debug)]
pub struct WindowCall {
    /// Which.
    pub function: OverWindow,
    /// Arguments over the input.
    pub args: Vec<Scalar>,
    /// FILTER (WHERE …).
    pub filter: Option<Scalar>,
    /// The rows that it sees; distances are those of the first row.
    pub frame: Frame<Scalar>,
    /// Result type.
    pub ty: Type,
}

impl WindowCall {
    /// All expressions over the input.
    pub fn scalars(&self) -> impl Iterator<Item = &Scalar> {
        self.args.iter().chain(&self.filter).chain(self.frame.distances())
    }

    /// The same, to change them.
    pub fn scalars_mut(&mut self) -> impl Iterator<Item = &mut Scalar> {
        self.args.iter_mut().chain(&mut self.filter).chain(self.frame.distances_mut())
    }
}

/// What MERGE does to the rows that it says so of, over the input row.
#[derive(Clone, Debug)]
pub struct MergeClause {
    /// Those with a row of the table, rather than those without.
    pub matched: bool,
    /// AND.
    pub condition: Option<Scalar>,
    /// THEN.
    pub action: MergeAction,
}

/// An action of MERGE.
#[derive(Clone, Debug)]
pub enum MergeAction {
    /// DO NOTHING
    Nothing,
    /// UPDATE
    Update(Vec<Assignment>),
    /// DELETE
    Delete,
    /// INSERT: values of all the table's columns.
    Insert(Vec<Scalar>),
}

impl MergeClause {
    /// All expressions over the input.
    pub fn scalars(&self) -> Vec<&Scalar> {
        let of_action: Vec<&Scalar> = match &self.action {
            MergeAction::Nothing | MergeAction::Delete => Vec::new(),
            MergeAction::Update(assignments) => assignments.iter().map(|a| &a.value).collect(),
            MergeAction::Insert(values) => values.iter().collect(),
        };
        self.condition.iter().chain(of_action).collect()
    }

    /// The same, to change them.
    pub fn scalars_mut(&mut self) -> Vec<&mut Scalar> {
        let of_action: Vec<&mut Scalar> = match &mut self.action {
            MergeAction::Nothing | MergeAction::Delete => Vec::new(),
            MergeAction::Update(assignments) => assignments.iter_mut().map(|a| &mut a.value).collect(),
            MergeAction::Insert(values) => values.iter_mut().collect(),
        };
        self.condition.iter_mut().chain(of_action).collect()
    }
}

/// An aggregate call.
#[derive(Clone, Debug)]
pub struct AggregateCall {
    /// Which.
    pub function: AggregateFunction,
    /// Arguments over the input.
    pub args: Vec<Scalar>,
    /// Over distinct arguments.
    pub distinct: bool,
    /// The order in which it takes the rows, where that matters. With `distinct`: by arguments only.
    pub order: Vec<SortKey>,
    /// FILTER (WHERE …).
    pub filter: Option<Scalar>,
    /// Result type.
    pub ty: Type,
}

impl AggregateCall {
    /// All expressions over the input.
    pub fn scalars(&self) -> impl Iterator<Item = &Scalar> {
        self.args.iter().chain(self.order.iter().map(|key| &key.expr)).chain(&self.filter)
    }

    /// The same, to change them.
    pub fn scalars_mut(&mut self) -> impl Iterator<Item = &mut Scalar> {
        self.args.iter_mut().chain(self.order.iter_mut().map(|key| &mut key.expr)).chain(&mut self.filter)
    }
}

/// What makes rows for a `FunctionScan`.
#[derive(Clone, Debug)]
pub enum RowSource {
    /// A set-returning function's call.
    Call {
        /// Which.
        function: &'static crate::func::TableFunction,
        /// Arguments.
        args: Vec<Scalar>,
    },
    /// A user's function: one row, or those of its set.
    Routine {
        /// Which.
        called: Arc<Called>,
        /// Arguments.
        args: Vec<Scalar>,
        /// Its rows have several columns where it returns such; else they have one.
        expands: bool,
    },
    /// A function that waits: one row.
    Waits {
        /// Which.
        function: &'static crate::func::Builtin,
        /// Arguments.
        args: Vec<Scalar>,
    },
    /// Any other function in FROM: one row.
    Value(Scalar),
}

impl RowSource {
    /// Its expressions.
    pub fn scalars(&self) -> &[Scalar] {
        match self {
            RowSource::Call { args, .. }
            | RowSource::Waits { args, .. }
            | RowSource::Routine { args, .. } => args,
            RowSource::Value(value) => std::slice::from_ref(value),
        }
    }

    /// The same, to change them.
    pub fn scalars_mut(&mut self) -> &mut [Scalar] {
        match self {
            RowSource::Call { args, .. }
            | RowSource::Waits { args, .. }
            | RowSource::Routine { args, .. } => args,
            RowSource::Value(value) => std::slice::from_mut(value),
        }
    }
}

/// How an `Apply` combines its input row with the subplan's rows.
#[derive(Clone, Debug)]
pub enum ApplyKind {
    /// Appends the single value of a scalar subquery (NULL when empty, 21000 when several).
    Scalar,
    /// Appends whether the subplan has a row.
    Exists,
    /// Appends `left op ANY/ALL (subplan)`, with SQL's NULL semantics.
    Quantified {
        /// Left side over the input row.
        left: Scalar,
        /// Comparison.
        operator: &'static crate::func::Builtin,
        /// ALL rather than ANY.
        all: bool,
    },
    /// Appends an array of the subplan's single column.
    Array,
}

/// A subquery of a `Conditional`.
#[derive(Clone, Debug)]
pub struct Branch<P> {
    /// Plan.
    pub subplan: P,
    /// Slot numbers and their values over the input row.
    pub slots: Vec<(usize, Scalar)>,
    /// What becomes of its rows; the left side of IN, ANY and ALL is not this one's but that of the
    /// expression ([`Scalar::Subquery`]).
    pub kind: ApplyKind,
}

/// The value of one column in an UPDATE or INSERT.
#[derive(Clone, Debug)]
pub struct Assignment {
    /// Position in `table.columns`.
    pub column: usize,
    /// New value over the source row.
    pub value: Scalar,
}

/// A physical operator.
#[derive(Clone, Debug)]
pub enum Op {
    /// Rows of constants and parameters. No columns and one row: `SELECT 1`'s input.
    Values {
        /// Rows.
        rows: Vec<Vec<Scalar>>,
    },
    /// Reads a table by one of its indexes. Output: `columns`, in this order.
    TableScan {
        /// Table.
        table: Arc<TableDesc>,
        /// Which keys.
        access: Access,
        /// Positions in `table.columns`; position `table.columns.len()` stands for the row's key
        /// (bytea), which UPDATE and DELETE need, the one behind it for `xmin`.
        columns: Vec<usize>,
        /// Over the output columns.
        filter: Option<Scalar>,
        /// How many rows the parent wants at most, where known.
        limit: Option<u64>,
    },
    /// Reads a system view. Output: `columns` of it.
    SystemScan {
        /// Which.
        view: &'static crate::catalog::system::SystemView,
        /// Positions in the view's columns.
        columns: Vec<usize>,
        /// Over the output columns.
        filter: Option<Scalar>,
    },
    /// Functions in FROM and in select lists, row by row beside each other; those that end first are followed by
    /// NULLs. Output: the columns of each.
    FunctionScan {
        /// What makes the rows.
        sources: Vec<RowSource>,
        /// Their number follows, from 1.
        ordinality: bool,
    },
    /// Keeps rows whose predicate is true.
    Filter {
        /// Input.
        input: Box<Node>,
        /// Predicate.
        predicate: Scalar,
    },
    /// Computes expressions.
    Project {
        /// Input.
        input: Box<Node>,
        /// One for each output column.
        exprs: Vec<Scalar>,
    },
    /// Joins by comparing all pairs; the right side is materialized.
    NestedLoopJoin {
        /// Kind.
        kind: JoinKind,
        /// Left.
        left: Box<Node>,
        /// Right.
        right: Box<Node>,
        /// Over left ++ right columns.
        on: Option<Scalar>,
    },
    /// Joins by hashing the right side.
    HashJoin {
        /// Kind.
        kind: JoinKind,
        /// Left (probe).
        left: Box<Node>,
        /// Right (build).
        right: Box<Node>,
        /// Keys over the left.
        left_keys: Vec<Scalar>,
        /// Keys over the right, of the same types.
        right_keys: Vec<Scalar>,
        /// Further condition over left ++ right.
        residual: Option<Scalar>,
    },
    /// For each left row looks up an index of a table. Output: left ++ `columns` (Semi, Anti: left).
    LookupJoin {
        /// Inner, Left, Semi or Anti.
        kind: JoinKind,
        /// Left.
        left: Box<Node>,
        /// Table looked up.
        table: Arc<TableDesc>,
        /// Which keys: over the left's columns.
        access: Access,
        /// As in `TableScan`.
        columns: Vec<usize>,
        /// Over left ++ `columns`.
        residual: Option<Scalar>,
    },
    /// For each input row runs a subplan with `slots` of the execution context set from the row;
    /// output: input ++ one column. A subplan without slots runs once.
    Apply {
        /// Input.
        input: Box<Node>,
        /// Subplan.
        subplan: Box<Node>,
        /// Slot numbers and their values over the input row.
        slots: Vec<(usize, Scalar)>,
        /// What is appended.
        kind: ApplyKind,
        /// It matters how often the subplan runs.
        has_effects: bool,
    },
    /// Appends the value of an expression, whose subqueries run only where its evaluation comes to them.
    Conditional {
        /// Input.
        input: Box<Node>,
        /// Subqueries.
        subqueries: Vec<Branch<Node>>,
        /// The expression over the input row.
        value: Scalar,
    },
    /// LATERAL: for each left row runs the right with slots set; output: left ++ right.
    LateralJoin {
        /// Inner or Left.
        kind: JoinKind,
        /// Left.
        left: Box<Node>,
        /// Right.
        right: Box<Node>,
        /// Slot numbers and their values over the left row.
        slots: Vec<(usize, Scalar)>,
        /// Over left ++ right.
        on: Option<Scalar>,
    },
    /// Groups and aggregates; output: group keys ++ aggregates. Without keys: one row always.
    Aggregate {
        /// Input.
        input: Box<Node>,
        /// Group keys over the input.
        keys: Vec<Scalar>,
        /// Aggregates.
        calls: Vec<AggregateCall>,
        /// Groups that are there without rows, too: their last key, where the others are NULL.
        totals: Vec<i32>,
        /// The input is in an order in which all rows of a group come together, and so are the groups.
        is_sorted: bool,
    },
    /// Sorts (with a limit: keeps the first rows only).
    Sort {
        /// Input.
        input: Box<Node>,
        /// Keys.
        keys: Vec<SortKey>,
        /// LIMIT + OFFSET above, where constant.
        limit: Option<u64>,
    },
    /// LIMIT and OFFSET: int8 expressions without columns; NULL limit: all.
    Limit {
        /// Input.
        input: Box<Node>,
        /// LIMIT.
        limit: Option<Scalar>,
        /// OFFSET.
        offset: Option<Scalar>,
        /// WITH TIES: rows follow that have the same here as the last one. Else empty.
        ties: Vec<Scalar>,
    },
    /// Distinct rows. `on`: DISTINCT ON the first rows of each key, input sorted.
    Distinct {
        /// Input.
        input: Box<Node>,
        /// Keys of DISTINCT ON; empty: whole rows.
        on: Vec<Scalar>,
    },
    /// Rows of all inputs: tables that are read as one, and UNION ALL.
    Append {
        /// Inputs, of equal types.
        inputs: Vec<Node>,
        /// They are merged by these columns, by which each is sorted. Empty: they come one after the other.
        order: Vec<SortKey>,
        /// What tells inputs that need not be read.
        choice: Option<Choice>,
    },
    /// INTERSECT and EXCEPT.
    SetOp {
        /// Left.
        left: Box<Node>,
        /// Right.
        right: Box<Node>,
        /// EXCEPT rather than INTERSECT.
        except: bool,
        /// ALL.
        all: bool,
    },
    /// Window functions of rows that come by `partition`, then by `order`. Output: the input's and a column for each.
    Window {
        /// Input.
        input: Box<Node>,
        /// Each partition begins anew.
        partition: Vec<Scalar>,
        /// The order within them.
        order: Vec<SortKey>,
        /// Functions.
        calls: Vec<WindowCall>,
    },
    /// The rows of `first`, then those of `next` over what came last, until nothing comes.
    Recursive {
        /// Under which number `next` reads what came last.
        number: usize,
        /// It begins.
        first: Box<Node>,
        /// It goes on.
        next: Box<Node>,
        /// Rows that were there before are left out.
        distinct: bool,
    },
    /// Tables of WITH, each computed once, as far as it is read, for the input and the tables after it.
    /// Output: the input's.
    With {
        /// Tables.
        tables: Vec<CommonTable>,
        /// What reads them.
        input: Box<Node>,
    },
    /// Reads a table of a `With` above. Output: `columns` of it.
    TableOfWith {
        /// Which.
        number: usize,
        /// Its name.
        name: Arc<str>,
        /// Positions in its plan's output.
        columns: Vec<usize>,
    },
    /// Inserts the input's rows. Output: `returning` over the inserted row (all table columns).
    Insert {
        /// Table.
        table: Arc<TableDesc>,
        /// Source rows.
        input: Box<Node>,
        /// Values of all columns of the table over the source row (defaults filled in).
        values: Vec<Scalar>,
        /// ON CONFLICT, where given.
        on_conflict: Option<OnConflict<Node>>,
        /// RETURNING.
        returning: Option<Vec<Scalar>>,
        /// WITH CHECK OPTION: view names and their conditions over the new row.
        view_checks: Box<[(String, Scalar)]>,
    },
    /// Updates the input's rows. Input: all table columns, then the row's key, then any
    /// columns of FROM.
    Update {
        /// Table.
        table: Arc<TableDesc>,
        /// Rows to update.
        input: Box<Node>,
        /// New values over the input row.
        assignments: Vec<Assignment>,
        /// Over the new row (all table columns) ++ the input's further columns.
        returning: Option<Vec<Scalar>>,
        /// WITH CHECK OPTION: view names and their conditions over the new row.
        view_checks: Box<[(String, Scalar)]>,
    },
    /// Deletes the input's rows; columns as for `Update`.
    Delete {
        /// Table.
        table: Arc<TableDesc>,
        /// Rows to delete.
        input: Box<Node>,
        /// Over the old row ++ the input's further columns.
        returning: Option<Vec<Scalar>>,
    },
    /// Changes the input's rows as the first clause says that applies. Columns as for `Update`; those of the table may
    /// all be NULL: there is no such row.
    Merge {
        /// Table.
        table: Arc<TableDesc>,
        /// Rows of the source, with those of the table that they match.
        input: Box<Node>,
        /// WHEN, in order.
        clauses: Vec<MergeClause>,
    },
    /// SELECT … FOR UPDATE/SHARE: locks each row of the table and passes it on. Input: as given,
    /// with the row's key in the table at `key_column`.
    LockRows {
        /// Input.
        input: Box<Node>,
        /// Table.
        table: Arc<TableDesc>,
        /// Position of the row's key.
        key_column: usize,
        /// How.
        strength: RowLock,
        /// What to do about rows that others have locked.
        wait: LockWait,
    },
}

/// Which tables of a family are read, by values that are known when the plan runs.
#[derive(Clone, Debug)]
pub struct Choice {
    /// The family.
    pub family: Arc<Family>,
    /// What is asked of the keys of its partitions, and of those below, each behind what it is a part of. `None`: nothing.
    pub accesses: Vec<Option<Access>>,
    /// The members that the inputs read.
    pub members: Vec<usize>,
}

/// When a table of WITH is computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// As far as it is read.
    Read,
    /// It changes rows, as a part of the statement, and runs to its end whether they are read or not.
    Together,
    /// It is what a rule does, to its end before the statement.
    Before,
    /// The same behind the statement.
    After,
}

/// A table of WITH.
#[derive(Clone, Debug)]
pub struct CommonTable {
    /// What refers to it names it by this number.
    pub number: usize,
    /// Name.
    pub name: Arc<str>,
    /// Its rows.
    pub plan: Node,
    /// When it is computed.
    pub turn: Turn,
}

/// ON CONFLICT.
#[derive(Clone, Debug)]
pub struct OnConflict<P> {
    /// Arbiters: positions in `table.indexes`; `None`: all.
    pub arbiters: Option<Box<[usize]>>,
    /// DO UPDATE: assignments over existing row (all table columns) ++ proposed row; empty: DO
    /// NOTHING.
    pub assignments: Vec<Assignment>,
    /// WHERE of DO UPDATE, over the same.
    pub filter: Option<Scalar>,
    /// Subqueries of both.
    pub subqueries: Vec<Branch<P>>,
}

impl<P> OnConflict<P> {
    /// The same with its subqueries' plans in another form.
    pub fn map_plans<Q>(self, mut map: impl FnMut(P) -> Q) -> OnConflict<Q> {
        let OnConflict { arbiters, assignments, filter, subqueries } = self;
        let branch = |Branch { subplan, slots, kind }| Branch { subplan: map(subplan), slots, kind };
        OnConflict { arbiters, assignments, filter, subqueries: subqueries.into_iter().map(branch).collect() }
    }
}

/// A node's inputs, in the order of their numbers.
pub fn children(node: &Node) -> Vec<&Node> {
    match &node.op {
        Op::Values { .. }
        | Op::TableScan { .. }
        | Op::SystemScan { .. }
        | Op::FunctionScan { .. }
        | Op::TableOfWith { .. } => Vec::new(),
        Op::Filter { input, .. }
        | Op::Project { input, .. }
        | Op::Aggregate { input, .. }
        | Op::Sort { input, .. }
        | Op::Limit { input, .. }
        | Op::Distinct { input, .. }
        | Op::Window { input, .. }
        | Op::Update { input, .. }
        | Op::Delete { input, .. }
        | Op::Merge { input, .. }
        | Op::LockRows { input, .. } => vec![input],
        Op::LookupJoin { left, .. } => vec![left],
        Op::NestedLoopJoin { left, right, .. }
        | Op::HashJoin { left, right, .. }
        | Op::LateralJoin { left, right, .. }
        | Op::SetOp { left, right, .. } => vec![left, right],
        Op::Recursive { first, next, .. } => vec![first, next],
        Op::Apply { input, subplan, .. } => vec![input, subplan],
        Op::Append { inputs, .. } => inputs.iter().collect(),
        Op::Insert { input, on_conflict, .. } => {
            let branches = on_conflict.iter().flat_map(|conflict| &conflict.subqueries);
            std::iter::once(&**input).chain(branches.map(|b| &b.subplan)).collect()
        }
        Op::With { tables, input } => {
            tables.iter().map(|table| &table.plan).chain(std::iter::once(&**input)).collect()
        }
        Op::Conditional { input, subqueries, .. } => {
            std::iter::once(&**input).chain(subqueries.iter().map(|b| &b.subplan)).collect()
        }
    }
}
