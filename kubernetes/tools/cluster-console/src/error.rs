//! The error of a request, which the page shows as text.

use std::iter;

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use serde_json::json;

#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub status: StatusCode,
    pub message: String,
}

impl Error {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// The page says that the API server does not answer, and gives the message as the reason.
    pub(crate) fn no_answer(message: impl Into<String>) -> Self {
        Self::new(StatusCode::GATEWAY_TIMEOUT, message)
    }

    pub(crate) fn is_forbidden(&self) -> bool {
        self.status == StatusCode::FORBIDDEN
    }
}

impl From<api_client::Error> for Error {
    fn from(error: api_client::Error) -> Self {
        if let api_client::Error::Transport(cause) = &error {
            // The outer errors only name layers of the HTTP client.
            let chain = iter::successors(Some::<&dyn std::error::Error>(cause.as_ref()), |error| error.source());
            return Self::no_answer(chain.last().map(ToString::to_string).unwrap_or_default());
        }
        match error.code().and_then(|code| StatusCode::from_u16(code).ok()) {
            // To the page, 401 means that its own token is wrong.
            Some(StatusCode::UNAUTHORIZED) => {
                Self::new(StatusCode::BAD_GATEWAY, "the API server does not accept the kubeconfig's credentials")
            }
            status => Self::new(status.unwrap_or(StatusCode::BAD_GATEWAY), error.to_string()),
        }
    }
}

impl From<explain::Error> for Error {
    fn from(error: explain::Error) -> Self {
        match error {
            explain::Error::Api(error) => error.into(),
            explain::Error::NotFound(_) => Self::new(StatusCode::NOT_FOUND, error.to_string()),
            _ => Self::bad_request(error.to_string()),
        }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        (self.status, crate::response::json(json!({"message": self.message}))).into_response()
    }
}
