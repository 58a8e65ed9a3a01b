//! The HTTP/1.1 server for `/health`, `/ready` and `/metrics`.
//!
//! Its clients are not authenticated, so each connection serves one request of limited size and
//! duration, and a [`SocketPool`] bounds the number of connections. `axum::serve` offers none of
//! these limits, so we accept the connections ourselves.

pub mod console;
pub(crate) mod metrics;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{Method, StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tower::Layer;

use self::console::Console;
use crate::connection::unauthenticated::SocketPool;

/// Maximum size of the request line and headers. hyper does not allow a lower limit.
const MAX_REQUEST_BYTES: usize = 8 << 10;

/// Time limit for reading a request and writing its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Supplies the content of the HTTP endpoints.
pub trait StatusProvider: Send + Sync + 'static {
    /// Returns a short reason if the node cannot serve clients, or `None` if it is ready.
    fn unavailable_reason(&self) -> Option<&'static str>;
    /// Returns whether the node needs a restart.
    fn has_failed(&self) -> bool;
    /// Returns the node's metrics in the OpenMetrics text format.
    fn metrics(&self) -> String;
}

/// Accepts and serves connections. Never returns.
pub async fn serve(listener: TcpListener, status: Arc<dyn StatusProvider>, console: Arc<Console>) {
    let router = router(status).merge(console.router());
    let mut pool = SocketPool::for_http();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let slot = pool.admit(peer.ip()).await;
                let connection = serve_connection(stream, router.clone(), Arc::clone(&console));
                tokio::spawn(slot.run(timeout(REQUEST_TIMEOUT, connection)));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve_connection(stream: TcpStream, router: Router, console: Arc<Console>) {
    let Ok((stream, client)) = console.accept(stream).await else { return };
    let connection = http1::Builder::new()
        .keep_alive(false)
        // Respond to a client that closes its sending side after the request, as `nc` does.
        .half_close(true)
        .max_buf_size(MAX_REQUEST_BYTES)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(client.layer(router)));
    let _ = connection.await;
}

fn router(status: Arc<dyn StatusProvider>) -> Router {
    // A `get` route also serves HEAD.
    Router::new()
        .route("/health", get(get_health))
        .route("/ready", get(get_ready))
        .route("/metrics", get(get_metrics))
        .fallback(reject)
        .method_not_allowed_fallback(reject)
        .with_state(status)
}

async fn get_health(State(status): State<Arc<dyn StatusProvider>>) -> (StatusCode, &'static str) {
    if status.has_failed() { (StatusCode::SERVICE_UNAVAILABLE, "failed\n") } else { (StatusCode::OK, "ok\n") }
}

async fn get_ready(State(status): State<Arc<dyn StatusProvider>>) -> (StatusCode, String) {
    match status.unavailable_reason() {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

async fn get_metrics(State(status): State<Arc<dyn StatusProvider>>) -> impl IntoResponse {
    let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(header::CONTENT_TYPE, content_type)], status.metrics())
}

/// Responds to a request that matches no route.
async fn reject(method: Method) -> (StatusCode, &'static str) {
    match method {
        Method::GET | Method::HEAD => (StatusCode::NOT_FOUND, "try /health or /metrics\n"),
        _ => (StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are supported\n"),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    struct Draining;

    impl StatusProvider for Draining {
        fn unavailable_reason(&self) -> Option<&'static str> {
            Some("draining")
        }

        fn has_failed(&self) -> bool {
            false
        }

        fn metrics(&self) -> String {
            "# EOF\n".to_owned()
        }
    }

    #[tokio::test]
    async fn each_connection_gets_one_response() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let root = tempfile::tempdir().unwrap();
        tokio::spawn(serve(listener, Arc::new(Draining), Console::for_tests(root.path())));
        for (request, status, header, body) in [
            ("GET /health", 200, "Content-Type: text/plain", "ok\n"),
            ("GET /ready?verbose", 503, "Content-Type: text/plain", "draining\n"),
            ("HEAD /ready", 503, "Content-Length: 9", ""),
            ("GET /metrics", 200, "Content-Type: application/openmetrics-text", "# EOF\n"),
            ("GET /other", 404, "Content-Type: text/plain", "try /health or /metrics\n"),
            ("POST /health", 405, "Content-Type: text/plain", "only GET and HEAD are supported\n"),
            ("POST /other", 405, "Content-Type: text/plain", "only GET and HEAD are supported\n"),
        ] {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(format!("{request} HTTP/1.1\r\n\r\n").as_bytes()).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            let (head, actual_body) = response.split_once("\r\n\r\n").unwrap();
            assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {head}");
            assert!(head.contains(header), "{request}: {head}");
            assert_eq!(actual_body, body, "{request}");
        }
    }
}
