//! Aggregate functions: their signatures and the interface to their transition states.
//!
//! An [`Accumulator`] holds the transition states of all groups of one aggregate call in a single
//! vector. The executor updates it batch by batch, merges partial states that were computed
//! separately, and then finalizes each group. An aggregate used as a window function has a single
//! group, to which rows are added and from which they are removed as the frame moves.

mod fold;
mod numeric_sum;
mod ordered_set;
mod regression;
mod state;
mod vector_avg;

use std::ops::Range;

use cairn_sql_types::batch::Column;
use cairn_sql_types::builtin::*;
use cairn_sql_types::{Datum, Repr, Result, Type, TypeKind};

use super::contrib::postgis::collections;
use super::json::JsonAgg;
use crate::EvalContext;
use fold::{Collected, Fold, merge_ranges};
use numeric_sum::NumericSum;
use ordered_set::{Hypothetical, Mode, Percentile};
use regression::Regression;
use state::{
    ArrayAgg, BitAgg, BoolAgg, BytesAgg, Count, FloatSum, IntSum, IntervalSum, MinMax, StringAgg, Variance,
};

pub(super) use regression::RegressionSums;
pub(super) use state::malformed_state;

/// The computation that an aggregate performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "variants are named after PostgreSQL's functions")]
pub enum AggregateKind {
    /// Number of rows, or of non-NULL arguments.
    Count,
    /// `sum`
    Sum,
    /// `avg`
    Avg,
    /// `min`
    Min,
    /// `max`
    Max,
    /// `bool_and` and `every`
    BoolAnd,
    /// `bool_or`
    BoolOr,
    /// `bit_and`
    BitAnd,
    /// `bit_or`
    BitOr,
    /// `bit_xor`
    BitXor,
    /// `string_agg` over `text`.
    StringAgg,
    /// `string_agg` over `bytea`.
    BytesAgg,
    /// `array_agg`
    ArrayAgg,
    /// `any_value`
    AnyValue,
    /// `range_agg`
    RangeAgg,
    /// `range_intersect_agg`
    RangeIntersection,
    /// Sample variance.
    VarSamp,
    /// Population variance.
    VarPop,
    /// Sample standard deviation.
    StddevSamp,
    /// Population standard deviation.
    StddevPop,
    /// `json_agg` and `jsonb_agg`
    JsonAgg,
    /// `json_object_agg` and `jsonb_object_agg`
    JsonObjectAgg,
    Corr,
    CovarPop,
    CovarSamp,
    RegrAvgx,
    RegrAvgy,
    RegrCount,
    RegrIntercept,
    RegrR2,
    RegrSlope,
    RegrSxx,
    RegrSxy,
    RegrSyy,
    PercentileCont,
    PercentileDisc,
    Mode,
    Rank,
    DenseRank,
    PercentRank,
    CumeDist,
    StCollect,
    StExtent,
    StMakeLine,
    StUnion,
}

/// One overload of an aggregate function.
#[derive(Debug)]
pub struct Aggregate {
    pub name: &'static str,
    /// Argument types. Empty for `count(*)`.
    pub args: &'static [TypeKind],
    pub result: TypeKind,
    pub kind: AggregateKind,
    /// Number of direct arguments (those before `WITHIN GROUP`) of an ordered-set aggregate. `None`
    /// for other aggregates.
    pub direct: Option<usize>,
}

/// Sort direction and NULL placement of one `ORDER BY` key.
#[derive(Clone, Copy, Debug)]
pub struct SortDirection {
    pub descending: bool,
    pub nulls_first: bool,
}

/// Transition states of one aggregate call, indexed by group number from 0.
pub trait Accumulator: Send {
    /// Grows the state vector to hold at least `groups` groups.
    fn resize(&mut self, groups: usize);
    /// Accumulates a batch in which row `i` belongs to group `groups[i]`.
    fn update(&mut self, context: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()>;
    /// Accumulates a batch whose rows all belong to `group`. `rows` is passed explicitly because
    /// `count(*)` has no argument columns.
    fn update_group(
        &mut self,
        context: &EvalContext,
        args: &[&Column],
        rows: usize,
        group: u32,
    ) -> Result<()> {
        self.update(context, args, &vec![group; rows])
    }
    /// Announces the number of rows in each group, before the sorted input is fed. Percentiles need
    /// it to locate their rows without buffering.
    fn set_group_sizes(&mut self, _sizes: &[u64]) {}
    /// Adds rows that enter the window frame to group 0.
    fn add_rows(&mut self, context: &EvalContext, args: &[&Column], rows: Range<usize>) -> Result<()> {
        let count = rows.len();
        let rows: Vec<u32> = (rows.start as u32..rows.end as u32).collect();
        let args: Vec<Column> = args.iter().map(|column| column.gather(&rows)).collect();
        self.update_group(context, &args.iter().collect::<Vec<_>>(), count, 0)
    }
    /// Removes the oldest rows from group 0 as they leave the window frame (the inverse
    /// transition). Returns `false` if that is not possible; the caller must then recompute the
    /// frame with a new accumulator.
    fn remove_rows(&mut self, _args: &[&Column], _rows: Range<usize>) -> Result<bool> {
        Ok(false)
    }
    /// Serializes the state of a group for [`Accumulator::merge`] on another accumulator.
    fn partial_state(&self, group: usize) -> Datum;
    /// Merges a partial state into a group.
    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()>;
    /// Returns the final value of a group.
    fn finish(&self, group: usize) -> Result<Datum>;
    /// Appends the final value of a group to a column of the result type.
    fn finish_into(&self, group: usize, column: &mut Column) -> Result<()> {
        column.push(&self.finish(group)?);
        Ok(())
    }
    /// Returns the approximate size of all states, in bytes.
    fn memory(&self) -> usize;
}

macro_rules! aggregates {
    ($($name:literal ($($arg:ident),*) $(within $direct:literal)? -> $result:ident $kind:ident;)*) => {
        pub(super) static AGGREGATES: &[Aggregate] = &[$(Aggregate {
            name: $name, args: &[$($arg),*], result: $result, kind: AggregateKind::$kind,
            direct: aggregates!(@direct $($direct)?),
        }),*];
    };
    (@direct) => { None };
    (@direct $direct:literal) => { Some($direct) };
}

aggregates! {
    "count"() -> Int8 Count;
    "count"(Any) -> Int8 Count;
    "sum"(Int2) -> Int8 Sum;
    "sum"(Int4) -> Int8 Sum;
    "sum"(Int8) -> Numeric Sum;
    "sum"(Float4) -> Float4 Sum;
    "sum"(Float8) -> Float8 Sum;
    "sum"(Numeric) -> Numeric Sum;
    "sum"(Interval) -> Interval Sum;
    "sum"(Money) -> Money Sum;
    "sum"(Vector) -> Vector Sum;
    "sum"(HalfVec) -> HalfVec Sum;
    "avg"(Int2) -> Numeric Avg;
    "avg"(Int4) -> Numeric Avg;
    "avg"(Int8) -> Numeric Avg;
    "avg"(Float4) -> Float8 Avg;
    "avg"(Float8) -> Float8 Avg;
    "avg"(Numeric) -> Numeric Avg;
    "avg"(Interval) -> Interval Avg;
    "avg"(Vector) -> Vector Avg;
    "avg"(HalfVec) -> HalfVec Avg;
    "min"(Int2) -> Int2 Min;
    "min"(Int4) -> Int4 Min;
    "min"(Int8) -> Int8 Min;
    "min"(Float4) -> Float4 Min;
    "min"(Float8) -> Float8 Min;
    "min"(Numeric) -> Numeric Min;
    "min"(Text) -> Text Min;
    "min"(Bpchar) -> Bpchar Min;
    "min"(Citext) -> Citext Min;
    "min"(Date) -> Date Min;
    "min"(Time) -> Time Min;
    "min"(Timestamp) -> Timestamp Min;
    "min"(TimestampTz) -> TimestampTz Min;
    "min"(Interval) -> Interval Min;
    "min"(Oid) -> Oid Min;
    "min"(Inet) -> Inet Min;
    "min"(TimeTz) -> TimeTz Min;
    "min"(Money) -> Money Min;
    "min"(Tid) -> Tid Min;
    "min"(PgLsn) -> PgLsn Min;
    "min"(Xid8) -> Xid8 Min;
    "min"(AnyArray) -> AnyArray Min;
    "min"(AnyEnum) -> AnyEnum Min;
    "min"(Bytea) -> Bytea Min;
    "min"(Record) -> Record Min;
    "max"(Int2) -> Int2 Max;
    "max"(Int4) -> Int4 Max;
    "max"(Int8) -> Int8 Max;
    "max"(Float4) -> Float4 Max;
    "max"(Float8) -> Float8 Max;
    "max"(Numeric) -> Numeric Max;
    "max"(Text) -> Text Max;
    "max"(Bpchar) -> Bpchar Max;
    "max"(Citext) -> Citext Max;
    "max"(Date) -> Date Max;
    "max"(Time) -> Time Max;
    "max"(Timestamp) -> Timestamp Max;
    "max"(TimestampTz) -> TimestampTz Max;
    "max"(Interval) -> Interval Max;
    "max"(Oid) -> Oid Max;
    "max"(Inet) -> Inet Max;
    "max"(TimeTz) -> TimeTz Max;
    "max"(Money) -> Money Max;
    "max"(Tid) -> Tid Max;
    "max"(PgLsn) -> PgLsn Max;
    "max"(Xid8) -> Xid8 Max;
    "max"(AnyArray) -> AnyArray Max;
    "max"(AnyEnum) -> AnyEnum Max;
    "max"(Bytea) -> Bytea Max;
    "max"(Record) -> Record Max;
    "bool_and"(Bool) -> Bool BoolAnd;
    "every"(Bool) -> Bool BoolAnd;
    "bool_or"(Bool) -> Bool BoolOr;
    "bit_and"(Int2) -> Int2 BitAnd;
    "bit_and"(Int4) -> Int4 BitAnd;
    "bit_and"(Int8) -> Int8 BitAnd;
    "bit_and"(Bit) -> Bit BitAnd;
    "bit_or"(Int2) -> Int2 BitOr;
    "bit_or"(Int4) -> Int4 BitOr;
    "bit_or"(Int8) -> Int8 BitOr;
    "bit_or"(Bit) -> Bit BitOr;
    "bit_xor"(Int2) -> Int2 BitXor;
    "bit_xor"(Int4) -> Int4 BitXor;
    "bit_xor"(Int8) -> Int8 BitXor;
    "bit_xor"(Bit) -> Bit BitXor;
    "string_agg"(Text, Text) -> Text StringAgg;
    "string_agg"(Bytea, Bytea) -> Bytea BytesAgg;
    "array_agg"(AnyNonArray) -> AnyArray ArrayAgg;
    "array_agg"(AnyArray) -> AnyArray ArrayAgg;
    "range_agg"(AnyRange) -> AnyMultirange RangeAgg;
    "range_agg"(AnyMultirange) -> AnyMultirange RangeAgg;
    "range_intersect_agg"(AnyRange) -> AnyRange RangeIntersection;
    "range_intersect_agg"(AnyMultirange) -> AnyMultirange RangeIntersection;
    "json_agg"(AnyElement) -> Json JsonAgg;
    "jsonb_agg"(AnyElement) -> Jsonb JsonAgg;
    "json_object_agg"(Any, Any) -> Json JsonObjectAgg;
    "jsonb_object_agg"(Any, Any) -> Jsonb JsonObjectAgg;
    "json_agg_strict"(AnyElement) -> Json JsonAgg;
    "json_object_agg_strict"(Any, Any) -> Json JsonObjectAgg;
    "json_object_agg_unique"(Any, Any) -> Json JsonObjectAgg;
    "json_object_agg_unique_strict"(Any, Any) -> Json JsonObjectAgg;
    "jsonb_agg_strict"(AnyElement) -> Jsonb JsonAgg;
    "jsonb_object_agg_strict"(Any, Any) -> Jsonb JsonObjectAgg;
    "jsonb_object_agg_unique"(Any, Any) -> Jsonb JsonObjectAgg;
    "jsonb_object_agg_unique_strict"(Any, Any) -> Jsonb JsonObjectAgg;
    "st_collect"(Geometry) -> Geometry StCollect;
    "st_extent"(Geometry) -> Box2d StExtent;
    "st_makeline"(Geometry) -> Geometry StMakeLine;
    "st_union"(Geometry) -> Geometry StUnion;
    "any_value"(AnyElement) -> AnyElement AnyValue;
    "variance"(Int2) -> Numeric VarSamp;
    "variance"(Int4) -> Numeric VarSamp;
    "variance"(Int8) -> Numeric VarSamp;
    "variance"(Numeric) -> Numeric VarSamp;
    "variance"(Float4) -> Float8 VarSamp;
    "variance"(Float8) -> Float8 VarSamp;
    "var_samp"(Int2) -> Numeric VarSamp;
    "var_samp"(Int4) -> Numeric VarSamp;
    "var_samp"(Int8) -> Numeric VarSamp;
    "var_samp"(Numeric) -> Numeric VarSamp;
    "var_samp"(Float4) -> Float8 VarSamp;
    "var_samp"(Float8) -> Float8 VarSamp;
    "var_pop"(Int2) -> Numeric VarPop;
    "var_pop"(Int4) -> Numeric VarPop;
    "var_pop"(Int8) -> Numeric VarPop;
    "var_pop"(Numeric) -> Numeric VarPop;
    "var_pop"(Float4) -> Float8 VarPop;
    "var_pop"(Float8) -> Float8 VarPop;
    "stddev"(Int2) -> Numeric StddevSamp;
    "stddev"(Int4) -> Numeric StddevSamp;
    "stddev"(Int8) -> Numeric StddevSamp;
    "stddev"(Numeric) -> Numeric StddevSamp;
    "stddev"(Float4) -> Float8 StddevSamp;
    "stddev"(Float8) -> Float8 StddevSamp;
    "stddev_samp"(Int2) -> Numeric StddevSamp;
    "stddev_samp"(Int4) -> Numeric StddevSamp;
    "stddev_samp"(Int8) -> Numeric StddevSamp;
    "stddev_samp"(Numeric) -> Numeric StddevSamp;
    "stddev_samp"(Float4) -> Float8 StddevSamp;
    "stddev_samp"(Float8) -> Float8 StddevSamp;
    "stddev_pop"(Int2) -> Numeric StddevPop;
    "stddev_pop"(Int4) -> Numeric StddevPop;
    "stddev_pop"(Int8) -> Numeric StddevPop;
    "stddev_pop"(Numeric) -> Numeric StddevPop;
    "stddev_pop"(Float4) -> Float8 StddevPop;
    "stddev_pop"(Float8) -> Float8 StddevPop;
    "corr"(Float8, Float8) -> Float8 Corr;
    "covar_pop"(Float8, Float8) -> Float8 CovarPop;
    "covar_samp"(Float8, Float8) -> Float8 CovarSamp;
    "regr_avgx"(Float8, Float8) -> Float8 RegrAvgx;
    "regr_avgy"(Float8, Float8) -> Float8 RegrAvgy;
    "regr_count"(Float8, Float8) -> Int8 RegrCount;
    "regr_intercept"(Float8, Float8) -> Float8 RegrIntercept;
    "regr_r2"(Float8, Float8) -> Float8 RegrR2;
    "regr_slope"(Float8, Float8) -> Float8 RegrSlope;
    "regr_sxx"(Float8, Float8) -> Float8 RegrSxx;
    "regr_sxy"(Float8, Float8) -> Float8 RegrSxy;
    "regr_syy"(Float8, Float8) -> Float8 RegrSyy;
    "percentile_cont"(Float8, Float8) within 1 -> Float8 PercentileCont;
    "percentile_cont"(Float8, Interval) within 1 -> Interval PercentileCont;
    "percentile_cont"(Float8Array, Float8) within 1 -> Float8Array PercentileCont;
    "percentile_cont"(Float8Array, Interval) within 1 -> IntervalArray PercentileCont;
    "percentile_disc"(Float8, AnyElement) within 1 -> AnyElement PercentileDisc;
    "percentile_disc"(Float8Array, AnyElement) within 1 -> AnyArray PercentileDisc;
    "mode"(AnyElement) within 0 -> AnyElement Mode;
    "rank"(Any) within 1 -> Int8 Rank;
    "dense_rank"(Any) within 1 -> Int8 DenseRank;
    "percent_rank"(Any) within 1 -> Float8 PercentRank;
    "cume_dist"(Any) within 1 -> Float8 CumeDist;
}

impl Aggregate {
    /// Returns whether the result depends on the input order. This includes floating-point
    /// aggregates, because of rounding.
    pub fn is_order_sensitive(&self) -> bool {
        use AggregateKind as K;
        match self.kind {
            K::StringAgg | K::BytesAgg | K::ArrayAgg | K::JsonAgg | K::JsonObjectAgg => true,
            K::StCollect | K::StMakeLine | K::StUnion => true,
            K::Min | K::Max | K::Count => false,
            _ => {
                self.direct.is_some()
                    || self
                        .args
                        .iter()
                        .any(|arg| matches!(arg.repr(), Repr::Float4 | Repr::Float8 | Repr::Vector))
            }
        }
    }

    /// Returns whether this is a hypothetical-set aggregate, which compares its direct arguments,
    /// of any types, with the input rows.
    pub fn is_hypothetical(&self) -> bool {
        use AggregateKind as K;
        matches!(self.kind, K::Rank | K::DenseRank | K::PercentRank | K::CumeDist)
    }

    /// Creates the accumulator for a call. `args` are the actual argument types, which a
    /// polymorphic signature does not determine, and `order` is the sort order of the input.
    pub fn accumulator(&self, args: &[Type], order: &[SortDirection]) -> Box<dyn Accumulator> {
        use AggregateKind as K;
        let first = args.first().map_or(Text, |t| t.kind);
        match self.kind {
            K::Count => Box::new(Count::default()),
            K::Sum | K::Avg => {
                let avg = self.kind == K::Avg;
                match first.repr() {
                    Repr::Int2 | Repr::Int4 | Repr::Int8 => Box::new(IntSum::new(avg, self.result)),
                    Repr::Float4 | Repr::Float8 => Box::new(FloatSum::new(avg, self.result)),
                    Repr::Interval => Box::new(IntervalSum::new(avg)),
                    Repr::Packed64 => Box::new(Fold::new(Fold::add_money)),
                    Repr::Vector if avg => Box::new(vector_avg::VectorAvg::new(first)),
                    Repr::Vector => Box::new(Fold::new(super::contrib::vector::add)),
                    _ => Box::new(NumericSum::new(avg)),
                }
            }
            K::Min => Box::new(MinMax::new(false, first)),
            K::Max => Box::new(MinMax::new(true, first)),
            K::BoolAnd => Box::new(BoolAgg::new(true)),
            K::BoolOr => Box::new(BoolAgg::new(false)),
            K::AnyValue => Box::new(Fold::new(|first, _| Ok(first.clone()))),
            K::RangeAgg => Box::new(Collected::new(first, merge_ranges)),
            K::StCollect => Box::new(Collected::new(first, collections::collect)),
            K::StMakeLine => Box::new(Collected::new(first, collections::make_line)),
            K::StUnion => Box::new(Collected::new(first, collections::unite)),
            K::StExtent => {
                Box::new(Fold::new(collections::widen_extent).with_final(collections::finish_extent))
            }
            K::RangeIntersection => Box::new(Fold::new(Fold::intersection)),
            K::BitAnd if first.repr() == Repr::Bits => Box::new(Fold::new(Fold::AND)),
            K::BitOr if first.repr() == Repr::Bits => Box::new(Fold::new(Fold::OR)),
            K::BitXor if first.repr() == Repr::Bits => Box::new(Fold::new(Fold::XOR)),
            K::BitAnd => Box::new(BitAgg::new(|a, b| a & b, first)),
            K::BitOr => Box::new(BitAgg::new(|a, b| a | b, first)),
            K::BitXor => Box::new(BitAgg::new(|a, b| a ^ b, first)),
            K::StringAgg => Box::new(StringAgg::default()),
            K::BytesAgg => Box::new(BytesAgg::default()),
            K::ArrayAgg => Box::new(ArrayAgg::new(first)),
            K::JsonAgg | K::JsonObjectAgg => Box::new(JsonAgg::new(self.kind == K::JsonObjectAgg, self)),
            K::VarSamp => Box::new(Variance::new(true, false, self.result)),
            K::VarPop => Box::new(Variance::new(false, false, self.result)),
            K::StddevSamp => Box::new(Variance::new(true, true, self.result)),
            K::StddevPop => Box::new(Variance::new(false, true, self.result)),
            K::PercentileCont => Box::new(Percentile::new(true, args[1].kind)),
            K::PercentileDisc => Box::new(Percentile::new(false, args[1].kind)),
            K::Mode => Box::new(Mode::new(first)),
            K::Rank | K::DenseRank | K::PercentRank | K::CumeDist => {
                Box::new(Hypothetical::new(self.kind, args, order))
            }
            _ => Box::new(Regression::new(self.kind)),
        }
    }
}
