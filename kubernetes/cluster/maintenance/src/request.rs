//! Makes the spec of an upgrade or a reboot from the cluster's machines, or refuses it. It does no I/O.

use anyhow::{Context as _, bail, ensure};
use api_types::{
    ApiObject as _,
    core::{Node, NodeConditionType},
};
use semver::Version;

use crate::{
    object::{Spec, Target, Upgrade},
    package::Name,
    report::Report,
};

/// The label of the workers that serve the Ingress.
const INGRESS_LABEL: &str = "node-role.kubernetes.io/ingress";

#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub name: String,
    pub role: Role,
    pub architecture: String,
    pub boot_id: String,
    pub is_ready: bool,
    pub report: Option<Report>,
}

/// In the order of an upgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Server,
    Ingress,
    #[default]
    Worker,
}

impl Machine {
    pub fn of(node: &Node, is_server: bool) -> Self {
        let role = if node.metadata.labels.get(INGRESS_LABEL).is_some() { Role::Ingress } else { Role::Worker };
        let info = &node.status.node_info;
        Self {
            name: node.name().to_owned(),
            role: if is_server { Role::Server } else { role },
            architecture: info.architecture.to_string(),
            boot_id: info.boot_id.to_string(),
            is_ready: node.status.conditions.is_true(NodeConditionType::Ready),
            report: Report::of(node),
        }
    }

    pub fn needs_reboot(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.needs_reboot)
    }

    fn report(&self) -> anyhow::Result<&Report> {
        ensure!(self.is_ready, "{} is not ready", self.name);
        self.report.as_ref().with_context(|| {
            format!("{} does not run Rudder as the service of its package, or runs release 0.4.0 or earlier", self.name)
        })
    }

    fn target(&self) -> Target {
        Target { name: self.name.clone(), boot_id: self.boot_id.clone() }
    }

    /// The index of the package that fits it.
    pub fn choose(&self, names: &[&Name]) -> anyhow::Result<usize> {
        let Self { name, architecture, .. } = self;
        let format = self.report()?.format;
        let format = format.with_context(|| format!("no package or archive has installed the program of {name}"))?;
        let fits = |index: &usize| names[*index].format == format && names[*index].architecture == architecture;
        match Vec::from_iter((0..names.len()).filter(fits))[..] {
            [] => bail!("{name} needs the {format} for {architecture}"),
            [index] => Ok(index),
            _ => bail!("there are several files of the {format} for {architecture}: name one"),
        }
    }
}

fn random_id() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

/// Workers come first, so that a reboot that goes wrong shows on a machine that matters less.
pub fn reboot(machines: &[&Machine]) -> anyhow::Result<Spec> {
    let mut machines = machines.to_vec();
    machines.sort_by_key(|machine| (std::cmp::Reverse(machine.role), &machine.name));
    machines.dedup_by_key(|machine| &machine.name);
    machines.iter().try_for_each(|machine| machine.report().map(drop))?;
    let batches = machines.iter().map(|machine| vec![machine.target()]).collect();
    Ok(Spec { id: random_id(), batches, ..Spec::default() })
}

/// The spec has no packages yet. `origin` is the server that will have them.
pub fn upgrade(machines: &[Machine], names: &[&Name], batch_size: usize, origin: &str) -> anyhow::Result<Spec> {
    let version = &names.first().context("no package is named")?.version;
    if let Some(other) = names.iter().find(|name| name.version != *version) {
        bail!("the files are of both {version} and {}: name those of one release", other.version);
    }
    let mut goes_back = false;
    for machine in machines {
        machine.choose(names)?;
        let mut running: Version = machine.report()?.version.parse().context("a machine's version")?;
        ensure!(
            are_neighbours(&running, version),
            "{} runs {running}, which is more than one release from {version}: upgrade one release at a time",
            machine.name
        );
        running.build = semver::BuildMetadata::EMPTY;
        goes_back |= running > *version;
    }
    let mut sorted = Vec::from_iter(machines);
    sorted.sort_by_key(|machine| (machine.role, &machine.name));
    let mut batches: Vec<Vec<Target>> = Vec::new();
    for group in sorted.chunk_by(|one, other| one.role == other.role) {
        let size = if group[0].role == Role::Worker { batch_size } else { 1 };
        batches.extend(group.chunks(size).map(|batch| batch.iter().map(|machine| machine.target()).collect()));
    }
    if goes_back {
        batches.reverse();
    }
    let upgrade =
        Upgrade { version: version.to_string(), origin: origin.into(), key: random_id(), ..Upgrade::default() };
    Ok(Spec { id: random_id(), upgrade: Some(upgrade), batches, ..Spec::default() })
}

/// An `X.0` may follow any release of the major version before it. Its own start refuses one that is too old.
fn are_neighbours(one: &Version, other: &Version) -> bool {
    let older = one.min(other);
    let newer = one.max(other);
    if older.major == newer.major {
        newer.minor - older.minor <= 1
    } else {
        newer.major - older.major == 1 && newer.minor == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::Format;

    fn machines(version: &str) -> Vec<Machine> {
        let roles = [("w1", Role::Worker), ("s2", Role::Server), ("i1", Role::Ingress), ("s1", Role::Server)];
        let all = roles.into_iter().chain([("w2", Role::Worker), ("w3", Role::Worker), ("i2", Role::Ingress)]);
        let report = Some(Report { version: version.into(), format: Some(Format::Deb), ..Report::default() });
        let machine = |(name, role): (&str, Role)| Machine {
            name: name.into(),
            role,
            architecture: "amd64".into(),
            is_ready: true,
            report: report.clone(),
            ..Machine::default()
        };
        all.map(machine).collect()
    }

    fn plan(machines: &[Machine], files: &[&str]) -> String {
        let names = Vec::from_iter(files.iter().map(|file| Name::parse(file).unwrap()));
        let batch = |batch: &Vec<Target>| Vec::from_iter(batch.iter().map(|target| target.name.as_str())).join(",");
        match upgrade(machines, &Vec::from_iter(&names), 2, "s1") {
            Ok(spec) => Vec::from_iter(spec.batches.iter().map(batch)).join(" "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn servers_go_first_and_come_back_last() {
        let deb = ["rudder_0.6.0-1_amd64.deb"];
        assert_eq!(plan(&machines("0.5.3+1a2b"), &deb), "s1 s2 i1 i2 w1,w2 w3");
        assert_eq!(plan(&machines("0.6.0+1a2b"), &deb), "s1 s2 i1 i2 w1,w2 w3");
        assert_eq!(plan(&machines("0.7.0"), &deb), "w3 w1,w2 i2 i1 s2 s1");
    }

    #[test]
    fn what_cannot_work_is_refused_before_anything_changes() {
        let deb = "rudder_0.6.0-1_amd64.deb";
        let with = |change: fn(&mut Machine), files: &[&str]| {
            let mut all = machines("0.5.0");
            change(&mut all[4]);
            plan(&all, files)
        };
        assert!(plan(&machines("0.4.9"), &[deb]).contains("more than one release"));
        assert!(plan(&machines("0.8.0"), &[deb]).contains("more than one release"));
        assert!(plan(&machines("0.8.0"), &["rudder_1.0.0-1_amd64.deb"]).starts_with("s1"));
        assert_eq!(with(|it| it.architecture = "arm64".into(), &[deb]), "w2 needs the Debian package for arm64");
        assert_eq!(with(|it| it.is_ready = false, &[deb]), "w2 is not ready");
        assert!(with(|it| it.report = None, &[deb]).contains("0.4.0 or earlier"));
        assert!(with(|_| {}, &[deb, "rudder_0.6.1-1_arm64.deb"]).contains("of both"));
        assert!(with(|_| {}, &[deb, "rudder_0.6.0-2_amd64.deb"]).contains("several files"));
    }
}
