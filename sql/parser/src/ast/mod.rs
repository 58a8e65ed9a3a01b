//! The abstract syntax tree (AST) of SQL statements.
//!
//! [`crate::parse`] produces the tree and `sql/planner/src/bind` resolves it. Every node that an
//! error can point to carries its byte offset in the whole query string. Operator chains are stored
//! flat (see [`ExprKind::Chain`] and [`ExprKind::And`]), so the tree is only as deep as the text is
//! nested. The parser limits that nesting, which makes it safe to walk and drop the tree
//! recursively.

mod call_syntax;
mod collation;
mod define;
mod event_trigger;
mod expr;
mod extension;
mod grant;
mod job;
mod namespace;
mod partition;
mod policy;
mod publication;
mod query;
mod role;
mod routine;
mod rule;
mod statement;
mod statistics;
mod subscription;
mod text_search;
mod unsupported;
mod user_type;

pub use call_syntax::*;
pub use collation::*;
pub use define::*;
pub use event_trigger::*;
pub use expr::*;
pub use extension::*;
pub use grant::*;
pub use job::*;
pub use namespace::*;
pub use partition::*;
pub use policy::*;
pub use publication::*;
pub use query::*;
pub use role::*;
pub use routine::*;
pub use rule::*;
pub use statement::*;
pub use statistics::*;
pub use subscription::*;
pub use text_search::*;
pub use unsupported::*;
pub use user_type::*;

/// An identifier, folded to lower case unless it was quoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ident {
    pub name: String,
    pub position: usize,
}

/// An optionally schema-qualified name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectName {
    pub schema: Option<String>,
    pub name: String,
    /// Byte offset of the first part of the name.
    pub position: usize,
    /// ONLY was specified: exclude the table's inheritance children.
    pub only: bool,
}

impl std::fmt::Display for ObjectName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.schema {
            Some(schema) => write!(f, "{schema}.{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// An unresolved type name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypeName {
    pub schema: Option<String>,
    /// The internal name if the type was written with SQL keywords (`int4` for `integer`),
    /// otherwise the name as written.
    pub name: String,
    /// Type modifier arguments, such as `(10, 2)`.
    pub modifiers: Vec<i32>,
    /// True if the name is followed by `[]`.
    pub array: bool,
    pub position: usize,
}
