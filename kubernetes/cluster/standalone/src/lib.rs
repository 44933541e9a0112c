//! Runs one component alone, with upstream's name and flags: `rudder apiserver …`, or the program invoked as
//! `kube-apiserver`. `--apiserver-arg` and its siblings take the same flags.
//!
//! | module | job |
//! |---|---|
//! | [`api_server`], [`controller_manager`], [`scheduler`], [`proxy`] | each component's flags, and its start |
//! | [`health_server`] | health checks and metrics of the controller manager and the scheduler |
//! | [`connection`], [`serving`], [`logging`] | the flags that several components have |

pub mod api_server;
mod connection;
pub mod controller_manager;
mod health_server;
mod logging;
mod proxy;
mod scheduler;
mod serving;

use std::path::Path;

use flags::{Declaration, Flags};
use futures::future::BoxFuture;
use host::privileges;
use tokio_util::sync::CancellationToken;

/// A replacement for one of upstream's programs.
pub struct Component {
    /// The subcommand of `rudder`.
    pub command: &'static str,
    upstream_name: &'static str,
    pub declarations: fn() -> Vec<Declaration>,
    check_privileges: fn() -> anyhow::Result<()>,
    run: fn(Flags, CancellationToken) -> BoxFuture<'static, anyhow::Result<()>>,
}

pub const COMPONENTS: &[Component] = &[
    Component {
        command: "apiserver",
        upstream_name: "kube-apiserver",
        declarations: api_server::declarations,
        check_privileges: || Ok(()),
        run: |flags, stop| Box::pin(api_server::run(flags, stop)),
    },
    Component {
        command: "controller-manager",
        upstream_name: "kube-controller-manager",
        declarations: controller_manager::declarations,
        check_privileges: || Ok(()),
        run: |flags, stop| Box::pin(controller_manager::run(flags, stop)),
    },
    Component {
        command: "scheduler",
        upstream_name: "kube-scheduler",
        declarations: scheduler::declarations,
        check_privileges: || Ok(()),
        run: |flags, stop| Box::pin(scheduler::run(flags, stop)),
    },
    Component {
        command: "proxy",
        upstream_name: "kube-proxy",
        declarations: || network::services::FLAG_DECLARATIONS.to_vec(),
        check_privileges: privileges::network_admin,
        run: |flags, stop| Box::pin(proxy::run(flags, stop)),
    },
    Component {
        command: "kubelet",
        upstream_name: "kubelet",
        declarations: || kubelet::FLAG_DECLARATIONS.to_vec(),
        check_privileges: privileges::root,
        run: |flags, stop| {
            Box::pin(async move { Ok(kubelet::run_alone(kubelet::Options::from_flags(&flags)?, stop).await?) })
        },
    },
];

impl Component {
    /// Returns the component that the binary's name or the first argument selects, and the arguments after that.
    pub fn select(arguments: &[String]) -> Option<(&'static Self, &[String])> {
        let binary = Path::new(arguments.first()?).file_name()?.to_str()?;
        if let Some(component) = COMPONENTS.iter().find(|component| component.upstream_name == binary) {
            return Some((component, &arguments[1..]));
        }
        let command = arguments.get(1)?;
        let is_selected = |component: &&Self| component.command == command || component.upstream_name == command;
        Some((COMPONENTS.iter().find(is_selected)?, &arguments[2..]))
    }

    pub fn parse(&self, arguments: &[String]) -> Result<Flags, flags::Error> {
        Flags::parse(&(self.declarations)(), arguments.iter().cloned())
    }

    pub fn about(&self) -> String {
        format!("Replaces upstream's {}", self.upstream_name)
    }

    pub fn help(&self) -> String {
        let Self { command, upstream_name, .. } = self;
        let flags = flags::help(&(self.declarations)());
        format!(
            "{}\n\nUsage: rudder {command} [flags]\n\nFlags, each with the meaning that {upstream_name} gives it:\n{flags}",
            self.about()
        )
    }

    pub async fn run(&self, flags: Flags, stop: CancellationToken) -> anyhow::Result<()> {
        (self.check_privileges)()?;
        for name in &flags.without_effect {
            tracing::warn!("--{name} has no effect here");
        }
        (self.run)(flags, stop).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_component_is_selected_by_the_binarys_name_or_a_subcommand() {
        let select = |line: &str| {
            let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
            Component::select(&arguments).map(|(component, rest)| (component.command, rest.join(" ")))
        };
        for line in ["/usr/bin/kube-proxy --cleanup", "rudder proxy --cleanup", "rudder kube-proxy --cleanup"] {
            assert_eq!(select(line), Some(("proxy", "--cleanup".to_owned())));
        }
        assert_eq!((select("rudder"), select("rudder join")), (None, None));
    }
}
