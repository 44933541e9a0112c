//! A [`Lab`] gives a scenario [`Machine`]s, on which `rudder` runs.

mod machine;

use std::{env, fs, panic, path::Path, process, thread, time::Duration};

use test_machine::lan::{Lan, print_logs};

pub use self::machine::Machine;

/// Names a directory into which the whole logs are copied.
const LOGS_VARIABLE: &str = "SERVERS_LOGS";
const TIMEOUT: Duration = Duration::from_secs(600);

/// A list of [`Case`](crate::runner::Case)s from the path of `rudder` and the paths of `async fn(Lab)`s.
#[macro_export]
macro_rules! scenarios {
    ($program:expr; $($function:path),* $(,)?) => {
        vec![$((stringify!($function), (|| $crate::Lab::run($program, stringify!($function), $function)) as fn())),*]
    };
}

pub struct Lab {
    lan: Lan,
    program: &'static str,
}

impl Lab {
    /// A panic in any thread or task fails the scenario, and prints the end of every log.
    pub fn run(program: &'static str, name: &'static str, scenario: impl AsyncFnOnce(Lab)) {
        let lan = Lan::new(Path::new("/run/lan"));
        let logs = lan.logs();
        let logs_of_panic = lan.logs();
        panic::set_hook(Box::new(move |panic| {
            print_logs(&logs_of_panic);
            keep_logs(&logs_of_panic, name);
            eprintln!("\n{name} {panic}");
            process::exit(1);
        }));
        thread::spawn(|| {
            thread::sleep(TIMEOUT);
            panic!("the scenario did not end within {TIMEOUT:?}");
        });
        crate::block_on(async {
            scenario(Lab { lan, program }).await;
            keep_logs(&logs, name);
        });
    }

    pub fn machine(&self) -> Machine {
        let [machine] = self.machines();
        machine
    }

    /// Boots new machines. `rudder` is installed on them and does not run.
    pub fn machines<const N: usize>(&self) -> [Machine; N] {
        let mut hosts = self.lan.hosts(N).into_iter();
        std::array::from_fn(|_| Machine::new(hosts.next().expect("there are N"), Path::new(self.program)))
    }

    /// A new cluster of N servers, each started with `flags`.
    pub async fn servers<const N: usize>(&self, flags: &str) -> [Machine; N] {
        let servers = self.machines();
        servers[0].start(flags).await;
        for server in &servers[1..] {
            server.join_server(&servers[0], flags).await;
        }
        servers
    }
}

fn keep_logs(directory: &Path, scenario: &str) {
    let Some(target) = env::var_os(LOGS_VARIABLE) else { return };
    let target = Path::new(&target).join(scenario.replace("::", "-"));
    let copied = fs::create_dir_all(&target).and_then(|()| {
        fs::read_dir(directory)?
            .flatten()
            .try_for_each(|log| fs::copy(log.path(), target.join(log.file_name())).map(drop))
    });
    if let Err(error) = copied {
        eprintln!("{}: {error}", target.display());
    }
}
