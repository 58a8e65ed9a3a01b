//! Writing a table's rows anew, where a change gives them another key or other values.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::vec::IntoIter;

use cairn_txn::sequence::Operation;

use super::Ddl;
use super::field::Reshape;
use crate::Result;
use crate::batch::{Batch, Column};
use crate::catalog::TableDesc;
use crate::catalog::sequence::exhausted;
use crate::catalog::session::CatalogSession;
use crate::expr::{Program, Scalar, SequenceRef, collect_sequences};
use crate::types::{Datum, TypeKind};

/// Values that columns get in every row, by position in the new table.
#[derive(Default)]
pub(super) struct NewValues {
    /// Made of the row as it was.
    converted: Vec<(usize, Converted)>,
    /// In this order, once the row has all others.
    added: Vec<(usize, Added)>,
    /// Sequences that the expressions draw from.
    sequences: Vec<SequenceRef>,
    /// Rows get new hidden ids, in the order of the index at this position.
    pub order: Option<usize>,
}

enum Converted {
    /// Over the row.
    Computed(Program),
    /// The column's value, of this type, with other fields in it.
    Reshaped(TypeKind, Arc<Reshape>),
}

enum Added {
    /// Over the row as it will be.
    Computed(Program),
    /// The next one of a sequence that expressions do not know yet, for a column of this type.
    Drawn(Arc<TableDesc>, TypeKind),
}

impl NewValues {
    /// None but new hidden ids, in the order of the index at a position.
    pub fn in_order_of(index: usize) -> NewValues {
        NewValues { order: Some(index), ..NewValues::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.converted.is_empty() && self.added.is_empty()
    }

    /// A column gets a value that is made of the row as it was.
    pub fn convert(&mut self, column: usize, value: &Scalar) -> Result<()> {
        collect_sequences(value, &mut self.sequences);
        self.converted.push((column, Converted::Computed(Program::compile(value)?)));
        Ok(())
    }

    /// A column keeps its values, but for the fields of composite ones.
    pub fn reshape(&mut self, column: usize, ty: TypeKind, reshape: &Arc<Reshape>) {
        self.converted.push((column, Converted::Reshaped(ty, reshape.clone())));
    }

    /// A column gets a value that is made of the new row.
    pub fn compute(&mut self, column: usize, value: &Scalar) -> Result<()> {
        collect_sequences(value, &mut self.sequences);
        self.added.push((column, Added::Computed(Program::compile(value)?)));
        Ok(())
    }

    /// A column gets its values from a new sequence.
    pub fn draw(&mut self, column: usize, ty: TypeKind, sequence: Arc<TableDesc>) {
        self.added.push((column, Added::Drawn(sequence, ty)));
    }

    /// Gives rows their values: `made` are some columns of the new table, those that stay as they were among them, and `read` some
    /// of the old one.
    pub(super) async fn renew(
        &self,
        ddl: &mut Ddl<'_>,
        (old, read, before): (&TableDesc, &[usize], &Batch),
        (new, needed, made): (&TableDesc, &[usize], &Batch),
    ) -> Result<Batch> {
        ddl.eval.reserve_sequences(&self.sequences, made.rows as u64).await?;
        let mut drawn = self.take_values(ddl, made.rows as u64).await?;
        let kinds = needed.iter().map(|column| new.columns[*column].ty.kind);
        let mut columns: Vec<Column> = kinds.map(|kind| Column::new(kind, made.rows)).collect();
        let is_converted = |column: usize| self.converted.iter().any(|(other, _)| *other == column);
        let stays = |(column, _): &(&usize, &Arc<Column>)| !is_converted(**column);
        let staying: Vec<_> = needed.iter().zip(&made.columns).filter(stays).collect();
        let (mut was, mut row) = (vec![Datum::Null; old.columns.len()], vec![Datum::Null; new.columns.len()]);
        for number in 0..made.rows {
            read.iter().zip(&before.columns).for_each(|(column, values)| was[*column] = values.get(number));
            staying.iter().for_each(|(column, values)| row[**column] = values.get(number));
            for (column, converted) in &self.converted {
                row[*column] = match converted {
                    Converted::Computed(program) => ddl.evaluate(program, &was).await?,
                    // With its type the column keeps its position.
                    Converted::Reshaped(ty, reshape) => reshape.value(*ty, &was[*column]),
                };
            }
            self.add(ddl, &mut row, &mut drawn).await?;
            needed.iter().zip(&mut columns).for_each(|(column, values)| values.push(&row[*column]));
        }
        Ok(Batch::new(columns.into_iter().map(Arc::new).collect(), made.rows))
    }

    /// Takes `rows` values from each new sequence and returns them by column.
    async fn take_values(&self, ddl: &mut Ddl<'_>, rows: u64) -> Result<BTreeMap<usize, IntoIter<i64>>> {
        let (node, options, mut drawn) = (ddl.node, ddl.eval.session.beside(), BTreeMap::new());
        for (column, added) in &self.added {
            let Added::Drawn(table, _) = added else { continue };
            let described = table.sequence.as_ref().expect("it is one");
            let sequence = described.counter();
            let (mut block, _) =
                node.sequences.allocate(node.db(), &options, &sequence, Operation::Take(rows)).await?;
            if block.count < rows {
                return Err(exhausted(&table.name, described));
            }
            let values: Vec<i64> = std::iter::from_fn(|| block.pop(&sequence)).collect();
            drawn.insert(*column, values.into_iter());
        }
        Ok(drawn)
    }

    /// Puts those into a new row that are made of it.
    async fn add(
        &self,
        ddl: &mut Ddl<'_>,
        row: &mut [Datum],
        drawn: &mut BTreeMap<usize, IntoIter<i64>>,
    ) -> Result<()> {
        for (column, added) in &self.added {
            row[*column] = match added {
                Added::Computed(program) => ddl.evaluate(program, row).await?,
                Added::Drawn(_, ty) => {
                    let value = drawn.get_mut(column).and_then(Iterator::next).expect("one for each row");
                    // The sequence is of the same type.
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
    /// Writes all rows and entries anew, under new ids of all indexes.
    pub(super) async fn rewrite(
        &mut self,
        old: &TableDesc,
        mut new: TableDesc,
        values: &NewValues,
    ) -> Result<Arc<TableDesc>> {
        if !new.is_partitioned() {
            for position in 0..new.indexes.len() {
                self.renew_index(&mut new, position).await?;
            }
            let positions: Vec<usize> = (0..new.indexes.len()).collect();
            self.build(old, &new, &positions, values).await?;
            for index in &old.indexes {
                self.drop_index_data(index.id).await?;
            }
        }
        // From now on every row holds all columns.
        new.columns.iter_mut().for_each(|column| column.missing = None);
        self.put(new).await
    }

    /// Gives an index of a table that has rows itself a new id, under which there is nothing yet: all its entries follow.
    pub(super) async fn renew_index(&mut self, table: &mut TableDesc, position: usize) -> Result<()> {
        table.renumber_index(position, self.node.new_oid().await?);
        table.indexes[position].is_incomplete = false;
        Ok(())
    }
}
