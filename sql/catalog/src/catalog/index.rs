//! Indexes: what their entries are made of.

use super::{RowExpression, TableDesc};
use crate::ast::Conflict;
use crate::func::{Builtin, Comparison, comparison_operator, operator_between};
use crate::types::{Oid, Type, TypeKind};

/// An index. `indexes[0]` of a table is its primary index, whose entries are the rows.
#[derive(Clone, Debug, Default)]
pub struct IndexDesc {
    /// OID; second part of the key prefix.
    pub id: Oid,
    /// Name.
    pub name: String,
    /// No two rows have the same key at any time.
    pub unique: bool,
    /// Its key.
    pub columns: Vec<IndexColumn>,
    /// It enforces PRIMARY KEY (false for the primary index over the hidden row id).
    pub primary_key: bool,
    /// It was made by a constraint of this name rather than CREATE INDEX.
    pub constraint: bool,
    /// Collation version the entries were written under ("C" is 0).
    pub collation_version: u32,
    /// INCLUDE: positions in `TableDesc::columns`.
    pub included: Vec<usize>,
    /// WHERE: rows for which it is not true have no entry.
    pub predicate: Option<RowExpression>,
    /// NULLS NOT DISTINCT.
    pub nulls_not_distinct: bool,
    /// USING.
    pub method: IndexMethod,
    /// WITH, which is only shown: `fillfactor=70`.
    pub options: Vec<String>,
    /// CLUSTER ON, likewise.
    pub is_clustered: bool,
    /// A constraint on its keys that is looked at late.
    pub late: Option<LateKey>,
    /// Of a partition: the index of the partitioned table that it is a part of.
    pub parent: Option<Oid>,
    /// Not all rows have their entries yet; of a partitioned table, not all partitions their part of it.
    pub is_incomplete: bool,
}

/// No two rows may have the same key in an index that is not unique, once a statement or its transaction is through:
/// DEFERRABLE UNIQUE and PRIMARY KEY, and EXCLUDE. That may be about values that overlap instead of equal ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LateKey {
    /// EXCLUDE.
    pub exclusion: bool,
    /// DEFERRABLE.
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
}

/// A part of an index's key.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexColumn {
    /// What it is.
    pub key: IndexKey,
    /// DESC.
    pub descending: bool,
    /// NULLS FIRST.
    pub nulls_first: bool,
    /// COLLATE and operator class, where they are not the column's own. All that there are have one order.
    pub collation: Option<String>,
    /// See `collation`; of inverted indexes it tells what is looked for.
    pub class: Option<String>,
    /// WITH of an exclusion constraint; equality in all other indexes.
    pub conflict: Conflict,
}

/// The operator class that has no keys of documents.
pub const JSONB_PATH_OPS: &str = "jsonb_path_ops";
/// The operator class of texts, for patterns.
pub const TRIGRAM_OPS: &str = "gin_trgm_ops";
/// Operator classes of GiST for what values contain. An index of theirs has entries as one of GIN has, and always names
/// them. The first two are the defaults of their types.
pub const GIST_TERMS: [&str; 5] =
    ["tsvector_ops", "gist_hstore_ops", "gist_trgm_ops", "gist__int_ops", "gist__intbig_ops"];

/// What a part of an index's key is.
#[derive(Clone, Debug, PartialEq)]
pub enum IndexKey {
    /// A column, by position in `TableDesc::columns`.
    Column(usize),
    /// An expression, with the name that it has among the index's columns.
    Expression(String, RowExpression),
}

/// How an index was asked to be made. GIN, and GiST by some operator classes, are inverted; all others are ordered, and answer
/// what theirs would.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum IndexMethod {
    #[default]
    BTree,
    Hash,
    Brin,
    Gist,
    SpGist,
    Gin,
}

impl IndexMethod {
    /// All that are known.
    pub const ALL: [IndexMethod; 6] = [
        IndexMethod::BTree,
        IndexMethod::Hash,
        IndexMethod::Gist,
        IndexMethod::Gin,
        IndexMethod::SpGist,
        IndexMethod::Brin,
    ];

    /// OID of the access method that clients know.
    pub fn oid(self) -> Oid {
        match self {
            IndexMethod::BTree => 403,
            IndexMethod::Hash => 405,
            IndexMethod::Brin => 3580,
            IndexMethod::Gist => 783,
            IndexMethod::SpGist => 4000,
            IndexMethod::Gin => 2742,
        }
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            IndexMethod::BTree => "btree",
            IndexMethod::Hash => "hash",
            IndexMethod::Brin => "brin",
            IndexMethod::Gist => "gist",
            IndexMethod::SpGist => "spgist",
            IndexMethod::Gin => "gin",
        }
    }

    /// The method of a name.
    pub fn named(name: &str) -> Option<IndexMethod> {
        IndexMethod::ALL.into_iter().find(|method| method.name() == name)
    }
}

impl IndexColumn {
    /// A column by position, ascending.
    pub fn new(column: usize) -> IndexColumn {
        let key = IndexKey::Column(column);
        let (collation, class) = (None, None);
        IndexColumn {
            key,
            descending: false,
            nulls_first: false,
            collation,
            class,
            conflict: Conflict::Equal,
        }
    }

    /// The operator class as definitions have it: not the one that the type has by default.
    pub fn shown_class(&self) -> Option<&str> {
        self.class.as_deref().filter(|class| !GIST_TERMS[..2].contains(class))
    }

    /// The column's position, where it is one.
    pub fn column(&self) -> Option<usize> {
        match self.key {
            IndexKey::Column(position) => Some(position),
            IndexKey::Expression(..) => None,
        }
    }

    /// The expression, where it is one.
    pub fn expression(&self) -> Option<&RowExpression> {
        match &self.key {
            IndexKey::Column(_) => None,
            IndexKey::Expression(_, expression) => Some(expression),
        }
    }

    /// The same part of a key of another table, whose columns are found by name; `None`: it lacks one.
    pub fn over(&self, own: &TableDesc, other: &TableDesc) -> Option<IndexColumn> {
        let number = |attnum: i16| other.number_like(own, attnum);
        let key = match &self.key {
            IndexKey::Column(position) => IndexKey::Column(other.place_like(own, *position)?),
            IndexKey::Expression(name, expression) => {
                expression.columns.iter().map(|attnum| number(*attnum)).collect::<Option<Vec<_>>>()?;
                IndexKey::Expression(name.clone(), expression.renumbered(&number))
            }
        };
        Some(IndexColumn { key, ..self.clone() })
    }

    /// Its type.
    pub fn ty(&self, table: &TableDesc) -> Type {
        match &self.key {
            IndexKey::Column(position) => table.columns[*position].ty,
            IndexKey::Expression(_, expression) => expression.ty,
        }
    }
}

impl IndexDesc {
    /// Whether it has entries for what a value contains, not for the value.
    pub fn is_inverted(&self) -> bool {
        let mut classes = self.columns.iter().filter_map(|part| part.class.as_deref());
        match self.method {
            IndexMethod::Gin => true,
            IndexMethod::Gist => classes.any(|class| GIST_TERMS.contains(&class)),
            _ => false,
        }
    }

    /// Positions of the columns in its key.
    pub fn positions(&self) -> impl Iterator<Item = usize> + '_ {
        self.columns.iter().filter_map(IndexColumn::column)
    }

    /// Whether rows with other keys than equal ones may exclude each other.
    pub fn excludes_others(&self) -> bool {
        self.columns.iter().any(|part| part.conflict != Conflict::Equal)
    }

    /// Whether its key is made of columns alone, and every row has one.
    pub fn is_plain(&self) -> bool {
        self.expressions().next().is_none()
    }

    /// The expressions in it.
    pub fn expressions(&self) -> impl Iterator<Item = &RowExpression> {
        self.columns.iter().filter_map(IndexColumn::expression).chain(&self.predicate)
    }

    /// Whether it is a unique one to those who ask the catalog, whenever its keys are looked at.
    pub fn is_called_unique(&self) -> bool {
        self.unique || self.late.is_some_and(|late| !late.exclusion)
    }

    /// Columns of INCLUDE whose values entries have behind the key. Where the key alone is unique there is no room for them,
    /// and they are read from the row.
    pub fn included_in_key(&self) -> &[usize] {
        if self.unique { &[] } else { &self.included }
    }

    /// Whether entries depend on a column of the table, given by position.
    pub fn uses(&self, table: &TableDesc, position: usize) -> bool {
        let attnum = table.columns[position].attnum;
        self.positions().any(|other| other == position)
            || self.included.contains(&position)
            || self.expressions().any(|expression| expression.columns.contains(&attnum))
    }

    /// Gives columns other positions.
    pub fn map_columns(&mut self, map: impl Fn(usize) -> usize) {
        for column in &mut self.columns {
            if let IndexKey::Column(position) = &mut column.key {
                *position = map(*position);
            }
        }
        self.included.iter_mut().for_each(|position| *position = map(*position));
    }

    /// The same index of another table, whose columns are found by name; `None`: it lacks one.
    pub fn over(&self, own: &TableDesc, other: &TableDesc) -> Option<IndexDesc> {
        let parts = self.columns.iter().map(|column| column.over(own, other));
        let columns = parts.collect::<Option<_>>()?;
        let included = self.included.iter().map(|at| other.place_like(own, *at)).collect::<Option<_>>()?;
        let number = |attnum: i16| other.number_like(own, attnum);
        let predicate = self.predicate.as_ref().map(|predicate| predicate.renumbered(&number));
        Some(IndexDesc { columns, included, predicate, ..self.clone() })
    }

    /// Names of its columns, those of INCLUDE too: each once.
    pub fn column_names(&self, table: &TableDesc) -> Vec<String> {
        let of_key = self.columns.iter().map(|column| match &column.key {
            IndexKey::Column(position) => &table.columns[*position].name,
            IndexKey::Expression(name, _) => name,
        });
        let included = self.included.iter().map(|position| &table.columns[*position].name);
        let mut names: Vec<String> = Vec::new();
        for name in of_key.chain(included) {
            let numbered = (0..).map(|n| if n == 0 { name.clone() } else { format!("{name}{n}") });
            names.extend(numbered.into_iter().find(|name| !names.contains(name)));
        }
        names
    }
}

/// The operator for values of a type.
pub fn conflict_operator(conflict: Conflict, kind: TypeKind) -> Option<&'static Builtin> {
    match conflict {
        Conflict::Equal => comparison_operator(Comparison::Eq, kind),
        Conflict::Different => comparison_operator(Comparison::Ne, kind),
        Conflict::Overlapping | Conflict::Adjacent => operator_between(conflict.symbol(), kind),
    }
}
