//! Parses the command line. The keys of the configuration file become further flags, unless a flag or a variable sets
//! them.

mod suggestions;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    convert::Infallible,
    env,
    ffi::OsString,
    io,
    net::IpAddr,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail};
use clap::{Arg, ArgMatches, Args as _, FromArgMatches as _, error::ErrorKind, parser::ValueSource};
use cluster_config::{
    config_file::{
        files::Files,
        keys::{self, Given, Key, Setting},
        mentions, put_in_use,
    },
    data_dir::DataDir,
    options::{ClusterOptions, JoinOptions, NodeOptions, TOKEN_VARIABLE, parts::Document, read_token},
};
use control_plane::membership::{chosen::ChosenTokens, founding};
use host::privileges;
use node_agent::join::discovery;

use super::{Command, CommandLine, help, why};

/// Parses the command line, the variables and the files. On an error it exits, as clap does.
pub fn parse() -> CommandLine {
    match parse_from(why::expand_plugin_name(env::args_os().collect())) {
        Ok((line, files)) => {
            put_in_use(files);
            line
        }
        Err(error) => match error.downcast_ref::<clap::Error>() {
            Some(error) => error.exit(),
            None => {
                if is_denied(&error)
                    && let Err(needs_root) = privileges::root()
                {
                    eprintln!("rudder: {needs_root}");
                }
                eprintln!("rudder: {error:#}");
                std::process::exit(2)
            }
        },
    }
}

fn is_denied(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| cause.kind() == io::ErrorKind::PermissionDenied)
}

fn parse_from(arguments: Vec<OsString>) -> anyhow::Result<(CommandLine, Files)> {
    if let Some(command) = arguments.get(1).and_then(|command| command.to_str())
        && let Some(advice) = suggestions::for_k3s(command)
    {
        bail!("there is no command {command}: {advice}");
    }
    let mut parsed = parse_as(arguments.clone(), true).map_err(|error| match error.downcast::<clap::Error>() {
        Ok(error) => suggestions::only_close(error, &arguments).into(),
        Err(error) => error,
    })?;
    match &mut parsed.0.command {
        // A server stays one with a worker's settings, as after a restore on a former worker.
        Some(Command::Join(join))
            if !join.control_plane && DataDir::at(&join.cluster.node.data.data_dir).is_server() =>
        {
            let (line, files) = parse_as(arguments, false)?;
            // A typed `rudder join` is refused later.
            if line.command.is_none() {
                eprintln!(
                    "rudder: this machine starts the cluster that it has, and does not join {}. To make it a worker, \
                     run `rudder reset`, which deletes this server's data",
                    join.server
                );
            }
            Ok((line, files))
        }
        Some(Command::Join(join)) => {
            let Some(address) = first_server(join) else { return read_token_file(join).map(|()| parsed) };
            let (mut line, files) = parse_as(arguments, false)?;
            line.options.first_server = Some(address);
            Ok((line, files))
        }
        // Whether a machine needs its token file depends on the machine, so `check-config` asks what a start would do.
        Some(Command::CheckConfig(options))
            if parsed.1.settings.contains_key("server") || env::var_os("RUDDER_SERVER").is_some() =>
        {
            let mut plain = arguments;
            if let Some(command) = plain.iter().position(|argument| argument == "check-config") {
                plain.remove(command);
            }
            let (start, _) = parse_from(plain)?;
            options.first_server = start.options.first_server;
            if let Some(Command::Join(join)) = start.command {
                if !parsed.1.settings.contains_key("token") {
                    control_plane::join::check_arguments(None, join.token.as_deref())?;
                }
                if join.control_plane {
                    ChosenTokens::read(&join.cluster, join.token.as_deref())?;
                } else {
                    // A worker ignores it, since machines may share their settings.
                    options.worker_token_file = None;
                }
                options.first_server = founding::creator(&join)?;
            }
            Ok(parsed)
        }
        _ => Ok(parsed),
    }
}

/// Without a chosen token, all servers may have one file whose `server` is the address of the first. A token proves
/// that the cluster exists.
fn first_server(join: &JoinOptions) -> Option<IpAddr> {
    let has_file = join.token_file.as_ref().is_some_and(|path| path.try_exists().unwrap_or(true));
    let [server] = &discovery::server_urls(&join.server).ok()?[..] else { return None };
    let own = founding::own_address(server, &join.cluster)?;
    (join.control_plane && join.token.is_none() && !has_file).then_some(own.ip())
}

/// With `may_join`, the setting `server` turns plain `rudder` into `rudder join`.
fn parse_as(mut arguments: Vec<OsString>, may_join: bool) -> anyhow::Result<(CommandLine, Files)> {
    let mut program = help::terminal::program();
    let keys = keys::all(&program);
    // The file may supply what is required, so errors wait for the second pass. `--help` ends here.
    let lenient = for_worker(program.clone()).ignore_errors(true);
    let first_pass = |arguments: &[OsString]| lenient.clone().try_get_matches_from(arguments);
    let mut matches = first_pass(&arguments)?;
    let (mut names, mut given) = innermost(&matches);
    let mut files = Files::default();
    if has_settings(subcommand(&mut program, &names), &keys) {
        let path = given.get_one::<PathBuf>("config").map(PathBuf::as_path);
        files = read_files(path, &keys, &names, subcommand(&mut program, &names))?;
    }
    // The package's unit runs `rudder` without arguments on every kind of machine.
    let has_server =
        files.settings.contains_key("server") || env::var_os("RUDDER_SERVER").is_some_and(|url| !url.is_empty());
    if names.is_empty() && has_server && may_join {
        let typed = arguments.clone();
        arguments.splice(1..1, ["join".into(), "--foreground".into()]);
        matches = first_pass(&arguments)?;
        (names, given) = innermost(&matches);
        // A misspelt or misplaced subcommand must not pass for the server's address.
        if given.value_source("server") == Some(ValueSource::CommandLine) {
            program.clone().try_get_matches_from(typed)?;
        }
    }

    if !names.is_empty() {
        // clap would check the variables of plain `rudder` for every subcommand.
        program = program.mut_args(|flag| if flag.is_global_set() { flag } else { flag.env(None) });
    }
    if names == ["join"] && !joins_as_server(given, &files) {
        program = for_worker(program);
    }

    let command = subcommand(&mut program, &names);
    let mut from_files = Vec::new();
    let mut used = BTreeMap::new();
    let mut relaxed = command.clone();
    for (key, flag) in unset_flags(command, given, &keys) {
        let Some(setting) = files.settings.remove(&key.name) else { continue };
        relaxed =
            relaxed.mut_args(|other| if other == flag { supply(other, &setting, &mut from_files) } else { other });
        used.insert(key.name.clone(), setting);
    }
    *command = relaxed;
    // `check-config` also checks the keys of `rudder join`.
    let unused = std::mem::replace(&mut files.settings, used);
    let is_for_join = |key: &str| ["server", "token", "token-file"].contains(&key);
    if names.is_empty() || names == ["check-config"] {
        files.settings.extend(unused.into_iter().filter(|(key, _)| is_for_join(key)));
    }
    let typed = arguments.clone();
    let end = arguments.iter().position(|argument| argument == "--").unwrap_or(arguments.len());
    arguments.splice(end..end, from_files.into_iter().map(OsString::from));
    let matches = program.clone().try_get_matches_from(arguments).map_err(|error| {
        match mentions(&files, &error.to_string()) {
            // Flags that need or exclude each other may come from a file.
            Some(places)
                if matches!(error.kind(), ErrorKind::ArgumentConflict | ErrorKind::MissingRequiredArgument)
                    && !fails_alike(&program, &typed, &error) =>
            {
                anyhow::anyhow!("{}{places}", summary(&error))
            }
            _ => error.into(),
        }
    })?;
    let mut line = CommandLine::from_arg_matches(&matches)?;
    match &mut line.command {
        // The first server creates the cluster, so it has no token, and no server to reach.
        Some(Command::Doctor(options)) if first_server(&options.join).is_some() => options.join.server.clear(),
        Some(Command::Doctor(options)) => {
            read_token_file(&mut options.join)?;
            if !options.join.server.is_empty() && founding::creator(&options.join)?.is_some() {
                options.join.server.clear();
            }
        }
        None if !has_server => refuse_join_keys(&files, &line.options)?,
        Some(Command::CheckConfig(options)) if !has_server => refuse_join_keys(&files, options)?,
        _ => {}
    }
    Ok((line, files))
}

/// Makes `rudder join` ignore the variables of a server's flags, whatever their values: machines may share them.
fn for_worker(program: clap::Command) -> clap::Command {
    let [servers, nodes] =
        [ClusterOptions::augment_args, NodeOptions::augment_args].map(|add| add(clap::Command::new("rudder")));
    let has = |command: &clap::Command, flag: &Arg| command.get_arguments().any(|other| other == flag);
    program.mut_subcommand("join", |join| {
        join.mut_args(|flag| if has(&servers, &flag) && !has(&nodes, &flag) { flag.env(None) } else { flag })
    })
}

fn joins_as_server(given: &ArgMatches, files: &Files) -> bool {
    match given.value_source("control_plane") {
        Some(ValueSource::CommandLine | ValueSource::EnvVariable) => given.get_one("control_plane") == Some(&true),
        _ => files.settings.get("control-plane").is_some_and(|setting| matches!(setting.given, Given::Switch(true))),
    }
}

fn subcommand<'a>(program: &'a mut clap::Command, names: &[String]) -> &'a mut clap::Command {
    names.iter().fold(program, |command, name| command.find_subcommand_mut(name).expect("clap has matched it"))
}

/// A command without settings, such as `version`, must work whether or not its user can read the files.
fn has_settings(command: &clap::Command, keys: &[Key]) -> bool {
    command.get_arguments().any(|flag| keys.iter().any(|key| key.flag.get_env() == flag.get_env()))
}

/// A start reads all keys. Other commands are needed when things are broken, so they read only those that they use.
fn read_files(path: Option<&Path>, keys: &[Key], names: &[String], command: &clap::Command) -> anyhow::Result<Files> {
    if names.is_empty() || names == ["join"] || names == ["check-config"] {
        return Files::read(path, keys, |_| true);
    }
    let is_used =
        |key: &Key| command.get_arguments().any(|flag| !flag.is_hide_set() && flag.get_env() == key.flag.get_env());
    if (names == ["why"] || names == ["console"]) && path.is_none() {
        // Any user runs these, and the file may be for root only. It only says where admin.conf and the backups are.
        return Ok(Files::read(path, keys, is_used).unwrap_or_default());
    }
    Files::read(path, keys, is_used).map_err(|error| {
        if is_denied(&error) {
            return error;
        }
        anyhow::anyhow!("{error:#}\nTo go on without the file, add --config /dev/null, and --data-dir if it sets one.")
    })
}

/// The names of the subcommands, and the matches of the last one.
fn innermost(mut matches: &ArgMatches) -> (Vec<String>, &ArgMatches) {
    let mut names = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        names.push(name.to_owned());
        matches = inner;
    }
    (names, matches)
}

/// The command's flags that are keys, except those that a flag or a variable sets or conflicts with.
fn unset_flags<'a>(command: &clap::Command, given: &ArgMatches, keys: &'a [Key]) -> Vec<(&'a Key, Arg)> {
    let is_set = |flag: &Arg| {
        given.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine)
            || flag.get_env().is_some_and(|variable| env::var_os(variable).is_some())
    };
    let excludes = |one: &Arg, other: &Arg| command.get_arg_conflicts_with(one).contains(&other);
    let is_overridden = |flag: &Arg| {
        let mut set = command.get_arguments().filter(|other| is_set(other));
        set.any(|other| other == flag || excludes(other, flag) || excludes(flag, other))
    };
    let key = |flag: &Arg| keys.iter().find(|key| key.flag.get_env() == flag.get_env());
    let unset = command.get_arguments().filter(|flag| !is_overridden(flag));
    unset.filter_map(|flag| Some((key(flag)?, flag.clone()))).collect()
}

/// Adds the arguments for a setting, and returns the flag as it must be to take them unchanged.
fn supply(flag: Arg, setting: &Setting, arguments: &mut Vec<String>) -> Arg {
    let name = flag.get_long().map(|name| format!("--{name}"));
    let with_value = |value: &str| name.as_ref().map_or_else(|| value.to_owned(), |name| format!("{name}={value}"));
    match &setting.given {
        Given::Switch(is_on) => {
            arguments.extend(name.clone().filter(|_| *is_on));
            flag
        }
        // The flag without a value is an empty list, which is not the same as an absent one.
        Given::Values(values) if values.is_empty() && flag.get_num_args().is_some_and(|n| n.min_values() == 0) => {
            arguments.extend(name.clone());
            flag
        }
        Given::Values(values) => {
            arguments.extend(values.iter().map(|(value, _)| with_value(value)));
            flag.value_delimiter(None)
        }
        Given::Document(node) => {
            arguments.push(with_value("-"));
            let document = Document(node.clone());
            flag.value_parser(move |_: &str| Ok::<_, Infallible>(document.clone()))
        }
    }
}

/// A machine that was meant to join must not create a cluster of its own.
fn refuse_join_keys(files: &Files, options: &ClusterOptions) -> anyhow::Result<()> {
    let data_dir = DataDir::at(&options.node.data.data_dir);
    let has_started = data_dir.is_server() || data_dir.is_worker();
    let in_file = |key: &str| Some(format!("{}: {key}", files.settings.get(key)?.place));
    let is_set = |name: &&str| env::var_os(name).is_some_and(|value| !value.is_empty());
    let variable = [TOKEN_VARIABLE, "RUDDER_TOKEN_FILE"].into_iter().find(is_set).map(str::to_owned);
    match ["token", "token-file"].into_iter().find_map(in_file).or(variable) {
        Some(setting) if !has_started => bail!("{setting} is for joining a cluster: set server too"),
        _ => Ok(()),
    }
}

/// Clap's message in one line, without the usage.
fn summary(error: &clap::Error) -> String {
    let message = error.to_string();
    let message = message.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
    message.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Whether these arguments give the same error. Clap's usage line names all given flags, also unrelated ones.
fn fails_alike(program: &clap::Command, arguments: &[OsString], error: &clap::Error) -> bool {
    program.clone().try_get_matches_from(arguments).is_err_and(|own| summary(&own) == summary(error))
}

fn read_token_file(options: &mut JoinOptions) -> anyhow::Result<()> {
    let Some(path) = options.token_file.as_deref() else { return Ok(()) };
    let data_dir = DataDir::at(&options.cluster.node.data.data_dir);
    // A machine that has joined needs no token, so the file may have been deleted.
    if path.exists() || !(data_dir.is_worker() || data_dir.is_server()) {
        options.token = Some(read_token(path).context("token-file")?);
    }
    Ok(())
}
