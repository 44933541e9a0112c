//! Tells the page within seconds that the API server hangs. Other requests may rightly take a minute, so they cannot.

use std::{sync::Arc, time::Duration};

use axum::{extract::State, response::Response};
use http::Method;
use serde_json::json;
use tokio::time::timeout;

use crate::{error::Error, response, state::Console};

/// It is below the page's own timeout, so that the page blames the API server and not this process.
const TIMEOUT: Duration = Duration::from_secs(4);

pub async fn heartbeat(State(console): State<Arc<Console>>) -> Result<Response, Error> {
    let error = match timeout(TIMEOUT, console.client.request_bytes(Method::GET, "/version", None)).await {
        Ok(Err(error @ api_client::Error::Transport(_))) => error.into(),
        Err(_) => Error::no_answer(format!("A request took longer than {} seconds.", TIMEOUT.as_secs())),
        // A refusal is an answer too, and the views report it.
        Ok(_) => return Ok(response::json(json!({}))),
    };
    // A survey that spans the outage would report it for minutes after its end.
    console.surveyor.forget();
    Err(error)
}
