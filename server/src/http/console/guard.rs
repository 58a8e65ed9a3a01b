//! Protects the console against other web sites, and against hostile text in its own pages.
//!
//! - **DNS rebinding.** A site can point its own name at this node, and its scripts would then be
//!   trusted like any local client. Over TLS, the browser rejects the certificate for that name.
//!   Without TLS, we accept only host names that no other site controls.
//! - **Request forgery.** The session token travels in a header, never in a cookie, so a browser
//!   does not attach it by itself. A login can succeed without a secret, so we also check `Origin`.
//! - **Script injection.** Any role can choose statement texts and object names. The pages insert
//!   them only as text nodes, and the content security policy forbids parsing strings as HTML.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};

use super::{Console, HttpClient};

const RESPONSE_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

pub(super) async fn guard(
    State(console): State<Arc<Console>>,
    Extension(client): Extension<HttpClient>,
    request: Request,
    next: Next,
) -> Response {
    let rejection = rejection(&console, &client, &request);
    let mut response = match rejection {
        Some(response) => response,
        None => next.run(request).await,
    };
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Returns the response to a request that must not be served.
fn rejection(console: &Console, client: &HttpClient, request: &Request) -> Option<Response> {
    let forbid = |message: &'static str| Some((StatusCode::FORBIDDEN, message).into_response());
    let host = request.headers().get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let Some(host) = host else { return forbid("the request has no valid Host header\n") };
    let is_encrypted = client.connection.encryption.is_some();
    if !is_encrypted && !console.security.allows_plaintext(client.address) {
        return match request.uri().path() {
            "/" => Some(Redirect::temporary(&format!("https://{host}/")).into_response()),
            _ => forbid("the console requires HTTPS\n"),
        };
    }
    if !is_encrypted && !is_own_host(host.host(), &console.state.rpc_address) {
        return forbid("without HTTPS, use an IP address, localhost, or the host name in --advertise-addr\n");
    }
    let own_origin = format!("{}://{host}", if is_encrypted { "https" } else { "http" });
    match request.headers().get(header::ORIGIN) {
        Some(origin) if *origin != own_origin => forbid("requests from other sites are not allowed\n"),
        _ => None,
    }
}

fn is_own_host(host: &str, advertised_address: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || host.eq_ignore_ascii_case("localhost")
        || advertised_address.rsplit_once(':').is_some_and(|(name, _)| name.eq_ignore_ascii_case(host))
}
