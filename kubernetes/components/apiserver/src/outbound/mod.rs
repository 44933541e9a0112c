//! Clients for the servers that the API server calls: webhooks, token issuers and aggregated API servers.

mod error;
pub mod extension_server;
pub mod review_client;
mod routes;
pub mod service_resolver;
pub mod webhook_client;

pub use error::WebhookError;
