//! Lowers the built-in functions that run a query which is given as text.
//!
//! Each becomes a call of a PL/pgSQL routine that is not in the catalog, so the query gets the
//! locks, privilege checks and retries of any nested statement. The routine is STABLE, which makes
//! the query read-only, as in PostgreSQL.

use std::sync::Arc;

use cairn_sql_catalog::descriptor::routine::{ArgDesc, Language, ResultDesc, RoutineDesc};
use cairn_sql_catalog::tree::{Expr, NO_POSITION};
use cairn_sql_catalog::{DescriptorKind, ObjectHeader, RoutineDefinition};
use cairn_sql_expr::func::xml_query::ROWS_TO_XML;
use cairn_sql_expr::func::{TableFunction, Volatility};
use cairn_sql_expr::{ResolvedRoutine, Scalar};
use cairn_sql_parser::ast::ArgMode;
use cairn_sql_types::{Oid, Result, Type, TypeKind};

use super::Planner;
use crate::plan::physical::RowSource;

/// The line break ends a comment at the end of the query.
const ALL_ROWS: &str = r"DECLARE result record; BEGIN
    EXECUTE pg_catalog.format(E'SELECT pg_catalog.array_agg(q.*) FROM (%s\n) q',
        pg_catalog.rtrim($1, E'; \t\r\n')) INTO result;
    RETURN result;
END";

/// Without a choice of weights, a lexeme without positions counts once.
const LEXEME_COUNTS: &str = r#"BEGIN
    RETURN QUERY EXECUTE pg_catalog.format('
        SELECT lexeme COLLATE "C", pg_catalog.count(*)::int, pg_catalog.sum(entries)::int
        FROM (SELECT l.lexeme, CASE WHEN %2$L OPERATOR(pg_catalog.~*) ''[a-d]''
                THEN pg_catalog.regexp_count(pg_catalog.array_to_string(l.weights, '',''), ''[_%2$s]'', 1, ''i'')
                ELSE coalesce(pg_catalog.cardinality(l.weights), 1) END AS entries
            FROM (%1$s
            ) q (document), pg_catalog.unnest(q.document) l) counted
        WHERE entries OPERATOR(pg_catalog.>) 0 GROUP BY 1 ORDER BY 1 DESC',
        pg_catalog.rtrim($1, E'; \t\r\n'), pg_catalog.regexp_replace($2, '[^a-dA-D]', '', 'g'));
END"#;

impl Planner<'_> {
    pub(super) fn query_to_xml(&mut self, oid: Oid, call: &Expr) -> Result<Scalar> {
        let called =
            self.built_in_routine((oid, "query_to_xml"), &call.args[..1], &[], ALL_ROWS.to_owned())?;
        let mut args = self.scalars(&call.args)?;
        args[0] = Scalar::Routine { called, args: vec![args[0].clone()], ty: TypeKind::Record.into() };
        Ok(Scalar::Call { function: &ROWS_TO_XML, args, ty: call.ty, position: call.position })
    }

    pub(super) fn ts_stat(
        &self,
        (oid, function): (Oid, &TableFunction),
        call: &Expr,
        args: Vec<Scalar>,
    ) -> Result<RowSource> {
        let source = LEXEME_COUNTS.replace("$2", if args.len() == 2 { "$2" } else { "''" });
        let called = self.built_in_routine((oid, function.name), &call.args, function.columns, source)?;
        Ok(RowSource::Routine { called, args, expands: true })
    }

    /// Defines a routine with text arguments. It returns a set if it has `columns`.
    fn built_in_routine(
        &self,
        (id, name): (Oid, &str),
        inputs: &[Expr],
        columns: &[(&str, TypeKind)],
        source: String,
    ) -> Result<Arc<ResolvedRoutine>> {
        let arg = |name: &str, mode, kind| ArgDesc {
            name: name.to_owned(),
            mode,
            ty: Type::new(kind),
            default: None,
        };
        let mut args = vec![arg("", ArgMode::In, TypeKind::Text); inputs.len()];
        args.extend(columns.iter().map(|(name, kind)| arg(name, ArgMode::Out, *kind)));
        let definition = RoutineDefinition {
            is_procedure: false,
            args,
            result: ResultDesc { ty: TypeKind::Record.into(), is_set: !columns.is_empty() },
            language: Language::PlPgSql,
            volatility: Volatility::Stable,
            strict: true,
            leakproof: false,
            is_definer: false,
            parallel: b'u',
            cost: 100.0,
            rows: 10_000.0,
            settings: Vec::new(),
            source,
            sql_body: None,
            aggregate: None,
        };
        let (name, kind) = (name.to_owned(), DescriptorKind::Routine);
        let header = ObjectHeader {
            id,
            name,
            kind,
            schema: cairn_sql_catalog::oids::PG_CATALOG,
            ..ObjectHeader::default()
        };
        let desc = Arc::new(RoutineDesc { header, definition });
        Ok(Arc::new(self.binder.resolve_routine(&desc, inputs, NO_POSITION)?))
    }
}
