//! Holds a node's current certificates and reloads them when their files change.
//!
//! A reload closes the connections to revoked nodes, and affects no other open connection. If the
//! new files are unusable, the node logs an error and keeps the old certificates and revocations.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, RwLock};
use rustls::pki_types::CertificateDer;
use tokio::time::sleep;

use super::{Certificates, CertsDir, NODE_COMMON_NAME, Stream, unusable};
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
    node_connections: Mutex<Vec<NodeConnection>>,
    /// Held during a reload, so that older files cannot replace newer ones.
    reloading: Mutex<()>,
}

struct NodeConnection {
    peer_chain: Vec<CertificateDer<'static>>,
    socket: Weak<TcpStream>,
}

impl Keyring {
    /// Loads the certificates in a directory. Fails if the node's own certificate is revoked.
    pub fn load(folder: &Path) -> Result<Keyring> {
        let certificates = Certificates::load(folder)?;
        if certificates.is_revoked {
            let path = CertsDir(folder.to_owned()).certificate(NODE_COMMON_NAME);
            return Err(unusable(&path, &"it has been revoked"));
        }
        let current = RwLock::new(Arc::new(certificates));
        Ok(Keyring {
            dir: folder.to_owned(),
            current,
            node_connections: Mutex::default(),
            reloading: Mutex::default(),
        })
    }

    /// Returns the certificates to use for a new connection.
    pub fn current(&self) -> Arc<Certificates> {
        Arc::clone(&self.current.read())
    }

    /// Returns whether the peer of `stream` presented a revoked certificate.
    pub fn is_peer_revoked(&self, stream: &Stream) -> bool {
        self.current().revoked.contains_any(stream.peer_chain())
    }

    /// Fails if the node at the other end of `stream` is revoked. Otherwise, the reload that
    /// revokes it will shut the stream down. That excludes outgoing streams that the transport has
    /// taken apart, but those end with their probe stream.
    pub fn admit_node(&self, mut stream: Stream) -> io::Result<Stream> {
        // Lock before the check, so that a concurrent reload either precedes it or finds the entry.
        let mut connections = self.node_connections.lock();
        if self.is_peer_revoked(&stream) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "its certificate has been revoked"));
        }
        connections.retain(|connection| connection.socket.strong_count() > 0);
        let socket = stream.shutdown_handle()?;
        connections.push(NodeConnection { peer_chain: stream.peer_chain().to_vec(), socket });
        Ok(stream)
    }

    /// Reloads the files, and disconnects revoked nodes.
    pub fn reload(&self) {
        let _reloading = self.reloading.lock();
        match Certificates::load(&self.dir).map(Arc::new) {
            Ok(loaded) => {
                *self.current.write() = Arc::clone(&loaded);
                for connection in self.node_connections.lock().iter() {
                    if let Some(socket) = connection.socket.upgrade()
                        && loaded.revoked.contains_any(&connection.peer_chain)
                    {
                        // This fails only if the connection has already ended.
                        let _ = socket.shutdown(Shutdown::Both);
                    }
                }
                let revoked = loaded.revoked.count();
                tracing::info!(folder = %self.dir.display(), revoked, "reloaded certificates");
                if loaded.is_revoked {
                    tracing::error!("the node's certificate has been revoked: other nodes will refuse it");
                }
            }
            Err(error) => tracing::error!(%error, "failed to reload certificates; kept the previous ones"),
        }
    }

    /// Returns the files' modification times. Compare them for equality, because a replacement file
    /// may be older than the original.
    fn modification_times(&self) -> [Option<SystemTime>; 4] {
        let folder = CertsDir(self.dir.clone());
        let files = [
            folder.ca_certificate(),
            folder.revocation_list(),
            folder.certificate(NODE_COMMON_NAME),
            folder.key(NODE_COMMON_NAME),
        ];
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
