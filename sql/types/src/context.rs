//! Context for type input and output: the session settings that affect formatting, and the catalog
//! lookups that `regclass`, the other OID alias types and user-defined types need.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use jiff::tz::TimeZone;

use crate::regconfig::{Configuration, Dictionary, SearchKind};
use crate::{Datum, Domain, EnumLabels, Field, Result, SqlError, SqlState, Type, TypeKind, name};

/// Catalog lookups for type input and output. Returned names are schema-qualified unless the object
/// is visible in the search path.
pub trait ObjectNames: Send + Sync {
    /// Returns a relation's name as `regclass` prints it.
    fn relation_name(&self, oid: u32) -> Option<String>;
    /// Finds a relation by name, along the search path when `schema` is `None`.
    fn relation_oid(&self, schema: Option<&str>, name: &str) -> Option<u32>;
    fn schema_name(&self, oid: u32) -> Option<String>;
    fn schema_oid(&self, name: &str) -> Option<u32>;
    fn role_name(&self, oid: u32) -> Option<String>;
    fn role_oid(&self, name: &str) -> Option<u32>;
    /// Looks up a user-defined type or array type by OID.
    fn type_of(&self, oid: u32) -> Option<Type> {
        let _ = oid;
        None
    }
    /// Looks up a user-defined type by name.
    fn type_by_name(&self, schema: Option<&str>, name: &str) -> Option<Type> {
        let _ = (schema, name);
        None
    }
    /// Resolves a type name in any syntax that SQL allows, or returns `None` if the implementor has
    /// no parser. See [`TextContext::parse_type`].
    fn parse_type(&self, _text: &str) -> Option<Result<Type>> {
        None
    }
    /// Returns the name of a user-defined type that is not an array type.
    fn type_name(&self, oid: u32) -> Option<String> {
        let _ = oid;
        None
    }
    /// Returns the unquoted name of the schema of a user-defined type.
    fn type_schema(&self, _oid: u32) -> Option<String> {
        None
    }
    /// Finds a text search object, along the search path when `schema` is `None`.
    fn search_object_oid(&self, _kind: SearchKind, _schema: Option<&str>, _name: &str) -> Option<u32> {
        None
    }
    /// Returns the name of a user-defined text search object, qualified if necessary.
    fn search_object_name(&self, _kind: SearchKind, _oid: u32) -> Option<String> {
        None
    }
    fn search_configuration(&self, _oid: u32) -> Option<Configuration> {
        None
    }
    fn search_dictionary(&self, _oid: u32) -> Option<Dictionary> {
        None
    }
    /// Returns the labels of an enum type.
    fn labels(&self, oid: u32) -> Option<&EnumLabels> {
        let _ = oid;
        None
    }
    /// Returns the definition of a domain.
    fn domain(&self, oid: u32) -> Option<&Domain> {
        let _ = oid;
        None
    }
    /// Fails if `value` violates a constraint of the domain.
    fn check_domain(&self, oid: u32, value: &Datum) -> Result<()> {
        let _ = (oid, value);
        Ok(())
    }
    /// Returns the name and argument type OIDs of a user-defined routine.
    fn routine(&self, oid: u32) -> Option<(String, Vec<u32>)> {
        let _ = oid;
        None
    }
    /// Returns the display name of a function of an installed extension.
    fn extension_function(&self, name: &str) -> Option<String> {
        let _ = name;
        None
    }
    /// Returns the quoted schema of an installed extension, unless it is in the search path.
    fn extension_qualifier(&self, extension: &str) -> Option<String> {
        let _ = extension;
        None
    }
    /// Returns the OID and argument type OIDs of each user-defined routine with this name.
    fn routines_by_name(&self, schema: Option<&str>, name: &str) -> Vec<(u32, Vec<u32>)> {
        let _ = (schema, name);
        Vec::new()
    }
    /// Returns the symbol and operand types of a user-defined operator.
    fn operator(&self, oid: u32) -> Option<(String, Vec<Type>)> {
        let _ = oid;
        None
    }
    /// Returns the OID and operand types of each user-defined operator with this symbol.
    fn operators_by_symbol(&self, schema: Option<&str>, symbol: &str) -> Vec<(u32, Vec<Type>)> {
        let _ = (schema, symbol);
        Vec::new()
    }
    /// Returns the fields of a composite type.
    fn fields(&self, oid: u32) -> Option<&[Field]> {
        let _ = oid;
        None
    }
    /// Fails if the current role lacks USAGE on a schema.
    fn check_schema(&self, oid: u32) -> Result<()> {
        let _ = oid;
        Ok(())
    }
    /// Returns the schema of a user-defined type, array type or collation.
    fn schema_of(&self, _oid: u32) -> Option<u32> {
        None
    }
    /// Fails with 42501 if the session must not run `code` as the current role.
    fn check_code(&self, code: StoredCode) -> Result<()> {
        let _ = code;
        Ok(())
    }
    /// Returns the same catalog as `role` sees it through `search_path`; `None` if there is no such
    /// role.
    fn for_role(&self, role: u32, search_path: Arc<[String]>) -> Option<Arc<dyn ObjectNames>> {
        let _ = (role, search_path);
        None
    }
    /// Calls a user-defined function without suspending the caller. `called` is the
    /// `ResolvedRoutine` of the expression crate, which this crate cannot name. `transaction_time`
    /// is [`TextContext::transaction_time`].
    fn call_isolated(&self, _called: &dyn Any, _args: Vec<Datum>, _transaction_time: i64) -> Result<Datum> {
        Err(crate::SqlError::unsupported("calling a user-defined function in this context"))
    }
    /// Returns the version of a routine's descriptor.
    fn routine_version(&self, _oid: u32) -> Option<u64> {
        None
    }
    /// Returns true if the current role may read the column in every row of the table.
    fn can_read_column(&self, table: u32, attnum: i16) -> bool {
        let _ = (table, attnum);
        true
    }
}

/// Code in the catalog that runs with the privileges of the role that uses it.
#[derive(Clone, Copy, Debug)]
pub enum StoredCode {
    /// Part of the definition of the routine, domain or relation with this OID.
    Definition(u32),
    /// The WHEN conditions of the triggers on the table with this OID.
    TriggerConditions(u32),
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

/// Output format for dates (the `DateStyle` setting).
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

/// Output format for intervals (the `IntervalStyle` setting).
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
    /// Field order for ambiguous date input and for some output styles (`DateStyle`).
    pub date_order: DateOrder,
    /// Output format for dates (`DateStyle`).
    pub date_style: DateStyle,
    /// `extra_float_digits`. A positive value (the default) selects the shortest text that
    /// round-trips. Otherwise output is rounded to 15 digits (6 for float4) plus this value.
    pub extra_float_digits: i32,
    /// `bytea_output` is `escape` rather than `hex`.
    pub bytea_escape: bool,
    /// `xmloption` is `document` rather than `content`.
    pub xml_document: bool,
    /// `IntervalStyle`.
    pub interval_style: IntervalStyle,
    /// Transaction start time in microseconds since 2000-01-01 UTC. Defines the inputs `now` and
    /// `today`.
    pub transaction_time: i64,
    /// Catalog lookups, if a catalog is available.
    pub names: Option<Arc<dyn ObjectNames>>,
    /// True for stored expression text, which identifies an enum label by its sort position instead
    /// of its name (`sql/expr/src/readable.rs`).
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
            xml_document: false,
            interval_style: IntervalStyle::Postgres,
            transaction_time: 0,
            names: None,
            is_stored: false,
        }
    }
}

impl TextContext {
    /// The [`TextContext::transaction_time`] under which `now` and `today` fail with 0A000.
    pub const NO_CLOCK: i64 = -1;

    /// Returns the type's name as PostgreSQL prints it, including the modifier.
    pub fn type_name(&self, ty: impl Into<Type>) -> String {
        name::format_type_with_names(ty.into(), self.names.as_deref())
    }

    /// Returns the type's name as in the signature of a routine, where `character` and `bit` imply
    /// no length.
    pub fn argument_type_name(&self, ty: Type) -> String {
        match ty.kind.element().unwrap_or(ty.kind) {
            TypeKind::Bpchar | TypeKind::Bit if ty.domain().is_none() => name::bare_name(ty.kind),
            _ => self.type_name(ty),
        }
    }

    /// Looks up a built-in or user-defined type by OID.
    pub fn type_of(&self, oid: u32) -> Option<Type> {
        TypeKind::from_oid(oid).map(Type::new).or_else(|| self.names.as_ref()?.type_of(oid))
    }

    pub fn schema_name(&self, oid: u32) -> Option<String> {
        self.names.as_ref()?.schema_name(oid)
    }

    /// Fails if a name is qualified with a schema on which the current role lacks USAGE. Stored
    /// text is not checked.
    pub fn check_schema(&self, qualifier: Option<&str>) -> Result<()> {
        let Some((qualifier, names)) = qualifier.zip(self.names.as_ref()).filter(|_| !self.is_stored) else {
            return Ok(());
        };
        names.schema_oid(qualifier).map_or(Ok(()), |schema| self.check_schema_by_oid(schema))
    }

    /// Fails if the current role lacks USAGE on the schema.
    pub fn check_schema_by_oid(&self, schema: u32) -> Result<()> {
        self.names.as_ref().map_or(Ok(()), |names| names.check_schema(schema))
    }

    /// See [`ObjectNames::check_code`].
    pub fn check_code(&self, code: StoredCode) -> Result<()> {
        self.names.as_ref().map_or(Ok(()), |names| names.check_code(code))
    }

    /// Returns true if error messages may reveal the values of this column.
    pub fn can_read_column(&self, table: u32, attnum: i16) -> bool {
        self.names.as_ref().is_none_or(|names| names.can_read_column(table, attnum))
    }

    /// Returns a user-defined operator as written in an expression: the symbol, or
    /// `OPERATOR(schema.symbol)`.
    pub fn operator_name(&self, oid: u32) -> Option<String> {
        let (name, _) = self.names.as_ref()?.operator(oid)?;
        // Operator symbols cannot contain a dot, so a dot means that the name is qualified.
        Some(if name.contains('.') { format!("OPERATOR({name})") } else { name })
    }

    /// Returns the labels of an enum type. Returns `None` for stored text, which uses positions.
    pub fn labels(&self, kind: TypeKind) -> Option<&EnumLabels> {
        self.names.as_ref().filter(|_| !self.is_stored)?.labels(kind.oid())
    }

    /// Returns `value` if it satisfies the constraints of `ty`, which may be a domain or an array
    /// of one. The constraints cannot call user-defined functions that need a session.
    pub fn check_domain(&self, value: Datum, ty: Type) -> Result<Datum> {
        if let (Some(_), Some(names)) = (ty.domain(), &self.names) {
            let (domain, is_array) = ty.named_oid();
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

    /// Returns the fields of a composite type.
    pub fn fields(&self, kind: TypeKind) -> Option<&[Field]> {
        // Exclude arrays: the catalog would resolve an array OID to its element type.
        self.names.as_ref().filter(|_| !kind.is_array())?.fields(kind.oid())
    }

    /// Resolves a type name that is given as text. Fails with 42704 if there is no such type, and
    /// as SQL does for bad syntax or a bad modifier.
    pub fn parse_type(&self, text: &str) -> Result<Type> {
        let names = self.names.as_deref();
        let missing = || SqlError::new(SqlState::UNDEFINED_OBJECT, format!("type \"{text}\" does not exist"));
        match names.filter(|_| !text.trim().is_empty()).and_then(|names| names.parse_type(text)) {
            Some(Err(error)) if error.state() == SqlState::FEATURE_NOT_SUPPORTED => Err(missing()),
            Some(found) => found,
            None => name::parse_type(text, names).ok_or_else(missing),
        }
    }

    /// Returns true if index keys of a type sort like its values. Keys hold `tsvector` and
    /// `tsquery` as text, so indexes on types that contain them can answer only equality.
    pub fn has_ordered_keys(&self, kind: TypeKind) -> bool {
        let mut pending = Vec::new();
        let mut next = Some(kind);
        while let Some(kind) = next {
            let kind = kind.element().unwrap_or(kind);
            if matches!(kind, TypeKind::TsVector | TypeKind::TsQuery) {
                return false;
            }
            if kind.repr() == crate::Repr::Record {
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
        use crate::Repr;
        let zone = crate::timezone::fixed_offset(&self.time_zone) != Some(0);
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

    /// Returns the context for text stored in the catalog. It depends neither on session settings
    /// nor on names that can change.
    #[must_use]
    pub fn stored(&self) -> TextContext {
        TextContext { names: self.names.clone(), is_stored: true, ..TextContext::default() }
    }
}

impl fmt::Debug for TextContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TextContext")
            // Print the whole zone, because a fixed-offset zone has no name.
            .field("time_zone", &self.time_zone)
            .field("date_order", &self.date_order)
            .field("date_style", &self.date_style)
            .field("extra_float_digits", &self.extra_float_digits)
            .field("bytea_escape", &self.bytea_escape)
            .field("xml_document", &self.xml_document)
            .field("interval_style", &self.interval_style)
            .finish_non_exhaustive()
    }
}
