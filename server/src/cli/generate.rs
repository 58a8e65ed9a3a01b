//! `cairn generate`: derives man pages and shell completions from the command line's definition.

use std::path::PathBuf;

use clap::{CommandFactory, Subcommand};
use clap_complete::Shell;

use super::{Cli, print_stdout};
use crate::error::{Error, Result, describe_io_error};

#[derive(Subcommand)]
pub enum GenerateCommand {
    /// Write a man page for each command.
    Man {
        /// Output directory, created if missing.
        directory: PathBuf,
    },
    /// Print a completion script.
    Completions {
        /// The shell that will load the script.
        shell: Shell,
    },
}

pub fn run(command: GenerateCommand) -> Result<()> {
    match command {
        GenerateCommand::Man { directory } => std::fs::create_dir_all(&directory)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), &directory))
            .map_err(|error| {
                Error::new(format!("cannot write to {}: {}", directory.display(), describe_io_error(&error)))
            }),
        GenerateCommand::Completions { shell } => {
            // The generator panics on a write error, such as a closed pipe, so give it a buffer.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "cairn", &mut script);
            print_stdout(&String::from_utf8_lossy(&script));
            Ok(())
        }
    }
}
