//! The TLS settings of the kubelet's server.

use std::path::PathBuf;

use rustls::{SupportedCipherSuite, crypto::CryptoProvider};
use schema::{Object, ObjectExt};

use super::BadOption;

#[derive(Clone, Debug, Default)]
pub struct Tls {
    pub only_tls13: bool,
    /// The TLS 1.2 cipher suites by their IANA names; empty allows all. As in Go, those of TLS 1.3 cannot be
    /// restricted.
    suites: Vec<String>,
    /// The key exchange groups by their IANA numbers; empty allows all.
    curves: Vec<i64>,
    /// The files of the certificate and key, and of the client CA. The server reloads them while it runs.
    pub identity_files: Option<(PathBuf, PathBuf)>,
    pub client_ca_file: Option<PathBuf>,
}

impl Tls {
    pub(super) fn of(document: &Object) -> Result<Self, BadOption> {
        let path = |pointer| Some(document.text(pointer)).filter(|text| !text.is_empty()).map(PathBuf::from);
        let only_tls13 = match document.text("/tlsMinVersion") {
            "" | "VersionTLS10" | "VersionTLS11" | "VersionTLS12" => false,
            "VersionTLS13" => true,
            other => return Err(BadOption::Value(format!("tlsMinVersion: unknown version {other:?}"))),
        };
        let suites = super::texts(document, "/tlsCipherSuites");
        if let Some(unknown) = suites.iter().find(|name| !GO_SUITES.split_whitespace().any(|known| known == *name)) {
            return Err(BadOption::Value(format!("tlsCipherSuites: unknown cipher suite {unknown:?}")));
        }
        let curves = match &document["tlsCurvePreferences"] {
            Object::Null => Some(Vec::new()),
            list => list.as_array().and_then(|list| list.iter().map(Object::as_i64).collect()),
        };
        let tls = Self {
            only_tls13,
            // Go has a second, shorter name for the ChaCha20 suites.
            suites: suites
                .into_iter()
                .map(|name| if name.ends_with("POLY1305") { name + "_SHA256" } else { name })
                .collect(),
            curves: curves.ok_or_else(|| BadOption::Value("tlsCurvePreferences must be a list of numbers".into()))?,
            identity_files: path("/tlsCertFile").zip(path("/tlsPrivateKeyFile")),
            client_ca_file: path("/authentication/x509/clientCAFile"),
        };
        if tls.provider().kx_groups.is_empty() {
            return Err(BadOption::Value("tlsCurvePreferences has none of the supported groups 23, 24 and 29".into()));
        }
        Ok(tls)
    }

    /// The algorithms that are both supported and allowed.
    pub fn provider(&self) -> CryptoProvider {
        let mut provider = trust::provider();
        provider.cipher_suites.retain(|suite| {
            suite.tls13().is_some()
                || (!self.only_tls13 && (self.suites.is_empty() || self.suites.contains(&name(suite))))
        });
        provider
            .kx_groups
            .retain(|group| self.curves.is_empty() || self.curves.contains(&u16::from(group.name()).into()));
        provider
    }

    pub(super) fn cipher_suites(&self) -> Vec<String> {
        self.provider().cipher_suites.iter().map(name).collect()
    }
}

fn name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

/// The names that upstream accepts. Hardening guides list some that rustls does not have; those are never offered.
const GO_SUITES: &str = "
    TLS_AES_128_GCM_SHA256 TLS_AES_256_GCM_SHA384 TLS_CHACHA20_POLY1305_SHA256
    TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256 TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
    TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384 TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305
    TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256 TLS_ECDHE_ECDSA_WITH_RC4_128_SHA TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA
    TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256 TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
    TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384 TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305
    TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256 TLS_ECDHE_RSA_WITH_RC4_128_SHA TLS_RSA_WITH_3DES_EDE_CBC_SHA
    TLS_RSA_WITH_AES_128_CBC_SHA TLS_RSA_WITH_AES_128_CBC_SHA256 TLS_RSA_WITH_AES_128_GCM_SHA256
    TLS_RSA_WITH_AES_256_CBC_SHA TLS_RSA_WITH_AES_256_GCM_SHA384 TLS_RSA_WITH_RC4_128_SHA";
