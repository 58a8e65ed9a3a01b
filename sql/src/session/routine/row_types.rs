//! Keeps a routine's variables in step with their row types when those are altered.
//!
//! A row value holds its fields by position, and a dropped column leaves no gap. No lock protects a
//! type while a variable holds one of its values, so the routine itself or another session can add,
//! drop or rename a column at any step. All variables of a frame therefore have the layout of one
//! catalog, and are converted together when a statement is about to see another layout.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_sql_catalog::Catalog;
use cairn_sql_types::{Datum, Field, Record, Repr, TypeKind};

use super::frame::{Frame, RuntimeType};
use crate::session::Session;
use crate::{Result, SqlError, SqlState};

/// The state of a frame that has converted its variables at least once.
pub struct Conversions {
    /// The catalog at the start of the call. The caller expects a result with its layout.
    initial: Arc<Catalog>,
    /// The latest conversion of each variable, by slot.
    variables: BTreeMap<usize, Conversion>,
}

/// A converted value and its origin. Converting from the origin again restores the fields that were
/// dropped, if the change is rolled back.
struct Conversion {
    original: Datum,
    catalog: Arc<Catalog>,
    converted: Datum,
}

impl Session {
    /// Converts the variables of `frame` to the session's catalog. Returns true if one of their
    /// types has changed, so that statements that were prepared for the frame are invalid.
    #[inline]
    pub(super) fn follow_row_types(&mut self, frame: &mut Frame) -> bool {
        let catalog = &self.derived().view.catalog;
        if Arc::ptr_eq(catalog, &frame.catalog) {
            return false;
        }
        let catalog = catalog.clone();
        self.convert_variables(frame, catalog)
    }

    #[cold]
    fn convert_variables(&mut self, frame: &mut Frame, new: Arc<Catalog>) -> bool {
        let old = std::mem::replace(&mut frame.catalog, new.clone());
        self.refresh_frame(frame);
        let change = Change { old: &old, new: &new };
        for (items, ty) in frame.loops.iter_mut().filter_map(|state| state.items.as_mut()) {
            if items.as_slice().iter().any(|item| change.affects(ty.kind, item)) {
                items.as_mut_slice().iter_mut().for_each(|item| *item = change.convert(ty.kind, item));
            }
        }
        let is_affected = |slot: &usize| {
            frame.runtime_types[*slot]
                .as_ref()
                .is_some_and(|own| change.affects(own.ty.kind, frame.get(*slot)))
        };
        let affected: Vec<usize> = (0..frame.runtime_types.len()).filter(is_affected).collect();
        if affected.is_empty() {
            return false;
        }
        let mut conversions = frame
            .conversions
            .take()
            .unwrap_or_else(|| Box::new(Conversions { initial: old.clone(), variables: BTreeMap::new() }));
        for slot in affected {
            let Some(runtime_type) = frame.runtime_types[slot].as_mut() else { continue };
            let (kind, value) = (runtime_type.ty.kind, &frame.eval.params[slot]);
            let (original, catalog) = match conversions.variables.remove(&slot) {
                Some(last) if is_same_value(&last.converted, value) => (last.original, last.catalog),
                _ => (value.clone(), old.clone()),
            };
            let converted = Change { old: &catalog, new: &new }.convert(kind, &original);
            if let Some(declared) = fields_of(&new, kind) {
                runtime_type.fields = Some(match &converted {
                    Datum::Record(record) => record.describe(kind, &frame.eval.text),
                    _ => declared.into(),
                });
            }
            frame.put(slot, converted.clone());
            conversions.variables.insert(slot, Conversion { original, catalog, converted });
        }
        frame.conversions = Some(conversions);
        frame.local_fragments.clear();
        frame.part_assignments.clear();
        true
    }
}

impl Frame {
    /// Returns the fields that a row gets when it is assigned to the variable in `slot`, or `None`
    /// if the variable has no fixed row type.
    pub(super) fn declared_fields(&mut self, slot: usize) -> Option<Arc<[Field]>> {
        let variable = &self.routine.code.slots[slot];
        let compiled = variable.fixed_fields()?;
        let Some(current) =
            self.conversions.as_ref().and_then(|_| fields_of(&self.catalog, variable.ty.kind))
        else {
            return Some(compiled.clone());
        };
        // The former value may have had a field of its former type.
        let fields: Arc<[Field]> = current.into();
        self.set_runtime_type(slot, RuntimeType { ty: variable.ty, fields: Some(fields.clone()) });
        Some(fields)
    }

    /// Checks each argument like [`Frame::check_row`].
    pub(super) fn check_arguments(&self) -> Result<()> {
        for (variable, value) in self.routine.code.slots.iter().zip(self.eval.params.iter()) {
            self.check_row(variable.ty.kind, value)?;
        }
        Ok(())
    }

    /// Fails with 42804 if `value` is a row with more fields than its type `kind`. It comes from a
    /// statement or a cursor that began before a column was dropped, and nothing tells which one.
    #[inline]
    pub(super) fn check_row(&self, kind: TypeKind, value: &Datum) -> Result<()> {
        match value {
            Datum::Record(record)
                if self.eval.text.fields(kind).is_some_and(|fields| fields.len() < record.fields.len()) =>
            {
                let name = self.eval.text.type_name(kind);
                let message = format!("row type {name} was altered while a query was using it");
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message))
            }
            Datum::Array(array) if array.element.repr() == Repr::Record => {
                array.items.iter().try_for_each(|item| self.check_row(array.element, item))
            }
            _ => Ok(()),
        }
    }

    /// Gives the result of the routine the layout that its caller was planned for.
    pub(super) fn convert_result(&mut self) {
        let Some(conversions) = &self.conversions else { return };
        let kind = self.returned_as.as_ref().map_or(self.routine.result.kind, |actual| actual.ty.kind);
        let change = Change { old: &self.catalog, new: &conversions.initial };
        self.returned = change.convert(kind, &self.returned);
        if let (Some(actual), Some(fields)) = (&mut self.returned_as, fields_of(change.new, kind))
            && let Datum::Record(record) = &self.returned
        {
            let with_kind = |(field, (kind, _)): (&Field, &(TypeKind, Datum))| match field.ty.kind == *kind {
                true => field.clone(),
                false => Field::new(&field.name, (*kind).into()),
            };
            actual.fields = Some(fields.iter().zip(&record.fields).map(with_kind).collect());
        }
    }
}

/// Two states of the catalog.
struct Change<'a> {
    old: &'a Catalog,
    new: &'a Catalog,
}

impl Change<'_> {
    /// Returns whether `kind`, the type of `value`, is or contains a row type that has been altered.
    /// For an anonymous record, only the value tells what it contains.
    fn affects(&self, kind: TypeKind, value: &Datum) -> bool {
        match (kind, value) {
            (TypeKind::Record, Datum::Record(record)) => {
                record.fields.iter().any(|(kind, value)| self.affects(*kind, value))
            }
            (TypeKind::RecordArray, Datum::Array(array)) => {
                array.items.iter().any(|item| self.affects(array.element, item))
            }
            _ => kind.element().unwrap_or(kind).repr() == Repr::Record && self.alters(kind),
        }
    }

    /// Returns whether the type `kind` or a type in it has other fields in the new catalog.
    fn alters(&self, kind: TypeKind) -> bool {
        let (mut pending, mut visited) = (vec![kind], BTreeSet::new());
        while let Some(kind) = pending.pop() {
            let kind = kind.element().unwrap_or(kind);
            if visited.insert(kind.oid())
                && let (Some(old), Some(new)) = (fields_of(self.old, kind), fields_of(self.new, kind))
            {
                if old != new || column_numbers(self.old, kind) != column_numbers(self.new, kind) {
                    return true;
                }
                pending.extend(old.iter().map(|field| field.ty.kind));
            }
        }
        false
    }

    /// Converts a value of the type `kind`, and the rows in it. A new field is NULL. A field whose
    /// type was altered keeps its former type, as [`Record::field`] expects.
    fn convert(&self, kind: TypeKind, value: &Datum) -> Datum {
        match value {
            Datum::Array(array) if array.element.repr() == Repr::Record => {
                let items = array.items.iter().map(|item| self.convert(array.element, item)).collect();
                array.with_items(array.element, items)
            }
            Datum::Record(record) => {
                let convert = |(kind, value): &(TypeKind, Datum)| (*kind, self.convert(*kind, value));
                let fields = match (fields_of(self.old, kind), fields_of(self.new, kind)) {
                    (Some(old), Some(new)) => {
                        let field = |(position, field): (Option<usize>, &Field)| {
                            let kept = position.and_then(|position| record.fields.get(position));
                            kept.map_or((field.ty.kind, Datum::Null), convert)
                        };
                        self.old_positions(kind, old, new).into_iter().zip(new).map(field).collect()
                    }
                    _ => record.fields.iter().map(convert).collect(),
                };
                Datum::Record(Arc::new(Record::new(fields, record.names.clone())))
            }
            other => other.clone(),
        }
    }

    /// Returns the position in `old` of each field in `new`, or `None` if the field was added.
    fn old_positions(&self, kind: TypeKind, old: &[Field], new: &[Field]) -> Vec<Option<usize>> {
        if let (Some(old), Some(new)) = (column_numbers(self.old, kind), column_numbers(self.new, kind)) {
            return new.iter().map(|number| old.iter().position(|other| other == number)).collect();
        }
        // The fields of a composite type have no numbers. A field counts as renamed if one of the
        // same type has taken its place.
        let position = |(index, field): (usize, &Field)| {
            let is_renamed =
                |other: &Field| other.ty == field.ty && new.iter().all(|field| field.name != other.name);
            let by_name = old.iter().position(|other| other.name == field.name);
            by_name.or_else(|| old.get(index).is_some_and(is_renamed).then_some(index))
        };
        new.iter().enumerate().map(position).collect()
    }
}

/// Returns the fields of a composite type or of a table's row type.
fn fields_of(catalog: &Catalog, kind: TypeKind) -> Option<&[Field]> {
    let id = (kind.repr() == Repr::Record).then(|| kind.oid())?;
    catalog.table(id).map(|table| table.row_fields()).or_else(|| catalog.user_type(id)?.fields())
}

/// Returns the attribute number of each field, if `kind` is the row type of a table.
fn column_numbers(catalog: &Catalog, kind: TypeKind) -> Option<Vec<i16>> {
    let columns = catalog.table(kind.oid())?.columns.iter();
    Some(columns.filter(|column| !column.hidden).map(|column| column.attnum).collect())
}

/// Returns whether two rows or arrays share their storage.
fn is_same_value(a: &Datum, b: &Datum) -> bool {
    match (a, b) {
        (Datum::Record(a), Datum::Record(b)) => Arc::ptr_eq(a, b),
        (Datum::Array(a), Datum::Array(b)) => Arc::ptr_eq(a, b),
        _ => false,
    }
}
