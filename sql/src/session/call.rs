//! The function call message, by which clients read and write large objects.

use bytes::Bytes;

use super::routine::Collected;
use super::{ResultSink, Session};
use crate::copy::Format;
use crate::func::all_functions;
use crate::interrupt;
use crate::types::encoding::Way;
use crate::types::keyword::quote_identifier;
use crate::types::{write_binary, write_text};
use crate::{Result, SqlError, SqlState};

/// The name under which a call is prepared: no client's statement has one like it.
const NAME: &str = " function call";

impl Session {
    /// Calls a function by its OID, as a statement of its own; `None`: it returns NULL.
    pub(super) async fn on_call(
        &mut self,
        function: u32,
        formats: &[Format],
        args: &[Option<Bytes>],
        format: Format,
        sink: &mut dyn ResultSink,
    ) -> Result<Option<Vec<u8>>> {
        let mut answer = Collected::default();
        let called = self.call_as_statement(function, formats, args, &mut answer).await;
        self.close_portal(NAME);
        self.close_statement(NAME);
        answer.pass_notices(sink);
        let ended = self.on_sync(called.is_err(), sink).await;
        called.and(ended)?;
        let (Some(row), Some([column])) = (answer.rows.first(), answer.columns.as_deref()) else {
            return Err(SqlError::new(SqlState::INTERNAL, "a function has returned nothing"));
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
                encoding.text(&out, Way::Out)?
            }
            Format::Binary => {
                write_binary(&row[0], column.ty, &context, &mut out);
                encoding.binary(&out, column.ty.kind, Way::Out, &context)?
            }
        };
        Ok(Some(sent.into_owned()))
    }

    async fn call_as_statement(
        &mut self,
        function: u32,
        formats: &[Format],
        args: &[Option<Bytes>],
        answer: &mut Collected,
    ) -> Result<()> {
        let (name, types) = self.function_of(function)?;
        if types.len() != args.len() {
            let message = format!(
                "function call message contains {} arguments but function requires {}",
                args.len(),
                types.len()
            );
            return Err(SqlError::new(SqlState::PROTOCOL_VIOLATION, message));
        }
        let places: Vec<String> = (1..=args.len()).map(|number| format!("${number}")).collect();
        let sql = format!("SELECT {name}({})", places.join(", "));
        self.on_parse(NAME, &sql, &types).await?;
        self.on_bind(NAME, NAME, formats, args, &[]).await?;
        self.on_execute(NAME, 0, answer).await.map(|_| ())
    }

    /// A function's name as statements have it, and the OIDs of its arguments' types.
    fn function_of(&mut self, oid: u32) -> Result<(String, Vec<u32>)> {
        if let Some((_, function)) = all_functions().find(|(known, _)| *known == oid) {
            let types = function.args.iter().map(|kind| kind.oid()).collect();
            return Ok((format!("pg_catalog.{}", quote_identifier(function.name)), types));
        }
        let catalog = &self.derived().view.catalog;
        let found = catalog.get(oid).and_then(|found| Some((found, found.routine.as_ref()?)));
        let Some((found, routine)) = found else {
            let message = format!("function with OID {oid} does not exist");
            return Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message));
        };
        let schema = quote_identifier(catalog.schema_name(found.schema));
        let types = routine.signature().iter().map(|kind| kind.oid()).collect();
        Ok((format!("{schema}.{}", quote_identifier(&found.name)), types))
    }
}
