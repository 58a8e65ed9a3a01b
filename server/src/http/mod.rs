//! A minimal HTTP/1.1 server for `/health` and `/metrics`. Each connection serves one request.

pub(crate) mod metrics;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::connection::unauthenticated::SocketPool;

/// Maximum size of the request line and headers.
const MAX_REQUEST_BYTES: usize = 8 << 10;

/// Time limit for reading a request and writing its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Supplies the content of the HTTP endpoints.
pub trait StatusProvider: Send + Sync + 'static {
    /// Returns a short reason if the node refuses new sessions, or `None` if it accepts them.
    fn unavailable_reason(&self) -> Option<&'static str>;
    /// Returns the node's metrics in the OpenMetrics text format.
    fn metrics(&self) -> String;
}

/// Accepts and serves connections. Never returns.
pub async fn serve(listener: TcpListener, status: Arc<dyn StatusProvider>) {
    let mut pool = SocketPool::for_http();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let slot = pool.admit(peer.ip()).await;
                tokio::spawn(slot.run(serve_connection(stream, Arc::clone(&status))));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve_connection(stream: TcpStream, status: Arc<dyn StatusProvider>) {
    let _ = timeout(REQUEST_TIMEOUT, handle_request(stream, &*status)).await;
}

async fn handle_request(mut stream: TcpStream, status: &dyn StatusProvider) -> io::Result<()> {
    let mut request = Vec::new();
    while !request.windows(4).any(|window| window == b"\r\n\r\n") {
        if request.len() > MAX_REQUEST_BYTES || stream.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    let line = request.split(|&byte| byte == b'\r').next().unwrap_or_default();
    let mut words = line.split(|&byte| byte == b' ');
    let (method, target) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let path = target.split(|&byte| byte == b'?').next().unwrap_or_default();
    let (code, body) = match (method, path) {
        (b"GET" | b"HEAD", b"/health") => match status.unavailable_reason() {
            None => ("200 OK", "ok\n".to_owned()),
            Some(reason) => ("503 Service Unavailable", format!("{reason}\n")),
        },
        (b"GET" | b"HEAD", b"/metrics") => ("200 OK", status.metrics()),
        (b"GET" | b"HEAD", _) => ("404 Not Found", "try /health or /metrics\n".to_owned()),
        _ => ("405 Method Not Allowed", "only GET and HEAD are supported\n".to_owned()),
    };
    let content_type = if path == b"/metrics" {
        "application/openmetrics-text; version=1.0.0; charset=utf-8"
    } else {
        "text/plain; charset=utf-8"
    };
    let mut response = format!(
        "HTTP/1.1 {code}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    if method != b"HEAD" {
        response.push_str(&body);
    }
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}
