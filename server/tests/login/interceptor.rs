//! A man-in-the-middle proxy that terminates TLS towards both the client and the node.

use std::path::Path;
use std::sync::Arc;

use cairn_server::tls::{Certificates, provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// How the proxy treats the traffic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Attack {
    /// Relays it unchanged.
    Eavesdrop,
    /// Removes SCRAM-SHA-256-PLUS from the mechanisms that the node offers.
    HideChannelBinding,
}

/// A running proxy, which stops on drop.
pub struct Interceptor {
    pub port: u16,
    task: JoinHandle<()>,
}

impl Drop for Interceptor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Interceptor {
    /// Starts relaying connections to the node at `port`, using the certificate in `certs_dir`.
    pub async fn start(certs_dir: &Path, port: u16, attack: Attack) -> Interceptor {
        let certificates = Certificates::load(certs_dir).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(certs_dir.join("ca.crt")).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(provider());
        let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy_port = listener.local_addr().unwrap().port();
        let task = tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut request = [0; 8];
                client.read_exact(&mut request).await.unwrap();
                assert_eq!(request, SSL_REQUEST);
                client.write_all(b"S").await.unwrap();
                let Ok(mut client) = certificates.accept_client(client, false).await else { continue };
                let mut node = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                node.write_all(&SSL_REQUEST).await.unwrap();
                assert_eq!(node.read_u8().await.unwrap(), b'S');
                let name = ServerName::try_from("127.0.0.1").unwrap();
                let mut node = connector.connect(name, node).await.unwrap();
                if attack == Attack::HideChannelBinding {
                    // Forward the startup message, then replace the list of SASL mechanisms in the
                    // response.
                    let length = client.read_u32().await.unwrap();
                    let mut startup = vec![0; length as usize - 4];
                    client.read_exact(&mut startup).await.unwrap();
                    node.write_u32(length).await.unwrap();
                    node.write_all(&startup).await.unwrap();
                    node.flush().await.unwrap();
                    let mut mechanisms = vec![0; 200];
                    let count = node.read(&mut mechanisms).await.unwrap();
                    assert!(mechanisms[..count].windows(5).any(|bytes| bytes == b"-PLUS"));
                    let without_plus = b"R\0\0\0\x17\0\0\0\x0aSCRAM-SHA-256\0\0";
                    client.write_all(without_plus).await.unwrap();
                    client.flush().await.unwrap();
                }
                let _ = copy_bidirectional(&mut client, &mut node).await;
            }
        });
        Interceptor { port: proxy_port, task }
    }
}
