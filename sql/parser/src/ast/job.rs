//! Statements for backups, schedules and background jobs.

use super::{Expr, Ident, ObjectName};

/// A statement that starts, controls or lists jobs or backups.
#[derive(Clone, Debug, PartialEq)]
pub enum JobStatement {
    Backup(Backup),
    Restore(Box<Restore>),
    ShowBackups { url: Secret, options: Vec<JobOption> },
    ShowJobs,
    Control { action: JobAction, job: i64 },
    CreateSchedule { name: Ident, every: String, backup: Backup },
    DropSchedule { name: Ident, if_exists: bool },
    ShowSchedules,
}

/// BACKUP.
#[derive(Clone, Debug, PartialEq)]
pub struct Backup {
    /// `None` for the whole cluster.
    pub database: Option<Ident>,
    pub url: Secret,
    pub options: Vec<JobOption>,
}

/// RESTORE.
#[derive(Clone, Debug, PartialEq)]
pub struct Restore {
    pub target: RestoreTarget,
    pub url: Secret,
    pub as_of: Option<Expr>,
    pub options: Vec<JobOption>,
}

/// The objects that RESTORE creates.
#[derive(Clone, Debug, PartialEq)]
pub enum RestoreTarget {
    Cluster,
    Database(Ident),
    Table(ObjectName),
}

/// The verb of PAUSE JOB, RESUME JOB or CANCEL JOB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobAction {
    Pause,
    Resume,
    Cancel,
}

/// An item of `WITH (name [ = 'value' ], ...)`.
#[derive(Clone, Debug, PartialEq)]
pub struct JobOption {
    pub name: Ident,
    pub value: Option<Secret>,
}

/// A string that may contain credentials. Its `Debug` form hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}
