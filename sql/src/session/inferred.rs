//! Types of parameters that Parse has inferred. It takes no lock and asks nobody, so its catalog may be from before a schema
//! change: only the statement's first run, or a schema change of its own session, shows that they were right.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::plan_cache::Compiled;
use super::portal::{Portal, Prepared, REVALIDATE, format_at, prepare_again, read_text};
use super::statements::Origin;
use super::{Outcome, ResultSink, Session};
use crate::copy::Format;
use crate::types::encoding::Way;
use crate::types::{Type, TypeKind};
use crate::{Result, SqlError};

/// What is known of a statement's inferred types. By default: they stay.
#[derive(Default)]
pub struct Inferred {
    /// There are some, and no current catalog has borne them out.
    is_unconfirmed: AtomicBool,
    /// Describe has shown them.
    is_told: AtomicBool,
}

impl Inferred {
    /// Whether they may be from a catalog that was out of date.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Relaxed)
    }

    /// They stay from now on, whatever becomes of the columns.
    pub(super) fn confirm(&self) {
        self.is_unconfirmed.store(false, Ordering::Relaxed);
    }

    /// The client may make its values fit them from now on.
    pub(super) fn tell(&self) {
        self.is_told.store(true, Ordering::Relaxed);
    }

    /// Whether others may still take their place.
    pub(super) fn may_change(&self) -> bool {
        self.is_unconfirmed() && !self.is_told.load(Ordering::Relaxed)
    }
}

impl Prepared {
    /// It has just got its types.
    pub(super) fn note_inferred(&self) {
        let has_some = (0..self.types.len()).any(|i| !self.is_given(i));
        self.inferred.is_unconfirmed.store(has_some, Ordering::Relaxed);
    }

    fn is_given(&self, i: usize) -> bool {
        matches!(self.given.get(i), Some(Some(ty)) if ty.kind != TypeKind::Unknown)
    }

    /// Whether these values could be read as other types than the inferred ones.
    pub(super) fn may_read_again(&self, formats: &[Format], values: &[Option<Bytes>]) -> bool {
        let is_text = |i: usize| values[i].is_none() || matches!(format_at(formats, i), Format::Text);
        self.inferred.may_change() && (0..values.len()).all(|i| self.is_given(i) || is_text(i))
    }

    /// Whether a value may lose something by a type that is unconfirmed, and that a newer plan does not have.
    fn is_refuted_by(&self, types: &[Type]) -> bool {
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
    /// Fails where a statement cannot keep its types, now that a new plan has others.
    pub(super) fn check_inferred(&self, prepared: &Prepared, compiled: &Compiled) -> Result<()> {
        let is_past = self.txn.as_ref().is_some_and(|txn| txn.past.is_some());
        if is_past || !prepared.is_refuted_by(compiled.parameter_types()) {
            return Ok(());
        }
        Err(prepare_again().detail("The types of the statement's parameters have changed."))
    }

    /// The same statement by the catalog as it is in the cache.
    pub(super) async fn prepare_anew(&mut self, old: &Prepared) -> Result<Arc<Prepared>> {
        let origin = old.origin.as_ref().map(|old| Origin::new(old.text.clone(), old.by_sql, old.at));
        self.make_prepared(old.statement.clone(), old.text.clone(), old.given.clone(), origin).await
    }

    /// Replaces a statement that has failed for its inferred types; returns any other error.
    pub(super) async fn infer_anew(
        &mut self,
        prepared: &mut Arc<Prepared>,
        error: SqlError,
    ) -> Result<Option<Arc<Compiled>>> {
        if error.fields().routine != Some(REVALIDATE) {
            return Err(error);
        }
        let anew = self.prepare_anew(prepared).await?;
        if !prepared.is_refuted_by(&anew.types) || anew.types.len() != prepared.types.len() {
            return Err(error);
        }
        let compiled = self.compile_for_values(&anew).await?.expect("it has parameters");
        prepared.check_columns(&compiled)?;
        self.statements.replace(prepared, &anew);
        *prepared = anew;
        Ok(Some(compiled))
    }

    /// Runs a portal that has failed for its inferred types, with its values read as the right ones; returns any other error.
    pub(super) async fn run_inferred_anew(
        &mut self,
        portal: &mut Portal,
        error: SqlError,
        max_rows: u32,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        let Some(sent) = portal.sent.take().filter(|_| portal.is_fresh()) else { return Err(error) };
        let old = portal.prepared.clone();
        portal.compiled = self.infer_anew(&mut portal.prepared, error).await?;
        let (text, encoding) = (self.derived().text.clone(), self.settings.encoding());
        let mut params = portal.params.to_vec();
        for (i, (value, ty)) in sent.iter().zip(&portal.prepared.types).enumerate() {
            if let Some(bytes) = value.as_ref().filter(|_| !old.is_given(i)) {
                params[i] = read_text(&encoding.text(bytes, Way::In)?, Type::new(ty.kind), &text)?;
            }
        }
        portal.params = params.into();
        self.journal.note_bound_anew(portal);
        self.run_portal(portal, max_rows, sink).await
    }
}
