//! `cairn extension install`, a SQL client that stores files with CREATE EXTENSION FILE.

use std::path::PathBuf;

use clap::Subcommand;
use postgres_protocol::escape::escape_literal;

use super::print_stdout;
use crate::error::{Error, Result, describe_io_error};
use crate::migrate::{Dsn, describe_client_error};

#[derive(Subcommand)]
pub enum ExtensionCommand {
    /// Store control files and scripts in the cluster, for CREATE EXTENSION in any database.
    ///
    /// Files with the same names are replaced. Either all files are stored, or none.
    Install {
        /// The files, such as pgmq.control and pgmq--1.5.1.sql.
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
        /// Connection string of a superuser. Use the variable if it contains a password.
        #[arg(long, value_name = "DSN", env = "CAIRN_EXTENSION_TO", hide_env_values = true)]
        to: String,
    },
}

pub async fn run(ExtensionCommand::Install { files, to }: ExtensionCommand) -> Result<()> {
    let mut sql = String::new();
    for path in &files {
        let contents = std::fs::read_to_string(path).map_err(|error| {
            Error::new(format!("cannot read {}: {}", path.display(), describe_io_error(&error)))
        })?;
        let name = escape_literal(&path.file_name().unwrap_or_default().to_string_lossy());
        sql += &format!("CREATE OR REPLACE EXTENSION FILE {name} AS {};", escape_literal(&contents));
    }
    let client = Dsn::parse("--to", &to)?.connect().await;
    let client = client.map_err(|error| Error::new(format!("cannot connect: {error}")))?;
    client.batch_execute(&sql).await.map_err(|error| Error::new(describe_client_error(&error)))?;
    print_stdout(&format!("files installed: {}\n", files.len()));
    Ok(())
}
