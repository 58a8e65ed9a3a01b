//! Compiles SQL-language functions. The body is a list of statements, and the last one produces the
//! result.

use cairn_sql_catalog::tree::{self, Definition};
use cairn_sql_parser::ast::{Distinct, Expr, QueryBody, SelectItem, Statement};
use cairn_sql_parser::parse;
use cairn_sql_types::{Result, SqlError, SqlState, StoredDefinition, TypeKind};

use super::{CompileContext, RoutineCode, Scope, Slot, Step};
use crate::plan::variables::VariableConflict;

/// Returns the empty code of the routine `name`, with its arguments in scope 0.
pub(super) fn with_arguments(name: &str, slots: Vec<Slot>) -> RoutineCode {
    let mut code =
        RoutineCode { is_sql: true, conflict: VariableConflict::UseColumn, slots, ..RoutineCode::default() };
    let names = code.slots.iter().enumerate().map(|(slot, arg)| (arg.name.clone(), slot));
    let names = names.filter(|(name, _)| !name.is_empty()).collect();
    code.scopes.push(Scope { parent: None, label: Some(name.into()), names, slot_limit: None });
    code
}

/// Compiles a list of statements.
pub fn compile(text: &str, context: &CompileContext<'_, '_>) -> Result<RoutineCode> {
    let statements = parse::parse(text)?;
    for parsed in &statements {
        let what = match &parsed.statement {
            Statement::Begin(_)
            | Statement::Commit { .. }
            | Statement::Rollback { .. }
            | Statement::PrepareTransaction
            | Statement::Savepoint(_) => Some("a transaction command"),
            _ => None,
        };
        if let Some(what) = what {
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                format!("{what} is not allowed in an SQL function"),
            ));
        }
    }
    let texts: Vec<_> = statements.iter().map(|parsed| &text[parsed.text.clone()]).collect();
    compile_statements(
        &texts,
        statements.last().is_some_and(|parsed| returns_rows(&parsed.statement)),
        context,
    )
}

/// Compiles the stored tree of a SQL-standard body.
pub(super) fn compile_stored(
    body: &StoredDefinition,
    context: &CompileContext<'_, '_>,
) -> Result<RoutineCode> {
    let (stored, has_rows) = Definition::read(body, |body| {
        let mut body = body.clone();
        let statements = std::mem::take(&mut body.statements);
        let has_rows = statements
            .last()
            .is_some_and(|last| matches!(last, tree::Statement::Query(_)) || !last.columns().is_empty());
        let alone = |statement| {
            body.statements = vec![statement];
            body.encode()
        };
        (statements.into_iter().map(alone).collect::<Vec<_>>(), has_rows)
    })?;
    let mut code =
        compile_statements(&stored.iter().map(|tree| &**tree).collect::<Vec<_>>(), has_rows, context)?;
    code.fragments.iter_mut().zip(stored).for_each(|(fragment, tree)| fragment.stored = Some(tree));
    Ok(code)
}

/// Builds the steps for statements. `has_rows` is true if the last one returns rows.
fn compile_statements(
    statements: &[&str],
    has_rows: bool,
    context: &CompileContext<'_, '_>,
) -> Result<RoutineCode> {
    let mut code = with_arguments(context.name, context.args.clone());
    let has_result = context.result.is_some_and(|ty| ty.kind != TypeKind::Void);
    let last = statements.len().wrapping_sub(1);
    for (n, text) in statements.iter().enumerate() {
        let fragment = code.add_fragment(text, true, None, 0);
        code.steps.push(if n == last && has_result {
            Step::Result(fragment)
        } else {
            Step::Sql(fragment, None)
        });
        code.lines.push((n as u32 + 1, "statement"));
    }
    if has_result && !has_rows {
        let message = "return type mismatch in function declared to return ";
        let shown = context.binder.display_type(context.result.expect("the function has a result type"));
        let detail = "Function's final statement must be SELECT or INSERT/UPDATE/DELETE/MERGE RETURNING.";
        return Err(SqlError::new(SqlState(*b"42P13"), format!("{message}{shown}")).detail(detail));
    }
    code.steps.push(Step::End);
    code.lines.push((0, "end"));
    Ok(code)
}

/// Returns true for a `RETURN` body and false for a `BEGIN ATOMIC` body.
pub fn is_return(body: &str) -> bool {
    body.get(..6).is_some_and(|word| word.eq_ignore_ascii_case("return"))
}

/// Rewrites a `RETURN` or `BEGIN ATOMIC` body as a list of statements, preserving byte offsets.
pub fn statement_list(body: &str) -> String {
    let tokens = parse::lex::tokens(body).unwrap_or_default();
    let mut words: Vec<_> =
        tokens.iter().map(|token| token.start..token.end).filter(|word| !word.is_empty()).collect();
    let mut text = body.to_owned();
    if !is_return(body) && words.len() >= 3 {
        let end = words.pop();
        for word in words.drain(..2).chain(end) {
            text.replace_range(word.clone(), &" ".repeat(word.len()));
        }
    }
    let mut starts_statement = true;
    for word in words {
        if starts_statement && body[word.clone()].eq_ignore_ascii_case("return") {
            text.replace_range(word.clone(), "SELECT");
        }
        starts_statement = &body[word] == ";";
    }
    text
}

fn returns_rows(statement: &Statement) -> bool {
    match statement {
        Statement::Query(_) => true,
        Statement::Insert(insert) => !insert.returning.is_empty(),
        Statement::Update(update) => !update.returning.is_empty(),
        Statement::Delete(delete) => !delete.returning.is_empty(),
        Statement::Merge(merge) => !merge.returning.is_empty(),
        _ => false,
    }
}

/// Returns the expression if the statement is a bare `SELECT expr`.
pub fn as_simple_expression(statement: &Statement) -> Option<&Expr> {
    let Statement::Query(query) = statement else { return None };
    let QueryBody::Select(body) = &query.body else { return None };
    let is_plain = query.with.is_empty()
        && query.order_by.is_empty()
        && query.limit.is_none()
        && query.offset.is_none()
        && query.as_of.is_none()
        && body.distinct == Distinct::All
        && body.from.is_empty()
        && body.filter.is_none()
        && body.group_by.is_empty()
        && body.having.is_none()
        && body.windows.is_empty();
    match body.items.as_slice() {
        [SelectItem::Expr { expr, .. }] if is_plain => Some(expr),
        _ => None,
    }
}
