//! TLS flags that do not fit together.

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    #[error(
        "KeyFile and CertFile must both be present[key: {key}, cert: {cert}]: give --{prefix}cert-file and --{prefix}key-file"
    )]
    HalfPair { prefix: &'static str, cert: String, key: String },
    #[error(
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: {cert}]: give --{prefix}client-cert-file and --{prefix}client-key-file"
    )]
    HalfClientPair { prefix: &'static str, cert: String, key: String },
    #[error("--discovery-cert and --discovery-key must both be given, or neither")]
    HalfDiscoveryPair,
    #[error("AllowedCNs and AllowedHostnames are mutually exclusive (cns={names:?}, hostnames={hosts:?})")]
    TwoKindsAllowed { names: Vec<String>, hosts: Vec<String> },
    #[error("TLS key/cert (--cert-file, --key-file) must be provided for client url {0} with HTTPS scheme")]
    NoClientPair(String),
    #[error("client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url {0}")]
    NoMetricsPair(String),
    #[error(
        "cannot listen on TLS for {0}: KeyFile and CertFile are not presented: give --peer-cert-file and --peer-key-file"
    )]
    NoPeerPair(String),
    #[error(
        "--client-cert-auth has no effect, since no client URL has TLS, so anyone could connect to {0}: make the URL https, or remove the flag"
    )]
    AuthWithoutTls(String),
    #[error(
        "--{prefix}client-cert-auth has no effect with --{prefix}auto-tls, so anyone could connect: give --{prefix}cert-file, --{prefix}key-file and --{prefix}trusted-ca-file, or remove the flag"
    )]
    AuthWithAutoTls { prefix: &'static str },
    #[error(
        "a CA or allowed names are set, but no certificate would be asked for, so anyone could connect: give --{prefix}cert-file, --{prefix}key-file and --{prefix}trusted-ca-file, or remove those settings"
    )]
    UncheckedRestriction { prefix: &'static str },
    #[error("unexpected TLS version {0:?} (must be one of: TLS1.2, TLS1.3)")]
    Version(String),
    #[error("min version ({min}) is greater than max version ({max})")]
    VersionsCrossed { min: String, max: String },
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    SuitesOfTls13,
    #[error("unexpected TLS cipher suite {name:?}; these are taken: {known}")]
    UnknownSuite { name: String, known: String },
    #[error(
        "TLS cipher suite {0} is weak (CBC, RC4, or no forward secrecy), and Pintle does not have it; leave it out"
    )]
    WeakSuite(String),
    #[error("--self-signed-cert-validity={0:?}: it takes a whole number of years greater than 0")]
    Validity(String),
}
