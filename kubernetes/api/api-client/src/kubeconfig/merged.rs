//! A context from several kubeconfigs, as kubectl merges those in `KUBECONFIG`.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{
    client_config,
    document::{self, Section},
    error::KubeconfigError,
    in_file,
};
use crate::{ClientConfig, Error};

/// A context of a kubeconfig.
pub struct Context {
    pub config: ClientConfig,
    /// The default namespace of commands.
    pub namespace: Option<String>,
}

/// A user's credential plugin. This crate does not run it.
#[derive(Clone)]
pub struct ExecPlugin {
    /// The user's field `exec`.
    pub settings: Value,
    /// The directory of the user's kubeconfig.
    pub directory: PathBuf,
    /// The cluster's extension `client.authentication.k8s.io/exec`, or null.
    pub cluster_config: Value,
}

impl Context {
    /// Reads the context `name`, or else the current one. The first file that has a context, a cluster, a user or
    /// `current-context` decides it. Empty files are skipped.
    pub fn read(paths: &[PathBuf], name: Option<&str>) -> Result<Self, Error> {
        Ok(Self::read_files(paths, name, false)?.0)
    }

    /// Like [`Self::read`], but returns a user's `exec` plugin instead of refusing it. As in client-go, there is none
    /// for a user with other credentials, or for an `http://` server.
    pub fn read_with_plugin(paths: &[PathBuf], name: Option<&str>) -> Result<(Self, Option<ExecPlugin>), Error> {
        let (context, plugin) = Self::read_files(paths, name, true)?;
        let config = &context.config;
        let has_credentials = config.token.is_some()
            || config.trust.identity.is_some()
            || config.headers.contains_key(http::header::AUTHORIZATION);
        let is_secure = config.server.get(..8).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https://"));
        Ok((context, plugin.filter(|_| is_secure && !has_credentials)))
    }

    fn read_files(
        paths: &[PathBuf],
        name: Option<&str>,
        takes_exec: bool,
    ) -> Result<(Self, Option<ExecPlugin>), Error> {
        let mut documents = Vec::new();
        for path in paths {
            let absolute = std::path::absolute(path).map_err(|error| in_file(path, error))?;
            match host::text::read(path).map_err(KubeconfigError::from).and_then(|text| document::parse(&text)) {
                Err(KubeconfigError::Empty) => {}
                parsed => documents.push((absolute, parsed.map_err(|error| in_file(path, error))?)),
            }
        }
        let mut roots = Vec::new();
        for (path, fields) in &documents {
            roots.push(Section::root(fields, path.parent().unwrap_or(path)).map_err(|error| in_file(path, error))?);
        }
        let all: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
        let all = all.join(":");
        let found = Self::find(&roots, name, takes_exec).map_err(|error| in_file(Path::new(&all), error))?;
        let (Self { config, namespace }, plugin) = found;
        Ok((Self { config: config.without_credentials_if_plain(Path::new(&all)), namespace }, plugin))
    }

    fn find(
        roots: &[Section<'_>],
        name: Option<&str>,
        takes_exec: bool,
    ) -> Result<(Self, Option<ExecPlugin>), KubeconfigError> {
        let entry = |kind: &'static str, name: &str| {
            let found = roots.iter().find_map(|root| root.entry(kind, name).transpose());
            found.unwrap_or_else(|| Err(KubeconfigError::MissingEntry { kind, name: name.to_owned() }))
        };
        let current = || roots.iter().find_map(|root| root.string("current-context").transpose());
        let name = name.map(Ok).or_else(current).ok_or(KubeconfigError::NotSet { field: "current-context" })??;
        let context = entry("context", name)?;
        let no_cluster = || KubeconfigError::ContextWithoutCluster { name: name.to_owned() };
        let cluster = entry("cluster", context.string("cluster")?.ok_or_else(no_cluster)?)?;
        let user = context.string("user")?.map(|user| entry("user", user)).transpose()?;
        let namespace = context.string("namespace")?.map(str::to_owned);
        let user = match user {
            Some(user) if takes_exec && user.fields["exec"].is_object() => user,
            user => return Ok((Self { config: client_config(&cluster, user)?, namespace }, None)),
        };
        let mut fields = user.fields.clone();
        let mut extensions = cluster.fields["extensions"].as_array().into_iter().flatten();
        let extension = extensions.find(|extension| extension["name"] == "client.authentication.k8s.io/exec");
        let plugin = ExecPlugin {
            settings: fields["exec"].take(),
            directory: user.directory.to_owned(),
            cluster_config: extension.map_or(Value::Null, |extension| extension["extension"].clone()),
        };
        let config = client_config(&cluster, Some(user.with_fields(&fields)))?;
        Ok((Self { config, namespace }, Some(plugin)))
    }
}
