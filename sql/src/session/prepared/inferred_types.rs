//! Validation of the parameter types that Parse inferred.
//!
//! Parse takes no locks and contacts no leaseholder, so it may use a catalog that predates a schema
//! change. The inferred types are unconfirmed until the statement first runs, or until the same
//! session makes a schema change. If they turn out to be wrong, the statement is prepared again
//! transparently where possible. Otherwise it fails with the error that makes drivers prepare it
//! again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_exec::copy::Format;
use cairn_sql_types::encoding::ConversionDirection;
use cairn_sql_types::{Type, TypeKind};

use super::plan_cache::Compiled;
use super::portal::{Portal, Prepared, REVALIDATE, cached_plan_changed, format_at, parse_text_param};
use super::statements::PreparedInfo;
use crate::session::{Outcome, ResultSink, Session};
use crate::{Result, SqlError};

/// The status of a statement's inferred parameter types. The default is confirmed.
#[derive(Default)]
pub struct InferredTypes {
    /// Some types were inferred, and have not been checked against an up-to-date catalog.
    is_unconfirmed: AtomicBool,
    /// Describe has reported the types to the client.
    is_described: AtomicBool,
}

impl InferredTypes {
    /// Returns whether the types may come from a stale catalog.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Relaxed)
    }

    /// Fixes the types, even if column types change later.
    pub(crate) fn confirm(&self) {
        self.is_unconfirmed.store(false, Ordering::Relaxed);
    }

    /// Records that the client knows the types and may encode its values for them.
    pub(crate) fn mark_described(&self) {
        self.is_described.store(true, Ordering::Relaxed);
    }

    /// Returns whether the types can still be replaced without the client noticing.
    pub(crate) fn may_change(&self) -> bool {
        self.is_unconfirmed() && !self.is_described.load(Ordering::Relaxed)
    }
}

impl Prepared {
    /// Marks the types as unconfirmed if any was inferred. Call it right after setting `types`.
    pub(crate) fn init_inferred(&self) {
        let has_some = (0..self.types.len()).any(|i| !self.is_given(i));
        self.inferred.is_unconfirmed.store(has_some, Ordering::Relaxed);
    }

    fn is_given(&self, i: usize) -> bool {
        matches!(self.declared_types.get(i), Some(Some(ty)) if ty.kind != TypeKind::Unknown)
    }

    /// Returns whether these values could be parsed again as other types: the types may still
    /// change, and every value of an inferred type is text or NULL.
    pub(crate) fn can_reparse(&self, formats: &[Format], values: &[Option<Bytes>]) -> bool {
        let is_text = |i: usize| values[i].is_none() || matches!(format_at(formats, i), Format::Text);
        self.inferred.may_change() && (0..values.len()).all(|i| self.is_given(i) || is_text(i))
    }

    /// Returns whether the types are unconfirmed and differ from a newer plan's `types` in a way
    /// that could lose information.
    fn conflicts_with(&self, types: &[Type]) -> bool {
        let is_harmless = |(before, now): (&Type, &Type)| {
            before.kind == now.kind
                || matches!(
                    (before.kind, now.kind),
                    (TypeKind::Int2, TypeKind::Int4 | TypeKind::Int8)
                        | (TypeKind::Int4, TypeKind::Int8)
                        | (TypeKind::Text, TypeKind::Varchar)
                        | (TypeKind::Varchar, TypeKind::Text)
                )
        };
        self.inferred.is_unconfirmed() && !self.types.iter().zip(types).all(is_harmless)
    }
}

impl Session {
    /// Fails if the statement cannot keep its parameter types, given those of the new plan.
    pub(crate) fn check_inferred(&self, prepared: &Prepared, compiled: &Compiled) -> Result<()> {
        let is_historical = self.txn.as_ref().is_some_and(|txn| txn.historical_catalog.is_some());
        if is_historical || !prepared.conflicts_with(compiled.parameter_types()) {
            return Ok(());
        }
        Err(cached_plan_changed().detail("The types of the statement's parameters have changed."))
    }

    /// Prepares the same statement again against the cached catalog.
    pub(crate) async fn reprepare(&mut self, old: &Prepared) -> Result<Arc<Prepared>> {
        let origin =
            old.origin.as_ref().map(|old| PreparedInfo::new(old.text.clone(), old.from_sql, old.prepared_at));
        self.make_prepared(old.statement.clone(), old.text.clone(), old.declared_types.clone(), origin).await
    }

    /// Replaces a statement that failed because of its inferred types, and returns the new plan.
    /// Returns `error` if it had another cause.
    #[boxed]
    pub(crate) async fn reinfer_types(
        &mut self,
        prepared: &mut Arc<Prepared>,
        error: SqlError,
    ) -> Result<Option<Arc<Compiled>>> {
        if error.fields().routine != Some(REVALIDATE) {
            return Err(error);
        }
        let reprepared = self.reprepare(prepared).await?;
        if !prepared.conflicts_with(&reprepared.types) || reprepared.types.len() != prepared.types.len() {
            return Err(error);
        }
        let compiled =
            self.compile_for_bind(&reprepared).await?.expect("a statement with parameters is not empty");
        prepared.check_columns(&compiled)?;
        self.statements.replace(prepared, &reprepared);
        *prepared = reprepared;
        Ok(Some(compiled))
    }

    /// Runs a portal again that failed because of its inferred types, after parsing its values as
    /// the correct types. Returns `error` if it had another cause.
    #[boxed]
    pub(crate) async fn retry_with_new_types(
        &mut self,
        portal: &mut Portal,
        error: SqlError,
        max_rows: u32,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        let Some(raw_params) = portal.raw_params.take().filter(|_| portal.is_fresh()) else {
            return Err(error);
        };
        let old = portal.prepared.clone();
        portal.compiled = self.reinfer_types(&mut portal.prepared, error).await?;
        let (text, encoding) = (self.derived().text.clone(), self.settings.encoding());
        let mut params = portal.params.to_vec();
        for (i, (value, ty)) in raw_params.iter().zip(&portal.prepared.types).enumerate() {
            if let Some(bytes) = value.as_ref().filter(|_| !old.is_given(i)) {
                params[i] = parse_text_param(
                    &encoding.convert_text(bytes, ConversionDirection::FromClient)?,
                    Type::new(ty.kind),
                    &text,
                )?;
            }
        }
        portal.params = params.into();
        self.journal.record_rebind(portal);
        self.run_portal(portal, max_rows, sink).await
    }
}
