//! Signing in and out. A login opens a SQL session and returns a random bearer token for it. The
//! token is valid on this node until that session ends.

use std::sync::Arc;

use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cairn_sql::SqlState;
use cairn_sql::session::Credentials;
use cairn_sql_catalog::role::Verifier;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::{Value, json};

use super::error::{ApiError, ApiResult};
use super::session::ConsoleSession;
use super::{Console, HttpClient};
use crate::connection::auth::{AuthMethod, reject_login, wrong_password};

/// Overrides the defaults of the database, whose owner could otherwise make an administrator's
/// console call the owner's functions and operators.
const SEARCH_PATH: (&str, &str) = ("search_path", "pg_catalog");

#[derive(Deserialize)]
pub(super) struct Login {
    user: String,
    database: String,
    #[serde(default)]
    password: String,
}

/// The session that a request's token names.
pub(super) struct SignedIn(pub Arc<ConsoleSession>);

impl FromRequestParts<Arc<Console>> for SignedIn {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, console: &Arc<Console>) -> ApiResult<SignedIn> {
        let session = console.sessions.lock().get(&presented_key(&parts.headers)?).cloned();
        session.map(SignedIn).ok_or_else(ApiError::signed_out)
    }
}

/// Proof that the request's role may read `cairn_internal`, where SQL shows nodes and replicas.
pub(super) struct Superuser;

impl FromRequestParts<Arc<Console>> for Superuser {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, console: &Arc<Console>) -> ApiResult<Superuser> {
        let SignedIn(session) = SignedIn::from_request_parts(parts, console).await?;
        session.query("SELECT count(*) FROM cairn_internal.tables").await?;
        Ok(Superuser)
    }
}

pub(super) async fn log_in(
    State(console): State<Arc<Console>>,
    Extension(mut client): Extension<HttpClient>,
    Json(login): Json<Login>,
) -> ApiResult<Json<Value>> {
    let Login { user, database, password } = login;
    if user.contains('\0') || database.contains('\0') {
        return Err(ApiError::new(SqlState::INVALID_AUTHORIZATION, "a name cannot contain a zero byte"));
    }
    // The host rules must see the database that the session will use.
    let database = if database.is_empty() { user.clone() } else { database };
    let (method, credentials) = match authenticate(&console, &client, &user, &database, password).await {
        Ok(authenticated) => authenticated,
        Err(error) => {
            tracing::info!(peer = %client.address, ?user, "rejected a console login");
            reject_login(&user, &database, &client.connection, &error).await;
            return Err(error.into());
        }
    };
    Arc::make_mut(&mut client.connection).system_user = method.system_user(&user);
    let session =
        ConsoleSession::open(&console, &client, &user, &database, credentials.is_superuser, SEARCH_PATH)
            .await?;
    tracing::info!(peer = %client.address, ?user, "accepted a console login");
    let token = URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
    let mut sessions = console.sessions.lock();
    sessions.retain(|_, session| !session.is_closed());
    sessions.insert(session_key(token.as_bytes()), session);
    Ok(Json(json!({
        "token": token,
        "is_superuser": credentials.is_superuser,
        "node": console.state.peer().node,
    })))
}

pub(super) async fn log_out(State(console): State<Arc<Console>>, headers: HeaderMap) -> ApiResult<Json<()>> {
    console.sessions.lock().remove(&presented_key(&headers)?);
    Ok(Json(()))
}

async fn authenticate(
    console: &Console,
    client: &HttpClient,
    user: &str,
    database: &str,
    password: String,
) -> cairn_sql::Result<(AuthMethod, Credentials)> {
    let (method, credentials) = console.method_for(client, user, database).await?;
    if method == AuthMethod::Password
        && !check_password(console, credentials.verifier.clone(), password).await
    {
        return Err(wrong_password(user));
    }
    Ok((method, credentials))
}

async fn check_password(console: &Console, verifier: Verifier, password: String) -> bool {
    let permit = Arc::clone(&console.password_checks).acquire_owned().await;
    let check = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        verifier.matches_password(&password)
    });
    check.await.unwrap_or(false)
}

fn presented_key(headers: &HeaderMap) -> ApiResult<Vec<u8>> {
    let token =
        headers.get(header::AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    token.map(session_key).ok_or_else(ApiError::signed_out)
}

/// Hashes a token, so that the duration of a lookup reveals nothing about valid tokens.
fn session_key(token: &[u8]) -> Vec<u8> {
    digest(&SHA256, token).as_ref().to_vec()
}
