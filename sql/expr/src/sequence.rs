//! Finds the `nextval` calls of an expression and reserves their values, because evaluation
//! itself cannot wait for the leaseholder.

use std::sync::Arc;

use cairn_sql_types::{Datum, Oid, Result};

use crate::func::IDENTITY_NEXTVAL;
use crate::{EvalContext, Program, Scalar};

/// The argument of a `nextval` call that does not depend on the row.
#[derive(Clone, Debug)]
pub enum SequenceRef {
    /// Known at planning time.
    Constant(Oid),
    /// The sequence of an identity column, in the default of that column.
    Identity(Oid),
    /// Known only at execution time, such as a parameter or `pg_get_serial_sequence(...)`.
    Computed(Arc<Program>),
}

impl SequenceRef {
    /// Returns the sequence if it is a constant.
    pub fn constant(&self) -> Option<Oid> {
        match self {
            SequenceRef::Constant(sequence) | SequenceRef::Identity(sequence) => Some(*sequence),
            SequenceRef::Computed(_) => None,
        }
    }

    /// Ignores errors: the call raises them if evaluation reaches it.
    fn resolve(&self, eval: &EvalContext) -> Option<Oid> {
        let SequenceRef::Computed(program) = self else { return self.constant() };
        match program.eval_row(eval, &[]) {
            Ok(Datum::Oid(sequence)) => Some(sequence),
            _ => None,
        }
    }
}

/// Appends an entry for each `nextval` call in `scalar` whose argument does not depend on the row.
/// Other calls restart their statement if they find no value.
pub fn collect_sequences(scalar: &Scalar, out: &mut Vec<SequenceRef>) {
    if let Scalar::Call { function, args, .. } = scalar
        && function.name == "nextval"
        && let Some(arg) = args.first().filter(|arg| arg.is_row_independent() && !arg.is_volatile())
        && !arg.any(&mut |part| matches!(part, Scalar::Routine { .. } | Scalar::Local { .. }))
        && let Ok(program) = Program::compile(arg)
    {
        out.push(match program.as_const() {
            Some(Datum::Oid(sequence)) if std::ptr::eq(*function, &IDENTITY_NEXTVAL) => {
                SequenceRef::Identity(*sequence)
            }
            Some(Datum::Oid(sequence)) => SequenceRef::Constant(*sequence),
            _ => SequenceRef::Computed(Arc::new(program)),
        });
    }
    for child in scalar.children() {
        collect_sequences(child, out);
    }
}

impl EvalContext {
    /// Makes sure that each of `calls` can be evaluated for `rows` rows without waiting. Costs at
    /// most one request for each distinct sequence.
    #[inline]
    pub async fn reserve_sequences(&self, calls: &[SequenceRef], rows: u64) -> Result<()> {
        if calls.is_empty() {
            return Ok(());
        }
        for (sequence, count) in self.missing_values(calls, rows) {
            let is_identity =
                calls.iter().any(|call| matches!(call, SequenceRef::Identity(id) if *id == sequence));
            // A call that will be refused must not use up values. It raises the error itself.
            if is_identity || self.session.check_nextval_privilege(sequence).is_ok() {
                self.session.reserve_sequence(sequence, count).await?;
            }
        }
        Ok(())
    }

    /// Returns the sequences that lack values for `rows` rows, each with the total that it needs.
    pub fn missing_values(&self, calls: &[SequenceRef], rows: u64) -> Vec<(Oid, u64)> {
        let is_missing =
            |(sequence, count): &(Oid, u64)| !self.session.has_sequence_values(*sequence, *count);
        let sequences = calls.iter().filter_map(|call| call.resolve(self));
        if calls.len() == 1 {
            // The common case allocates nothing.
            return sequences.map(|sequence| (sequence, rows)).filter(is_missing).collect();
        }
        let mut sequences: Vec<Oid> = sequences.collect();
        sequences.sort_unstable();
        let totals = sequences.chunk_by(|a, b| a == b).map(|same| (same[0], same.len() as u64 * rows));
        totals.filter(is_missing).collect()
    }
}
