//! Physical plans: the interface between the optimizer and the executor.
//!
//! A plan is immutable once built and is shared through the plan cache. Everything that varies per
//! execution (parameters, timestamps) is in the execution context. In the comments, `a ++ b` is a
//! row with the columns of `a` followed by those of `b`.

use std::ops::Range;
use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::inheritance_tree::InheritanceTree;
use cairn_sql_catalog::rowenc::bucket::BucketRule;
use cairn_sql_catalog::rowenc::inverted::SearchStrategy;
use cairn_sql_expr::func::Comparison;
use cairn_sql_expr::func::index_support::IndexSupport;
use cairn_sql_expr::{ResolvedRoutine, Scalar};
use cairn_sql_parser::ast::{Frame, LockWait, RowLock};
use cairn_sql_types::Type;

use super::OutputColumn;
use super::aggregate::{AggregateFunction, UserAggregate};
use super::recheck::Recheck;

/// A plan operator with its estimates.
#[derive(Clone, Debug)]
pub struct Node {
    pub op: Op,
    pub schema: Vec<OutputColumn>,
    /// Estimated rows.
    pub rows: f64,
    /// Estimated cost, in PostgreSQL's unit (a sequential page read is 1).
    pub cost: f64,
}

/// An access path: the index and the keys that a table access visits. Its expressions do not
/// reference the table's own columns. They consist of constants, parameters, outer slots and, in a
/// lookup join, columns of the left side.
#[derive(Clone, Debug)]
pub struct AccessPath {
    /// Position in `table.indexes`; 0 is the primary index.
    pub index: usize,
    /// Values that the leading columns of the index must equal.
    pub prefix: Vec<Scalar>,
    /// Conditions on the columns after the prefix, all of which must hold.
    pub conditions: Vec<KeyCondition>,
    /// True if the conditions are lists whose cross product may be huge and whose lengths are known
    /// only at run time. A filter rechecks them, so the scan may visit a wider span instead of
    /// millions of separate keys.
    pub may_widen: bool,
    /// True for a descending scan.
    pub reverse: bool,
    /// At most one row can match (all columns of a unique index are fixed).
    pub unique: bool,
    /// The rows may come in any order, so the buckets of a distributed table need no merge.
    pub is_unordered: bool,
    /// Lists the values of the distribution column, as column 0. Only their buckets are read. The
    /// access can still return rows with other values, so a filter repeats the condition.
    pub buckets: Option<Box<KeyCondition>>,
}

impl AccessPath {
    /// Returns the path to all entries of an index, in any order.
    pub fn whole_index(index: usize) -> AccessPath {
        AccessPath {
            index,
            prefix: Vec::new(),
            conditions: Vec::new(),
            may_widen: false,
            reverse: false,
            unique: false,
            is_unordered: true,
            buckets: None,
        }
    }

    /// Returns the value of the distribution column, if `buckets` has only one.
    pub fn bucket_value(&self) -> Option<&Scalar> {
        if let KeyCondition::Compare { value, .. } = self.buckets.as_deref()? { Some(value) } else { None }
    }

    /// Returns whether an outer row, or the left row of a join, gives a value of the prefix.
    pub fn is_correlated(&self) -> bool {
        let mut is_outer = |part: &Scalar| matches!(part, Scalar::Outer { .. } | Scalar::Column { .. });
        self.prefix.iter().any(|value| value.any(&mut is_outer))
    }

    /// Returns an access to the buckets of the primary index that have the rows of these entries,
    /// if they are known.
    pub fn row_buckets(&self, table: &TableDesc) -> Option<AccessPath> {
        let index = &table.indexes[self.index];
        // An index with another collation may hash the same column differently.
        if self.index == 0 || table.bucket_column(index)? != table.bucket_column(&table.indexes[0])? {
            return None;
        }
        let buckets = match table.bucket_rule(index)? {
            BucketRule::Element(position) if position < self.prefix.len() => {
                let value = self.prefix[position].clone();
                Box::new(KeyCondition::Compare { column: 0, comparison: Comparison::Eq, value })
            }
            _ => self.buckets.clone()?,
        };
        Some(AccessPath { buckets: Some(buckets), ..AccessPath::whole_index(0) })
    }

    /// Returns whether the access may read several buckets of a distributed table.
    pub fn spans_buckets(&self, table: &TableDesc) -> bool {
        match table.bucket_rule(&table.indexes[self.index]) {
            None | Some(BucketRule::Fixed(_) | BucketRule::Tablespace(_)) => false,
            _ if self.bucket_value().is_some() => false,
            Some(BucketRule::Element(position)) => self.prefix.len() <= position,
            Some(BucketRule::RowId) => self.prefix.is_empty(),
            Some(BucketRule::Row) => true,
        }
    }

    /// Returns the vector to search for, if this is a scan of a vector index.
    pub fn nearest_to(&self) -> Option<&Scalar> {
        match self.conditions.as_slice() {
            [KeyCondition::Nearest { value, .. }] => Some(value),
            _ => None,
        }
    }

    /// Returns whether a vector or spatial index returns the rows in order of distance.
    pub fn is_by_distance(&self) -> bool {
        matches!(
            self.conditions[..],
            [KeyCondition::Nearest { .. } | KeyCondition::Spatial { nearest: Some(_), .. }]
        )
    }

    /// Returns true if only a part of the index is visited.
    pub fn is_keyed(&self) -> bool {
        !self.prefix.is_empty() || !self.conditions.is_empty()
    }
}

/// A condition on columns of an index. Columns are positions in the index.
#[derive(Clone, Debug)]
pub enum KeyCondition {
    /// `column comparison value`
    Compare { column: usize, comparison: Comparison, value: Scalar },
    /// `column IN (values)`
    OneOf { column: usize, values: Vec<Scalar> },
    /// `column = ANY (array)`
    OneOfArray { column: usize, array: Scalar },
    /// `column IS NULL`
    Null {
        column: usize,
        /// True for IS NOT NULL.
        negated: bool,
    },
    /// The column matches a pattern. The scan visits the keys that start with the pattern's fixed
    /// prefix.
    Matches { column: usize, value: Scalar, pattern: Pattern },
    /// A search of an inverted index. It must be the only condition.
    Terms {
        column: usize,
        /// The value to search for.
        value: Scalar,
        /// The kind of search.
        search: SearchStrategy,
    },
    /// A scan of all rows in a vector index, roughly in order of their distance from `value`. It
    /// must be the only condition.
    Nearest { value: Scalar, metric: cairn_sql_types::vector::distance::Metric },
    /// A search of a spatial index. It must be the only condition.
    Spatial {
        column: usize,
        /// Nothing, a shape whose box the rows must overlap, or a shape and a margin around it.
        window: Vec<Scalar>,
        /// If set, the rows are in order of their distance from this shape.
        nearest: Option<Scalar>,
    },
    /// A conjunction.
    All(Vec<KeyCondition>),
    /// A disjunction.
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
    /// An operator that names the keys to visit itself.
    Supported(&'static IndexSupport),
}

/// Kind of a join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinKind {
    /// Matching pairs.
    Inner,
    /// Matching pairs, and unmatched left rows extended with NULLs.
    Left,
    /// Matching pairs, and unmatched right rows extended with NULLs.
    Right,
    /// Matching pairs, and the unmatched rows of both sides.
    Full,
    /// Left rows with a match (columns of the left only).
    Semi,
    /// Left rows without a match (columns of the left only).
    Anti,
}

/// One key of a sort.
#[derive(Clone, Debug)]
pub struct SortKey {
    pub expr: Scalar,
    pub descending: bool,
    pub nulls_first: bool,
}

/// The function of a window call.
#[derive(Clone, Debug)]
pub enum WindowCallee {
    /// A built-in aggregate over the frame.
    Aggregate(&'static cairn_sql_expr::func::Aggregate),
    /// A user-defined aggregate over the frame.
    UserAggregate(Arc<UserAggregate>),
    /// A window function that is not an aggregate.
    Function(&'static cairn_sql_expr::func::WindowFunction),
}

/// A call of a window function.
#[derive(Clone, Debug)]
pub struct WindowCall {
    pub function: WindowCallee,
    /// Arguments over the input.
    pub args: Vec<Scalar>,
    /// FILTER (WHERE …).
    pub filter: Option<Scalar>,
    /// The frame. Its offsets are evaluated once, for the first row.
    pub frame: Frame<Scalar>,
    pub ty: Type,
}

impl WindowCall {
    /// Returns all expressions over the input row.
    pub fn scalars(&self) -> impl Iterator<Item = &Scalar> {
        self.args.iter().chain(&self.filter).chain(self.frame.offsets())
    }

    pub fn scalars_mut(&mut self) -> impl Iterator<Item = &mut Scalar> {
        self.args.iter_mut().chain(&mut self.filter).chain(self.frame.offsets_mut())
    }
}

/// A WHEN clause of MERGE. Its expressions are over the input row.
#[derive(Clone, Debug)]
pub struct MergeClause {
    /// Whether it applies to the rows that have a target row, or to the others.
    pub has_target: bool,
    /// The AND condition, and the test for a source row if some rows lack one.
    pub condition: Option<Scalar>,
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
    /// Returns all expressions over the input row.
    pub fn scalars(&self) -> Vec<&Scalar> {
        let of_action: Vec<&Scalar> = match &self.action {
            MergeAction::Nothing | MergeAction::Delete => Vec::new(),
            MergeAction::Update(assignments) => assignments.iter().map(|a| &a.value).collect(),
            MergeAction::Insert(values) => values.iter().collect(),
        };
        self.condition.iter().chain(of_action).collect()
    }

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
    pub function: AggregateFunction,
    /// Arguments over the input.
    pub args: Vec<Scalar>,
    /// True for DISTINCT.
    pub distinct: bool,
    /// The order of the input rows, if it matters. With `distinct`, the keys must be arguments.
    pub order: Vec<SortKey>,
    /// FILTER (WHERE …).
    pub filter: Option<Scalar>,
    pub ty: Type,
}

impl AggregateCall {
    /// Returns all expressions over the input row.
    pub fn scalars(&self) -> impl Iterator<Item = &Scalar> {
        self.args.iter().chain(self.order.iter().map(|key| &key.expr)).chain(&self.filter)
    }

    pub fn scalars_mut(&mut self) -> impl Iterator<Item = &mut Scalar> {
        self.args.iter_mut().chain(self.order.iter_mut().map(|key| &mut key.expr)).chain(&mut self.filter)
    }
}

/// A source of rows for a `FunctionScan`.
#[derive(Clone, Debug)]
pub enum RowSource {
    /// A call of a built-in set-returning function.
    Call { function: &'static cairn_sql_expr::func::TableFunction, args: Vec<Scalar> },
    /// A call of a user-defined function, which returns one row or a set.
    Routine {
        called: Arc<ResolvedRoutine>,
        args: Vec<Scalar>,
        /// True if a composite result is expanded into several columns. Otherwise there is one
        /// column.
        expands: bool,
    },
    /// A built-in function that may block. Returns one row.
    Blocking { function: &'static cairn_sql_expr::func::Builtin, args: Vec<Scalar> },
    /// Any other function in FROM. Returns one row.
    Value(Scalar),
}

impl RowSource {
    /// Returns whether the source is a built-in function that may wait.
    pub fn is_blocking(&self) -> bool {
        match self {
            RowSource::Call { function, .. } => function.async_op.is_some(),
            source => matches!(source, RowSource::Blocking { .. }),
        }
    }

    /// Returns the source's expressions.
    pub fn scalars(&self) -> &[Scalar] {
        match self {
            RowSource::Call { args, .. }
            | RowSource::Blocking { args, .. }
            | RowSource::Routine { args, .. } => args,
            RowSource::Value(value) => std::slice::from_ref(value),
        }
    }

    pub fn scalars_mut(&mut self) -> &mut [Scalar] {
        match self {
            RowSource::Call { args, .. }
            | RowSource::Blocking { args, .. }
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
        /// The left operand, over the input row.
        left: Scalar,
        /// The comparison operator.
        operator: &'static cairn_sql_expr::func::Builtin,
        /// ALL rather than ANY.
        all: bool,
    },
    /// Appends an array of the subplan's single column.
    Array,
}

/// The values of its slot for which the subplan of an EXISTS has a row. The executor hashes them if
/// a limit has not stopped the probes as early as estimated.
#[derive(Clone, Debug)]
pub struct HashedKeys {
    /// Returns the values, with the type of the slot. It only scans tables, and is no child node.
    pub keys: Node,
    /// The number of probes that cost about as much as reading and hashing `keys`.
    pub after_rows: usize,
}

/// A subquery that runs on demand, for example in a `Conditional`.
#[derive(Clone, Debug)]
pub struct LazySubquery<P> {
    pub subplan: P,
    /// Slot numbers and their values over the input row.
    pub slots: Vec<(usize, Scalar)>,
    /// How its rows are reduced to a value. The left operand of IN, ANY and ALL comes from the
    /// [`Scalar::Subquery`] expression, not from here.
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
    /// Rows of constants and parameters. The input of `SELECT 1` is one row with no columns.
    Values { rows: Vec<Vec<Scalar>> },
    /// Reads a table by one of its indexes. Output: `columns`, in this order.
    TableScan {
        table: Arc<TableDesc>,
        access: AccessPath,
        /// Positions in `table.columns`. Position `table.columns.len()` is the row's key (`bytea`),
        /// which UPDATE and DELETE need. The next position is `xmin`.
        columns: Vec<usize>,
        /// Over the output columns.
        filter: Option<Scalar>,
        /// Number of rows after which the parent probably stops. It only affects batch sizes.
        limit: Option<u64>,
    },
    /// Reads a system view. Output: `columns` of it.
    SystemScan {
        view: &'static cairn_sql_catalog::system::SystemView,
        /// Positions in the view's columns.
        columns: Vec<usize>,
        /// Over the output columns.
        filter: Option<Scalar>,
    },
    /// Functions in FROM and in select lists, evaluated in lockstep. Those that end early are
    /// padded with NULLs. Output: the columns of each source.
    FunctionScan {
        sources: Vec<RowSource>,
        /// Appends a row number that starts at 1.
        ordinality: bool,
    },
    /// Keeps rows whose predicate is true.
    Filter { input: Box<Node>, predicate: Scalar },
    /// Computes expressions.
    Project {
        input: Box<Node>,
        /// One for each output column.
        exprs: Vec<Scalar>,
    },
    /// Joins by comparing all pairs; the right side is materialized.
    NestedLoopJoin {
        kind: JoinKind,
        left: Box<Node>,
        right: Box<Node>,
        /// Over left ++ right columns.
        on: Option<Scalar>,
    },
    /// Joins by hashing the right side.
    HashJoin {
        kind: JoinKind,
        /// The probe side.
        left: Box<Node>,
        /// The build side.
        right: Box<Node>,
        /// Keys over the left.
        left_keys: Vec<Scalar>,
        /// Keys over the right, of the same types.
        right_keys: Vec<Scalar>,
        /// Whether it keeps the order of the left side. A semi-join then reads the right side only
        /// up to each match. Requires an inner, left, semi or anti-join without `residual`.
        keeps_order: bool,
        /// Additional condition over left ++ right.
        residual: Option<Scalar>,
    },
    /// Looks up an index of a table for each left row. Output: left ++ `columns`, or only left for
    /// Semi and Anti.
    LookupJoin {
        /// Inner, Left, Semi or Anti.
        kind: JoinKind,
        left: Box<Node>,
        table: Arc<TableDesc>,
        /// The keys to look up, over the left row.
        access: AccessPath,
        /// As in `TableScan`.
        columns: Vec<usize>,
        /// Over left ++ `columns`.
        residual: Option<Scalar>,
    },
    /// For each input row runs a subplan with `slots` of the execution context set from the row;
    /// output: input ++ one column. A subplan without slots runs once.
    Apply {
        input: Box<Node>,
        subplan: Box<Node>,
        /// Slot numbers and their values over the input row.
        slots: Vec<(usize, Scalar)>,
        kind: ApplyKind,
        /// True if the subplan has side effects, so that the number of executions matters.
        has_effects: bool,
        /// Scans that run only if the subplan fails, and are not children of this node. If one is
        /// empty, nothing needs the result, and the operator returns no row instead of the error.
        consumers: Vec<Node>,
        /// For EXISTS with one slot, a way to answer for all further rows at once.
        hashed: Option<Arc<HashedKeys>>,
    },
    /// Appends the value of an expression whose subqueries run only when its evaluation reaches
    /// them.
    Conditional {
        input: Box<Node>,
        subqueries: Vec<LazySubquery<Node>>,
        /// The expression over the input row.
        value: Scalar,
    },
    /// LATERAL: for each left row runs the right with slots set; output: left ++ right.
    LateralJoin {
        /// Inner or Left.
        kind: JoinKind,
        left: Box<Node>,
        right: Box<Node>,
        /// Slot numbers and their values over the left row.
        slots: Vec<(usize, Scalar)>,
        /// Over left ++ right.
        on: Option<Scalar>,
    },
    /// Groups and aggregates. Output: group keys ++ aggregates. Without keys, it always returns one
    /// row.
    Aggregate {
        input: Box<Node>,
        /// Group keys over the input.
        keys: Vec<Scalar>,
        calls: Vec<AggregateCall>,
        /// Numbers of the empty grouping sets, which produce a group even without input rows. The
        /// number is the last key, and the other keys are NULL.
        empty_sets: Vec<i32>,
        /// True if the rows of each group are adjacent in the input. The groups are then returned
        /// in input order.
        is_sorted: bool,
    },
    /// Sorts the input. With a limit, it keeps only the first rows.
    Sort {
        input: Box<Node>,
        keys: Vec<SortKey>,
        /// The sum of LIMIT and OFFSET above, if both are constant.
        limit: Option<u64>,
    },
    /// LIMIT and OFFSET, as `int8` expressions without columns. A NULL limit means no limit.
    Limit {
        input: Box<Node>,
        limit: Option<Scalar>,
        offset: Option<Scalar>,
        /// For WITH TIES: further rows are returned while they equal the last row in these
        /// expressions. Otherwise empty.
        ties: Vec<Scalar>,
    },
    /// Removes duplicate rows. For DISTINCT ON, it keeps the first row of each key, and the input
    /// must be sorted.
    Distinct {
        input: Box<Node>,
        /// Keys of DISTINCT ON; empty: whole rows.
        on: Vec<Scalar>,
    },
    /// Returns the rows of all inputs. Used for UNION ALL and inheritance trees.
    Append {
        /// Inputs, of equal types.
        inputs: Vec<Node>,
        /// If not empty, each input is sorted by these keys and the inputs are merged. Otherwise
        /// they are concatenated.
        order: Vec<SortKey>,
        /// Run-time partition pruning, which skips inputs.
        pruning: Option<RuntimePruning>,
    },
    /// INTERSECT and EXCEPT.
    SetOp {
        left: Box<Node>,
        right: Box<Node>,
        /// EXCEPT rather than INTERSECT.
        except: bool,
        /// True if duplicates are kept (ALL).
        all: bool,
    },
    /// Computes window functions over an input sorted by `partition`, then by `order`. Output: the
    /// input's columns and one per call.
    Window {
        input: Box<Node>,
        /// The PARTITION BY expressions.
        partition: Vec<Scalar>,
        /// The order within a partition.
        order: Vec<SortKey>,
        calls: Vec<WindowCall>,
    },
    /// A recursive union. Returns the rows of `first`, then repeatedly those of `next` over the
    /// previous iteration's rows, until there are none.
    Recursive {
        /// The CTE id under which `next` reads the previous iteration's rows.
        number: usize,
        /// The non-recursive term.
        first: Box<Node>,
        /// The recursive term.
        next: Box<Node>,
        /// True if rows that were already returned are discarded (UNION without ALL).
        distinct: bool,
    },
    /// Provides CTEs to the input and to later CTEs. Each is computed once, and only as far as it
    /// is read. Output: the input's.
    With { tables: Vec<PhysicalCte>, input: Box<Node> },
    /// Reads a CTE of an enclosing `With`. Output: `columns`.
    CteScan {
        /// The CTE's id.
        number: usize,
        name: Arc<str>,
        /// Positions in its plan's output.
        columns: Vec<usize>,
    },
    /// Inserts the input's rows. Output: `returning` over the inserted row (all table columns).
    Insert {
        table: Arc<TableDesc>,
        /// Source rows.
        input: Box<Node>,
        /// Values of all columns of the table over the source row (defaults filled in).
        values: Vec<Scalar>,
        /// ON CONFLICT, if given.
        on_conflict: Option<OnConflict<Node>>,
        returning: Option<Vec<Scalar>>,
        /// Its checks, as indexes into [`super::WriteConstraints::policies`].
        checks: Range<usize>,
    },
    /// Updates the input's rows. Input: all table columns, then the row's key, then any
    /// columns of FROM.
    Update {
        table: Arc<TableDesc>,
        /// Rows to update.
        input: Box<Node>,
        /// New values over the input row.
        assignments: Vec<Assignment>,
        /// Over the new row (all table columns) ++ the input's further columns.
        returning: Option<Vec<Scalar>>,
        /// Its checks, as indexes into [`super::WriteConstraints::policies`].
        checks: Range<usize>,
        recheck: Arc<Recheck>,
    },
    /// Deletes the input's rows; columns as for `Update`.
    Delete {
        table: Arc<TableDesc>,
        /// Rows to delete.
        input: Box<Node>,
        /// Over the old row ++ the input's further columns.
        returning: Option<Vec<Scalar>>,
        recheck: Arc<Recheck>,
    },
    /// Applies the first matching WHEN clause to each input row. Input columns are as for `Update`.
    /// The table's columns are all NULL if no target row matched.
    Merge {
        table: Arc<TableDesc>,
        /// The source rows, joined with the matching target rows.
        input: Box<Node>,
        /// The WHEN clauses, in order.
        clauses: Vec<MergeClause>,
        /// Columns of the input row. If set, the operator returns for each change the new row, its
        /// table's OID (NULL after a deletion), the command's name, and these columns.
        returning: Option<Vec<Scalar>>,
        /// As for `Update`.
        checks: Range<usize>,
        recheck: Arc<Recheck>,
    },
    /// SELECT ... FOR UPDATE/SHARE: locks the table row behind each input row and passes the input
    /// row on.
    LockRows {
        input: Box<Node>,
        table: Arc<TableDesc>,
        /// Position of the row's key in the input.
        key_column: usize,
        strength: RowLock,
        /// What to do if another transaction has locked a row.
        wait: LockWait,
        /// `None` if the parent is another `LockRows`, which rechecks for both.
        recheck: Option<Arc<Recheck>>,
    },
}

/// Run-time partition pruning: selects the members of an inheritance tree to read, by values that
/// are known only when the plan runs.
#[derive(Clone, Debug)]
pub struct RuntimePruning {
    pub tree: Arc<InheritanceTree>,
    /// The conditions on the partition key of each partitioned table in the tree, parents before
    /// their partitions. `None` if there is no condition.
    pub accesses: Vec<Option<AccessPath>>,
    /// The member that each input reads.
    pub members: Vec<usize>,
}

/// When a CTE is computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CteTiming {
    /// Lazily, as far as it is read.
    OnDemand,
    /// A data-modifying CTE. It runs to completion as part of the statement, whether or not it is
    /// read.
    WithStatement,
    /// A rule action that runs to completion before the statement.
    Before,
    /// A rule action that runs to completion after the statement.
    After,
}

/// A materialized CTE.
#[derive(Clone, Debug)]
pub struct PhysicalCte {
    /// Id within the statement, by which scans refer to it.
    pub number: usize,
    pub name: Arc<str>,
    pub plan: Node,
    pub timing: CteTiming,
}

/// ON CONFLICT.
#[derive(Clone, Debug)]
pub struct OnConflict<P> {
    /// Positions of the arbiters in `table.indexes`. `None` means all indexes.
    pub arbiters: Option<Box<[usize]>>,
    /// The DO UPDATE assignments, over existing row (all table columns) ++ proposed row. Empty for
    /// DO NOTHING.
    pub assignments: Vec<Assignment>,
    /// The WHERE condition of DO UPDATE, over the same row.
    pub filter: Option<Scalar>,
    /// The subqueries in `assignments` and `filter`.
    pub subqueries: Vec<LazySubquery<P>>,
}

impl<P> OnConflict<P> {
    /// Converts the plans of the subqueries with `map`.
    pub fn map_plans<Q>(self, mut map: impl FnMut(P) -> Q) -> OnConflict<Q> {
        let OnConflict { arbiters, assignments, filter, subqueries } = self;
        let branch =
            |LazySubquery { subplan, slots, kind }| LazySubquery { subplan: map(subplan), slots, kind };
        OnConflict { arbiters, assignments, filter, subqueries: subqueries.into_iter().map(branch).collect() }
    }
}

/// Returns the inputs and subplans of a node, in node number order.
pub fn children(node: &Node) -> Vec<&Node> {
    match &node.op {
        Op::Values { .. }
        | Op::TableScan { .. }
        | Op::SystemScan { .. }
        | Op::FunctionScan { .. }
        | Op::CteScan { .. } => Vec::new(),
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
