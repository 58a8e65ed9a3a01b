//! Decides whether a subtree of a plan can run separately for each set of buckets.
//!
//! Each row of such a subtree stems from one bucket. A hash join keeps that property in two ways:
//!
//! - Both sides are *co-located*: the join equates columns whose hash is the bucket of their row.
//!   Matching rows are then in the same bucket, so every kind of join works.
//! - The build side is *replicated*: every pass reads all of it. The join must then not return
//!   unmatched build rows, which would appear once per pass.
//!
//! A lookup join finds its rows wherever they are, so only its speed depends on placement.

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::bucket::BucketRule;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{CastMethod, cast};
use cairn_sql_planner::plan::physical::{AccessPath, JoinKind, Node, Op};
use cairn_sql_types::TypeKind;

use super::fragment::nodes;

/// Maximum estimated cost of a replicated input. It is that of scanning about 20,000 rows.
const MAX_REPLICATED_COST: f64 = 400.0;

/// What running a subtree by bucket needs.
#[derive(Default)]
pub(super) struct Colocation {
    /// The node numbers of the scans that must read only the buckets of the driving scan.
    pub scans: Vec<usize>,
    /// The tables in which it looks up rows of other buckets. Those must be small.
    pub remote_tables: Vec<Arc<TableDesc>>,
    pub has_hash_join: bool,
}

/// An output column whose hash is the bucket of its row, unless it is NULL.
#[derive(Clone, Copy)]
struct BucketColumn {
    position: usize,
    /// The type as which it is hashed.
    key_type: TypeKind,
}

impl Colocation {
    /// Returns `None` if `root` cannot run by bucket, or if that would not pay off.
    pub fn of(root: &Node) -> Option<Colocation> {
        let mut colocation = Colocation::default();
        colocation.visit(root, 0)?;
        // The driving scan gets its spans with the request.
        colocation.scans.remove(0);
        Some(colocation)
    }

    fn visit(&mut self, node: &Node, number: usize) -> Option<Vec<BucketColumn>> {
        match &node.op {
            Op::TableScan { table, access, columns, .. } => {
                table.bucket_rule(&table.indexes[access.index]).filter(|_| table.tablespace == 0)?;
                self.scans.push(number);
                Some(Vec::from_iter(bucket_column(table, access, columns, 0)))
            }
            Op::Filter { input, .. } | Op::Sort { input, .. } => self.visit(input, number + 1),
            Op::Project { input, exprs } => {
                let below = self.visit(input, number + 1)?;
                let passed_on = |(position, value)| Some(BucketColumn { position, ..find(&below, value)? });
                Some(exprs.iter().enumerate().filter_map(passed_on).collect())
            }
            Op::LookupJoin { kind, left, table, access, columns, .. } => {
                let mut all = self.visit(left, number + 1)?;
                let index = &table.indexes[access.index];
                let Some(rule) = table
                    .bucket_rule(index)
                    .filter(|rule| !matches!(rule, BucketRule::Fixed(_) | BucketRule::Tablespace(_)))
                else {
                    self.remote_tables.push(table.clone());
                    return Some(all);
                };
                let in_key =
                    if let BucketRule::Element(element) = rule { access.prefix.get(element) } else { None };
                let key_type = table.bucket_column(index)?.key_type(table);
                find(&all, in_key.or(access.bucket_value())?)
                    .filter(|own| hash_alike(own.key_type, key_type))?;
                if returns_right_side(*kind) {
                    all.extend(bucket_column(table, access, columns, left.schema.len()));
                }
                Some(all)
            }
            Op::HashJoin { kind, left, right, left_keys, right_keys, .. } => {
                self.has_hash_join = true;
                let mut all = self.visit(left, number + 1)?;
                if !matches!(kind, JoinKind::Right | JoinKind::Full) && is_small(right) {
                    return Some(all);
                }
                let others = self.visit(right, number + 1 + nodes(left).len())?;
                let mut pairs =
                    left_keys.iter().zip(right_keys).filter_map(|(a, b)| find(&all, a).zip(find(&others, b)));
                pairs.find(|(a, b)| hash_alike(a.key_type, b.key_type))?;
                let shifted =
                    |own: BucketColumn| BucketColumn { position: left.schema.len() + own.position, ..own };
                all.extend(others.into_iter().filter(|_| returns_right_side(*kind)).map(shifted));
                Some(all)
            }
            _ => None,
        }
    }
}

fn returns_right_side(kind: JoinKind) -> bool {
    !matches!(kind, JoinKind::Semi | JoinKind::Anti)
}

/// Returns whether every pass can afford to compute all rows of `node`.
fn is_small(node: &Node) -> bool {
    let reads_all_buckets = |node: &&Node| {
        matches!(&node.op, Op::TableScan { table, access, .. } | Op::LookupJoin { table, access, .. }
            if access.spans_buckets(table))
    };
    node.cost <= MAX_REPLICATED_COST && !nodes(node).iter().any(reads_all_buckets)
}

/// Returns the distribution column among the `columns` of a table, which follow `offset` others.
fn bucket_column(
    table: &TableDesc,
    access: &AccessPath,
    columns: &[usize],
    offset: usize,
) -> Option<BucketColumn> {
    let part = table.bucket_column(&table.indexes[access.index])?;
    let position = columns.iter().position(|column| Some(*column) == table.distribution_column())?;
    let (key_type, kind) = (part.key_type(table), table.columns[columns[position]].ty.kind);
    // Under a nondeterministic collation, a join compares through a conversion, which `find`
    // rejects.
    Some(BucketColumn { position: offset + position, key_type })
        .filter(|_| hash_alike(key_type.uncollated(), kind))
}

/// Returns the bucket column that `value` passes on unchanged.
fn find(columns: &[BucketColumn], value: &Scalar) -> Option<BucketColumn> {
    match value {
        Scalar::Column { index, ty } => columns
            .iter()
            .copied()
            .find(|own| own.position == *index && hash_alike(own.key_type.uncollated(), ty.kind)),
        Scalar::Call { function, args, ty, .. } if args.len() == 1 && is_integer(ty.kind) => {
            let CastMethod::Call(method) = cast(args[0].ty().kind, ty.kind)?.method else { return None };
            find(columns, &args[0]).filter(|own| is_integer(own.key_type) && std::ptr::eq(method, *function))
        }
        _ => None,
    }
}

/// Returns whether equal values of two key types have the same bucket.
fn hash_alike(a: TypeKind, b: TypeKind) -> bool {
    let is_text = |kind| matches!(kind, TypeKind::Text | TypeKind::Varchar);
    a == b || is_integer(a) && is_integer(b) || is_text(a) && is_text(b)
}

fn is_integer(kind: TypeKind) -> bool {
    matches!(kind, TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8)
}
