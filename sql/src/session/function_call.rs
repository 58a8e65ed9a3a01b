//! The FunctionCall protocol message (PostgreSQL's fast-path interface). Clients use it to read and
//! write large objects. The call is executed as a prepared `SELECT f($1, …)`.

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_exec::copy::Format;
use cairn_sql_expr::func::function_by_oid;
use cairn_sql_types::encoding::ConversionDirection;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{interrupt, write_binary, write_text};

use super::routine::CollectingSink;
use super::{ResultSink, Session};
use crate::{Result, SqlError, SqlState};

/// Name of the internal statement and portal. The leading space keeps it distinct from client
/// names.
const STATEMENT_NAME: &str = " function call";

impl Session {
    /// Handles a FunctionCall message as a separate statement. Returns the encoded result, or
    /// `None` for NULL.
    #[boxed]
    pub async fn call(
        &mut self,
        function: u32,
        formats: &[Format],
        args: &[Option<Bytes>],
        format: Format,
        sink: &mut dyn ResultSink,
    ) -> Result<Option<Vec<u8>>> {
        let mut output = CollectingSink::default();
        let called = self.call_as_statement(function, formats, args, &mut output).await;
        self.close_portal(STATEMENT_NAME);
        self.close_statement(STATEMENT_NAME);
        output.forward_notices(sink);
        let ended = self.on_sync(called.is_err(), sink).await;
        called.and(ended)?;
        let (Some(row), Some([column])) = (output.rows.first(), output.columns.as_deref()) else {
            return Err(SqlError::new(SqlState::INTERNAL, "function call returned no row"));
        };
        if row[0].is_null() {
            return Ok(None);
        }
        let (mut out, context) = (Vec::new(), self.derived().text.clone());
        let encoding = self.settings.encoding();
        let sent = match format {
            Format::Text => {
                interrupt::catch(|| {
                    write_text(&row[0], column.ty, &context, &mut out);
                    Ok(())
                })?;
                encoding.convert_text(&out, ConversionDirection::ToClient)?
            }
            Format::Binary => {
                write_binary(&row[0], column.ty, &context, &mut out);
                encoding.convert_binary(&out, column.ty.kind, ConversionDirection::ToClient, &context)?
            }
        };
        Ok(Some(sent.into_owned()))
    }

    async fn call_as_statement(
        &mut self,
        function: u32,
        formats: &[Format],
        args: &[Option<Bytes>],
        output: &mut CollectingSink,
    ) -> Result<()> {
        let (name, types) = self.lookup_function(function)?;
        if types.len() != args.len() {
            let message = format!(
                "function call message contains {} arguments but function requires {}",
                args.len(),
                types.len()
            );
            return Err(SqlError::new(SqlState::PROTOCOL_VIOLATION, message));
        }
        let placeholders: Vec<String> = (1..=args.len()).map(|number| format!("${number}")).collect();
        let sql = format!("SELECT {name}({})", placeholders.join(", "));
        self.on_parse(STATEMENT_NAME, &sql, &types).await?;
        self.on_bind(STATEMENT_NAME, STATEMENT_NAME, formats, args, &[]).await?;
        self.on_execute(STATEMENT_NAME, 0, output).await.map(|_| ())
    }

    /// Returns a function's quoted, schema-qualified name and the OIDs of its argument types.
    fn lookup_function(&mut self, oid: u32) -> Result<(String, Vec<u32>)> {
        if let Some(function) = function_by_oid(oid) {
            let types = function.args.iter().map(|kind| kind.oid()).collect();
            return Ok((format!("pg_catalog.{}", quote_identifier(function.name)), types));
        }
        let catalog = &self.derived().view.catalog;
        let Some(found) = catalog.routine(oid) else {
            let message = format!("function with OID {oid} does not exist");
            return Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message));
        };
        let schema = quote_identifier(catalog.schema_name(found.schema));
        let types = found.definition.signature().iter().map(|kind| kind.oid()).collect();
        Ok((format!("{schema}.{}", quote_identifier(&found.name)), types))
    }
}
