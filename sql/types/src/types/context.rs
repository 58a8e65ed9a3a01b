//! What input and output depend on besides the value: the session's settings and, for `regclass` and its like and for
//! the users' types, names in the catalog.

use std::fmt;
use std::sync::Arc;

use jiff::tz::TimeZone;

use super::{Datum, Domain, Field, Labels, Type, TypeKind, domain, name};
use crate::Result;

/// Names of catalog objects, for input and output.
pub trait ObjectNames: Send + Sync {
    /// The relation's name as `regclass` shows it: qualified unless the search path finds it.
    fn relation_name(&self, oid: u32) -> Option<String>;
    /// Finds a relation by name, along the search path when `schema` is `None`.
    fn relation_oid(&self, schema: Option<&str>, name: &str) -> Option<u32>;
    /// A schema's name.
    fn schema_name(&self, oid: u32) -> Option<String>;
    /// A schema's OID.
    fn schema_oid(&self, name: &str) -> Option<u32>;
    /// A role's name.
    fn role_name(&self, oid: u32) -> Option<String>;
    /// A role's OID.
    fn role_oid(&self, name: &str) -> Option<u32>;
    /// A user's type by OID, also an array type; the type below a domain.
    fn type_of(&self, oid: u32) -> Option<TypeKind> {
        let _ = oid;
        None
    }
    /// A user's type by name, but no domain.
    fn type_named(&self, schema: Option<&str>, name: &str) -> Option<TypeKind> {
        let _ = (schema, name);
        None
    }
    /// The name of a user's type that is no array: qualified unless the search path finds it.
    fn type_name(&self, oid: u32) -> Option<String> {
        let _ = oid;
        None
    }
    /// The labels of an enum type.
    fn labels(&self, oid: u32) -> Option<&Labels> {
        let _ = oid;
        None
    }
    /// A domain by name.
    fn domain_named(&self, schema: Option<&str>, name: &str) -> Option<u32> {
        let _ = (schema, name);
        None
    }
    /// A domain.
    fn domain(&self, oid: u32) -> Option<&Domain> {
        let _ = oid;
        None
    }
    /// Fails for a value that does not belong to a domain.
    fn check_domain(&self, oid: u32, value: &Datum) -> Result<()> {
        let _ = (oid, value);
        Ok(())
    }
    /// The name of a user's routine, qualified unless the search path finds it, and the types of its arguments.
    fn routine(&self, oid: u32) -> Option<(String, Vec<TypeKind>)> {
        let _ = oid;
        None
    }
    /// The users' routines of a name, likewise.
    fn routines_named(&self, schema: Option<&str>, name: &str) -> Vec<(u32, Vec<TypeKind>)> {
        let _ = (schema, name);
        Vec::new()
    }
    /// The symbol of a user's operator, behind its schema unless the search path finds it, and the types of its operands.
    fn operator(&self, oid: u32) -> Option<(String, Vec<TypeKind>)> {
        let _ = oid;
        None
    }
    /// The users' operators of a symbol, with the types of their operands.
    fn operators_named(&self, schema: Option<&str>, symbol: &str) -> Vec<(u32, Vec<TypeKind>)> {
        let _ = (schema, symbol);
        Vec::new()
    }
    /// The fields of a composite type.
    fn fields(&self, oid: u32) -> Option<&[Field]> {
        let _ = oid;
        None
    }
    /// Fails if the current role lacks USAGE on a schema.
    fn check_schema(&self, oid: u32) -> Result<()> {
        let _ = oid;
        Ok(())
    }
    /// Returns the same catalog as `role` sees it through `search_path`; `None` if there is no such role.
    fn for_role(&self, role: u32, search_path: Arc<[String]>) -> Option<Arc<dyn ObjectNames>> {
        let _ = (role, search_path);
        None
    }
    /// Whether the role may read a column in all rows of a table.
    fn may_see(&self, table: u32, attnum: i16) -> bool {
        let _ = (table, attnum);
        true
    }
}

/// Order of the fields in a date like `02/03/2004`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateOrder {
    /// Month first.
    Mdy,
    /// Day first.
    Dmy,
    /// Year first.
    Ymd,
}

/// How dates are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateStyle {
    /// `2001-12-25 04:05:06-08`
    Iso,
    /// `12/25/2001 04:05:06 PST`
    Sql,
    /// `Tue Dec 25 04:05:06 2001 PST`
    Postgres,
    /// `25.12.2001 04:05:06 PST`
    German,
}

/// How intervals are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntervalStyle {
    /// `1 year 2 mons -3 days 04:05:06`
    Postgres,
    /// `@ 1 year 2 mons -3 days 4 hours 5 mins 6 secs`
    Verbose,
    /// `P1Y2M-3DT4H5M6S`
    Iso,
    /// `+1-2 -3 +4:05:06`
    Sql,
}

/// Settings and names that text input and output depend on.
#[derive(Clone)]
pub struct TextContext {
    /// `TimeZone`.
    pub time_zone: TimeZone,
    /// Order of ambiguous dates in input, and of some styles (`DateStyle`).
    pub date_order: DateOrder,
    /// How dates are written (`DateStyle`).
    pub date_style: DateStyle,
    /// `extra_float_digits`: above zero (default): shortest exact; else rounded to 15 (6) digits plus it.
    pub extra_float_digits: i32,
    /// `bytea_output` is `escape` rather than `hex`.
    pub bytea_escape: bool,
    /// `IntervalStyle`.
    pub interval_style: IntervalStyle,
    /// Start of the transaction, microseconds since 2000 in UTC: the meaning of `now` and `today`.
    pub transaction_time: i64,
    /// Catalog names, where there is a catalog.
    pub names: Option<Arc<dyn ObjectNames>>,
    /// Labels of enum types go by their places ([`crate::expr::readable`]).
    pub is_stored: bool,
}

impl Default for TextContext {
    fn default() -> TextContext {
        TextContext {
            time_zone: TimeZone::UTC,
            date_order: DateOrder::Mdy,
            date_style: DateStyle::Iso,
            extra_float_digits: 1,
            bytea_escape: false,
            interval_style: IntervalStyle::Postgres,
            transaction_time: 0,
            names: None,
            is_stored: false,
        }
    }
}

impl TextContext {
    /// The type's name as PostgreSQL prints it, modifier included.
    pub fn type_name(&self, ty: impl Into<Type>) -> String {
        name::shown(ty.into(), self.names.as_deref())
    }

    /// The type of an OID.
    pub fn type_of(&self, oid: u32) -> Option<TypeKind> {
        TypeKind::from_oid(oid).or_else(|| self.names.as_ref()?.type_of(oid))
    }

    /// The name of a schema.
    pub fn schema_name(&self, oid: u32) -> Option<String> {
        self.names.as_ref()?.schema_name(oid)
    }

    /// Fails where the role may not look for names in the schema that a name says, if it does.
    pub fn check_schema(&self, said: Option<&str>) -> Result<()> {
        let Some((said, names)) = said.zip(self.names.as_ref()).filter(|_| !self.is_stored) else {
            return Ok(());
        };
        names.schema_oid(said).map_or(Ok(()), |schema| self.check_schema_by_oid(schema))
    }

    /// The same of a schema that has been found.
    pub fn check_schema_by_oid(&self, schema: u32) -> Result<()> {
        self.names.as_ref().map_or(Ok(()), |names| names.check_schema(schema))
    }

    /// Whether errors may tell what a column of a table holds.
    pub fn may_see(&self, table: u32, attnum: i16) -> bool {
        self.names.as_ref().is_none_or(|names| names.may_see(table, attnum))
    }

    /// The name of a domain.
    pub fn domain_name(&self, oid: u32) -> Option<String> {
        let names = self.names.as_ref()?;
        let (oid, is_array) = domain::split(oid);
        names
            .domain(oid)
            .and_then(|_| names.type_name(oid))
            .map(|name| if is_array { name + "[]" } else { name })
    }

    /// A user's operator as expressions have it.
    pub fn operator_name(&self, oid: u32) -> Option<String> {
        let (name, _) = self.names.as_ref()?.operator(oid)?;
        // No symbol has a dot.
        Some(if name.contains('.') { format!("OPERATOR({name})") } else { name })
    }

    /// The labels of an enum type.
    pub fn labels(&self, kind: TypeKind) -> Option<&Labels> {
        self.names.as_ref().filter(|_| !self.is_stored)?.labels(kind.oid())
    }

    /// A value that must belong to a domain, if there is one.
    pub fn belonging(&self, value: Datum, domain: Option<u32>) -> Result<Datum> {
        if let (Some((domain, is_array)), Some(names)) = (domain.map(domain::split), &self.names) {
            match &value {
                _ if !is_array => names.check_domain(domain, &value)?,
                Datum::Array(array) => {
                    array.items.iter().try_for_each(|item| names.check_domain(domain, item))?
                }
                _ => {}
            }
        }
        Ok(value)
    }

    /// The fields of a composite type.
    pub fn fields(&self, kind: TypeKind) -> Option<&[Field]> {
        // The catalog finds a type by the OID of its arrays, too.
        self.names.as_ref().filter(|_| !kind.is_array())?.fields(kind.oid())
    }

    /// Returns true if index keys of a type sort like its values. Keys hold `tsvector` and `tsquery`
    /// as text, so indexes on types that contain them can answer only equality.
    pub fn has_ordered_keys(&self, kind: TypeKind) -> bool {
        let mut pending = Vec::new();
        let mut next = Some(kind);
        while let Some(kind) = next {
            let kind = kind.element().unwrap_or(kind);
            if matches!(kind, TypeKind::TsVector | TypeKind::TsQuery) {
                return false;
            }
            if kind.repr() == super::Repr::Record {
                pending.extend(self.fields(kind).into_iter().flatten().map(|field| field.ty.kind));
            }
            next = pending.pop();
        }
        true
    }

    /// Returns true if these settings may convert values to a type differently than the defaults.
    pub fn changes_input_of(&self, kind: TypeKind) -> bool {
        let kind = kind.element().unwrap_or(kind);
        !matches!(kind, TypeKind::Float4 | TypeKind::Float8 | TypeKind::Bytea) && self.changes_output_of(kind)
    }

    /// Returns true if these settings may convert values of a type differently than the defaults.
    pub fn changes_output_of(&self, kind: TypeKind) -> bool {
        use super::Repr;
        let zone = super::timezone::fixed_offset(&self.time_zone) != Some(0);
        let dates = (self.date_style, self.date_order) != (DateStyle::Iso, DateOrder::Mdy);
        let intervals = self.interval_style != IntervalStyle::Postgres;
        let floats = self.extra_float_digits < 1;
        match kind.element().unwrap_or(kind).repr() {
            Repr::TimestampTz | Repr::TimeTz => zone || dates,
            Repr::Date | Repr::Timestamp => dates,
            Repr::Interval => intervals,
            Repr::Float4 | Repr::Float8 | Repr::Geometry => floats,
            Repr::Bytea => self.bytea_escape,
            Repr::Record | Repr::Range | Repr::Multirange => {
                zone || dates || intervals || floats || self.bytea_escape
            }
            _ => false,
        }
    }

    /// What stored text is read with: it depends on no setting and on no name that may change.
    #[must_use]
    pub fn stored(&self) -> TextContext {
        TextContext { names: self.names.clone(), is_stored: true, ..TextContext::default() }
    }
}

impl fmt::Debug for TextContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TextContext")
            // Whole: a zone that is only an offset has no name.
            .field("time_zone", &self.time_zone)
            .field("date_order", &self.date_order)
            .field("date_style", &self.date_style)
            .field("extra_float_digits", &self.extra_float_digits)
            .field("bytea_escape", &self.bytea_escape)
            .field("interval_style", &self.interval_style)
            .finish_non_exhaustive()
    }
}
