//! Errors of the console's API, sent as `{"code": SQLSTATE, "message": text}`.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use cairn_sql::{SqlError, SqlState};
use serde::Serialize;

pub(super) type ApiResult<T> = Result<T, ApiError>;

#[derive(Debug, Serialize)]
pub(super) struct ApiError {
    code: String,
    pub message: String,
}

impl ApiError {
    pub fn new(state: SqlState, message: impl Into<String>) -> ApiError {
        ApiError { code: state.as_str().into(), message: message.into() }
    }

    pub fn signed_out() -> ApiError {
        ApiError::new(SqlState::INVALID_AUTHORIZATION, "the session has ended; sign in again")
    }
}

impl From<SqlError> for ApiError {
    fn from(error: SqlError) -> ApiError {
        ApiError::new(error.state(), error.message())
    }
}

impl From<tokio_postgres::Error> for ApiError {
    fn from(error: tokio_postgres::Error) -> ApiError {
        match error.as_db_error() {
            Some(error) => ApiError { code: error.code().code().into(), message: error.message().into() },
            None if error.is_closed() => ApiError::signed_out(),
            None => ApiError::new(SqlState::INTERNAL, error.to_string()),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = match self.code.split_at(2) {
            ("28", _) => StatusCode::UNAUTHORIZED,
            ("42", "501") => StatusCode::FORBIDDEN,
            ("42", "704") => StatusCode::NOT_FOUND,
            ("53" | "57", _) => StatusCode::SERVICE_UNAVAILABLE,
            ("XX", _) => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        };
        (status, Json(self)).into_response()
    }
}
