//! A context from several kubeconfigs, as kubectl merges those in `KUBECONFIG`.

use std::path::{Path, PathBuf};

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

impl Context {
    /// Reads the context `name`, or else the current one. The first file that has a context, a cluster, a user or
    /// `current-context` decides it. Empty files are skipped.
    pub fn read(paths: &[PathBuf], name: Option<&str>) -> Result<Self, Error> {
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
        let Self { config, namespace } = Self::find(&roots, name).map_err(|error| in_file(Path::new(&all), error))?;
        Ok(Self { config: config.without_credentials_if_plain(Path::new(&all)), namespace })
    }

    fn find(roots: &[Section<'_>], name: Option<&str>) -> Result<Self, KubeconfigError> {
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
        Ok(Self { config: client_config(&cluster, user)?, namespace: context.string("namespace")?.map(str::to_owned) })
    }
}
