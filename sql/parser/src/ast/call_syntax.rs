//! AST for the clauses of SQL/JSON and SQL/XML constructs.
//!
//! Each construct is a [`FunctionCall`](super::FunctionCall). Every expression that can reference a
//! column is among its arguments, so code that walks expressions need not know these clauses.

use serde::{Deserialize, Serialize};

use super::{Expr, Ident, TypeName};

/// The keyword clauses of a call.
#[derive(Clone, Debug, PartialEq)]
pub struct CallSyntax {
    pub form: CallForm,
    /// Indexes of the arguments that are marked FORMAT JSON, in ascending order.
    pub formatted: Vec<usize>,
    /// Names of the PASSING variables, whose values are the last arguments.
    pub passing: Vec<Ident>,
    pub returning: Option<OutputType>,
}

/// A construct with its own options.
#[derive(Clone, Debug, PartialEq)]
pub enum CallForm {
    /// JSON_EXISTS, JSON_VALUE or JSON_QUERY over a document and a path.
    JsonQuery(Box<JsonQuery>),
    /// JSON_TABLE over a document. `raises_errors` is ERROR ON ERROR.
    JsonTable {
        root: Box<JsonTablePath>,
        raises_errors: bool,
    },
    /// JSON_OBJECT, JSON_ARRAY and their aggregates. Keys alternate with values.
    JsonContainer(JsonContainer),
    /// `JSON_ARRAY(query)`. The argument is a subquery.
    JsonArrayQuery,
    /// `JSON(text)`.
    JsonParse {
        unique_keys: bool,
    },
    JsonScalar,
    JsonSerialize,
    /// `item` is `value`, `scalar`, `array` or `object`.
    IsJson {
        item: &'static str,
        unique_keys: bool,
    },
    XmlParse {
        document: bool,
    },
    XmlSerialize {
        document: bool,
    },
    IsDocument,
    /// CAST, COALESCE or a similar construct as an item of FROM. It is the only argument.
    Expression,
}

/// The options of a JSON object or array constructor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JsonContainer {
    pub is_object: bool,
    pub is_aggregate: bool,
    pub absent_on_null: bool,
    pub unique_keys: bool,
}

/// The declared type of a result or of a JSON_TABLE column.
#[derive(Clone, Debug, PartialEq)]
pub struct OutputType {
    pub ty: TypeName,
    /// Byte offset of FORMAT JSON, if given.
    pub format: Option<usize>,
}

/// The options of a query function or of a JSON_TABLE column.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonQuery {
    pub kind: JsonQueryKind,
    pub wrapper: JsonWrapper,
    pub omit_quotes: bool,
    /// ON EMPTY and ON ERROR, each with its byte offset.
    pub behaviors: [Option<(JsonBehavior, usize)>; 2],
}

/// The three query functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JsonQueryKind {
    Exists,
    Value,
    Query,
}

/// When JSON_QUERY wraps the selected items in an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JsonWrapper {
    Without,
    /// If there are several.
    Conditional,
    Unconditional,
}

/// The result of a query function that selects nothing, or fails.
#[derive(Clone, Debug, PartialEq)]
pub enum JsonBehavior {
    Error,
    Null,
    /// TRUE, FALSE or UNKNOWN.
    Truth(Option<bool>),
    EmptyArray,
    EmptyObject,
    /// An expression without column references.
    Default(Box<Expr>),
}

/// A row path of JSON_TABLE. Its columns precede those of its nested paths in the result.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonTablePath {
    /// A string literal.
    pub path: Expr,
    pub name: Option<Ident>,
    /// The columns. One without a definition is FOR ORDINALITY.
    pub columns: Vec<(Ident, Option<JsonTableColumn>)>,
    pub nested: Vec<JsonTablePath>,
}

/// A JSON_TABLE column that applies a query function to the item of its row path.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonTableColumn {
    pub output: OutputType,
    /// A string literal.
    pub path: Expr,
    pub query: JsonQuery,
}

impl super::FunctionCall {
    /// Returns true if the call is written as a test: IS JSON or IS DOCUMENT.
    pub fn is_predicate(&self) -> bool {
        self.syntax
            .as_ref()
            .is_some_and(|syntax| matches!(syntax.form, CallForm::IsJson { .. } | CallForm::IsDocument))
    }
}
