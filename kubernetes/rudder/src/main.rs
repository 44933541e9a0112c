//! The `rudder` program: a whole cluster, a worker node, or one component under upstream's name. It has the command line
//! and the order of start and stop. The work is in the libraries that `kubernetes/README.md` lists.
//!
//! | module | job |
//! |---|---|
//! | [`cli`] | the commands, their flags and their help |
//! | [`server`], [`worker`] | the order in which a machine starts and stops |
//! | [`process`], [`stalls`] | wrap every command with logging, the async runtime and signal handling |
//! | [`kubectl`] | the command that installs kubectl, for a machine without it |
//! | [`allocator`], [`memory`], [`version`] | what only a program can set |
//! | [`heap`], [`metrics`] | what only a program can measure |
//!
//! Under the names `rudder-dns` and `rudder-ingress` the program is one of the processes that outlive `rudder`. As
//! `rudder volume-worker` it is the child that reads and writes the backups of volumes, and as
//! `rudder upgrade-trial` it watches over a new program. As `rudder-dev-cleaner` it removes the directory of
//! `rudder dev`, and as `rudder-dev-etcd` it is the store of `rudder dev --envtest`.

mod allocator;
mod cli;
mod heap;
mod kubectl;
mod memory;
mod metrics;
mod process;
mod server;
mod stalls;
mod version;
mod worker;

use std::process::ExitCode;

use cluster_config::data_dir::DataDir;
use maintenance::node::trial;
use node_agent::{node, volumes};
use standalone::Component;

use crate::{cli::why, process::run};

fn main() -> ExitCode {
    host::process::raise_open_files();
    let arguments: Vec<String> = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect();
    // The proxy's threads allocate a large block for each TLS record, and would contend for one arena.
    if arguments != [ingress::process::PROGRAM] {
        memory::share_malloc_arena();
    }
    if let [program, arguments @ ..] = &arguments[..]
        && program == node::dns::PROGRAM
    {
        // SAFETY: the process has one thread so far.
        return unsafe { node::dns::main(arguments, memory::return_freed_memory()) };
    }
    if arguments.get(1..).is_some_and(|arguments| arguments == [volumes::worker::ARGUMENT]) {
        volumes::worker::main();
    }
    if let [_, command, data_dir] = &arguments[..]
        && command == trial::COMMAND
    {
        return process::run_with_own_signals("info", trial::supervise(&DataDir::at(data_dir.as_ref())));
    }
    if arguments == [ingress::process::PROGRAM] {
        // SAFETY: the process has one thread so far.
        return unsafe { ingress::process::main(Box::pin(memory::return_freed_memory())) };
    }
    #[cfg(feature = "embedded-store")]
    if let [program, directory] = &arguments[..]
        && program == dev::directory::CLEANER
    {
        return dev::directory::clean_up(std::path::Path::new(directory));
    }
    #[cfg(feature = "embedded-store")]
    if let [program, arguments @ ..] = &arguments[..]
        && dev::envtest::is_store(program)
    {
        return run("info", |stop| dev::envtest::run_store(arguments, stop));
    }
    match Component::select(&arguments).filter(|_| !why::is_plugin()) {
        Some((component, arguments)) => run_component(component, arguments),
        None => cli::run(),
    }
}

fn run_component(component: &Component, arguments: &[String]) -> ExitCode {
    if arguments == ["--version"] {
        println!("Kubernetes {}", apiserver::VERSION);
        return ExitCode::SUCCESS;
    }
    if component.command == "kubelet" {
        process::use_standard_umask();
    }
    match component.parse(arguments) {
        Ok(flags) => run("info", |stop| component.run(flags, stop)),
        Err(flags::Error::Help) => {
            print!("{}", component.help());
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("rudder {}: {error}", component.command);
            ExitCode::from(2)
        }
    }
}
