//! `rudder controller-manager`.

mod known;
mod leader_election;

use anyhow::{Context as _, bail, ensure};
use api_client::Client;
use controllers::{NodeOptions, Options};
use flags::Flags;
use tokio_util::sync::CancellationToken;

use super::{client, file, status};
pub use known::flags;

pub async fn run(flags: Flags, stop: CancellationToken) -> anyhow::Result<()> {
    known::refuse_unsupported(&flags)?;
    let client = client(flags.text("kubeconfig").map(AsRef::as_ref), flags.text("master"), "kube-controller-manager")?;
    let options = options(&flags, client.clone())?;
    options.check().map_err(with_flag)?;
    status::serve(&flags, 10257, client, stop.clone()).await?;
    Ok(controllers::run(options, stop).await?)
}

fn options(flags: &Flags, client: Client) -> anyhow::Result<Options> {
    let text = |name: &str| -> anyhow::Result<Option<String>> {
        file(flags, name)?.map(|bytes| String::from_utf8(bytes).with_context(|| format!("--{name}"))).transpose()
    };
    let manager = client.clone();
    let mut options = if flags.switch("use-service-account-credentials") == Some(true) {
        let anonymous = client.anonymous()?;
        Options::new(client, move |account| controllers::account_client(manager.clone(), anonymous.clone(), account))
    } else {
        Options::new(client, move |_| manager.clone())
    };
    if flags.is_given("controllers") {
        options.controllers = flags.list("controllers").to_vec();
    }
    if flags.switch("enable-garbage-collector") == Some(false) {
        options.controllers.insert(0, "-garbage-collector-controller".into());
    }
    if flags.switch("leader-elect").unwrap_or(true) {
        options.identity = Some(leader_election::configure(flags, &mut options.lease, &mut options.lease_timings)?);
    }
    options.cluster_cidrs = flags.list("cluster-cidr").to_vec();
    options.allocate_node_cidrs = flags.switch("allocate-node-cidrs").unwrap_or(false);
    options.nodes = nodes(flags)?;
    options.root_ca = text("root-ca-file")?;
    options.service_account_key = text("service-account-private-key-file")?;
    options.signer = match (text("cluster-signing-cert-file")?, text("cluster-signing-key-file")?) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => bail!("--cluster-signing-cert-file and --cluster-signing-key-file must be specified together"),
    };
    options.certificates.service_cidrs = flags.list("service-cluster-ip-range").to_vec();
    if let Some(duration) = flags.duration("cluster-signing-duration")? {
        options.certificates.signing_duration = duration;
    }
    Ok(options)
}

fn nodes(flags: &Flags) -> anyhow::Result<NodeOptions> {
    // As upstream, 0 means the default.
    let mask = |name| flags.parsed::<u8>(name).map(|size| size.filter(|size| *size != 0));
    let (any, v4, v6) =
        (mask("node-cidr-mask-size")?, mask("node-cidr-mask-size-ipv4")?, mask("node-cidr-mask-size-ipv6")?);
    ensure!(
        any.is_none() || v4.or(v6).is_none() && flags.list("cluster-cidr").len() < 2,
        "--node-cidr-mask-size cannot be used with two --cluster-cidr ranges, or with --node-cidr-mask-size-ipv4 or -ipv6"
    );
    let stock = NodeOptions::default();
    let period = |name, stock| match flags.duration(name)? {
        Some(period) if period.is_zero() => Err(flags::invalid(name, "0", "it must be greater than zero")),
        period => Ok(period.unwrap_or(stock)),
    };
    let threshold = flags.parsed::<i64>("terminated-pod-gc-threshold")?;
    Ok(NodeOptions {
        cidr_mask_size_ipv4: any.or(v4).unwrap_or(stock.cidr_mask_size_ipv4),
        cidr_mask_size_ipv6: any.or(v6).unwrap_or(stock.cidr_mask_size_ipv6),
        service_cidrs: flags.list("service-cluster-ip-range").to_vec(),
        monitor_grace_period: period("node-monitor-grace-period", stock.monitor_grace_period)?,
        startup_grace_period: period("node-startup-grace-period", stock.startup_grace_period)?,
        terminated_pod_threshold: threshold.map_or(stock.terminated_pod_threshold, |threshold| {
            usize::try_from(threshold).ok().filter(|threshold| *threshold > 0)
        }),
    })
}

fn with_flag(error: controllers::Error) -> anyhow::Error {
    use controllers::{CidrError, Error};
    let flag = match &error {
        Error::UnknownController(_) => "--controllers",
        Error::ServiceAccountKey(_) => "--service-account-private-key-file",
        Error::Signer(_) => "--cluster-signing-cert-file and --cluster-signing-key-file",
        Error::Cidr(CidrError::MaskSize { .. }) => "--node-cidr-mask-size",
        Error::Cidr(CidrError::ServiceRange(_)) => "--service-cluster-ip-range",
        Error::Cidr(_) => "--cluster-cidr",
        _ => return error.into(),
    };
    anyhow::anyhow!("{flag}: {error}")
}
