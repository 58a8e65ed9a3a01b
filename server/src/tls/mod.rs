//! TLS configuration and certificate-based identity, for SQL clients and between nodes.
//!
//! The certificate directory holds the cluster's CA certificate (`ca.crt`) and the node's
//! certificate and key (`node.crt`, `node.key`), created by `cairn cert` ([`create`]) or any other
//! tool. A CA-signed certificate with the common name `node` identifies a node of the cluster. Any
//! other common name identifies the SQL role of that name. The optional `ca.crl` lists the
//! certificates that identify no one any more ([`revoke`]).

mod blocking;
pub mod client;
pub mod create;
mod keyring;
mod revocation;
mod stream;

use std::io;
use std::os::unix::fs::MetadataExt;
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

use crate::error::{Error, Result, describe_io_error};
pub use blocking::BlockingReads;
pub use keyring::Keyring;
use revocation::RevokedCertificates;
pub use revocation::revoke;
pub use stream::{DetachedStream, Stream};

/// Common name of node certificates. It never authenticates a SQL role.
pub const NODE_COMMON_NAME: &str = "node";

/// ALPN protocol that PostgreSQL's clients request for direct TLS connections.
const SQL_ALPN: &[u8] = b"postgresql";

/// ALPN protocols between nodes, indexed by [`NodeProtocol`]: Cairn's frames, and gRPC for the
/// Admin service.
const NODE_ALPN: [&[u8]; 2] = [b"cairn", b"h2"];

/// The protocol of a connection to the RPC port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeProtocol {
    /// The framed transport between nodes.
    Frames,
    /// The Admin gRPC service.
    Admin,
}

/// The TLS configurations built from a node's certificates. Their handshakes do not check
/// revocation: [`Keyring`] does, with the list that is current once the handshake has ended.
pub struct Certificates {
    /// For SQL clients. A client certificate is optional.
    for_clients: Arc<ServerConfig>,
    /// The same for HTTP clients.
    for_http: Arc<ServerConfig>,
    /// For incoming node connections. A certificate is required.
    for_nodes: Arc<ServerConfig>,
    to_nodes: Arc<ClientConfig>,
    binding_hash: Option<Vec<u8>>,
    valid_until: SystemTime,
    revoked: RevokedCertificates,
    /// Whether the node's own certificate is revoked.
    is_revoked: bool,
}

/// Paths of the files in a certificate directory.
pub struct CertsDir(pub PathBuf);

impl CertsDir {
    /// Returns the path of the CA certificate.
    pub fn ca_certificate(&self) -> PathBuf {
        self.0.join("ca.crt")
    }

    /// Returns the path of the certificate revocation list.
    pub fn revocation_list(&self) -> PathBuf {
        self.0.join("ca.crl")
    }

    /// Returns the path of the certificate with this file stem.
    pub fn certificate(&self, stem: &str) -> PathBuf {
        self.0.join(format!("{stem}.crt"))
    }

    /// Returns the path of the private key with this file stem.
    pub fn key(&self, stem: &str) -> PathBuf {
        self.0.join(format!("{stem}.key"))
    }
}

impl Certificates {
    /// Loads and validates the files in a certificate directory.
    pub fn load(dir: &Path) -> Result<Certificates> {
        let dir = CertsDir(dir.to_owned());
        let (ca_path, certificate, key) =
            (dir.ca_certificate(), dir.certificate(NODE_COMMON_NAME), dir.key(NODE_COMMON_NAME));
        let mut roots = RootCertStore::empty();
        for root in read_certificates(&ca_path)? {
            roots.add(root).map_err(|error| unusable(&ca_path, &error))?;
        }
        let roots = Arc::new(roots);
        let chain = read_certificates(&certificate)?;
        let leaf = parse(&chain[0]).ok_or_else(|| unusable(&certificate, &"it does not decode"))?;
        if common_name(&leaf) != Some(NODE_COMMON_NAME) {
            return Err(unusable(&certificate, &format!("its common name is not \"{NODE_COMMON_NAME}\"")));
        }
        if !leaf.validity().is_valid() {
            return Err(unusable(&certificate, &"it has expired, or is not valid yet"));
        }
        let binding_hash = server_end_point_hash(&leaf, &chain[0]);
        let seconds = u64::try_from(leaf.validity().not_after.timestamp()).unwrap_or_default();
        let valid_until = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);

        let provider = provider();
        let server = |require_certificate: bool, protocols: &[&[u8]]| -> Result<Arc<ServerConfig>> {
            let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
            let verifier = if require_certificate { verifier } else { verifier.allow_unauthenticated() };
            let verifier = verifier.build().map_err(|error| unusable(&ca_path, &error))?;
            let mut config = ServerConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()
                .expect("the provider supports the default TLS versions")
                .with_client_cert_verifier(verifier)
                .with_single_cert(chain.clone(), read_key(&key)?)
                .map_err(|error| unusable(&certificate, &error))?;
            config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
            // Disable session resumption, as PostgreSQL does. A resumed session would keep the
            // client's certificate even after it expired.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            Ok(Arc::new(config))
        };
        let to_nodes = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default TLS versions")
            .with_root_certificates(roots.clone())
            .with_client_auth_cert(chain.clone(), read_key(&key)?)
            .map_err(|error| unusable(&certificate, &error))?;
        let revoked = RevokedCertificates::load(&dir)?;
        Ok(Certificates {
            for_clients: server(false, &[SQL_ALPN])?,
            for_http: server(false, &[b"http/1.1"])?,
            for_nodes: server(true, &NODE_ALPN)?,
            to_nodes: Arc::new(to_nodes),
            binding_hash,
            valid_until,
            is_revoked: revoked.contains_any(&chain),
            revoked,
        })
    }

    /// Returns the expiry time of the node's certificate.
    pub fn valid_until(&self) -> SystemTime {
        self.valid_until
    }

    /// Performs the TLS handshake with a SQL client. A direct TLS connection, without SSLRequest,
    /// must negotiate the PostgreSQL ALPN protocol. This prevents an attacker from redirecting here
    /// a client that meant to talk to a different service.
    pub async fn accept_client(&self, stream: TcpStream, is_direct_tls: bool) -> io::Result<Stream> {
        let stream = Stream::accept(&self.for_clients, stream).await?;
        if is_direct_tls && stream.alpn_protocol().is_none() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "direct TLS connection did not request the PostgreSQL protocol with ALPN",
            ));
        }
        Ok(stream)
    }

    /// Performs the TLS handshake with an HTTP client.
    pub async fn accept_http(&self, stream: TcpStream) -> io::Result<Stream> {
        Stream::accept(&self.for_http, stream).await
    }

    /// Performs the TLS handshake on an incoming connection, and verifies that the peer is a node.
    pub async fn accept_node(&self, stream: TcpStream) -> io::Result<(Stream, NodeProtocol)> {
        let stream = Stream::accept(&self.for_nodes, stream).await?;
        let is_for_frames = stream.alpn_protocol() == Some(NODE_ALPN[NodeProtocol::Frames as usize]);
        let purpose = if is_for_frames { NodeProtocol::Frames } else { NodeProtocol::Admin };
        Ok((require_node_peer(stream)?, purpose))
    }

    /// Performs the TLS handshake with the node at `address`, and verifies that the peer is a node.
    pub async fn connect_node(
        &self,
        stream: TcpStream,
        address: &str,
        purpose: NodeProtocol,
    ) -> io::Result<Stream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_matches(['[', ']']).to_owned();
        let name =
            ServerName::try_from(host).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let protocol = NODE_ALPN[purpose as usize];
        require_node_peer(Stream::connect(&self.to_nodes, stream, name, protocol).await?)
    }

    /// Returns the certificate hash for SCRAM channel binding (RFC 5929), or `None` if the
    /// certificate's signature algorithm does not define one.
    pub fn binding_hash(&self) -> Option<&[u8]> {
        self.binding_hash.as_deref()
    }
}

/// Returns the stream if the peer presented a node certificate.
fn require_node_peer(stream: Stream) -> io::Result<Stream> {
    if stream.peer_name() == Some(NODE_COMMON_NAME) {
        return Ok(stream);
    }
    Err(io::Error::new(io::ErrorKind::PermissionDenied, "its certificate is not that of a node"))
}

/// Returns the cryptographic provider.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the library that has one is slow to build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    // Prefer the group for which clients send their first key share. Any other costs a round trip,
    // and the library's own first choice costs 7 ms of CPU time.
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
    // As in PostgreSQL, root may share a key with the server's group. Kubernetes mounts secrets so.
    let is_shared_by_root = metadata.uid() == 0 && !rustix::process::geteuid().is_root();
    let forbidden_bits = if is_shared_by_root { 0o037 } else { 0o077 };
    if metadata.mode() & forbidden_bits != 0 {
        return Err(Error::new(format!(
            "others than its owner can read {}: chmod 600 it, and if they may have, make another",
            path.display()
        )));
    }
    PrivateKeyDer::from_pem_file(path).map_err(|error| unreadable(path, error))
}

fn unreadable(path: &Path, error: pem::Error) -> Error {
    match error {
        pem::Error::Io(error) => Error::new(format!(
            "cannot read {}: {} (cairn cert --help)",
            path.display(),
            describe_io_error(&error)
        )),
        error => unusable(path, &error),
    }
}

fn unusable(path: &Path, cause: &dyn std::fmt::Display) -> Error {
    Error::new(format!("cannot use {}: {cause}", path.display()))
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(certificate).ok().map(|(_, certificate)| certificate)
}

/// Returns the certificate's common name, or `None` unless it has exactly one.
fn common_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    let mut names = certificate.subject().iter_common_name();
    let name = names.next()?.as_str().ok()?;
    names.next().is_none().then_some(name)
}

/// Computes the `tls-server-end-point` hash (RFC 5929, section 4.1). It uses the hash function of
/// the certificate's signature, but at least SHA-256.
fn server_end_point_hash(certificate: &X509Certificate<'_>, encoded: &[u8]) -> Option<Vec<u8>> {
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
