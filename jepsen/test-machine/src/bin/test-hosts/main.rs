//! Test hosts for shell scripts, which outlive each run of this program. `usage.txt` describes the commands.

mod host;

use std::{
    env,
    error::Error,
    ffi::OsString,
    fs::{self, File},
    os::unix::process::CommandExt as _,
    path::{self, Path},
    process::{Command, ExitCode, Stdio},
};

use host::{Host, SWITCH};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const USAGE: &str = include_str!("usage.txt");
const HOSTS_MAX: u8 = 250;
/// In these scripts, `$0` is the name of a background command.
const IS_RUNNING: &str = r#"read -r pid <"/run/hosts/$0.pid" && kill -0 "$pid""#;
const START: &str = r#"echo $$ >"/run/hosts/$0.pid"; exec "$@""#;
const STOP: &str = r#"
read -r pid <"/run/hosts/$0.pid" || exit 0
kill "$pid"
tenths=0
while kill -0 "$pid"; do
    sleep 0.1
    tenths=$((tenths + 1))
    [ $tenths != 100 ] || kill -9 "$pid"
done
rm "/run/hosts/$0.pid""#;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = env::args_os().skip(1).collect();
    dispatch(&arguments).unwrap_or_else(|error| {
        eprintln!("hosts: {error}");
        ExitCode::FAILURE
    })
}

fn dispatch(arguments: &[OsString]) -> Result<ExitCode> {
    // SAFETY: geteuid has no preconditions.
    if unsafe { libc::geteuid() } != 0 {
        return Err("needs root".into());
    }
    let testbed = &path::absolute(variable("TESTBED").unwrap_or_else(|| "/var/tmp/testbed".into()))?;
    let host = |text: &str, first: u8| match text.parse() {
        Ok(number) if (first..=HOSTS_MAX).contains(&number) => Ok(Host { testbed, number }),
        _ => Err(format!("{text}: expected a number from {first} to {HOSTS_MAX}")),
    };
    let words: Vec<_> = arguments.iter().map(|argument| argument.to_string_lossy()).collect();
    match words.iter().map(AsRef::as_ref).collect::<Vec<&str>>()[..] {
        ["up", count] => up(testbed, host(count, 1)?.number)?,
        ["run", number, _, ..] => {
            return Err(host(number, 0)?.command(&arguments[2])?.args(&arguments[3..]).exec().into());
        }
        ["start", number, name, _, ..] => start(&host(number, 1)?, name, &arguments[3..])?,
        ["stop", number, name] => {
            succeed(host(number, 1)?.command("sh")?.args(["-c", STOP, name]).stderr(Stdio::null()), "cannot stop it")?;
        }
        ["log", number, name] => println!("{}", host(number, 0)?.path("log").join(name).display()),
        ["disk", number] => println!("{}", host(number, 1)?.path("disk").display()),
        ["list"] => list(testbed)?,
        ["off", number] => host(number, 1)?.power_off()?,
        ["down"] => down(testbed)?,
        ["help"] => print!("{USAGE}"),
        _ => {
            eprint!("{USAGE}");
            return Ok(ExitCode::from(2));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn variable(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

fn succeed(command: &mut Command, failure: &str) -> Result<()> {
    if command.status()?.success() { Ok(()) } else { Err(failure.into()) }
}

/// The hosts that were ever booted, and the switch.
fn hosts(testbed: &Path) -> impl DoubleEndedIterator<Item = Host<'_>> {
    (SWITCH..=HOSTS_MAX).map(|number| Host { testbed, number }).filter(|host| host.path("log").exists())
}

fn up(testbed: &Path, count: u8) -> Result<()> {
    if (Host { testbed, number: SWITCH }).machine()?.is_none() {
        // Hosts that still run have lost their links with the bridge.
        hosts(testbed).try_for_each(|host| host.power_off())?;
    }
    for host in (SWITCH..=count).map(|number| Host { testbed, number }) {
        if host.machine()?.is_none() {
            host.power_on(variable("SYSTEMD").is_some())?;
        }
    }
    Ok(())
}

fn start(host: &Host, name: &str, command: &[OsString]) -> Result<()> {
    if host.command("sh")?.args(["-c", IS_RUNNING, name]).stderr(Stdio::null()).status()?.success() {
        return Err(format!("{name} runs already in host {}", host.number).into());
    }
    let log = File::options().create(true).append(true).open(host.path("log").join(name))?;
    let mut setsid = host.command("setsid")?;
    setsid.args(["-f", "sh", "-c", START, name]).args(command);
    succeed(setsid.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log), "cannot start it: see its log")
}

fn list(testbed: &Path) -> Result<()> {
    for host in hosts(testbed) {
        let Some(machine) = host.machine()? else {
            println!("{} off", host.number);
            continue;
        };
        let mut names = Vec::new();
        if host.number != SWITCH {
            for entry in fs::read_dir(machine.path("/run/hosts"))? {
                names.extend(entry?.file_name().to_string_lossy().strip_suffix(".pid").map(|name| format!(" {name}")));
            }
        }
        names.sort();
        println!("{} {}{}", host.number, machine.init(), names.concat());
    }
    Ok(())
}

fn down(testbed: &Path) -> Result<()> {
    // A failure must not leave the other hosts running. It keeps the records, for another attempt.
    let results: Vec<_> = hosts(testbed).rev().map(|host| host.power_off()).collect();
    results.into_iter().collect::<Result<()>>()?;
    succeed(Command::new("rm").args(["-rf", "--one-file-system"]).arg(testbed), "cannot remove the hosts' files")
}
