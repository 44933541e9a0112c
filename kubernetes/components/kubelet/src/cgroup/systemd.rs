//! The systemd cgroup driver. Slices are created and changed through systemd, because it overwrites what others write
//! into a slice's files, at the latest on a reload.

use std::{
    io,
    path::PathBuf,
    time::{Duration, Instant},
};

use ::host::backoff::Backoff;
use serde::Serialize;
use zbus::{DynamicType, Variant};

use super::{
    dbus::{Connection, Error},
    weight,
};
use crate::spec::resources::{Limits, PERIOD};

const SOCKET: &str = "/run/systemd/private";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";
const MANAGER: &str = "org.freedesktop.systemd1.Manager";
const UNIT_EXISTS: &str = "org.freedesktop.systemd1.UnitExists";
const NO_SUCH_UNIT: &str = "org.freedesktop.systemd1.NoSuchUnit";
/// How long starting or stopping a slice may take.
const JOB_TIMEOUT: Duration = Duration::from_secs(30);
const INFINITY: u64 = u64::MAX;

type Properties = Vec<(&'static str, Variant<'static>)>;

#[derive(Debug, thiserror::Error)]
#[error("systemd ({}): {unit}: {source}", socket.display())]
struct UnitError {
    socket: PathBuf,
    unit: String,
    source: Error,
}

#[derive(Clone, Debug)]
pub struct Systemd {
    pub(super) socket: PathBuf,
}

impl Default for Systemd {
    fn default() -> Self {
        Self { socket: SOCKET.into() }
    }
}

impl Systemd {
    /// Starts the slice with this cgroup path, unless it is active, and sets its limits.
    pub fn set(&self, path: &str, limits: &Limits, unified: bool) -> io::Result<()> {
        let mut units = path.rsplit('/');
        let unit = units.next().unwrap_or(path);
        let parent = units.next().unwrap_or("-.slice");
        self.with_connection(unit, |bus| {
            let mut properties = accounting(unified);
            properties.extend(resources(limits, unified));
            // A slice that systemd started for a container's scope is adopted as it is.
            if !is_active(bus, unit)? {
                start(bus, unit, parent, properties.clone())?;
            }
            let until_reboot = true;
            manager(bus, "SetUnitProperties", &(unit, until_reboot, properties))
        })
    }

    /// Stops the slice. systemd kills whatever still runs in it.
    pub fn stop(&self, path: &str) -> io::Result<()> {
        let unit = path.rsplit('/').next().unwrap_or(path);
        self.with_connection(unit, |bus| match manager(bus, "StopUnit", &(unit, "replace")) {
            Err(Error::Method { name, .. }) if name == NO_SUCH_UNIT => Ok(()),
            stopping => stopping.and_then(|()| wait(bus, unit, false)),
        })
    }

    /// A connection is cheap, and a kept one would break whenever systemd is upgraded.
    fn with_connection(&self, unit: &str, work: impl FnOnce(&mut Connection) -> Result<(), Error>) -> io::Result<()> {
        let done = Connection::open(&self.socket).map_err(Error::from).and_then(|mut bus| work(&mut bus));
        done.map_err(|source| {
            io::Error::other(UnitError { socket: self.socket.clone(), unit: unit.to_owned(), source })
        })
    }
}

fn start(bus: &mut Connection, unit: &str, parent: &str, mut properties: Properties) -> Result<(), Error> {
    properties.extend([
        ("Description", "Kubernetes pods".into()),
        ("Wants", vec![parent.to_owned()].into()),
        // Otherwise a shutdown stops the slice while the kubelet still runs its pods.
        ("DefaultDependencies", Variant::Bool(false)),
    ]);
    let auxiliary: Vec<(&str, Properties)> = Vec::new();
    match manager(bus, "StartTransientUnit", &(unit, "replace", properties, auxiliary)) {
        Err(Error::Method { name, .. }) if name == UNIT_EXISTS => {
            manager(bus, "StartUnit", &(unit, "replace"))?;
        }
        started => started?,
    }
    wait(bus, unit, true)
}

fn wait(bus: &mut Connection, unit: &str, active: bool) -> Result<(), Error> {
    let begun = Instant::now();
    let mut backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(200));
    while is_active(bus, unit)? != active {
        if begun.elapsed() > JOB_TIMEOUT {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the job did not finish").into());
        }
        std::thread::sleep(backoff.next_delay());
    }
    Ok(())
}

/// Requesting a unit's object loads the unit, so this works for slices that systemd does not know yet.
fn is_active(bus: &mut Connection, unit: &str) -> Result<bool, Error> {
    let arguments = ("org.freedesktop.systemd1.Unit", "ActiveState");
    let reply = bus.call(&object_path(unit), "org.freedesktop.DBus.Properties", "Get", &arguments)?;
    let (state, _) = reply.deserialize::<Variant>()?;
    Ok(state == Variant::from("active"))
}

pub(super) fn object_path(unit: &str) -> String {
    let escape = |byte: u8| if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("_{byte:02x}") };
    format!("{MANAGER_PATH}/unit/{}", unit.bytes().map(escape).collect::<String>())
}

fn manager(bus: &mut Connection, method: &str, arguments: &(impl Serialize + DynamicType)) -> Result<(), Error> {
    bus.call(MANAGER_PATH, MANAGER, method, arguments).map(drop)
}

/// Makes systemd keep these controllers enabled for the slice, also where it has no limit.
fn accounting(unified: bool) -> Properties {
    let io = if unified { "IOAccounting" } else { "BlockIOAccounting" };
    ["MemoryAccounting", "CPUAccounting", io, "TasksAccounting"].map(|name| (name, Variant::Bool(true))).into()
}

fn resources(limits: &Limits, unified: bool) -> Properties {
    let limit = |value: i64| Variant::U64(u64::try_from(value).ok().filter(|value| *value > 0).unwrap_or(INFINITY));
    let protection = |value: i64| Variant::U64(u64::try_from(value).unwrap_or(0));
    let properties = [
        limits
            .shares
            .map(|shares| if unified { ("CPUWeight", limit(weight(shares))) } else { ("CPUShares", limit(shares)) }),
        limits.quota.map(|quota| ("CPUQuotaPerSecUSec", limit(quota.saturating_mul(1_000_000 / PERIOD)))),
        limits.memory.map(|memory| (if unified { "MemoryMax" } else { "MemoryLimit" }, limit(memory))),
        limits.memory_min.map(|min| ("MemoryMin", protection(min))),
        limits.memory_low.map(|low| ("MemoryLow", protection(low))),
        limits.memory_high.map(|high| ("MemoryHigh", limit(high))),
        limits.processes.map(|processes| ("TasksMax", limit(processes))),
    ];
    properties.into_iter().flatten().collect()
}

/// systemd stores a quota as whole percent of a CPU. Rounding up keeps a pod's quota above those of its containers.
pub fn round_quota(quota: i64) -> i64 {
    let percent = PERIOD / 100;
    quota.saturating_add(percent - 1) / percent * percent
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, fs, os::unix::net::UnixListener, path::Path, sync::Arc};

    use api_types::{Json, core::Pod};
    use parking_lot::Mutex;
    use serde_json::json;
    use zbus::{Message, OwnedVariant};

    use super::{
        super::{Cgroups, MemoryQos, dbus},
        *,
    };

    const POD: &str = "kubepods-burstable-poda_b.slice";

    /// The active units with their properties.
    type Units = Arc<Mutex<BTreeMap<String, BTreeMap<String, Variant<'static>>>>>;

    /// Cgroups in a directory, with a mock of systemd that checks the signatures of calls.
    fn mock(root: &Path) -> (Cgroups, Units) {
        let socket = root.join("private");
        let units = Units::default();
        let listener = UnixListener::bind(&socket).unwrap();
        let state = units.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let _ = dbus::serve(stream.unwrap(), |call| handle(&state, call));
            }
        });
        let systemd = Some(Systemd { socket });
        (Cgroups { root: root.to_owned(), unified: true, systemd, ..Cgroups::new(false) }, units)
    }

    fn handle(units: &Units, call: &Message) -> Result<Variant<'static>, &'static str> {
        type Received = Vec<(String, OwnedVariant)>;
        let values = |properties: Received| properties.into_iter().map(|(name, value)| (name, value.into()));
        let mut units = units.lock();
        let header = call.header();
        let body = call.body();
        match (header.member().unwrap().as_str(), body.signature().to_string_no_parens().as_str()) {
            ("Get", "ss") => {
                let active = units.keys().any(|unit| object_path(unit) == header.path().unwrap().as_str());
                return Ok(if active { "active" } else { "inactive" }.into());
            }
            ("StartTransientUnit", "ssa(sv)a(sa(sv))") => {
                let (unit, _, properties, _): (String, String, Received, Vec<(String, Received)>) =
                    body.deserialize().unwrap();
                assert!(!units.contains_key(&unit));
                // This slice behaves as if the administrator had written a unit file for it.
                if unit == "kubepods-besteffort.slice" {
                    return Err(UNIT_EXISTS);
                }
                units.insert(unit, values(properties).collect());
            }
            ("StartUnit", "ss") => {
                let (unit, _): (String, String) = body.deserialize().unwrap();
                units.insert(unit, BTreeMap::new());
            }
            ("SetUnitProperties", "sba(sv)") => {
                let (unit, until_reboot, properties): (String, bool, Received) = body.deserialize().unwrap();
                assert!(until_reboot);
                units.get_mut(&unit).ok_or(NO_SUCH_UNIT)?.extend(values(properties));
            }
            ("StopUnit", "ss") => {
                let (unit, _): (String, String) = body.deserialize().unwrap();
                units.remove(&unit).ok_or(NO_SUCH_UNIT)?;
            }
            _ => return Err("org.freedesktop.DBus.Error.InvalidArgs"),
        }
        Ok(true.into())
    }

    fn pod(memory: &str) -> Pod {
        let resources = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "1255m", "memory": memory}});
        let spec = json!({"containers": [{"resources": resources}]});
        Pod::from_json(&json!({"metadata": {"uid": "a-b"}, "spec": spec, "status": {"qosClass": "Burstable"}})).unwrap()
    }

    #[test]
    fn systemd_makes_changes_and_stops_slices() {
        let root = tempfile::tempdir().unwrap();
        let (cgroups, units) = mock(root.path());
        let property = |unit: &str, name: &str| units.lock()[unit][name].clone();
        cgroups.prepare(&Limits { memory: Some(1 << 30), ..Limits::default() }).unwrap();
        assert_eq!(property("kubepods.slice", "MemoryMax"), Variant::U64(1 << 30));
        assert_eq!(property("kubepods-besteffort.slice", "CPUWeight"), Variant::U64(1));

        cgroups.set_pod(&pod("100Mi"), Some(50)).unwrap();
        let limits = ["MemoryMax", "CPUWeight", "CPUQuotaPerSecUSec", "TasksMax"].map(|name| property(POD, name));
        assert_eq!(limits, [104_857_600, 39, 1_260_000, 50].map(Variant::U64));
        assert_eq!(property(POD, "Wants"), Variant::from(vec!["kubepods-burstable.slice"]));
        cgroups.set_pod(&pod("0"), Some(50)).unwrap();
        assert_eq!(property(POD, "MemoryMax"), Variant::U64(INFINITY));

        // Stopping a slice would kill its processes.
        let processes = root.path().join(cgroups.pod_path(&pod("0"))).join("cgroup.procs");
        fs::write(&processes, "12\n").unwrap();
        assert_eq!(cgroups.remove_pod(&pod("0")).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        assert!(units.lock().contains_key(POD));
        fs::remove_file(processes).unwrap();
        cgroups.remove_pod(&pod("0")).unwrap();
        cgroups.remove_pod(&pod("0")).unwrap();
        assert!(!units.lock().contains_key(POD));

        // The kernel's files vanish with their directory; the mock's do not.
        fs::remove_dir_all(root.path().join("kubepods.slice")).unwrap();
        fs::create_dir(root.path().join("kubepods.slice")).unwrap();
        cgroups.remove_all().unwrap();
        assert!(!units.lock().contains_key("kubepods.slice") && !root.path().join("kubepods.slice").exists());
    }

    #[test]
    fn slices_of_an_earlier_kubelet_are_adopted() {
        let root = tempfile::tempdir().unwrap();
        let (cgroups, units) = mock(root.path());
        cgroups.adopt(&pod("100Mi"), None).unwrap();
        assert!(units.lock().is_empty(), "a pod without a cgroup gets none");

        fs::create_dir_all(root.path().join(cgroups.pod_path(&pod("100Mi")))).unwrap();
        units.lock().insert(POD.into(), BTreeMap::new());
        cgroups.adopt(&pod("100Mi"), None).unwrap();
        // From then on the pod's worker decides.
        cgroups.adopt(&pod("200Mi"), None).unwrap();
        assert_eq!(units.lock()[POD]["MemoryMax"], Variant::U64(104_857_600));
    }

    #[test]
    fn systemd_hears_of_memory_qos_only_if_it_is_configured() {
        let root = tempfile::tempdir().unwrap();
        let (cgroups, units) = mock(root.path());
        let mut pod = pod("100Mi");
        pod.spec.containers[0].resources.requests.insert("memory", schema::Quantity::new(4096, schema::Format::Binary));
        cgroups.set_pod(&pod, None).unwrap();
        assert!(!units.lock()[POD].contains_key("MemoryLow"));
        let reserving = cgroups.with_memory_qos(MemoryQos { reserves_requests: true, ..MemoryQos::default() });
        reserving.set_pod(&pod, None).unwrap();
        assert_eq!(units.lock()[POD]["MemoryLow"], Variant::U64(4096));
    }

    #[test]
    fn names_are_escaped_in_object_paths() {
        assert_eq!(object_path("a-pod1_2.slice"), "/org/freedesktop/systemd1/unit/a_2dpod1_5f2_2eslice");
    }
}
