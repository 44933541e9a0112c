//! A part's own flags, as `--apiserver-arg` and its siblings take them.

use std::fmt;

use flags::{Declaration, Flags, Takes};

use crate::{mistakes::Mistakes, yaml};

/// An error in one of Rudder's list flags.
#[derive(Debug, thiserror::Error)]
#[error("--{key}{reason}")]
pub struct BadSetting {
    key: &'static str,
    /// The item of the list that is at fault, by which its line in the configuration file is found.
    pub item: Option<String>,
    reason: String,
}

impl BadSetting {
    pub fn new(key: &'static str, item: &str, reason: impl fmt::Display) -> Self {
        Self { key, item: Some(item.to_owned()), reason: format!(" {}: {reason}", name(item)) }
    }

    pub fn unknown<'a>(key: &'static str, item: &str, what: &str, known: impl IntoIterator<Item = &'a str>) -> Self {
        Self { key, item: Some(item.to_owned()), reason: format!(": {}", yaml::unknown(what, &name(item), known)) }
    }
}

/// The name in `name=value`, with or without leading dashes.
pub fn name(item: &str) -> String {
    item.trim_start_matches('-').split(['=', ' ']).next().unwrap_or_default().replace('_', "-")
}

pub struct Part {
    /// Rudder's flag.
    pub key: &'static str,
    /// The part's flags that Rudder sets itself. A `*` at the end matches any rest.
    pub owned: &'static [&'static str],
}

impl Part {
    pub fn owns(&self, name: &str) -> bool {
        self.owned.iter().any(|owned| owned.strip_suffix('*').map_or(*owned == name, |start| name.starts_with(start)))
    }

    /// Parses `given` after those of `defaults` that it does not replace, and builds the part's settings from both.
    pub fn read<T>(
        &self,
        declarations: &[Declaration],
        defaults: &[String],
        given: &[String],
        build: impl Fn(&Flags) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let known = || declarations.iter().map(|declaration| declaration.flag);
        let mut errors = Vec::new();
        for item in given.iter().filter(|item| !item.is_empty() && !self.owns(&name(item))) {
            let Some(flag) = known().find(|flag| flag.name == name(item)) else {
                let allowed = known().map(|flag| flag.name).filter(|name| !self.owns(name));
                errors.push(BadSetting::unknown(self.key, item, "flag", allowed).into());
                continue;
            };
            let (written, value) = item.split_once('=').unzip();
            if written.unwrap_or(item).contains(' ') || value.is_none() && flag.takes != Takes::Switch {
                errors.push(BadSetting::new(self.key, item, format!("expected {}=VALUE", flag.name)).into());
            }
            if !flag.counts {
                tracing::warn!("--{} {} has no effect in Rudder", self.key, flag.name);
            }
        }
        Mistakes::check(errors)?;
        self.build(given, |given| {
            let defaults = defaults.iter().filter(|default| given.iter().all(|flag| name(flag) != name(default)));
            build(&Flags::parse(declarations, defaults.chain(given).cloned())?)
        })
    }

    /// Calls `build` with the items as flags, and finds the item that its error is about.
    pub fn build<T>(&self, given: &[String], build: impl Fn(&[String]) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let given: Vec<&String> = given.iter().filter(|item| !item.is_empty()).collect();
        if let Some(item) = given.iter().find(|item| self.owns(&name(item))) {
            return Err(BadSetting::new(self.key, item, "Rudder sets this itself").into());
        }
        let attempt = |left_out: Option<&String>| {
            let kept = given.iter().filter(|item| Some(**item) != left_out);
            let flags: Vec<String> = kept.map(|item| format!("--{}", item.trim_start_matches('-'))).collect();
            build(&flags).map_err(|error| format!("{error:#}"))
        };
        let reason = match attempt(None) {
            Ok(built) => return Ok(built),
            Err(reason) => reason,
        };
        let matters = |item: &&&String| attempt(Some(item)).err().is_none_or(|other| other != reason);
        let is_named = |item: &&&String| reason.contains(&name(item));
        let culprit = given.iter().filter(matters).find(is_named).or_else(|| given.iter().rfind(matters));
        Err(match culprit {
            Some(item) => BadSetting::new(self.key, item, &reason),
            None => BadSetting { key: self.key, item: None, reason: format!(": {reason}") },
        }
        .into())
    }
}
