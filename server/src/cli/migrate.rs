//! The arguments of `cairn migrate`.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::{Args, ValueEnum};
use tokio::signal::unix::SignalKind;

use super::config::parse_duration;
use super::{ShutdownSignals, install_signal_handler};
use crate::error::{Error, Result, describe_io_error};
use crate::migrate::{Dsn, Migration, Options};

/// The options that can contain a password, and their environment variables.
const DSN_OPTIONS: [(&str, &str); 4] = [
    ("--from", "CAIRN_MIGRATE_FROM"),
    ("--to", "CAIRN_MIGRATE_TO"),
    ("--publisher", "CAIRN_MIGRATE_PUBLISHER"),
    ("--reverse-publisher", "CAIRN_MIGRATE_REVERSE_PUBLISHER"),
];

#[derive(Args)]
pub struct MigrateArgs {
    /// The step to perform.
    #[arg(value_enum, default_value = "start")]
    action: Action,
    /// Connection string or URL of the source database.
    #[arg(long, value_name = "DSN", env = "CAIRN_MIGRATE_FROM", hide_env_values = true)]
    from: String,
    /// Connection string or URL of the target database, which must exist and be empty.
    #[arg(long, value_name = "DSN", env = "CAIRN_MIGRATE_TO", hide_env_values = true)]
    to: String,
    /// How the target's servers reach the source, if not as in --from.
    #[arg(long, value_name = "DSN", env = "CAIRN_MIGRATE_PUBLISHER", hide_env_values = true)]
    publisher: Option<String>,
    /// After the cutover, replicate the target's changes to the source, so that you can go back.
    #[arg(long)]
    reverse: bool,
    /// How the source's servers reach the target for --reverse, if not as in --to.
    #[arg(long, value_name = "DSN", env = "CAIRN_MIGRATE_REVERSE_PUBLISHER", hide_env_values = true)]
    reverse_publisher: Option<String>,
    /// The pg_dump program. It must be at least as new as the source.
    #[arg(long, value_name = "PATH", default_value = "pg_dump")]
    pg_dump: PathBuf,
    /// Leave out a definition or a check, named as in the report. Can be repeated.
    #[arg(long, value_name = "LABEL")]
    skip: Vec<String>,
    /// Exit once the target has caught up. Replication continues.
    #[arg(long)]
    detach: bool,
    /// Resume after a change of roles or schema that you have also made on the target.
    #[arg(long)]
    accept_changes: bool,
    /// Cancel on the source even if the target is unreachable or has no migration.
    #[arg(long)]
    force: bool,
    /// Give up a verification or cutover that would pause writes for longer.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    max_pause: Duration,
}

#[derive(Clone, Copy, ValueEnum)]
enum Action {
    /// Report what would prevent the migration, and change nothing.
    Check,
    /// Check, copy and follow changes, or resume doing so. Ctrl-C cancels the migration.
    Start,
    /// Print the progress, and fail if the migration needs attention.
    Status,
    /// Compare the checksums of all tables. Pauses writes briefly.
    Verify,
    /// Verify, make the source read-only, set the sequences and end the migration.
    Cutover,
    /// Remove the subscription, the slot and the publication.
    Cancel,
}

pub async fn run(args: MigrateArgs) -> Result<()> {
    hide_connection_strings()?;
    if (args.detach || args.accept_changes) && !matches!(args.action, Action::Start) {
        return Err(Error::new("--detach and --accept-changes apply only to `cairn migrate start`"));
    }
    if !args.skip.is_empty() && !matches!(args.action, Action::Check | Action::Start) {
        return Err(Error::new("--skip applies only to `cairn migrate check` and `cairn migrate start`"));
    }
    if args.force && !matches!(args.action, Action::Cancel) {
        return Err(Error::new("--force applies only to `cairn migrate cancel`"));
    }
    if args.reverse && !matches!(args.action, Action::Cutover) {
        return Err(Error::new("--reverse applies only to `cairn migrate cutover`"));
    }
    let options = Options {
        source: Dsn::parse("--from", &args.from)?,
        target: Dsn::parse("--to", &args.to)?,
        publisher: args.publisher.map(|text| Dsn::parse("--publisher", &text)).transpose()?,
        reverse_publisher: args
            .reverse_publisher
            .map(|text| Dsn::parse("--reverse-publisher", &text))
            .transpose()?,
        pg_dump: args.pg_dump,
        skip: args.skip,
        max_pause: args.max_pause,
    };
    let connect = || Migration::connect(&options);
    match args.action {
        Action::Check => connect().await?.check().await,
        Action::Status => connect().await?.status().await,
        Action::Verify => connect().await?.verify().await,
        Action::Cutover => connect().await?.cutover(args.reverse, ShutdownSignals::new()?.next()).await,
        Action::Cancel => Migration::cancel(&options, args.force).await,
        Action::Start => {
            let mut migration = connect().await?;
            let mut interrupt = install_signal_handler(SignalKind::interrupt())?;
            let work = async {
                migration.start(args.accept_changes).await?;
                migration.follow(args.detach).await
            };
            tokio::select! {
                biased;
                _ = interrupt.recv() => {}
                result = work => return result,
            }
            migration.interrupt().await?;
            Err(Error::new("the migration was canceled"))
        }
    }
}

/// Executes the program again with the connection strings in its environment, because all users of
/// the machine can read its arguments.
fn hide_connection_strings() -> Result<()> {
    let failed = |error| Error::new(format!("cannot execute cairn: {}", describe_io_error(&error)));
    let mut command = Command::new(std::env::current_exe().map_err(failed)?);
    let mut args = std::env::args_os().skip(1);
    while let Some(arg) = args.next() {
        let text = arg.to_string_lossy();
        let (name, value) = text.split_once('=').map_or((&*text, None), |(name, value)| (name, Some(value)));
        match (DSN_OPTIONS.iter().find(|(option, _)| *option == name), value) {
            (Some((_, variable)), Some(value)) => command.env(variable, value),
            (Some((_, variable)), None) => command.env(variable, args.next().unwrap_or_default()),
            (None, _) => command.arg(&arg),
        };
    }
    if command.get_envs().next().is_none() { Ok(()) } else { Err(failed(command.exec())) }
}
