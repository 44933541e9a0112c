//! The server's settings, and the state that its responses share.

use std::time::Duration;

use api_client::Client;

use crate::{access::Token, archive::Archive, findings::Surveyor, kinds::Kinds, tables::Tables, usage::Sampler};

pub struct Settings {
    /// A port of 127.0.0.1. With 0 the kernel chooses one.
    pub port: u16,
    /// How long the link works.
    pub ttl: Duration,
    /// Lets the page ask for the values of Secrets.
    pub show_secrets: bool,
    /// The namespace to begin with, for a user who may not list pods in all.
    pub namespace: String,
    pub archive: Option<Box<dyn Archive>>,
}

/// The state that all requests share.
pub struct Console {
    pub client: Client,
    pub settings: Settings,
    pub kinds: Kinds,
    pub tables: Tables,
    pub sampler: Sampler,
    pub surveyor: Surveyor,
    pub token: Token,
    pub user: String,
}
