//! Descriptors of views and materialized views.
//!
//! A view's query is stored as a query tree ([`crate::tree`]), whose meaning no rename affects.

use cairn_sql_types::{Result, SqlError, SqlState, StoredDefinition};

use crate::{DescriptorKind, TableDesc};

/// The view-specific part of a descriptor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ViewDesc {
    /// The stored tree of the query, or of the condition of a policy.
    pub query: StoredDefinition,
    /// The view's options, with their values as written. [`validate_option`] validates them.
    pub options: Vec<(String, String)>,
    /// True for a materialized view that has not been populated.
    pub is_unpopulated: bool,
}

/// WITH CHECK OPTION: the conditions that rows written through a view must satisfy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckOption {
    /// Only this view's condition.
    Local,
    /// Also the conditions of all underlying views.
    Cascaded,
}

impl ViewDesc {
    fn option(&self, name: &str) -> Option<&str> {
        self.options.iter().find(|(option, _)| option == name).map(|(_, value)| value.as_str())
    }

    /// Returns the `security_barrier` option: the view's own conditions are evaluated before those
    /// of the outer query.
    pub fn is_barrier(&self) -> bool {
        self.option("security_barrier").and_then(parse_bool) == Some(true)
    }

    /// Returns the `security_invoker` option: privileges on the underlying relations are checked
    /// for the querying role instead of the owner.
    pub fn runs_as_invoker(&self) -> bool {
        self.option("security_invoker").and_then(parse_bool) == Some(true)
    }

    /// Returns the `validate_option` option.
    pub fn check(&self) -> Option<CheckOption> {
        match self.option("check_option")? {
            "local" => Some(CheckOption::Local),
            _ => Some(CheckOption::Cascaded),
        }
    }
}

fn parse_bool(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Some(true),
        "false" | "off" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// Checks the name and value of a view option.
pub fn validate_option(name: &str, value: &str) -> Result<()> {
    let invalid_parameter = |message: String| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
    Err(match name {
        "security_barrier" | "security_invoker" if parse_bool(value).is_some() => return Ok(()),
        "security_barrier" | "security_invoker" => {
            invalid_parameter(format!("invalid value for boolean option \"{name}\": {value}"))
        }
        "check_option" if matches!(value, "local" | "cascaded") => return Ok(()),
        "check_option" => invalid_parameter(format!("invalid value for enum option \"{name}\": {value}"))
            .detail("Valid values are \"local\" and \"cascaded\"."),
        _ => invalid_parameter(format!("unrecognized parameter \"{name}\"")),
    })
}

impl TableDesc {
    /// Returns whether this is a plain view. False for a materialized view.
    pub fn is_view(&self) -> bool {
        self.kind == DescriptorKind::View
    }

    /// Returns whether this is a table or a materialized view.
    pub fn has_rows(&self) -> bool {
        matches!(self.kind, DescriptorKind::Table | DescriptorKind::MaterializedView)
    }
}
