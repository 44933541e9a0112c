//! One test host. Its directory records it between runs of this program.

use std::{
    env,
    ffi::OsStr,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{self, Command},
};

use test_machine::{Cgroups, Machine, bridge, remove_proxies};

use crate::Result;

/// The host whose network has the bridge.
pub const SWITCH: u8 = 0;
const SWITCH_BOOT: &str = "for name in iptables ip6tables; do echo 0 >/proc/sys/net/bridge/bridge-nf-call-$name; done";
const FILES: &str = include_str!("files.sh");
const SYSTEMD: &str = include_str!("systemd.sh");
/// Without a route to the Services, the kernel would reject their addresses before a proxy's rules apply.
const NETWORK: &str = r#"
ip link set eth0 up
ip address add "$HOST_IP/24" dev eth0
[ ! -e /proc/net/if_inet6 ] || ip address add "fd00:88::$I/64" dev eth0 nodad
ip route add 10.90.0.0/16 dev eth0
seq 250 | grep -vx "$I" | sed 's|.*|route add 10.89.&.0/24 via 10.88.0.&|' | ip -batch -"#;

pub struct Host<'a> {
    pub testbed: &'a Path,
    pub number: u8,
}

impl Host<'_> {
    pub fn path(&self, relative: &str) -> PathBuf {
        self.testbed.join(self.number.to_string()).join(relative)
    }

    /// `None` if the file was not written.
    fn record(&self, name: &str) -> Result<Option<String>> {
        match fs::read_to_string(self.path(name)) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("{}: {error}", self.path(name).display()).into()),
        }
    }

    fn cgroups(&self) -> Result<Cgroups> {
        Ok(Cgroups::open(self.record("cgroups")?.iter().flat_map(|text| text.lines()).map(PathBuf::from).collect()))
    }

    /// `None` if the host is off.
    pub fn machine(&self) -> Result<Option<Machine>> {
        let Some(id) = self.record("pid")? else { return Ok(None) };
        Ok(Machine::find(&id, self.cgroups()?))
    }

    fn running(&self) -> Result<Machine> {
        Ok(self.machine()?.ok_or_else(|| format!("host {} does not run", self.number))?)
    }

    pub fn power_on(&self, has_systemd: bool) -> Result<()> {
        // A host that has ended by itself has left its cgroups.
        self.power_off()?;
        let set_up = || {
            if self.number == SWITCH {
                return Ok(self.boot(SWITCH_BOOT)?.network()?.run(bridge::create)?);
            }
            let machine = self.boot(&[FILES, if has_systemd { SYSTEMD } else { "" }].concat())?;
            let switch = Self { number: SWITCH, ..*self }.running()?.network()?;
            switch.run(|| bridge::connect(&machine, &self.name(), self.number))?;
            if !has_systemd && !self.command("sh")?.args(["-ec", NETWORK]).status()?.success() {
                return Err(format!("cannot configure the network of host {}", self.number).into());
            }
            Ok(())
        };
        // The next `up` would take a host that is half set up for a running one.
        set_up().or_else(|error| self.power_off().and(Err(error)))
    }

    fn name(&self) -> String {
        format!("h{}", self.number)
    }

    fn boot(&self, script: &str) -> Result<Machine> {
        fs::create_dir_all(self.path("log"))?;
        let console = File::create(self.path("log/console"))?;
        let testbed = self.testbed.file_name().unwrap_or_default().display();
        let cgroups = Cgroups::create(&format!("{testbed}-{}-{}", self.name(), process::id()))?;
        let directories: Vec<_> = cgroups.directories().iter().map(|path| format!("{}\n", path.display())).collect();
        fs::write(self.path("cgroups"), directories.concat())?;
        let directory = self.testbed.join(self.number.to_string());
        match Machine::boot(&self.name(), cgroups, script, |boot| boot.env("HOST_DIRECTORY", directory).stderr(console))
        {
            Ok(machine) => match fs::write(self.path("pid"), machine.id() + "\n") {
                Ok(()) => Ok(machine),
                Err(error) => Ok(machine.kill().and(Err(error))?),
            },
            Err(error) => Err(format!("{error}: {}", fs::read_to_string(self.path("log/console"))?.trim()).into()),
        }
    }

    pub fn power_off(&self) -> Result<()> {
        match self.machine()? {
            Some(machine) => machine.kill()?,
            None => self.cgroups()?.remove()?,
        }
        for record in ["pid", "cgroups"].map(|name| self.path(name)) {
            if record.try_exists()? {
                fs::remove_file(record)?;
            }
        }
        Ok(())
    }

    /// A command that runs in this host, in the current directory. Of the switch it only has the network.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Result<Command> {
        let machine = self.running()?;
        let number = self.number;
        if number == SWITCH {
            let mut command = Command::new("nsenter");
            remove_proxies(command.args(["--target", &machine.init().to_string(), "--net", "--"]).arg(program));
            return Ok(command);
        }
        let mut command = machine.command(&env::current_dir()?, program)?;
        command.env("I", number.to_string());
        command.env("HOST_IP", format!("10.88.0.{number}")).env("POD_CIDR", format!("10.89.{number}.0/24"));
        Ok(command)
    }
}
