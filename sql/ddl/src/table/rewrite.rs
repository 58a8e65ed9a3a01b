//! Table rewrites, for changes that give the rows a new primary key or new values.
//!
//! A rewrite builds all indexes, including the primary one, under new ids and puts the old ones on
//! the garbage list ([`crate::garbage`]), so that their data is deleted later.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::vec::IntoIter;

use cairn_kv::boxed;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::descriptor::sequence::{allocate, exhausted};
use cairn_sql_catalog::session::CatalogSession;
use cairn_sql_expr::{Program, Scalar, SequenceRef, collect_sequences};
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Result, TypeKind};
use cairn_txn::sequence::Operation;

use crate::Ddl;
use crate::user_type::composite::FieldMapping;

/// How a rewrite computes the changed columns of each row. Columns are identified by their position
/// in the new table.
#[derive(Default)]
pub(crate) struct RewriteValues {
    /// Values computed from the old row.
    converted: Vec<(usize, ConvertedValue)>,
    /// Values computed in this order from the new row, after all its other columns are set.
    added: Vec<(usize, AddedValue)>,
    /// The sequences that the expressions use.
    sequences: Vec<SequenceRef>,
    /// If set, rows get new hidden row ids in the order of the index at this position.
    pub order: Option<usize>,
}

enum ConvertedValue {
    /// An expression over the old row.
    Computed(Program),
    /// The column's old value, of this type, with the fields of a composite type remapped.
    Reshaped(TypeKind, Arc<FieldMapping>),
}

enum AddedValue {
    /// An expression over the new row.
    Computed(Program),
    /// The next value of a newly created sequence, which expressions cannot use yet, for a column
    /// of this type.
    FromSequence(Arc<TableDesc>, TypeKind),
}

impl RewriteValues {
    /// Changes no values, but assigns new hidden row ids in the order of the index at this
    /// position.
    pub fn in_order_of(index: usize) -> RewriteValues {
        RewriteValues { order: Some(index), ..RewriteValues::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.converted.is_empty() && self.added.is_empty()
    }

    /// Sets a column to an expression over the old row.
    pub fn convert(&mut self, column: usize, value: &Scalar) -> Result<()> {
        collect_sequences(value, &mut self.sequences);
        self.converted.push((column, ConvertedValue::Computed(Program::compile(value)?)));
        Ok(())
    }

    /// Remaps the fields of the composite values in a column.
    pub fn remap_fields(&mut self, column: usize, ty: TypeKind, mapping: &Arc<FieldMapping>) {
        self.converted.push((column, ConvertedValue::Reshaped(ty, mapping.clone())));
    }

    /// Sets a column to an expression over the new row.
    pub fn compute(&mut self, column: usize, value: &Scalar) -> Result<()> {
        collect_sequences(value, &mut self.sequences);
        self.added.push((column, AddedValue::Computed(Program::compile(value)?)));
        Ok(())
    }

    /// Fills a column from a newly created sequence.
    pub fn fill_from_sequence(&mut self, column: usize, ty: TypeKind, sequence: Arc<TableDesc>) {
        self.added.push((column, AddedValue::FromSequence(sequence, ty)));
    }

    /// Computes the new values for a batch of rows.
    ///
    /// `old_batch` holds the columns `read` of the old table. `new_batch` holds the columns
    /// `needed` of the new table, of which the unchanged ones are already correct.
    pub(crate) async fn apply(
        &self,
        ddl: &mut Ddl<'_>,
        (old, read, old_batch): (&TableDesc, &[usize], &Batch),
        (new, needed, new_batch): (&TableDesc, &[usize], &Batch),
    ) -> Result<Batch> {
        ddl.eval.reserve_sequences(&self.sequences, new_batch.rows as u64).await?;
        let mut allocated = self.take_values(ddl, new_batch.rows as u64).await?;
        let kinds = needed.iter().map(|column| new.columns[*column].ty.kind);
        let mut columns: Vec<Column> = kinds.map(|kind| Column::new(kind, new_batch.rows)).collect();
        let is_converted = |column: usize| self.converted.iter().any(|(other, _)| *other == column);
        let is_unchanged = |(column, _): &(&usize, &Arc<Column>)| !is_converted(**column);
        let unchanged: Vec<_> = needed.iter().zip(&new_batch.columns).filter(is_unchanged).collect();
        let (mut old_row, mut row) =
            (vec![Datum::Null; old.columns.len()], vec![Datum::Null; new.columns.len()]);
        for number in 0..new_batch.rows {
            read.iter()
                .zip(&old_batch.columns)
                .for_each(|(column, values)| old_row[*column] = values.get(number));
            unchanged.iter().for_each(|(column, values)| row[**column] = values.get(number));
            for (column, converted) in &self.converted {
                row[*column] = match converted {
                    ConvertedValue::Computed(program) => ddl.evaluate(program, &old_row).await?,
                    // The column has the same position in the old and the new table.
                    ConvertedValue::Reshaped(ty, mapping) => mapping.convert(*ty, &old_row[*column]),
                };
            }
            self.fill_added(ddl, &mut row, &mut allocated).await?;
            needed.iter().zip(&mut columns).for_each(|(column, values)| values.push(&row[*column]));
        }
        Ok(Batch::new(columns.into_iter().map(Arc::new).collect(), new_batch.rows))
    }

    /// Takes `rows` values from each new sequence and returns them by column.
    async fn take_values(&self, ddl: &mut Ddl<'_>, rows: u64) -> Result<BTreeMap<usize, IntoIter<i64>>> {
        let (node, options, mut allocated) = (ddl.node, ddl.eval.session.aux_txn_options(), BTreeMap::new());
        for (column, added) in &self.added {
            let AddedValue::FromSequence(table, _) = added else { continue };
            let desc = table.sequence.as_ref().expect("the descriptor is a sequence");
            let sequence = desc.counter();
            let (mut block, _) = allocate(node.db(), &options, &sequence, Operation::Take(rows)).await?;
            if block.count < rows {
                return Err(exhausted(&table.name, desc));
            }
            let values: Vec<i64> = std::iter::from_fn(|| block.pop(&sequence)).collect();
            allocated.insert(*column, values.into_iter());
        }
        Ok(allocated)
    }

    /// Computes the values in `added` and stores them in the new row.
    async fn fill_added(
        &self,
        ddl: &mut Ddl<'_>,
        row: &mut [Datum],
        allocated: &mut BTreeMap<usize, IntoIter<i64>>,
    ) -> Result<()> {
        for (column, added) in &self.added {
            row[*column] = match added {
                AddedValue::Computed(program) => ddl.evaluate(program, row).await?,
                AddedValue::FromSequence(_, ty) => {
                    let value = allocated
                        .get_mut(column)
                        .and_then(Iterator::next)
                        .expect("a value was allocated for each row");
                    // The sequence has the column's type, so the value fits.
                    match *ty {
                        TypeKind::Int2 => Datum::Int2(value as i16),
                        TypeKind::Int4 => Datum::Int4(value as i32),
                        _ => Datum::Int8(value),
                    }
                }
            };
        }
        Ok(())
    }
}

impl Ddl<'_> {
    /// Rewrites all rows and index entries under new index ids, and stores the new descriptor.
    #[boxed]
    pub(crate) async fn rewrite(
        &mut self,
        old: &TableDesc,
        mut new: TableDesc,
        values: &RewriteValues,
    ) -> Result<Arc<TableDesc>> {
        self.choose_row_key(&mut new).await?;
        if !new.is_partitioned() {
            for position in 0..new.indexes.len() {
                self.assign_new_index_id(&mut new, position).await?;
            }
            let positions: Vec<usize> = (0..new.indexes.len()).collect();
            self.build_indexes(old, &new, &positions, values).await?;
            for index in old.index_storage() {
                self.drop_index_data(index).await?;
            }
        }
        // Every stored row now contains all columns.
        new.columns.iter_mut().for_each(|column| column.missing = None);
        self.put(new).await
    }

    /// Assigns a new, empty id to an index of a non-partitioned table, and marks the index as
    /// complete. The caller must write all its entries.
    pub(crate) async fn assign_new_index_id(&mut self, table: &mut TableDesc, position: usize) -> Result<()> {
        table.renumber_index(position, self.node.new_oid().await?);
        table.indexes[position].is_incomplete = false;
        table.indexes[position].refresh_collation_version();
        Ok(())
    }
}
