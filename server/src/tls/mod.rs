//! Encryption, and who somebody is by certificate.
//!
//! A folder has the certificate of the cluster's authority (`ca.crt`) and that of the node with its key (`node.crt`,
//! `node.key`), as `cairn cert` makes them ([`create`]) or any other tool. Whom the authority calls `node` is a node of
//! the cluster, and everybody else is the SQL role of that name.

pub mod create;
mod keyring;
mod stream;

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ::ring::digest;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, kx_group};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use crate::error::{Error, Result, reason};
pub use keyring::Keyring;
pub use stream::{Detached, Stream};

/// The common name of nodes' certificates, which no role has in one.
pub const NODE: &str = "node";

/// What PostgreSQL's clients call the protocol when they begin with TLS at once.
const SQL_PROTOCOL: &[u8] = b"postgresql";

/// What nodes connect for: frames, and administration, which is gRPC.
const NODE_PROTOCOLS: [&[u8]; 2] = [b"cairn", b"h2"];

/// What another node connects for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To send frames.
    Frames,
    /// To speak with the service for administration.
    Administration,
}

/// A node's certificates, ready for use.
pub struct Certificates {
    /// Clients may show a certificate.
    for_clients: Arc<ServerConfig>,
    /// Nodes must.
    for_nodes: Arc<ServerConfig>,
    to_nodes: Arc<ClientConfig>,
    end_point: Option<Vec<u8>>,
    valid_until: SystemTime,
}

/// Files of a folder with certificates.
pub struct Folder(pub PathBuf);

impl Folder {
    /// Certificate of the authority.
    pub fn authority(&self) -> PathBuf {
        self.0.join("ca.crt")
    }

    /// Somebody's certificate.
    pub fn certificate(&self, of: &str) -> PathBuf {
        self.0.join(format!("{of}.crt"))
    }

    /// The key to it.
    pub fn key(&self, of: &str) -> PathBuf {
        self.0.join(format!("{of}.key"))
    }
}

impl Certificates {
    /// Reads the files in a folder.
    pub fn load(folder: &Path) -> Result<Certificates> {
        let folder = Folder(folder.to_owned());
        let (authority, certificate, key) = (folder.authority(), folder.certificate(NODE), folder.key(NODE));
        let mut roots = RootCertStore::empty();
        for root in read_certificates(&authority)? {
            roots.add(root).map_err(|error| unusable(&authority, &error))?;
        }
        let roots = Arc::new(roots);
        let chain = read_certificates(&certificate)?;
        let leaf = parse(&chain[0]).ok_or_else(|| unusable(&certificate, &"it does not decode"))?;
        if common_name(&leaf) != Some(NODE) {
            return Err(unusable(&certificate, &format!("its common name is not \"{NODE}\"")));
        }
        if !leaf.validity().is_valid() {
            return Err(unusable(&certificate, &"it has expired, or is not valid yet"));
        }
        let end_point = end_point(&leaf, &chain[0]);
        let seconds = u64::try_from(leaf.validity().not_after.timestamp()).unwrap_or_default();
        let valid_until = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);

        let provider = provider();
        let server = |must_show: bool, protocols: &[&[u8]]| -> Result<Arc<ServerConfig>> {
            let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
            let verifier = if must_show { verifier } else { verifier.allow_unauthenticated() };
            let verifier = verifier.build().map_err(|error| unusable(&authority, &error))?;
            let mut config = ServerConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()
                .expect("the provider has what they need")
                .with_client_cert_verifier(verifier)
                .with_single_cert(chain.clone(), read_key(&key)?)
                .map_err(|error| unusable(&certificate, &error))?;
            config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
            // No session is taken up again, as with PostgreSQL: the client's certificate would come along, expired or not.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            Ok(Arc::new(config))
        };
        let to_nodes = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("the provider has what they need")
            .with_root_certificates(roots.clone())
            .with_client_auth_cert(chain.clone(), read_key(&key)?)
            .map_err(|error| unusable(&certificate, &error))?;
        Ok(Certificates {
            for_clients: server(false, &[SQL_PROTOCOL])?,
            for_nodes: server(true, &NODE_PROTOCOLS)?,
            to_nodes: Arc::new(to_nodes),
            end_point,
            valid_until,
        })
    }

    /// When the node's certificate expires.
    pub fn valid_until(&self) -> SystemTime {
        self.valid_until
    }

    /// Encrypts the connection of a SQL client. One that begins with TLS `at_once` has to say that it means SQL, so
    /// that nobody can bring it here with what it meant to say to another server.
    pub async fn accept_client(&self, stream: TcpStream, at_once: bool) -> io::Result<Stream> {
        let stream = Stream::accept(&self.for_clients, stream).await?;
        if at_once && stream.alpn_protocol().is_none() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "it does not ask for PostgreSQL's protocol",
            ));
        }
        Ok(stream)
    }

    /// Encrypts a connection that has come from another node.
    pub async fn accept_node(&self, stream: TcpStream) -> io::Result<(Stream, Purpose)> {
        let stream = Stream::accept(&self.for_nodes, stream).await?;
        let is_for_frames = stream.alpn_protocol() == Some(NODE_PROTOCOLS[Purpose::Frames as usize]);
        let purpose = if is_for_frames { Purpose::Frames } else { Purpose::Administration };
        Ok((of_node(stream)?, purpose))
    }

    /// Encrypts a connection to the node at `address`.
    pub async fn connect_node(
        &self,
        stream: TcpStream,
        address: &str,
        purpose: Purpose,
    ) -> io::Result<Stream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_matches(['[', ']']).to_owned();
        let name =
            ServerName::try_from(host).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let protocol = NODE_PROTOCOLS[purpose as usize];
        of_node(Stream::connect(&self.to_nodes, stream, name, protocol).await?)
    }

    /// The hash of this node's certificate that SCRAM binds a connection to (RFC 5929); `None`: its signature has none.
    pub fn end_point(&self) -> Option<&[u8]> {
        self.end_point.as_deref()
    }
}

/// The stream, if the other side is a node.
fn of_node(stream: Stream) -> io::Result<Stream> {
    if stream.peer_name() == Some(NODE) {
        return Ok(stream);
    }
    Err(io::Error::new(io::ErrorKind::PermissionDenied, "its certificate is not that of a node"))
}

/// The algorithms.
#[expect(
    deprecated,
    reason = "it has no key exchange against quantum computers: the library that has one builds long"
)]
pub fn provider() -> Arc<CryptoProvider> {
    // What clients have begun with comes first: another one costs a round trip, and the library's own first choice
    // 7 ms of a processor.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let certificates = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match certificates {
        Ok(certificates) if certificates.is_empty() => Err(unusable(path, &"it has no certificate")),
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(unreadable(path, error)),
    }
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>> {
    let metadata = std::fs::metadata(path).map_err(|error| unreadable(path, pem::Error::Io(error)))?;
    if metadata.permissions().mode() & 0o077 != 0 {
        return Err(Error::new(format!(
            "others than its owner can read {}: chmod 600 it, and if they may have, make another",
            path.display()
        )));
    }
    PrivateKeyDer::from_pem_file(path).map_err(|error| unreadable(path, error))
}

fn unreadable(path: &Path, error: pem::Error) -> Error {
    match error {
        pem::Error::Io(error) => {
            Error::new(format!("cannot read {}: {} (cairn cert --help)", path.display(), reason(&error)))
        }
        error => unusable(path, &error),
    }
}

fn unusable(path: &Path, why: &dyn std::fmt::Display) -> Error {
    Error::new(format!("cannot use {}: {why}", path.display()))
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(certificate).ok().map(|(_, certificate)| certificate)
}

/// Whom a certificate names; nobody, where it has several names.
fn common_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    let mut names = certificate.subject().iter_common_name();
    let name = names.next()?.as_str().ok()?;
    names.next().is_none().then_some(name)
}

/// RFC 5929, section 4.1: the hash of the certificate's own signature, but at least SHA-256.
fn end_point(certificate: &X509Certificate<'_>, encoded: &[u8]) -> Option<Vec<u8>> {
    let algorithm = match certificate.signature_algorithm.algorithm.to_id_string().as_str() {
        // RSA and ECDSA with MD5, SHA-1 and SHA-256.
        "1.2.840.113549.1.1.4" | "1.2.840.113549.1.1.5" | "1.2.840.113549.1.1.11" => &digest::SHA256,
        "1.2.840.10045.4.1" | "1.2.840.10045.4.3.2" => &digest::SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(algorithm, encoded).as_ref().to_vec())
}
