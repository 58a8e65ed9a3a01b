//! Validates CREATE AGGREGATE and builds the aggregate's descriptor. Compare PostgreSQL's
//! `aggregatecmds.c` and `pg_aggregate.c`.

use cairn_sql_catalog::descriptor::aggregate::{AggregateDesc, Transition};
use cairn_sql_catalog::descriptor::routine::{ArgDesc, Language, ResultDesc, is_polymorphic_arg};
use cairn_sql_catalog::tree::NO_POSITION;
use cairn_sql_catalog::{FunctionRef, RoutineDefinition};
use cairn_sql_expr::func::Volatility;
use cairn_sql_parser::ast::{
    ArgMode, CreateAggregate, ObjectName, RoutineArg, RoutineKind, RoutineType, TypeName,
};
use cairn_sql_types::{Category, Result, SqlError, SqlState, Type, parse_text};

use super::attribute::{Attributes, unknown_attribute_warnings};
use super::create_routine::{INVALID_DEFINITION, check_polymorphic_result};
use crate::bind::Binder;
use crate::bind::expr::support_function::{SupportFunction, is_binary_coercible};

const KNOWN_ATTRIBUTES: &[&str] = &[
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

/// Returns a warning for each unrecognized attribute of CREATE AGGREGATE.
pub fn aggregate_warnings(create: &CreateAggregate) -> Vec<SqlError> {
    unknown_attribute_warnings(&create.attributes, KNOWN_ATTRIBUTES, "aggregate")
}

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(INVALID_DEFINITION, message.into())
}

fn mismatch(message: String) -> SqlError {
    SqlError::new(SqlState::DATATYPE_MISMATCH, message)
}

/// The argument types of the aggregate being defined.
struct AggregateArgTypes {
    types: Vec<Type>,
    /// For an ordered-set aggregate: the number of direct arguments.
    direct: Option<usize>,
}

impl AggregateArgTypes {
    /// Returns the direct and the aggregated argument types.
    fn split(&self) -> (&[Type], &[Type]) {
        self.types.split_at(self.direct.unwrap_or(0))
    }
}

/// One implementation of an aggregate: the plain or the moving-aggregate one.
struct AggregateImpl {
    transition: Transition,
    /// The inverse transition function, which removes a row from the state.
    inverse: Option<FunctionRef>,
    result: Type,
}

impl Binder<'_> {
    /// Binds CREATE AGGREGATE.
    pub fn bind_create_aggregate(&mut self, create: &CreateAggregate) -> Result<RoutineDefinition> {
        let given = Attributes::new(&create.attributes, KNOWN_ATTRIBUTES);
        let direct_arg_count = create.args.as_ref().and_then(|args| args.direct);
        let is_hypothetical = given.flag("hypothetical")?;
        if is_hypothetical && direct_arg_count.is_none() {
            return Err(invalid("only ordered-set aggregates can be hypothetical"));
        }
        for name in ["stype", "sfunc"] {
            if !given.has(name) {
                return Err(invalid(format!("aggregate {name} must be specified")));
            }
        }
        check_dependent_attributes(&given)?;
        let args = self.aggregate_arguments(create, &given)?;
        let inputs =
            AggregateArgTypes { types: args.iter().map(|arg| arg.ty).collect(), direct: direct_arg_count };
        let (direct_types, sorted) = inputs.split();
        if is_hypothetical && !direct_types.ends_with(sorted) {
            return Err(invalid(
                "a hypothetical-set aggregate must have direct arguments matching its aggregated arguments",
            ));
        }
        let AggregateImpl { transition, result, .. } = self.bind_aggregate_impl(&given, "", &inputs)?;
        let combine = match given.function("combinefunc")? {
            None => None,
            Some(name) => {
                let found = self.aggregate_support_function(&name, &[transition.state; 2])?;
                self.check_returns_state(&found, "combine", &name, transition.state)?;
                Some(found.function)
            }
        };
        check_polymorphic_result(self.format_type(result), result.kind, &inputs.types, "result").map_err(
            |mut error| {
                error.fields_mut().state = SqlState::DATATYPE_MISMATCH;
                error
            },
        )?;
        let moving =
            if given.has("mstype") { Some(self.bind_aggregate_impl(&given, "m", &inputs)?) } else { None };
        if let Some(other) = moving.as_ref().filter(|moving| moving.result != result) {
            let (other, result) = (self.format_type(other.result), self.format_type(result));
            let message = format!(
                "moving-aggregate implementation returns type {other}, but plain implementation returns type {result}"
            );
            return Err(invalid(message));
        }
        let moving = moving.and_then(|moving| Some((moving.transition, moving.inverse?)));
        let sort_operator = self.sort_operator(&given, &inputs)?;
        let aggregate =
            AggregateDesc { direct_arg_count, is_hypothetical, transition, moving, combine, sort_operator };
        Ok(RoutineDefinition {
            is_procedure: false,
            args,
            result: ResultDesc { ty: result, is_set: false },
            rows: 0.0,
            language: Language::Sql,
            volatility: Volatility::Immutable,
            strict: false,
            leakproof: false,
            is_definer: false,
            parallel: parse_parallel(&given)?,
            cost: 1.0,
            settings: Vec::new(),
            source: String::new(),
            sql_body: None,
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
        self.bind_routine_args(&written, RoutineKind::Aggregate)
    }

    /// Resolves a support function, which must accept the `given` types without run-time coercion.
    fn aggregate_support_function(&self, name: &ObjectName, given: &[Type]) -> Result<SupportFunction> {
        let found = self.resolve_support_function(name, given)?;
        if given.iter().zip(&found.arg_types).any(|(given, taken)| !is_binary_coercible(*given, *taken)) {
            let shown = self.format_signature(&name.to_string(), &found.arg_types);
            return Err(mismatch(format!("function {shown} requires run-time type coercion")));
        }
        Ok(found)
    }

    /// Fails unless a support function returns the state type. `what` names the function's role in
    /// the error message.
    fn check_returns_state(
        &self,
        found: &SupportFunction,
        what: &str,
        name: &ObjectName,
        state: Type,
    ) -> Result<()> {
        if found.result == state {
            return Ok(());
        }
        let state = self.format_type(state);
        Err(mismatch(format!("return type of {what} function {name} is not {state}")))
    }

    /// Binds one implementation of the aggregate. `prefix` is the prefix of its attribute names:
    /// empty for the plain one, `m` for the moving one.
    fn bind_aggregate_impl(
        &mut self,
        given: &Attributes<'_>,
        prefix: &str,
        inputs: &AggregateArgTypes,
    ) -> Result<AggregateImpl> {
        let named = |name: &str| format!("{prefix}{name}");
        let missing = |name: &str| invalid(format!("aggregate {prefix}{name} must be specified"));
        let state = given.ty(&named("stype"))?.ok_or_else(|| missing("stype"))?;
        let state = self.signature_type(&state)?;
        if state.kind.category() == Category::Pseudo && !is_polymorphic_arg(state.kind) {
            let shown = self.format_type(state);
            return Err(invalid(format!("aggregate transition data type cannot be {shown}")));
        }
        let initial_value = given.text(&named("initcond"))?;
        if let Some(initial_value) = initial_value.as_ref().filter(|_| !is_polymorphic_arg(state.kind)) {
            self.settings.text.check_domain(parse_text(initial_value, state, &self.settings.text)?, state)?;
        }
        check_polymorphic_result(self.format_type(state), state.kind, &inputs.types, "transition")?;
        let (direct, aggregated) = inputs.split();
        let arg_types = [&[state][..], aggregated].concat();
        let function = given.function(&named("sfunc"))?.ok_or_else(|| missing("sfunc"))?;
        let next = self.aggregate_support_function(&function, &arg_types)?;
        self.check_returns_state(&next, "transition", &function, state)?;
        // With a strict transition function and no initial value, the first input becomes the
        // state.
        let fits =
            inputs.types.first().is_some_and(|initial_value| is_binary_coercible(*initial_value, state));
        if next.strict && initial_value.is_none() && !fits {
            return Err(invalid(
                "must not omit initial value when transition function is strict and transition type is not compatible with \
                 input type",
            ));
        }
        let inverse = match given.function("minvfunc")?.filter(|_| !prefix.is_empty()) {
            None => None,
            Some(function) => {
                let inverse = self.aggregate_support_function(&function, &arg_types)?;
                self.check_returns_state(&inverse, "inverse transition", &function, state)?;
                if inverse.strict != next.strict {
                    let message =
                        "strictness of aggregate's forward and inverse transition functions must match";
                    return Err(invalid(message));
                }
                Some(inverse.function)
            }
        };
        let final_extra = given.flag(&named("finalfunc_extra"))?;
        let (final_function, result) = match given.function(&named("finalfunc"))? {
            None => (None, state),
            Some(function) => {
                let aggregated = if final_extra { aggregated } else { &[] };
                let final_function =
                    self.aggregate_support_function(&function, &[&[state][..], direct, aggregated].concat())?;
                if final_extra && final_function.strict {
                    return Err(invalid("final function with extra arguments must not be declared STRICT"));
                }
                (Some(final_function.function), final_function.result)
            }
        };
        let final_modify = match given.text(&named("finalfunc_modify"))?.as_deref() {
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
        let transition = Transition {
            function: next.function,
            state,
            initial_value,
            final_function,
            final_extra,
            final_modify,
            space,
        };
        Ok(AggregateImpl { transition, inverse, result })
    }

    fn sort_operator(
        &self,
        given: &Attributes<'_>,
        inputs: &AggregateArgTypes,
    ) -> Result<Option<FunctionRef>> {
        let Some(name) = given.operator("sortop")? else { return Ok(None) };
        let [ty] = inputs.types[..] else {
            return Err(invalid("sort operator can only be specified for single-argument aggregates"));
        };
        let schema = name.schema.as_deref();
        if let Some(found) = self.resolve_user_operator(schema, &name.symbol, &[ty, ty], NO_POSITION)? {
            return Ok(Some(FunctionRef::Defined(found.id)));
        }
        self.find_operator(schema, &name.symbol, &[ty, ty], NO_POSITION).map(|found| Some(found.into()))
    }
}

/// Checks that the serialization and moving-aggregate attributes come in valid combinations.
fn check_dependent_attributes(given: &Attributes<'_>) -> Result<()> {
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

fn parse_parallel(given: &Attributes<'_>) -> Result<u8> {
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
