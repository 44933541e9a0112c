//! The keys of the configuration file, which are derived from the flags, and the values that each accepts.

use std::{
    any::TypeId,
    error::Error as _,
    path::{Path, PathBuf},
};

use anyhow::{bail, ensure};
use clap::{Arg, ArgAction, Command};

use crate::{
    mistakes::Mistakes,
    options::{
        SERVERS,
        parts::{Document, PAIR},
    },
    yaml::{self, Node, Place, Value},
};

/// A flag of `rudder` or `rudder join` that has an environment variable.
pub struct Key {
    pub name: String,
    pub flag: Arg,
}

pub struct Setting {
    pub place: Place,
    pub given: Given,
}

pub enum Given {
    Switch(bool),
    /// One value, or those of a list.
    Values(Vec<(String, Place)>),
    Document(Node),
}

impl Setting {
    pub fn append(&mut self, more: Self) {
        match (&mut self.given, more.given) {
            (Given::Values(values), Given::Values(more)) => values.extend(more),
            (Given::Document(node), Given::Document(more)) => node.merge(more),
            (old, new) => *old = new,
        }
    }
}

pub fn all(program: &Command) -> Vec<Key> {
    let join = program.find_subcommand("join").into_iter().flat_map(Command::get_arguments);
    let mut keys: Vec<Key> = Vec::new();
    for flag in program.get_arguments().chain(join).filter(|flag| flag.get_env().is_some()) {
        let name = flag.get_long().unwrap_or(flag.get_id().as_str());
        if name != "config" && keys.iter().all(|key| key.name != name) {
            keys.push(Key { name: name.to_owned(), flag: flag.clone() });
        }
    }
    keys
}

impl Key {
    fn has_type<T: 'static>(&self) -> bool {
        self.flag.get_value_parser().type_id() == TypeId::of::<T>()
    }

    fn is_list(&self) -> bool {
        matches!(self.flag.get_action(), ArgAction::Append)
    }

    pub(crate) fn is_collection(&self) -> bool {
        self.is_list() || self.has_type::<Document>()
    }

    /// Checks a value from a file. An empty one leaves the key unset.
    pub fn read(&self, node: &Node) -> anyhow::Result<Option<Setting>> {
        let name = &self.name;
        let place = node.place.clone();
        let given = match &node.value {
            Value::Null => return Ok(None),
            Value::Scalar { text, .. } if self.has_type::<Document>() => {
                ensure!(text.starts_with('/'), "{place}: {name}: expected a mapping, or a file's absolute path");
                Given::Document(yaml::read(Path::new(text)).map_err(|error| error.context(format!("{place}: {name}")))?)
            }
            _ if self.has_type::<Document>() => Given::Document(node.entries(name).map(|_| node.clone())?),
            _ if !self.flag.get_action().takes_values() => Given::Switch(node.boolean(name)?),
            _ => {
                let values = self.values(node)?;
                Mistakes::check(values.iter().filter_map(|(value, place)| self.check(value, place).err()))?;
                Given::Values(values)
            }
        };
        Ok(Some(Setting { place, given }))
    }

    fn values(&self, node: &Node) -> anyhow::Result<Vec<(String, Place)>> {
        let name = &self.name;
        let takes = |value_name: &str| self.flag.get_value_names().is_some_and(|names| names[0] == value_name);
        let mut values = Vec::new();
        match &node.value {
            Value::Map(entries) if takes(PAIR) => {
                for (key, value) in entries {
                    let texts: Vec<&str> =
                        value.items().iter().map(|item| item.text(name)).collect::<Result<_, _>>()?;
                    values.push((format!("{key}={}", texts.join(",")), value.place.clone()));
                }
            }
            Value::Map(_) if self.is_list() => return Err(node.expected(name, "a list")),
            _ if self.is_list() => {
                // A list has items of its own, so spaces do not separate them as they do in a variable.
                let delimiter = self.flag.get_value_delimiter().filter(|delimiter| *delimiter != ' ');
                for item in node.items() {
                    let parts = item.text(name)?.split(|letter| Some(letter) == delimiter);
                    values.extend(parts.map(|part| (part.trim().to_owned(), item.place.clone())));
                }
            }
            _ if takes(SERVERS) => {
                let texts: Vec<&str> = node.items().iter().map(|item| item.text(name)).collect::<Result<_, _>>()?;
                values.push((texts.join(","), node.place.clone()));
            }
            _ => values.push((node.text(name)?.to_owned(), node.place.clone())),
        }
        Ok(values)
    }

    /// Runs the flag's own parser, so that a bad value is reported with its line.
    fn check(&self, value: &str, place: &Place) -> anyhow::Result<()> {
        let name = &self.name;
        ensure!(!value.contains('\0'), "{place}: {name}: the value has a NUL character");
        // The service and a shell have different working directories.
        ensure!(!self.has_type::<PathBuf>() || value.starts_with('/'), "{place}: {name}: expected an absolute path");
        let probe = Arg::new("value").long("value").value_parser(self.flag.get_value_parser().clone());
        let probe = Command::new("probe").arg(probe.ignore_case(self.flag.is_ignore_case_set()));
        let Err(error) = probe.try_get_matches_from(["probe", &format!("--value={value}")]) else { return Ok(()) };
        let possible = self.flag.get_possible_values();
        match error.source() {
            _ if self.flag.is_hide_env_values_set() => bail!("{place}: {name}: invalid value"),
            _ if !possible.is_empty() => {
                bail!("{place}: {name}: {}", yaml::unknown("value", value, possible.iter().map(|one| one.get_name())))
            }
            Some(cause) => bail!("{place}: {name}: invalid value: {cause}"),
            None => bail!("{place}: {name}: invalid value"),
        }
    }
}
