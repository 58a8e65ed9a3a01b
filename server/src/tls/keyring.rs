//! Holds a node's current certificates and reloads them when their files change.
//!
//! A reload does not affect existing connections. If the new files are unusable, the node logs an
//! error and keeps the old certificates.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::RwLock;
use tokio::time::sleep;

use super::{Certificates, CertsDir, NODE_COMMON_NAME};
use crate::error::Result;

/// Interval between checks for changed files.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Warn if the node's certificate expires within this time.
const EXPIRY_WARNING_WINDOW: Duration = Duration::from_secs(30 * 86_400);

const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(86_400);

/// The reloadable certificates of a node.
pub struct Keyring {
    dir: PathBuf,
    current: RwLock<Arc<Certificates>>,
}

impl Keyring {
    /// Loads the certificates in a directory.
    pub fn load(folder: &Path) -> Result<Keyring> {
        let current = RwLock::new(Arc::new(Certificates::load(folder)?));
        Ok(Keyring { dir: folder.to_owned(), current })
    }

    /// Returns the certificates to use for a new connection.
    pub fn current(&self) -> Arc<Certificates> {
        Arc::clone(&self.current.read())
    }

    /// Reloads the files. Only new connections are affected.
    pub fn reload(&self) {
        match Certificates::load(&self.dir) {
            Ok(loaded) => {
                tracing::info!(folder = %self.dir.display(), "reloaded certificates");
                *self.current.write() = Arc::new(loaded);
            }
            Err(error) => tracing::error!(%error, "failed to reload certificates; kept the previous ones"),
        }
    }

    /// Returns the files' modification times. Compare them for equality, because a replacement file
    /// may be older than the original.
    fn modification_times(&self) -> [Option<SystemTime>; 3] {
        let folder = CertsDir(self.dir.clone());
        let files =
            [folder.ca_certificate(), folder.certificate(NODE_COMMON_NAME), folder.key(NODE_COMMON_NAME)];
        files.map(|file| std::fs::metadata(file).and_then(|metadata| metadata.modified()).ok())
    }

    /// Reloads the files whenever they change, and warns before the certificate expires. Never
    /// returns.
    pub async fn watch(&self) {
        let (mut seen, mut last_warning) = (self.modification_times(), None::<SystemTime>);
        loop {
            let now = SystemTime::now();
            let left = self.current().valid_until().duration_since(now).unwrap_or_default();
            let is_due = last_warning.is_none_or(|last_warning| {
                now.duration_since(last_warning).is_ok_and(|past| past >= EXPIRY_WARNING_INTERVAL)
            });
            if left < EXPIRY_WARNING_WINDOW && is_due {
                last_warning = Some(now);
                match left.as_secs() / 86_400 {
                    _ if left.is_zero() => {
                        tracing::error!("the node's certificate has expired: new TLS connections will fail");
                    }
                    days => tracing::warn!(days, "the node's certificate expires soon"),
                }
            }
            sleep(POLL_INTERVAL).await;
            let mtimes = self.modification_times();
            if mtimes != seen {
                seen = mtimes;
                last_warning = None;
                self.reload();
            }
        }
    }
}
