//! Keeps a routine's variables in step with their row types when those are altered.
//!
//! A row value holds its fields by position, and a dropped column leaves no gap. No lock protects a
//! type while a variable holds one of its values, so the routine itself or another session can add,
//! drop or rename a column at any step. All variables of a frame therefore have the layout of one
//! catalog, and are converted together when a statement is about to see another layout.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_sql_catalog::Catalog;
use cairn_sql_types::{Datum, Field, Record, Repr, Type, TypeKind};

use super::frame::{Frame, RuntimeType};
use crate::session::Session;
use crate::{Result, SqlError, SqlState};

/// The number of earlier values of a variable that are kept. A table has at most 1,600 columns.
const MAX_CONVERSIONS: usize = 1600;

/// A variable's value before and after a conversion. If the change is rolled back, the variable
/// gets its dropped fields again.
pub struct Conversion {
    original: Datum,
    catalog: Arc<Catalog>,
    converted: Datum,
}

impl Session {
    /// Converts the variables of `frame` to the session's catalog. Returns true if one of their
    /// types has changed, so that statements that were prepared for the frame are invalid.
    ///
    /// Fails like [`Change::old_positions`], and then converts nothing.
    #[inline]
    pub(super) fn follow_row_types(&mut self, frame: &mut Frame) -> Result<bool> {
        let catalog = &self.derived().view.catalog;
        if Arc::ptr_eq(catalog, &frame.catalog) {
            return Ok(false);
        }
        let catalog = catalog.clone();
        self.convert_variables(frame, catalog)
    }

    #[cold]
    fn convert_variables(&mut self, frame: &mut Frame, new: Arc<Catalog>) -> Result<bool> {
        let old = frame.catalog.clone();
        let change = Change::new(&old, &new);
        let mut variables = Vec::new();
        for (slot, runtime_type) in frame.runtime_types.iter().enumerate() {
            let (Some(runtime_type), value) = (runtime_type, frame.get(slot)) else { continue };
            let kind = runtime_type.ty.kind;
            if change.affects(kind, value) {
                let mut earlier = frame.conversions.get(&slot).into_iter().flatten();
                let restored = earlier.find(|earlier| {
                    is_same_value(&earlier.converted, value)
                        && !Change::new(&earlier.catalog, &new).affects(kind, &earlier.original)
                });
                let converted = match restored {
                    Some(earlier) => earlier.original.clone(),
                    None => change.convert(kind, value)?,
                };
                variables.push((slot, kind, converted));
            }
        }
        let mut loops = Vec::new();
        for (items, ty) in frame.loops.iter_mut().filter_map(|state| state.items.as_mut()) {
            if items.as_slice().iter().any(|item| change.affects(ty.kind, item)) {
                let converted = items.as_slice().iter().map(|item| change.convert(ty.kind, item));
                let converted = converted.collect::<Result<Vec<_>>>()?;
                loops.push((items, converted));
            }
        }
        loops.into_iter().for_each(|(items, converted)| *items = converted.into_iter());

        self.refresh_frame(frame);
        let is_affected = !variables.is_empty();
        for (slot, kind, converted) in variables {
            if let (Some(runtime_type), Some(declared)) =
                (&mut frame.runtime_types[slot], fields_of(&new, kind))
            {
                runtime_type.fields = Some(actual_fields(declared, &converted));
            }
            let original = frame.get(slot).clone();
            let history = frame.conversions.entry(slot).or_default();
            history.retain(|earlier| is_same_value(&earlier.converted, &original));
            history.drain(..history.len().saturating_sub(MAX_CONVERSIONS));
            history.iter_mut().for_each(|earlier| earlier.converted = converted.clone());
            history.push(Conversion { original, catalog: old.clone(), converted: converted.clone() });
            frame.put(slot, converted);
        }
        if is_affected {
            frame.local_fragments.clear();
            frame.part_assignments.clear();
        }
        frame.caller_catalog.get_or_insert(old);
        frame.catalog = new;
        Ok(is_affected)
    }
}

impl Frame {
    /// Returns the fields that a row gets when it is assigned to the variable in `slot`, or `None`
    /// if the variable has no fixed row type.
    pub(super) fn declared_fields(&mut self, slot: usize) -> Option<Arc<[Field]>> {
        let variable = &self.routine.code.slots[slot];
        let compiled = variable.fixed_fields()?;
        let Some(current) =
            self.conversions.get(&slot).and_then(|_| fields_of(&self.catalog, variable.ty.kind))
        else {
            return Some(compiled.clone());
        };
        // The former value may have had a field of its former type.
        let fields: Arc<[Field]> = current.into();
        self.set_runtime_type(slot, RuntimeType { ty: variable.ty, fields: Some(fields.clone()) });
        Some(fields)
    }

    /// Repeats an assignment to the field `index` of a variable in its values from before a change,
    /// so that a rollback restores only the dropped fields. `before` is the value that was
    /// replaced.
    pub(super) fn note_field_assignment(&mut self, slot: usize, index: usize, before: &Datum) {
        let (Some(history), after @ Datum::Record(record)) =
            (self.conversions.get_mut(&slot), &self.eval.params[slot])
        else {
            return;
        };
        let Some(RuntimeType { ty, .. }) = &self.runtime_types[slot] else { return };
        for earlier in history.iter_mut().filter(|earlier| is_same_value(&earlier.converted, before)) {
            let layouts = fields_of(&earlier.catalog, ty.kind).zip(fields_of(&self.catalog, ty.kind));
            let change = Change::new(&earlier.catalog, &self.catalog);
            if let (Some((old, new)), Datum::Record(original)) = (layouts, &earlier.original)
                && let Ok(positions) = change.old_positions(ty.kind, old, new)
            {
                let mut fields = original.fields.clone();
                if let Some(field) = positions.get(index).and_then(|position| fields.get_mut((*position)?)) {
                    *field = record.fields[index].clone();
                }
                earlier.original = Datum::Record(Arc::new(Record::new(fields, None)));
                earlier.converted = after.clone();
            }
        }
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
                let message = format!("row type {name} was altered while it was in use");
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message))
            }
            Datum::Array(array) if array.element.repr() == Repr::Record => {
                // The elements come from one query, so the first stands for all.
                let first = array.items.iter().find(|item| !item.is_null());
                first.map_or(Ok(()), |item| self.check_row(array.element, item))
            }
            _ => Ok(()),
        }
    }

    /// Converts values that are not in variables from the catalog `layout` to that of the frame.
    pub(super) fn update_values(
        &self,
        layout: &mut Arc<Catalog>,
        values: &mut Arc<[Datum]>,
        types: &[Option<Type>],
    ) -> Result<()> {
        if !Arc::ptr_eq(layout, &self.catalog) {
            let kinds = types.iter().map(|ty| ty.map_or(TypeKind::Unknown, |ty| ty.kind));
            *values = Change::new(layout, &self.catalog).convert_all(kinds, values)?.into();
            *layout = self.catalog.clone();
        }
        Ok(())
    }

    /// Converts a row of a set-returning routine like [`Frame::convert_result`]. Returns `None` if
    /// the catalog has not changed.
    #[inline]
    pub(super) fn row_for_caller(&self, row: &[Datum]) -> Result<Option<Vec<Datum>>> {
        let Some(new) = &self.caller_catalog else { return Ok(None) };
        Change::exact(&self.catalog, new).convert_all(self.routine.kinds().iter().copied(), row).map(Some)
    }

    /// Gives the result of the routine the layout that its caller was planned for. Fails with
    /// 42804 unless the columns that differ are new ones with NULL.
    pub(super) fn convert_result(&mut self) -> Result<()> {
        let Some(new) = &self.caller_catalog else { return Ok(()) };
        let kind = self.returned_as.as_ref().map_or(self.routine.result.kind, |actual| actual.ty.kind);
        let change = Change::exact(&self.catalog, new);
        if change.affects(kind, &self.returned) {
            self.returned = change.convert(kind, &self.returned)?;
            if let (Some(actual), Some(declared)) = (&mut self.returned_as, fields_of(new, kind)) {
                actual.fields = Some(actual_fields(declared, &self.returned));
            }
        }
        Ok(())
    }
}

/// Two states of the catalog.
struct Change<'a> {
    old: &'a Catalog,
    new: &'a Catalog,
    /// If set, a conversion fails with 42804 instead of making up a field or losing a value.
    is_exact: bool,
}

impl<'a> Change<'a> {
    fn new(old: &'a Catalog, new: &'a Catalog) -> Change<'a> {
        Change { old, new, is_exact: false }
    }

    fn exact(old: &'a Catalog, new: &'a Catalog) -> Change<'a> {
        Change { old, new, is_exact: true }
    }

    /// Returns whether `kind`, the type of `value`, is or contains a row type that has been
    /// altered. For an anonymous record, only the value tells what it contains.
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

    /// Converts those of `values` that are affected.
    fn convert_all(&self, kinds: impl Iterator<Item = TypeKind>, values: &[Datum]) -> Result<Vec<Datum>> {
        let convert = |(value, kind): (&Datum, TypeKind)| match self.affects(kind, value) {
            true => self.convert(kind, value),
            false => Ok(value.clone()),
        };
        values.iter().zip(kinds.chain(std::iter::repeat(TypeKind::Unknown))).map(convert).collect()
    }

    /// Converts a value of the type `kind`, and the rows in it. A new field is NULL. A field whose
    /// type was altered keeps its former type, as [`Record::field`] expects.
    fn convert(&self, kind: TypeKind, value: &Datum) -> Result<Datum> {
        match value {
            Datum::Array(array) if array.element.repr() == Repr::Record => {
                let items = array.items.iter().map(|item| self.convert(array.element, item));
                Ok(array.with_items(array.element, items.collect::<Result<_>>()?))
            }
            Datum::Record(record) => {
                let convert = |(kind, value): &(TypeKind, Datum)| Ok((*kind, self.convert(*kind, value)?));
                let fields: Result<_> = match (fields_of(self.old, kind), fields_of(self.new, kind)) {
                    (Some(old), Some(new)) => {
                        let field = |(position, field): (Option<usize>, &Field)| {
                            let kept = position.and_then(|position| record.fields.get(position));
                            kept.map_or(Ok((field.ty.kind, Datum::Null)), convert)
                        };
                        let positions = self.old_positions(kind, old, new)?;
                        let is_lost = |(at, (_, value)): (usize, &(_, Datum))| {
                            !value.is_null() && !positions.contains(&Some(at))
                        };
                        if self.is_exact
                            && (positions.contains(&None) || record.fields.iter().enumerate().any(is_lost))
                        {
                            return Err(self.cannot_convert(kind));
                        }
                        positions.into_iter().zip(new).map(field).collect()
                    }
                    _ => record.fields.iter().map(convert).collect(),
                };
                Ok(Datum::Record(Arc::new(Record::new(fields?, record.names.clone()))))
            }
            other => Ok(other.clone()),
        }
    }

    /// Returns the position in `old` of each field in `new`, or `None` if the field was added.
    ///
    /// The attributes of a composite type have no numbers, and are matched by name. Fails with
    /// 42804 if that cannot tell a renamed attribute from one that was dropped and another that was
    /// added.
    fn old_positions(&self, kind: TypeKind, old: &[Field], new: &[Field]) -> Result<Vec<Option<usize>>> {
        if let (Some(old), Some(new)) = (column_numbers(self.old, kind), column_numbers(self.new, kind)) {
            return Ok(new.iter().map(|number| old.iter().position(|other| other == number)).collect());
        }
        // A drop would have moved the last attribute, so others were only renamed or appended.
        let last = old.len().saturating_sub(1);
        if old.is_empty() || new.get(last).is_some_and(|own| own.name == old[last].name) {
            return Ok((0..new.len()).map(|position| (position < old.len()).then_some(position)).collect());
        }
        let by_name = |own: &Field| old.iter().position(|other| other.name == own.name);
        let positions: Vec<_> = new.iter().map(by_name).collect();
        let (kept, added) = positions.split_at(positions.iter().flatten().count());
        let is_clear =
            added.is_empty() || added.iter().all(Option::is_none) && kept.last() == Some(&Some(last));
        match is_clear && kept.is_sorted() {
            true => Ok(positions),
            false => Err(self.cannot_convert(kind)),
        }
    }

    fn cannot_convert(&self, kind: TypeKind) -> SqlError {
        let name = self.new.get(kind.oid()).map_or("", |object| &object.name);
        SqlError::new(SqlState::DATATYPE_MISMATCH, format!("row type {name} was altered while it was in use"))
    }
}

/// Returns the `declared` fields of a row, with the types that its values have.
fn actual_fields(declared: &[Field], row: &Datum) -> Arc<[Field]> {
    let Datum::Record(record) = row else { return declared.into() };
    let actual = |(field, (kind, value)): (&Field, &(TypeKind, Datum))| match value.is_null()
        || field.ty.kind == *kind
        || *kind == TypeKind::Unknown
    {
        true => field.clone(),
        false => Field::new(&field.name, Type::new(*kind)),
    };
    declared.iter().zip(&record.fields).map(actual).collect()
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
