//! Functions and procedures that users make.
//!
//! A routine has the descriptor of a relation without rows, like a type ([`super::user_type`]); [`RoutineDesc`] is what it
//! has besides. Several may have one name: what tells them apart is the types of the arguments that go in.

use std::any::Any;
use std::sync::Arc;

use super::aggregate::AggregateDesc;
use super::{Bindings, TableDesc};
use crate::ast::ArgMode;
use crate::expr::Called;
use crate::expr::routine::RoutineDescriptor;
use crate::func::Volatility;
use crate::types::{Oid, Type, TypeKind};

/// What makes a relation's descriptor one of a routine.
#[derive(Clone, Debug, PartialEq)]
pub struct RoutineDesc {
    /// A procedure: it is called by CALL and may end transactions.
    pub is_procedure: bool,
    /// Arguments in order, also those that come out, and the columns of TABLE.
    pub args: Vec<ArgDesc>,
    /// What it returns; of a procedure without OUT arguments, nothing.
    pub result: ResultDesc,
    /// Language of the body.
    pub language: Language,
    /// IMMUTABLE, STABLE or VOLATILE.
    pub volatility: Volatility,
    /// STRICT: for a NULL argument it is NULL and not run.
    pub strict: bool,
    /// LEAKPROOF.
    pub leakproof: bool,
    /// SECURITY DEFINER: it runs as its owner.
    pub is_definer: bool,
    /// PARALLEL, as `pg_proc` has it: `u`, `r` or `s`.
    pub parallel: u8,
    /// COST.
    pub cost: f32,
    /// ROWS.
    pub rows: f32,
    /// SET: names and values that settings have while it runs.
    pub settings: Vec<(String, String)>,
    /// What stands behind AS; of `sql_body`, nothing.
    pub source: String,
    /// The `BEGIN ATOMIC … END` or `RETURN` body in stored form (see [`Bindings`]).
    pub sql_body: Option<String>,
    /// Bindings of `sql_body`. Earlier versions stored none, and kept the body as it was written.
    pub bindings: Option<Arc<Bindings>>,
    /// Where it is an aggregate, which has no body.
    pub aggregate: Option<AggregateDesc>,
}

/// An argument.
#[derive(Clone, Debug, PartialEq)]
pub struct ArgDesc {
    /// Name; empty: it has none.
    pub name: String,
    /// Which way it goes.
    pub mode: ArgMode,
    /// Type.
    pub ty: Type,
    /// Domain to which its values belong.
    pub domain: Option<Oid>,
    /// DEFAULT, as SQL text.
    pub default: Option<String>,
}

/// What a routine returns.
#[derive(Clone, Debug, PartialEq)]
pub struct ResultDesc {
    /// Type of the value, or of each of a set.
    pub ty: Type,
    /// Domain to which it belongs.
    pub domain: Option<Oid>,
    /// SETOF, or TABLE.
    pub is_set: bool,
}

/// Languages of bodies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Language {
    Sql,
    PlPgSql,
}

impl Language {
    /// Its name.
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
    /// The arguments that callers give.
    pub fn inputs(&self) -> impl Iterator<Item = &ArgDesc> {
        self.args.iter().filter(|arg| arg.mode.goes_in())
    }

    /// The arguments that are parts of the result.
    pub fn outputs(&self) -> impl Iterator<Item = &ArgDesc> {
        self.args.iter().filter(|arg| arg.mode.comes_out())
    }

    /// Types of the arguments that callers give, which tell it from others of its name.
    pub fn signature(&self) -> Vec<TypeKind> {
        self.inputs().map(|arg| arg.ty.kind).collect()
    }

    /// Whether its last argument takes any number of values.
    pub fn is_variadic(&self) -> bool {
        self.args.iter().any(|arg| arg.mode == ArgMode::Variadic)
    }

    /// Whether it is run by triggers only.
    pub fn is_trigger(&self) -> bool {
        self.result.ty.kind == TypeKind::Trigger
    }

    /// Whether event triggers run it.
    pub fn is_event_trigger(&self) -> bool {
        self.result.ty.kind == TypeKind::EventTrigger
    }

    /// What `pg_proc.prokind` says.
    pub fn kind(&self) -> u8 {
        match &self.aggregate {
            Some(_) => b'a',
            None if self.is_procedure => b'p',
            None => b'f',
        }
    }
}

/// Whether what is passed determines the type that this one stands for.
pub fn is_open(kind: TypeKind) -> bool {
    kind.is_polymorphic() && kind != TypeKind::Record
}

/// Finds the routine of a name that takes just these types.
pub fn with_signature<'a>(
    routines: impl IntoIterator<Item = &'a Arc<TableDesc>>,
    signature: &[TypeKind],
) -> Option<&'a Arc<TableDesc>> {
    let mut routines = routines.into_iter();
    routines.find(|desc| desc.routine.as_ref().is_some_and(|routine| routine.signature() == signature))
}

impl RoutineDescriptor for TableDesc {
    fn id(&self) -> Oid {
        self.id
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn volatility(&self) -> Volatility {
        routine_of(self).volatility
    }

    fn is_strict(&self) -> bool {
        routine_of(self).strict
    }
}

fn routine_of(desc: &TableDesc) -> &RoutineDesc {
    desc.routine.as_ref().expect("it describes a routine")
}

/// Access to the catalog descriptor of a called routine.
pub trait CalledRoutine {
    /// Returns the descriptor.
    fn descriptor(&self) -> &TableDesc;
    /// Returns a shared reference to the descriptor.
    fn shared_descriptor(&self) -> Arc<TableDesc>;
    /// What makes the descriptor one of a routine.
    fn routine(&self) -> &RoutineDesc {
        routine_of(self.descriptor())
    }
}

impl CalledRoutine for Called {
    fn descriptor(&self) -> &TableDesc {
        let desc: &dyn Any = &*self.desc;
        desc.downcast_ref().expect("only TableDesc implements RoutineDescriptor")
    }

    fn shared_descriptor(&self) -> Arc<TableDesc> {
        let desc: Arc<dyn Any + Send + Sync> = self.desc.clone();
        desc.downcast().expect("only TableDesc implements RoutineDescriptor")
    }
}
