//! Index descriptors: key columns, expressions, predicates and the constraints that an index
//! enforces.
//!
//! All of PostgreSQL's access methods are accepted, but there are only two physical layouts. An
//! ordered index has one entry per row. An inverted index has one entry per term that a value
//! contains. The `vector` extension adds a variant of the second ([`crate::rowenc::vector`]).

use cairn_sql_expr::func::{Builtin, Comparison, comparison_operator, operator_between};
use cairn_sql_parser::ast::ExclusionOp;
use cairn_sql_types::collation::Collator;
use cairn_sql_types::vector::distance::Metric;
use cairn_sql_types::{Oid, Type, TypeKind};

use crate::{RowExpression, TableDesc};

/// An index. `indexes[0]` of a table is its primary index, whose entries are the rows.
#[derive(Clone, Debug, Default)]
pub struct IndexDesc {
    /// The index's OID, which is also the second part of its key prefix.
    pub id: Oid,
    pub name: String,
    /// Uniqueness is enforced on every write. False for a deferrable constraint: see
    /// `deferred_key`.
    pub unique: bool,
    /// The key columns.
    pub columns: Vec<IndexColumn>,
    /// True if the index enforces PRIMARY KEY. False for the primary index on the hidden row id.
    pub primary_key: bool,
    /// True if the index was created by a constraint of the same name, not by CREATE INDEX.
    pub constraint: bool,
    /// The collation version under which the entries were written. 0 if they do not depend on ICU.
    pub collation_version: u32,
    /// INCLUDE: positions in `TableDesc::columns`.
    pub included: Vec<usize>,
    /// The WHERE clause of a partial index. Only rows for which it is true have entries.
    pub predicate: Option<RowExpression>,
    /// NULLS NOT DISTINCT.
    pub nulls_not_distinct: bool,
    /// USING.
    pub method: IndexMethod,
    /// Storage parameters, such as `fillfactor=70`. They appear in the system catalogs but have no
    /// effect.
    pub options: Vec<String>,
    /// CLUSTER ON. It only appears in the system catalogs.
    pub is_clustered: bool,
    /// The deferrable unique constraint or exclusion constraint that this index backs.
    pub deferred_key: Option<DeferredKey>,
    /// For an index of a partition, the partitioned index to which it is attached.
    pub parent: Option<Oid>,
    /// True if some rows have no entries yet or, for a partitioned index, if some partitions have
    /// no attached index yet.
    pub is_incomplete: bool,
}

/// A key constraint that is checked at the end of the statement or transaction instead of on each
/// write: DEFERRABLE UNIQUE, DEFERRABLE PRIMARY KEY or EXCLUDE. Its index is physically non-unique,
/// so it can hold conflicting keys until the check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeferredKey {
    /// EXCLUDE.
    pub exclusion: bool,
    /// A primary key or unique constraint with WITHOUT OVERLAPS. It also has `exclusion`.
    pub is_temporal: bool,
    /// DEFERRABLE.
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
}

/// A key column of an index.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexColumn {
    pub key: IndexKey,
    /// DESC.
    pub descending: bool,
    /// NULLS FIRST.
    pub nulls_first: bool,
    /// The COLLATE clause, if it differs from the column's.
    pub collation: Option<Oid>,
    /// The order of the keys. It follows from the collation, the operator class and the method.
    pub collator: Collator,
    /// The operator class, if it is not the default. The pattern classes sort bytewise. In an
    /// inverted index, it determines which terms are extracted.
    pub opclass: Option<String>,
    /// The parameters of the operator class, such as `siglen=32`. They have no effect.
    pub class_options: Vec<String>,
    /// The WITH operator of an exclusion constraint. `Equal` in all other indexes.
    pub exclusion_op: ExclusionOp,
}

/// The `jsonb` operator class that does not index object keys on their own.
pub const JSONB_PATH_OPS: &str = "jsonb_path_ops";
/// The trigram operator class, for pattern matching on text.
pub const TRIGRAM_OPS: &str = "gin_trgm_ops";
/// GiST operator classes that Cairn implements as inverted indexes, like GIN. Such an index always
/// records its operator class explicitly. The first six are the defaults for their types.
pub const INVERTED_GIST_OPS: [&str; 8] = [
    "tsvector_ops",
    "gist_hstore_ops",
    "gist__int_ops",
    "gist__ltree_ops",
    "gist_geometry_ops_2d",
    "gist_geography_ops",
    "gist_trgm_ops",
    "gist__intbig_ops",
];

/// The source of a key column's value.
#[derive(Clone, Debug, PartialEq)]
pub enum IndexKey {
    /// A column, by position in `TableDesc::columns`.
    Column(usize),
    /// An expression, with its column name in the index.
    Expression(String, RowExpression),
}

/// The access method given in USING. GIN indexes, and GiST indexes with some operator classes, are
/// inverted. `Hnsw` and `IvfFlat` both build a vector index. All others are stored as ordered
/// indexes, and return the same results as PostgreSQL's method would.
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
    Hnsw,
    IvfFlat,
}

impl IndexMethod {
    pub const ALL: [IndexMethod; 8] = [
        IndexMethod::BTree,
        IndexMethod::Hash,
        IndexMethod::Gist,
        IndexMethod::Gin,
        IndexMethod::SpGist,
        IndexMethod::Brin,
        IndexMethod::Hnsw,
        IndexMethod::IvfFlat,
    ];

    /// Returns the OID of the access method in `pg_am`.
    pub fn oid(self) -> Oid {
        match self {
            IndexMethod::BTree => 403,
            IndexMethod::Hash => 405,
            IndexMethod::Brin => 3580,
            IndexMethod::Gist => 783,
            IndexMethod::SpGist => 4000,
            IndexMethod::Gin => 2742,
            IndexMethod::Hnsw => 13898,
            IndexMethod::IvfFlat => 13899,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            IndexMethod::BTree => "btree",
            IndexMethod::Hash => "hash",
            IndexMethod::Brin => "brin",
            IndexMethod::Gist => "gist",
            IndexMethod::SpGist => "spgist",
            IndexMethod::Gin => "gin",
            IndexMethod::Hnsw => "hnsw",
            IndexMethod::IvfFlat => "ivfflat",
        }
    }

    /// Returns whether the method belongs to the `vector` extension.
    pub fn is_vector(self) -> bool {
        matches!(self, IndexMethod::Hnsw | IndexMethod::IvfFlat)
    }

    pub fn from_name(name: &str) -> Option<IndexMethod> {
        IndexMethod::ALL.into_iter().find(|method| method.name() == name)
    }
}

impl IndexColumn {
    /// Creates an ascending key column for the table column at this position.
    pub fn new(column: usize) -> IndexColumn {
        let key = IndexKey::Column(column);
        let (collation, opclass) = (None, None);
        IndexColumn {
            key,
            descending: false,
            nulls_first: false,
            collation,
            collator: Collator::default(),
            opclass,
            class_options: Vec::new(),
            exclusion_op: ExclusionOp::Equal,
        }
    }

    /// Returns the operator class to show in an index definition, or `None` if it is the type's
    /// default.
    pub fn explicit_opclass(&self) -> Option<&str> {
        self.opclass.as_deref().filter(|class| !INVERTED_GIST_OPS[..6].contains(class))
    }

    /// Returns the position of the table column, or `None` for an expression.
    pub fn column(&self) -> Option<usize> {
        match self.key {
            IndexKey::Column(position) => Some(position),
            IndexKey::Expression(..) => None,
        }
    }

    /// Returns the expression, or `None` for a plain column.
    pub fn expression(&self) -> Option<&RowExpression> {
        match &self.key {
            IndexKey::Column(_) => None,
            IndexKey::Expression(_, expression) => Some(expression),
        }
    }

    /// Translates this key column of table `source` to table `other`, matching columns by name.
    /// Returns `None` if `other` lacks a column.
    pub fn remap(&self, source: &TableDesc, other: &TableDesc) -> Option<IndexColumn> {
        let number = |attnum: i16| other.matching_attnum(source, attnum);
        let key = match &self.key {
            IndexKey::Column(position) => IndexKey::Column(other.matching_position(source, *position)?),
            IndexKey::Expression(name, expression) => {
                expression.columns.iter().map(|attnum| number(*attnum)).collect::<Option<Vec<_>>>()?;
                IndexKey::Expression(name.clone(), expression.remap(&number))
            }
        };
        Some(IndexColumn { key, ..self.clone() })
    }

    /// Returns the indexed value in terms of the table's columns, unless its expression is unbound.
    pub fn to_scalar(&self, table: &TableDesc) -> Option<cairn_sql_expr::Scalar> {
        match &self.key {
            IndexKey::Column(index) => {
                Some(cairn_sql_expr::Scalar::Column { index: *index, ty: self.ty(table) })
            }
            IndexKey::Expression(_, expression) => expression.to_scalar(table),
        }
    }

    pub fn ty(&self, table: &TableDesc) -> Type {
        match &self.key {
            IndexKey::Column(position) => table.columns[*position].ty,
            IndexKey::Expression(_, expression) => expression.ty,
        }
    }
}

impl IndexDesc {
    /// Returns whether the index has entries for the terms in a value, instead of for the value
    /// itself. A vector index has keys of the same form.
    pub fn is_inverted(&self) -> bool {
        let mut classes = self.columns.iter().filter_map(|part| part.opclass.as_deref());
        match self.method {
            IndexMethod::Gin | IndexMethod::Hnsw | IndexMethod::IvfFlat => true,
            IndexMethod::Gist => classes.any(|class| INVERTED_GIST_OPS.contains(&class)),
            _ => false,
        }
    }

    /// Returns whether this is a GiST index with a `geometry` or `geography` column.
    pub fn is_spatial(&self) -> bool {
        self.columns
            .iter()
            .any(|part| part.opclass.as_deref().is_some_and(|class| class.starts_with("gist_geo")))
    }

    /// Returns the distance by which a vector index orders rows, or `None` for other indexes.
    pub fn metric(&self) -> Option<Metric> {
        let class = self.columns.first().filter(|_| self.method.is_vector())?.opclass.as_deref();
        Some(match class.and_then(|class| class.split('_').nth(1)) {
            Some("ip") => Metric::NegativeInnerProduct,
            Some("cosine") => Metric::Cosine,
            Some("l1") => Metric::L1,
            Some("hamming") => Metric::Hamming,
            Some("jaccard") => Metric::Jaccard,
            _ => Metric::L2,
        })
    }

    /// Returns the table positions of the key columns that are not expressions.
    pub fn positions(&self) -> impl Iterator<Item = usize> + '_ {
        self.columns.iter().filter_map(IndexColumn::column)
    }

    /// Returns whether rows can conflict even though their keys are not equal.
    pub fn has_non_equal_exclusion(&self) -> bool {
        self.columns.iter().any(|part| part.exclusion_op != ExclusionOp::Equal)
    }

    /// Returns whether the index has neither expressions nor a predicate.
    pub fn is_plain(&self) -> bool {
        self.expressions().next().is_none()
    }

    /// Returns the key expressions and the predicate.
    pub fn expressions(&self) -> impl Iterator<Item = &RowExpression> {
        self.columns.iter().filter_map(IndexColumn::expression).chain(&self.predicate)
    }

    /// Returns whether the system catalogs show the index as unique. This includes deferrable
    /// unique constraints.
    pub fn is_declared_unique(&self) -> bool {
        self.unique || self.deferred_key.is_some_and(|late| !late.exclusion || late.is_temporal)
    }

    /// Returns whether the key identifies a row after each statement.
    pub fn is_immediate_key(&self) -> bool {
        self.unique || self.deferred_key.is_some_and(|late| late.is_temporal && !late.deferrable)
    }

    /// Returns the table position of the column that has WITHOUT OVERLAPS, if any.
    pub fn period_column(&self) -> Option<usize> {
        self.deferred_key.filter(|late| late.is_temporal).and_then(|_| self.columns.last()?.column())
    }

    /// Returns the INCLUDE columns that are stored after the key columns in each entry's key. A
    /// unique index cannot store them there, so they are read from the row.
    pub fn included_in_key(&self) -> &[usize] {
        if self.unique { &[] } else { &self.included }
    }

    /// Returns whether the entries depend on the table column at `position`.
    pub fn uses(&self, table: &TableDesc, position: usize) -> bool {
        let attnum = table.columns[position].attnum;
        self.positions().any(|other| other == position)
            || self.included.contains(&position)
            || self.expressions().any(|expression| expression.columns.contains(&attnum))
    }

    /// Maps the positions of the key and INCLUDE columns.
    pub fn map_columns(&mut self, map: impl Fn(usize) -> usize) {
        for column in &mut self.columns {
            if let IndexKey::Column(position) = &mut column.key {
                *position = map(*position);
            }
        }
        self.included.iter_mut().for_each(|position| *position = map(*position));
    }

    /// Translates this index of table `source` to table `other`, matching columns by name. Returns
    /// `None` if `other` lacks a column.
    pub fn remap(&self, source: &TableDesc, other: &TableDesc) -> Option<IndexDesc> {
        let parts = self.columns.iter().map(|column| column.remap(source, other));
        let columns = parts.collect::<Option<_>>()?;
        let included = self
            .included
            .iter()
            .map(|position| other.matching_position(source, *position))
            .collect::<Option<_>>()?;
        let number = |attnum: i16| other.matching_attnum(source, attnum);
        let predicate = self.predicate.as_ref().map(|predicate| predicate.remap(&number));
        Some(IndexDesc { columns, included, predicate, ..self.clone() })
    }

    /// Returns the names of the key and INCLUDE columns. Duplicates get a numeric suffix.
    pub fn column_names(&self, table: &TableDesc) -> Vec<String> {
        let key_names = self.columns.iter().map(|column| match &column.key {
            IndexKey::Column(position) => &table.columns[*position].name,
            IndexKey::Expression(name, _) => name,
        });
        let included = self.included.iter().map(|position| &table.columns[*position].name);
        let mut names: Vec<String> = Vec::new();
        for name in key_names.chain(included) {
            let numbered = (0..).map(|n| if n == 0 { name.clone() } else { format!("{name}{n}") });
            names.extend(numbered.into_iter().find(|name| !names.contains(name)));
        }
        names
    }
}

/// Returns the built-in implementation of the operator for a type, if there is one.
pub fn conflict_operator(conflict: ExclusionOp, kind: TypeKind) -> Option<&'static Builtin> {
    match conflict {
        ExclusionOp::Equal => comparison_operator(Comparison::Eq, kind),
        ExclusionOp::NotEqual => comparison_operator(Comparison::Ne, kind),
        ExclusionOp::Overlapping | ExclusionOp::Adjacent => operator_between(conflict.symbol(), kind),
    }
}
