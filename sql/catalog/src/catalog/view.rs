//! Views.
//!
//! A view's query is stored as text that means the same whatever is renamed: relations and types go by their OIDs, constants have
//! their types. Its columns keep the names under which the query knows them, which [`ViewDesc::relations`] lists; so a column that
//! is added to a table later is not seen by `*`, nor makes a name ambiguous.

use super::{RelationKind, TableDesc};
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// What makes a relation's descriptor one of a view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ViewDesc {
    /// Its query ([`crate::plan::print`]).
    pub query: String,
    /// Relations in it.
    pub relations: Vec<ViewRelation>,
    /// Options with their values as they were said ([`check_option`]).
    pub options: Vec<(String, String)>,
    /// Of a materialized view: it has no rows yet.
    pub is_empty: bool,
}

/// A relation as a view's query knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ViewRelation {
    /// OID.
    pub id: Oid,
    /// Its name then.
    pub name: String,
    /// Its columns then.
    pub columns: Vec<ViewColumn>,
    /// The query groups rows by the primary key, and so has other columns beside it.
    pub by_key: bool,
}

/// A column of a [`ViewRelation`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ViewColumn {
    /// Attribute number.
    pub attnum: i16,
    /// Its name then.
    pub name: String,
    /// Whether the query uses it.
    pub is_used: bool,
}

/// Which conditions new rows must meet that come through a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckOption {
    /// The view's own.
    Local,
    /// Those of the views below, too.
    Cascaded,
}

impl ViewDesc {
    fn option(&self, name: &str) -> Option<&str> {
        self.options.iter().find(|(option, _)| option == name).map(|(_, value)| value.as_str())
    }

    /// `security_barrier`: no condition from outside is looked at before the view's own.
    pub fn is_barrier(&self) -> bool {
        self.option("security_barrier").and_then(flag) == Some(true)
    }

    /// `security_invoker`: below it, too, the rights of who reads it count.
    pub fn runs_as_invoker(&self) -> bool {
        self.option("security_invoker").and_then(flag) == Some(true)
    }

    /// `check_option`
    pub fn check(&self) -> Option<CheckOption> {
        match self.option("check_option")? {
            "local" => Some(CheckOption::Local),
            _ => Some(CheckOption::Cascaded),
        }
    }

    /// A relation in the view's query.
    pub fn relation(&self, id: Oid) -> Option<&ViewRelation> {
        self.relations.iter().find(|relation| relation.id == id)
    }
}

fn flag(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Some(true),
        "false" | "off" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// Fails where a view has no such option, or not with this value.
pub fn check_option(name: &str, value: &str) -> Result<()> {
    let refused = |message: String| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
    Err(match name {
        "security_barrier" | "security_invoker" if flag(value).is_some() => return Ok(()),
        "security_barrier" | "security_invoker" => {
            refused(format!("invalid value for boolean option \"{name}\": {value}"))
        }
        "check_option" if matches!(value, "local" | "cascaded") => return Ok(()),
        "check_option" => refused(format!("invalid value for enum option \"{name}\": {value}"))
            .detail("Valid values are \"local\" and \"cascaded\"."),
        _ => refused(format!("unrecognized parameter \"{name}\"")),
    })
}

impl ViewRelation {
    /// What the query knows of a relation with these columns: attribute numbers and names.
    pub fn new<'a>(id: Oid, name: &str, columns: impl Iterator<Item = (i16, &'a str)>) -> ViewRelation {
        let columns =
            columns.map(|(attnum, name)| ViewColumn { attnum, name: name.to_owned(), is_used: false });
        ViewRelation { id, name: name.to_owned(), columns: columns.collect(), by_key: false }
    }

    /// The name under which the query knows a column; `None`: it is not there for it.
    pub fn name_of(&self, attnum: i16) -> Option<&str> {
        let column = self.columns.iter().find(|column| column.attnum == attnum);
        column.map(|column| column.name.as_str())
    }
}

impl TableDesc {
    /// Whether it is read through its query.
    pub fn is_view(&self) -> bool {
        self.kind == RelationKind::View
    }

    /// Whether it has rows of its own.
    pub fn has_rows(&self) -> bool {
        matches!(self.kind, RelationKind::Table | RelationKind::MaterializedView)
    }
}
