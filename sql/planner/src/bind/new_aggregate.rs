//! CREATE AGGREGATE: what an aggregate is made of, and what is wrong with that.

use super::Binder;
use super::attribute::{Attributes, unknown};
use super::coerce::NOWHERE;
use super::component::{Component, is_same_binary};
use super::new_routine::check_determined;
use crate::ast::{ArgMode, CreateAggregate, ObjectName, RoutineArg, RoutineKind, RoutineType, TypeName};
use crate::bind::INVALID_DEFINITION;
use crate::catalog::aggregate::{AggregateDesc, Transition};
use crate::catalog::routine::{ArgDesc, Language, ResultDesc, is_open};
use crate::catalog::{FunctionRef, RoutineDesc};
use crate::func::Volatility;
use crate::types::{Category, Type, TypeKind, parse_text};
use crate::{Result, SqlError, SqlState};

const KNOWN: &[&str] = &[
    "sfunc",
    "sfunc1",
    "stype",
    "stype1",
    "sspace",
    "finalfunc",
    "finalfunc_extra",
    "finalfunc_modify",
    "combinefunc",
    "serialfunc",
    "deserialfunc",
    "initcond",
    "initcond1",
    "msfunc",
    "minvfunc",
    "mstype",
    "msspace",
    "mfinalfunc",
    "mfinalfunc_extra",
    "mfinalfunc_modify",
    "minitcond",
    "sortop",
    "basetype",
    "hypothetical",
    "parallel",
];

/// What CREATE AGGREGATE is to warn of.
pub fn warnings_of_aggregate(create: &CreateAggregate) -> Vec<SqlError> {
    unknown(&create.attributes, KNOWN, "aggregate")
}

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(INVALID_DEFINITION, message.into())
}

fn mismatch(message: String) -> SqlError {
    SqlError::new(SqlState::DATATYPE_MISMATCH, message)
}

/// The arguments of an aggregate that is being made.
struct Inputs {
    kinds: Vec<TypeKind>,
    /// Of one with WITHIN GROUP: how many stand before that.
    direct: Option<usize>,
}

impl Inputs {
    /// What stands before WITHIN GROUP, and what is taken of each row.
    fn parts(&self) -> (&[TypeKind], &[TypeKind]) {
        self.kinds.split_at(self.direct.unwrap_or(0))
    }
}

/// A way to compute it.
struct Way {
    course: Transition,
    /// What takes a row out of a state.
    back: Option<FunctionRef>,
    result: TypeKind,
}

impl Binder<'_> {
    /// What an aggregate is.
    pub fn new_aggregate(&mut self, create: &CreateAggregate) -> Result<RoutineDesc> {
        let given = Attributes::new(&create.attributes, KNOWN);
        let direct = create.args.as_ref().and_then(|args| args.direct);
        let is_hypothetical = given.flag("hypothetical")?;
        if is_hypothetical && direct.is_none() {
            return Err(invalid("only ordered-set aggregates can be hypothetical"));
        }
        for name in ["stype", "sfunc"] {
            if !given.has(name) {
                return Err(invalid(format!("aggregate {name} must be specified")));
            }
        }
        check_moving(&given)?;
        let args = self.aggregate_arguments(create, &given)?;
        let inputs = Inputs { kinds: args.iter().map(|arg| arg.ty.kind).collect(), direct };
        let (before, sorted) = inputs.parts();
        if is_hypothetical && !before.ends_with(sorted) {
            return Err(invalid(
                "a hypothetical-set aggregate must have direct arguments matching its aggregated arguments",
            ));
        }
        let Way { course, result, .. } = self.way_of(&given, "", &inputs)?;
        let combine = match given.function("combinefunc")? {
            None => None,
            Some(name) => {
                let found = self.part_of_aggregate(&name, &[course.state.kind; 2])?;
                self.check_state(&found, "combine", &name, course.state.kind)?;
                Some(found.function)
            }
        };
        check_determined(self.shown(result), result, &inputs.kinds, "result").map_err(|mut error| {
            error.fields_mut().state = SqlState::DATATYPE_MISMATCH;
            error
        })?;
        let moving = if given.has("mstype") { Some(self.way_of(&given, "m", &inputs)?) } else { None };
        if let Some(other) = moving.as_ref().filter(|moving| moving.result != result) {
            let (other, result) = (self.shown(other.result), self.shown(result));
            let message = format!(
                "moving-aggregate implementation returns type {other}, but plain implementation returns type {result}"
            );
            return Err(invalid(message));
        }
        let moving = moving.and_then(|moving| Some((moving.course, moving.back?)));
        let sort_operator = self.sort_operator(&given, &inputs)?;
        let aggregate = AggregateDesc { direct, is_hypothetical, course, moving, combine, sort_operator };
        Ok(RoutineDesc {
            is_procedure: false,
            args,
            result: ResultDesc { ty: Type::new(result), domain: None, is_set: false },
            rows: 0.0,
            language: Language::Sql,
            volatility: Volatility::Immutable,
            strict: false,
            leakproof: false,
            is_definer: false,
            parallel: parallel(&given)?,
            cost: 1.0,
            settings: Vec::new(),
            source: String::new(),
            sql_body: None,
            bindings: None,
            aggregate: Some(aggregate),
        })
    }

    fn aggregate_arguments(
        &mut self,
        create: &CreateAggregate,
        given: &Attributes<'_>,
    ) -> Result<Vec<ArgDesc>> {
        let base = given.ty("basetype")?;
        let of_base = |ty: TypeName| RoutineArg {
            name: None,
            mode: ArgMode::In,
            ty: RoutineType::Named(ty),
            default: None,
        };
        let written = match (&create.args, base) {
            (Some(_), Some(_)) => {
                return Err(invalid("basetype is redundant with aggregate input type specification"));
            }
            (None, None) => return Err(invalid("aggregate input type must be specified")),
            (None, Some(base)) if base.schema.is_none() && base.name.eq_ignore_ascii_case("any") => {
                Vec::new()
            }
            (None, Some(base)) => vec![of_base(base)],
            (Some(args), None) => args.args.clone(),
        };
        if written.iter().any(|arg| !matches!(arg.mode, ArgMode::In | ArgMode::Variadic)) {
            return Err(invalid("aggregates cannot have output arguments"));
        }
        if let Some(arg) = written.iter().find(|arg| arg.default.is_some()) {
            let position = arg.default.as_ref().map_or(0, |default| default.position);
            return Err(
                SqlError::new(SqlState::SYNTAX_ERROR, "syntax error at or near \"DEFAULT\"").at(position)
            );
        }
        if create.args.as_ref().is_some_and(|args| args.direct == Some(args.args.len())) {
            return Err(SqlError::unsupported("an ordered-set aggregate with VARIADIC arguments"));
        }
        self.new_arguments(&written, RoutineKind::Aggregate)
    }

    /// One of the functions of an aggregate: it takes these values as they are.
    fn part_of_aggregate(&self, name: &ObjectName, given: &[TypeKind]) -> Result<Component> {
        let found = self.component(name, given)?;
        if given.iter().zip(&found.takes).any(|(given, taken)| !is_same_binary(*given, *taken)) {
            let shown = self.shown_call(&name.to_string(), &found.takes);
            return Err(mismatch(format!("function {shown} requires run-time type coercion")));
        }
        Ok(found)
    }

    /// Fails unless a function makes states of a type; `what` function it is.
    fn check_state(&self, found: &Component, what: &str, name: &ObjectName, state: TypeKind) -> Result<()> {
        if found.result == state {
            return Ok(());
        }
        let state = self.shown(state);
        Err(mismatch(format!("return type of {what} function {name} is not {state}")))
    }

    /// One way to compute an aggregate; `prefix` begins the names of its attributes.
    fn way_of(&mut self, given: &Attributes<'_>, prefix: &str, inputs: &Inputs) -> Result<Way> {
        let named = |name: &str| format!("{prefix}{name}");
        let missing = |name: &str| invalid(format!("aggregate {prefix}{name} must be specified"));
        let state = given.ty(&named("stype"))?.ok_or_else(|| missing("stype"))?;
        let state = Type::new(self.plain_type(&state)?);
        if state.kind.category() == Category::Pseudo && !is_open(state.kind) {
            let shown = self.shown(state);
            return Err(invalid(format!("aggregate transition data type cannot be {shown}")));
        }
        let first = given.text(&named("initcond"))?;
        if let Some(first) = first.as_ref().filter(|_| !is_open(state.kind)) {
            parse_text(first, state, &self.settings.text)?;
        }
        check_determined(self.shown(state.kind), state.kind, &inputs.kinds, "transition")?;
        let (direct, of_rows) = inputs.parts();
        let takes = [&[state.kind][..], of_rows].concat();
        let function = given.function(&named("sfunc"))?.ok_or_else(|| missing("sfunc"))?;
        let next = self.part_of_aggregate(&function, &takes)?;
        self.check_state(&next, "transition", &function, state.kind)?;
        // The first value is the first state then.
        let fits = inputs.kinds.first().is_some_and(|first| is_same_binary(*first, state.kind));
        if next.strict && first.is_none() && !fits {
            return Err(invalid(
                "must not omit initial value when transition function is strict and transition type is not compatible with \
                 input type",
            ));
        }
        let back = match given.function("minvfunc")?.filter(|_| !prefix.is_empty()) {
            None => None,
            Some(function) => {
                let back = self.part_of_aggregate(&function, &takes)?;
                self.check_state(&back, "inverse transition", &function, state.kind)?;
                if back.strict != next.strict {
                    let message =
                        "strictness of aggregate's forward and inverse transition functions must match";
                    return Err(invalid(message));
                }
                Some(back.function)
            }
        };
        let is_extra = given.flag(&named("finalfunc_extra"))?;
        let (last, result) = match given.function(&named("finalfunc"))? {
            None => (None, state.kind),
            Some(function) => {
                let of_rows = if is_extra { of_rows } else { &[] };
                let last =
                    self.part_of_aggregate(&function, &[&[state.kind][..], direct, of_rows].concat())?;
                if is_extra && last.strict {
                    return Err(invalid("final function with extra arguments must not be declared STRICT"));
                }
                (Some(last.function), last.result)
            }
        };
        let modify = match given.text(&named("finalfunc_modify"))?.as_deref() {
            None if inputs.direct.is_some() => b'w',
            None | Some("read_only") => b'r',
            Some("shareable") => b's',
            Some("read_write") => b'w',
            Some(_) => {
                let name = named("finalfunc_modify");
                let message = format!("parameter \"{name}\" must be READ_ONLY, SHAREABLE, or READ_WRITE");
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
            }
        };
        let space = given.number(&named("sspace"))?;
        let course = Transition { function: next.function, state, first, last, is_extra, modify, space };
        Ok(Way { course, back, result })
    }

    fn sort_operator(&self, given: &Attributes<'_>, inputs: &Inputs) -> Result<Option<FunctionRef>> {
        let Some(name) = given.operator("sortop")? else { return Ok(None) };
        let [kind] = inputs.kinds[..] else {
            return Err(invalid("sort operator can only be specified for single-argument aggregates"));
        };
        let schema = name.schema.as_deref();
        if let Some(found) = self.defined_operator(schema, &name.symbol, &[kind, kind], NOWHERE)? {
            return Ok(Some(FunctionRef::Defined(found.id)));
        }
        self.find_operator(schema, &name.symbol, &[kind, kind], NOWHERE).map(|found| Some(found.into()))
    }
}

/// Fails where attributes are there without others that they need.
fn check_moving(given: &Attributes<'_>) -> Result<()> {
    let internal = ["serialfunc", "deserialfunc"].map(|name| given.has(name));
    match internal {
        [false, false] => {}
        [true, true] => {
            let message = "serialization functions may be specified only when the aggregate transition data type is internal";
            return Err(invalid(message));
        }
        _ => {
            return Err(invalid(
                "must specify both or neither of serialization and deserialization functions",
            ));
        }
    }
    if given.has("mstype") {
        return match ["msfunc", "minvfunc"].into_iter().find(|name| !given.has(name)) {
            Some(name) => {
                Err(invalid(format!("aggregate {name} must be specified when mstype is specified")))
            }
            None => Ok(()),
        };
    }
    let others = ["msfunc", "minvfunc", "mfinalfunc", "msspace", "minitcond"];
    match others.into_iter().find(|name| given.has(name)) {
        Some(name) => Err(invalid(format!("aggregate {name} must not be specified without mstype"))),
        None => Ok(()),
    }
}

fn parallel(given: &Attributes<'_>) -> Result<u8> {
    match given.text("parallel")?.as_deref() {
        Some("safe") => Ok(b's'),
        Some("restricted") => Ok(b'r'),
        None | Some("unsafe") => Ok(b'u'),
        Some(_) => {
            let message = "parameter \"parallel\" must be SAFE, RESTRICTED, or UNSAFE";
            Err(SqlError::new(SqlState::SYNTAX_ERROR, message))
        }
    }
}
