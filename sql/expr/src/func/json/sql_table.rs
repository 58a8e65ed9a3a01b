//! The row source of JSON_TABLE.
//!
//! Row paths are numbered in preorder. Each result row holds the current item and its ordinal for
//! every path, or NULL for a path that does not contribute to the row. The binder computes the
//! declared columns from these. A nested path is outer-joined with its parent, and the rows of
//! sibling paths are concatenated.

use cairn_sql_types::builtin::{
    AnyArray, AnyElement, Bool, Int4, Int4Array, JsonPathArray, Jsonb, JsonbArray,
};
use cairn_sql_types::{Datum, Result, interrupt};

use super::query::jsonb_arg;
use super::sql_query::path_query;
use super::{Body, Builtin};
use crate::EvalContext;
use crate::func::args::{array, boolean, int4};
use crate::func::table::{Rows, TableFunction};

/// Takes the document, the variables, the paths, the number of each path's parent (-1 for the
/// root), and ERROR ON ERROR. The variables are also returned, so that they are evaluated once.
pub static JSON_TABLE: TableFunction = TableFunction::new(
    "json_table",
    &[Jsonb, Jsonb, JsonPathArray, Int4Array, Bool],
    &[("items", JsonbArray), ("ordinals", Int4Array), ("variables", Jsonb)],
    rows,
)
.non_strict();

/// Returns the entry of `items` or `ordinals` for a path number.
pub static JSON_TABLE_ENTRY: Builtin = Builtin::new(
    "json_table_entry",
    &[AnyArray, Int4],
    AnyElement,
    Body::Plain(|a| Ok(array(&a[0]).items[int4(&a[1]) as usize].clone())),
);

struct RowCollector<'a> {
    context: &'a EvalContext,
    variables: &'a Datum,
    paths: &'a [Datum],
    parents: &'a [Datum],
    raises_errors: bool,
    items: Vec<Datum>,
    ordinals: Vec<Datum>,
    rows: Vec<Vec<Datum>>,
}

fn rows(context: &EvalContext, args: &[Datum]) -> Result<Rows> {
    let paths = &array(&args[2]).items;
    let mut collector = RowCollector {
        context,
        variables: &args[1],
        paths,
        parents: &array(&args[3]).items,
        raises_errors: boolean(&args[4]),
        items: vec![Datum::Null; paths.len()],
        ordinals: vec![Datum::Null; paths.len()],
        rows: Vec::new(),
    };
    if !args[0].is_null() {
        collector.collect(0, &args[0])?;
    }
    Ok(Box::new(collector.rows.into_iter().map(Ok)))
}

impl RowCollector<'_> {
    /// Adds the rows of a path, applied to the item of its parent. The parser bounds the recursion.
    fn collect(&mut self, path: usize, input: &Datum) -> Result<()> {
        let items = match path_query(&self.paths[path], self.variables).items(self.context, jsonb_arg(input))
        {
            Err(error) if !self.raises_errors && error.is_input_error() => return Ok(()),
            items => items?,
        };
        for (item, ordinal) in items.into_iter().map(Datum::Jsonb).zip(1..) {
            interrupt::checkpoint();
            (self.items[path], self.ordinals[path]) = (item.clone(), Datum::Int4(ordinal));
            let before = self.rows.len();
            for (child, parent) in self.parents.iter().enumerate() {
                if int4(parent) == path as i32 {
                    self.collect(child, &item)?;
                }
            }
            if self.rows.len() == before {
                self.rows.push(vec![
                    Datum::array(Jsonb, self.items.clone()),
                    Datum::array(Int4, self.ordinals.clone()),
                    self.variables.clone(),
                ]);
            }
        }
        (self.items[path], self.ordinals[path]) = (Datum::Null, Datum::Null);
        Ok(())
    }
}
