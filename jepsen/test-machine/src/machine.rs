//! A machine with its own network, processes, mounts and cgroups: booting it, running commands on it, and killing it.

use std::{
    ffi::OsStr,
    fs,
    io::{self, BufRead as _, BufReader},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use crate::{Cgroups, Namespaces, shell};

/// What every machine runs first. It also defines functions for the rest of the boot script.
pub(crate) const BOOT: &str = include_str!("boot.sh");
const PROXY_VARIABLES: [&str; 6] = ["http_proxy", "https_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];

/// A running machine. It goes on running when this is dropped, and when the process that booted it exits.
pub struct Machine {
    init: u32,
    /// Tells `init` from a later process with the same ID.
    start_time: u64,
    cgroups: Cgroups,
}

/// Returns an `unshare` whose next argument is the program that becomes PID 1 of a new machine.
pub(crate) fn unshare(cgroups: &Cgroups) -> io::Result<Command> {
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--"]).stdin(Stdio::null());
    cgroups.unshare(&mut command)?;
    Ok(command)
}

impl Machine {
    /// Boots a machine whose network has only a loopback interface. Its PID 1 runs `boot.sh`, then `script`, and then
    /// the shell function `init`. `configure` sets their environment, directory and standard error. After a failure, the
    /// cgroups still exist.
    pub fn boot(
        name: &str,
        cgroups: Cgroups,
        script: &str,
        configure: impl FnOnce(&mut Command) -> &mut Command,
    ) -> io::Result<Self> {
        let mut command = unshare(&cgroups)?;
        command.args(["sh", "-c", &format!("{BOOT}\n{script}\necho \"booted $outer_pid\"\ncd /\ninit >&2")]);
        configure(&mut command).env("MACHINE_NAME", name).stdout(Stdio::piped());
        // The terminal's signals must not end the machine.
        // SAFETY: setsid is async-signal-safe, and takes no arguments.
        unsafe {
            command.pre_exec(|| {
                libc::setsid();
                Ok(())
            })
        };
        let mut unshare = command.spawn()?;
        let output = BufReader::new(unshare.stdout.take().expect("the stream is piped"));
        thread::spawn(move || unshare.wait());
        let init = output.lines().map_while(Result::ok).find_map(|line| line.strip_prefix("booted ")?.parse().ok());
        let machine = init.and_then(|init| Some(Self { init, start_time: start_time(init)?, cgroups }));
        machine.ok_or_else(|| io::Error::other(format!("{name} did not boot")))
    }

    /// The text by which [`Self::find`] finds this machine, also in another process.
    pub fn id(&self) -> String {
        format!("{} {}", self.init, self.start_time)
    }

    /// `None` if the machine no longer runs.
    pub fn find(id: &str, cgroups: Cgroups) -> Option<Self> {
        let (init, start_time) = id.trim().split_once(' ')?;
        Some(Self { init: init.parse().ok()?, start_time: start_time.parse().ok()?, cgroups }).filter(Self::is_running)
    }

    /// The ID that the machine's PID 1 has outside.
    pub fn init(&self) -> u32 {
        self.init
    }

    fn is_running(&self) -> bool {
        start_time(self.init) == Some(self.start_time)
    }

    /// Kills all processes, waits for that, and removes the cgroups.
    pub fn kill(self) -> io::Result<()> {
        if self.is_running() {
            signal(self.init, libc::SIGKILL);
        }
        // PID 1 exits last.
        while self.is_running() {
            thread::sleep(Duration::from_millis(5));
        }
        self.cgroups.remove()
    }

    /// The path at which a file of this machine can be accessed from outside.
    pub fn path(&self, absolute: &str) -> PathBuf {
        format!("/proc/{}/root{absolute}", self.init).into()
    }

    pub fn network(&self) -> io::Result<Namespaces> {
        Namespaces::open_network(Path::new(&format!("/proc/{}/ns/net", self.init)))
    }

    /// A command that runs in `directory` of this machine. Its process is `nsenter`, and `program` is the child of that.
    pub fn command(&self, directory: &Path, program: impl AsRef<OsStr>) -> io::Result<Command> {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init.to_string(), "--net", "--mount", "--uts", "--ipc", "--pid", "--cgroup"]);
        if directory != Path::new("/") {
            // Only util-linux 2.38 and later have this option.
            command.arg(format!("--wdns={}", directory.display()));
        }
        remove_proxies(command.arg("--").arg(program));
        // SAFETY: between fork and exec, the closure only writes to files that are already open.
        unsafe { command.pre_exec(self.cgroups.enter()?) };
        Ok(command)
    }

    /// Runs a script with `sh -e`, and returns whether it succeeded and what it printed. A command that it leaves in the
    /// background must redirect its output.
    pub fn run(&self, script: &str) -> (bool, String) {
        shell::output(self.command(Path::new("/"), "sh").expect("the cgroups exist"), script)
    }

    /// Runs a script that must succeed, and returns what it printed.
    #[track_caller]
    pub fn must(&self, script: &str) -> String {
        let (succeeded, printed) = self.run(script);
        assert!(succeeded, "{script}: {printed}");
        printed
    }
}

/// Removes the caller's proxies from a command's environment, because no machine can reach them.
pub fn remove_proxies(command: &mut Command) -> &mut Command {
    PROXY_VARIABLES.iter().fold(command, Command::env_remove)
}

/// In clock ticks since the kernel booted. `None` if the process has exited.
fn start_time(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    fields.next().filter(|state| *state != "Z")?;
    fields.nth(18)?.parse().ok()
}

pub(crate) fn signal(pid: u32, number: i32) {
    // SAFETY: kill has no preconditions.
    unsafe { libc::kill(i32::try_from(pid).expect("a PID fits in i32"), number) };
}
