//! Where the columns of a FROM item are in the row of a plan, and the scans of tables.

use std::sync::Arc;

use cairn_sql_catalog::ctid::{CtidExpr, ctid_key};
use cairn_sql_catalog::inheritance_tree::{InheritanceTree, TABLE_OID_ATTNUM, TreeMember};
use cairn_sql_catalog::tree::{
    COMMIT_TIMESTAMP_ATTNUM, CTID_ATTNUM, Id, NO_POSITION, PRESENT_ATTNUM, XMIN_ATTNUM,
};
use cairn_sql_catalog::{ColumnDesc, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::NAMED_ROW;
use cairn_sql_types::error::SqlError;
use cairn_sql_types::{Datum, Result, Type, TypeKind};

use super::scalar::{LetBuilder, flag, is_not_null, only_if};
use super::{Planner, output_column};
use crate::bind::expr::system_column::system_column;
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};

/// The columns of one FROM item.
#[derive(Clone)]
pub(super) struct RowBinding {
    pub id: Id,
    pub columns: Vec<RowColumn>,
    /// For a table: its descriptor and the position of its encoded key in the row.
    pub table: Option<(Arc<TableDesc>, usize)>,
    /// A column that is NULL only where an outer join found no row, if there is one.
    pub never_null: Option<Scalar>,
}

#[derive(Clone)]
pub(super) struct RowColumn {
    /// The number by which the tree refers to it.
    pub number: i16,
    pub value: Scalar,
    /// True if whole-row values contain it.
    pub is_in_row: bool,
}

impl RowBinding {
    /// Binds values as the columns 1, 2 and so on.
    pub fn new(id: Id, values: Vec<Scalar>) -> RowBinding {
        let columns = values.into_iter().zip(1..).map(|(value, number)| {
            let ty = value.ty().referenced();
            RowColumn { number, value: value.retyped(ty), is_in_row: true }
        });
        RowBinding { id, columns: columns.collect(), table: None, never_null: None }
    }

    /// Binds a table's columns, which start at `offset` in the row.
    pub fn of_columns(id: Id, columns: &[ColumnDesc], offset: usize) -> RowBinding {
        let columns = columns.iter().zip(offset..).map(|(column, index)| RowColumn {
            number: column.attnum,
            value: Scalar::Column { index, ty: column.ty },
            is_in_row: !column.hidden,
        });
        RowBinding { id, columns: columns.collect(), table: None, never_null: None }
    }

    /// Like [`RowBinding::of_columns`], with `tableoid` and `ctid`, for a row that always exists.
    pub fn of_table(id: Id, table: &TableDesc, offset: usize) -> RowBinding {
        let mut row = RowBinding::of_columns(id, &table.columns, offset);
        for (own, column) in
            row.columns.iter_mut().zip(&table.columns).filter(|(_, column)| column.is_virtual())
        {
            let value = column.generated.as_ref().and_then(|expression| expression.to_scalar(table));
            own.value = value.expect("the table's expressions are bound").shifted(offset).retyped(column.ty);
        }
        row.set(TABLE_OID_ATTNUM, Scalar::constant(Datum::Oid(table.id), TypeKind::Oid));
        if table.has_rows() && !table.indexes.is_empty() {
            let ctid = CtidExpr::build(table, |position| row.columns[position].value.clone());
            row.set(CTID_ATTNUM, ctid);
        }
        row
    }

    pub fn get(&self, number: i16) -> Option<&Scalar> {
        self.columns.iter().find(|column| column.number == number).map(|column| &column.value)
    }

    /// Adds or replaces a column that is not part of the row's value.
    pub fn set(&mut self, number: i16, value: Scalar) {
        self.columns.retain(|column| column.number != number);
        self.columns.push(RowColumn { number, value, is_in_row: false });
    }

    /// Removes the system columns that the statement cannot know for the version that it writes in
    /// place of the row `old`.
    pub fn remove_unknown_columns(&mut self, old: &RowBinding) {
        let is_scanned = matches!(old.get(CTID_ATTNUM), Some(Scalar::Column { .. }));
        self.columns.retain(|own| {
            own.number != COMMIT_TIMESTAMP_ATTNUM && !(is_scanned && own.number == CTID_ATTNUM)
        });
    }

    /// Replaces each position in the row.
    pub fn map_columns(&mut self, map: impl Fn(usize) -> usize) {
        let values = self.columns.iter_mut().map(|column| &mut column.value).chain(&mut self.never_null);
        values.for_each(|value| value.map_columns(&mut &map));
        self.table.iter_mut().for_each(|(_, key)| *key = map(*key));
    }

    /// Makes the row exist only where `marker` is not NULL.
    pub fn make_nullable(&mut self, marker: Scalar) {
        // Plain columns are NULL there anyway.
        for column in self.columns.iter_mut().filter(|column| !matches!(column.value, Scalar::Column { .. }))
        {
            column.value = only_if(is_not_null(marker.clone()), column.value.clone());
        }
        self.set(PRESENT_ATTNUM, marker);
    }

    pub fn is_nullable(&self) -> bool {
        self.get(PRESENT_ATTNUM).is_some()
    }
}

/// Builds the scan of a table, or of an inheritance tree whose root it is. It returns all columns,
/// the encoded key, for a tree `tableoid`, `xmin`, and `ctid` if the root's columns do not
/// determine it.
pub(super) fn scan(id: Id, table: &Arc<TableDesc>, tree: Option<Arc<InheritanceTree>>) -> (Plan, RowBinding) {
    let own =
        |name: &str, ty: Type, attnum| OutputColumn { source: (table.id, attnum), ..output_column(name, ty) };
    let mut schema: Vec<_> =
        table.columns.iter().map(|column| own(&column.name, column.ty, column.attnum)).collect();
    let (mut row, width) = (RowBinding::of_table(id, table, 0), schema.len());
    schema.push(output_column("", TypeKind::Bytea));
    let ctid = tree.as_ref().filter(|tree| !has_one_key(tree)).map(|_| CTID_ATTNUM);
    for attnum in tree.as_ref().map(|_| TABLE_OID_ATTNUM).into_iter().chain([XMIN_ATTNUM]).chain(ctid) {
        let (name, kind) = system_column(attnum);
        row.set(attnum, Scalar::Column { index: schema.len(), ty: kind.into() });
        schema.push(own(name, kind.into(), attnum));
    }
    row.table = Some((table.clone(), width));
    row.never_null = Some(Scalar::Column { index: width, ty: TypeKind::Bytea.into() });
    let columns = (0..schema.len()).collect();
    let op = match tree {
        Some(tree) => Op::TreeScan { tree, columns },
        None => Op::Scan { table: table.clone(), columns },
    };
    (Plan { op, schema }, row)
}

/// Returns true if all members of a tree derive `ctid` from the same columns as the root.
fn has_one_key(tree: &InheritanceTree) -> bool {
    let (scope, positions) = ctid_key(&tree.table);
    let is_same = |member: &TreeMember| {
        let (own_scope, own) = ctid_key(&member.table);
        own_scope == scope && own.into_iter().map(Some).eq(positions.iter().map(|at| member.columns[*at]))
    };
    tree.members.iter().all(is_same)
}

impl Planner<'_> {
    /// Lowers a reference to a column.
    pub(super) fn column(&mut self, id: Id, number: i16) -> Result<Scalar> {
        let (depth, row) = self.binding(id)?;
        let missing = || {
            SqlError::unsupported(if number < 0 {
                "this system column here"
            } else {
                "a reference to this column here"
            })
        };
        let value = row
            .get(number)
            .cloned()
            .or((number == PRESENT_ATTNUM).then(|| flag(true)))
            .ok_or_else(missing)?;
        Ok(self.capture(depth, value))
    }

    /// Lowers a whole-row reference of the type `ty`.
    pub(super) fn whole_row(&mut self, id: Id, ty: Type) -> Result<Scalar> {
        let (depth, row) = self.binding(id)?;
        let values: Vec<_> =
            row.columns.iter().filter(|column| column.is_in_row).map(|column| column.value.clone()).collect();
        let values = values.into_iter().map(|value| self.capture(depth, value)).collect();
        self.row_if_present(id, values, ty)
    }

    /// Builds the row of the FROM item `id` from its `values`. On the nullable side of an outer
    /// join, a missing row is NULL, not a row of NULLs.
    pub(super) fn row_if_present(&mut self, id: Id, values: Vec<Scalar>, ty: Type) -> Result<Scalar> {
        let marker =
            self.binding(id).ok().and_then(|(depth, row)| Some((depth, row.get(PRESENT_ATTNUM)?.clone())));
        let row = self.named_row(values, ty)?;
        Ok(match marker {
            Some((depth, marker)) => only_if(is_not_null(self.capture(depth, marker)), row),
            None => row,
        })
    }

    /// Makes a value of a named row type carry its field names, as one of the type `record` does.
    pub(super) fn attach_field_names(&mut self, row: Scalar) -> Result<Scalar> {
        let (ty, mut shared) = (row.ty(), LetBuilder::default());
        let Some(fields) = self.binder.fields_of_type(ty) else { return Ok(row) };
        let row = shared.share(row);
        let values = fields
            .iter()
            .enumerate()
            .map(|(index, field)| self.field_at(row.clone(), index, &field.name, field.ty));
        let values = values.collect::<Result<_>>()?;
        let named = self.named_row(values, ty)?;
        Ok(shared.finish(only_if(is_not_null(row), named)))
    }

    /// Builds a row that carries the names of its type's fields.
    pub(super) fn named_row(&mut self, mut values: Vec<Scalar>, ty: Type) -> Result<Scalar> {
        let anonymous = self.settings.record_types.fields(ty);
        let fields = anonymous.as_deref().or_else(|| self.settings.text.fields(ty.kind)).unwrap_or_default();
        // A table may have gained columns since its anonymous row type was stored.
        values.truncate(fields.len());
        let names = fields.iter().take(values.len()).map(|field| Datum::text(field.name.as_str())).collect();
        self.row_with_names(names, values, ty)
    }

    /// Builds a row that carries `names`, one string for each value.
    pub(super) fn row_with_names(
        &mut self,
        names: Vec<Datum>,
        mut values: Vec<Scalar>,
        ty: Type,
    ) -> Result<Scalar> {
        values.insert(0, Scalar::constant(Datum::array(TypeKind::Text, names), TypeKind::TextArray));
        self.build_call(&NAMED_ROW, values, ty, NO_POSITION)
    }

    fn binding(&self, id: Id) -> Result<(usize, &RowBinding)> {
        let mut levels = self.levels.iter().enumerate().rev();
        let found =
            levels.find_map(|(depth, level)| Some((depth, level.rows.iter().find(|row| row.id == id)?)));
        // Only a rule can move a reference out of the reach of its relation.
        found.ok_or_else(|| {
            SqlError::unsupported("a reference to OLD, NEW or a joined relation in this part of a rule")
        })
    }
}
