//! Descriptors of user-defined functions and procedures.
//!
//! Several routines can share a name if their input argument types differ.

use std::any::Any;
use std::sync::Arc;

use cairn_sql_expr::ResolvedRoutine;
use cairn_sql_expr::func::Volatility;
use cairn_sql_expr::routine::RoutineDescriptor;
use cairn_sql_parser::ast::ArgMode;
use cairn_sql_types::{Oid, StoredDefinition, Type, TypeKind};

use super::aggregate::AggregateDesc;
use crate::{DescriptorKind, ObjectHeader};

/// The descriptor of a function, procedure or aggregate.
#[derive(Clone, Debug)]
pub struct RoutineDesc {
    pub header: ObjectHeader,
    pub definition: RoutineDefinition,
}

/// The definition of a routine, like a row of `pg_proc`.
#[derive(Clone, Debug, PartialEq)]
pub struct RoutineDefinition {
    /// True for a procedure, which is invoked by CALL and may end transactions.
    pub is_procedure: bool,
    /// All arguments in order, including output arguments and the columns of RETURNS TABLE.
    pub args: Vec<ArgDesc>,
    /// The result type. A procedure without OUT arguments returns nothing.
    pub result: ResultDesc,
    /// Language of the body.
    pub language: Language,
    /// IMMUTABLE, STABLE or VOLATILE.
    pub volatility: Volatility,
    /// STRICT: if any argument is NULL, the result is NULL and the body is not run.
    pub strict: bool,
    /// LEAKPROOF.
    pub leakproof: bool,
    /// SECURITY DEFINER: the routine runs with its owner's privileges.
    pub is_definer: bool,
    /// PARALLEL, encoded as in `pg_proc`: `u`, `r` or `s`.
    pub parallel: u8,
    /// COST.
    pub cost: f32,
    /// ROWS.
    pub rows: f32,
    /// SET clauses: the names and values of the settings in effect while the routine runs.
    pub settings: Vec<(String, String)>,
    /// The body given after AS. Empty if `sql_body` is set.
    pub source: String,
    /// The `BEGIN ATOMIC … END` or `RETURN` body as a stored tree.
    pub sql_body: Option<StoredDefinition>,
    /// Set if the routine is an aggregate, which has no body.
    pub aggregate: Option<AggregateDesc>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ArgDesc {
    /// Empty for an unnamed argument.
    pub name: String,
    pub mode: ArgMode,
    pub ty: Type,
    /// DEFAULT, as SQL text.
    pub default: Option<StoredDefinition>,
}

/// The result type of a routine.
#[derive(Clone, Debug, PartialEq)]
pub struct ResultDesc {
    /// The type of the result or, for a set-returning function, of each element.
    pub ty: Type,
    /// SETOF, or TABLE.
    pub is_set: bool,
}

/// The language of a routine body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Language {
    Sql,
    PlPgSql,
}

impl Language {
    pub fn name(self) -> &'static str {
        match self {
            Language::Sql => "sql",
            Language::PlPgSql => "plpgsql",
        }
    }

    /// OID in `pg_language`.
    pub fn oid(self) -> Oid {
        match self {
            Language::Sql => 14,
            Language::PlPgSql => 13_800,
        }
    }
}

impl RoutineDesc {
    /// Creates a descriptor for a routine that is not in the catalog yet, so that its definition
    /// can be checked. It has no OID and no schema.
    pub fn unstored(name: &str, definition: RoutineDefinition) -> RoutineDesc {
        RoutineDesc { header: ObjectHeader::new(DescriptorKind::Routine, 0, 0, name), definition }
    }

    /// Returns `function`, `procedure` or `aggregate`.
    pub fn kind_noun(&self) -> &'static str {
        match &self.definition {
            routine if routine.is_procedure => "procedure",
            routine if routine.aggregate.is_some() => "aggregate",
            _ => "function",
        }
    }
}

impl RoutineDefinition {
    pub fn inputs(&self) -> impl Iterator<Item = &ArgDesc> {
        self.args.iter().filter(|arg| arg.mode.is_input())
    }

    pub fn outputs(&self) -> impl Iterator<Item = &ArgDesc> {
        self.args.iter().filter(|arg| arg.mode.is_output())
    }

    /// Returns true for a function with one OUT parameter. That is its result, whereas other
    /// routines return a row of their OUT parameters.
    pub fn has_single_output(&self) -> bool {
        !self.is_procedure && self.outputs().count() == 1
    }

    /// Returns the input argument types, which distinguish overloads.
    pub fn signature(&self) -> Vec<Type> {
        self.inputs().map(|arg| arg.ty.unmodified()).collect()
    }

    /// Returns the OIDs of the types in the signature.
    pub fn input_oids(&self) -> Vec<Oid> {
        self.inputs().map(|arg| arg.ty.oid()).collect()
    }

    pub fn is_variadic(&self) -> bool {
        self.args.iter().any(|arg| arg.mode == ArgMode::Variadic)
    }

    /// Returns whether this is a trigger function.
    pub fn is_trigger(&self) -> bool {
        self.result.ty.kind == TypeKind::Trigger
    }

    /// Returns whether this is an event trigger function.
    pub fn is_event_trigger(&self) -> bool {
        self.result.ty.kind == TypeKind::EventTrigger
    }

    /// Returns the value of `pg_proc.prokind`.
    pub fn kind(&self) -> u8 {
        match &self.aggregate {
            Some(_) => b'a',
            None if self.is_procedure => b'p',
            None => b'f',
        }
    }
}

/// Returns whether `kind` is a polymorphic type, which is resolved from the actual arguments.
/// `record` does not count.
pub fn is_polymorphic_arg(kind: TypeKind) -> bool {
    kind.is_polymorphic() && kind != TypeKind::Record
}

/// Finds the routine with exactly these input argument types.
pub fn find_by_signature<'a>(
    routines: impl IntoIterator<Item = &'a Arc<RoutineDesc>>,
    signature: &[Type],
) -> Option<&'a Arc<RoutineDesc>> {
    let mut routines = routines.into_iter();
    routines.find(|desc| desc.definition.signature() == signature)
}

impl RoutineDescriptor for RoutineDesc {
    fn id(&self) -> Oid {
        self.id
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn volatility(&self) -> Volatility {
        self.definition.volatility
    }

    fn is_strict(&self) -> bool {
        self.definition.strict
    }
}

/// Access to the catalog descriptor of a called routine.
pub trait CalledRoutine {
    /// Returns the descriptor.
    fn descriptor(&self) -> &RoutineDesc;
    /// Returns a shared reference to the descriptor.
    fn shared_descriptor(&self) -> Arc<RoutineDesc>;
    /// Returns the routine's definition.
    fn routine(&self) -> &RoutineDefinition {
        &self.descriptor().definition
    }
}

impl CalledRoutine for ResolvedRoutine {
    fn descriptor(&self) -> &RoutineDesc {
        let desc: &dyn Any = &*self.desc;
        desc.downcast_ref().expect("only RoutineDesc implements RoutineDescriptor")
    }

    fn shared_descriptor(&self) -> Arc<RoutineDesc> {
        let desc: Arc<dyn Any + Send + Sync> = self.desc.clone();
        desc.downcast().expect("only RoutineDesc implements RoutineDescriptor")
    }
}
