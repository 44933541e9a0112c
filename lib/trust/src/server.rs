//! How a TLS client verifies a server's certificate.

use std::sync::Arc;

use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, SignatureScheme,
    client::{
        WantsClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use crate::{
    Authorities, Shown, Use,
    x509::{host, path},
};

/// Like rustls's own verifier, but by Go's rules.
#[derive(Debug)]
pub struct ServerVerifier {
    check: Check,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
enum Check {
    Chain(Authorities),
    KeyPossession,
    Nothing,
}

impl ServerVerifier {
    /// Accepts a certificate for the server's name that leads to one of `authorities`. Those that cannot be parsed are
    /// left out.
    pub fn new(authorities: Vec<CertificateDer<'static>>) -> Self {
        Self::with(Check::Chain(authorities.into_iter().collect()))
    }

    /// Accepts any certificate whose key the server holds. This does not authenticate the server.
    pub fn any_certificate() -> Self {
        Self::with(Check::KeyPossession)
    }

    /// Does not even check the handshake's signature, so it also accepts keys that `ring` refuses, such as RSA with
    /// 1024 bits. This does not authenticate the server.
    pub fn any_handshake() -> Self {
        Self::with(Check::Nothing)
    }

    /// Whether it was made by [`ServerVerifier::new`] without any usable authority.
    pub fn trusts_nobody(&self) -> bool {
        matches!(&self.check, Check::Chain(authorities) if authorities.subjects().is_empty())
    }

    /// Verifies a chain as a handshake does, but logs nothing.
    ///
    /// # Errors
    /// Why the certificate is not trusted. The name is checked last, so an error about it means that the chain is valid.
    pub fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Check::Chain(authorities) = &self.check else { return Ok(()) };
        let leaf = path::verify(authorities, &[], Shown { certificate, intermediates, wanted: Use::Server, now })?;
        host::verify(&leaf, &name.to_str())
    }

    /// Begins the configuration of a client that uses this verifier, with TLS 1.2 and 1.3.
    pub fn into_client(self) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        ClientConfig::builder_with_provider(Arc::new(crate::provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider has the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
    }

    fn with(check: Check) -> Self {
        Self { check, algorithms: *crate::algorithms::ALL }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let shown = Shown { certificate, intermediates, wanted: Use::Server, now };
        self.verify(certificate, intermediates, name, now).inspect_err(|reason| shown.log_refusal(reason))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.check {
            Check::Nothing => Ok(HandshakeSignatureValid::assertion()),
            _ => crate::verify_tls12_signature(message, certificate, signed, &self.algorithms),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.check {
            Check::Nothing => Ok(HandshakeSignatureValid::assertion()),
            _ => crate::verify_tls13_signature(message, certificate, signed, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    use rustls::{
        ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection, SupportedProtocolVersion,
        crypto::ring,
        sign::{CertifiedKey, SingleCertAndKey},
    };

    use super::*;

    fn connects(
        verifier: ServerVerifier,
        name: &'static str,
        (certificate, key): (&CertificateDer<'static>, &KeyPair),
        version: &'static SupportedProtocolVersion,
    ) -> bool {
        let key = ring::sign::any_supported_type(&key.serialize_der().try_into().unwrap()).unwrap();
        let identity = SingleCertAndKey::from(CertifiedKey::new(vec![certificate.clone()], key));
        let server = ServerConfig::builder().with_no_client_auth().with_cert_resolver(Arc::new(identity));
        let client = ClientConfig::builder_with_protocol_versions(&[version]).dangerous();
        let client = client.with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
        let client = ClientConnection::new(Arc::new(client), name.try_into().unwrap()).unwrap();
        let mut ends: [Connection; 2] = [client.into(), ServerConnection::new(Arc::new(server)).unwrap().into()];
        while ends.iter().any(|end| end.is_handshaking()) {
            let mut flight = Vec::new();
            ends[0].write_tls(&mut flight).unwrap();
            ends[1].read_tls(&mut flight.as_slice()).unwrap();
            if ends[1].process_new_packets().is_err() {
                return false;
            }
            ends.reverse();
        }
        true
    }

    #[test]
    fn each_verifier_checks_what_it_says() {
        let [ca_key, key, other_key] = [(); 3].map(|()| KeyPair::generate().unwrap());
        let params = CertificateParams::new(["server".to_owned()]).unwrap();
        let mut ca_params = params.clone();
        ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = ca_params.self_signed(&ca_key).unwrap().der().clone();
        let signed = params.signed_by(&key, &Issuer::from_params(&ca_params, &ca_key)).unwrap().der().clone();
        let foreign = ca_params.self_signed(&other_key).unwrap().der().clone();
        for version in rustls::ALL_VERSIONS {
            for (case, name, identity, expected) in [
                ("signed", "server", (&signed, &key), [true, true, true]),
                ("the CA itself", "server", (&ca, &ca_key), [true, true, true]),
                ("another name", "other", (&signed, &key), [false, true, true]),
                ("the CA under another name", "other", (&ca, &ca_key), [false, true, true]),
                ("another CA", "server", (&foreign, &other_key), [false, true, true]),
                ("another key", "server", (&signed, &other_key), [false, false, true]),
            ] {
                let verifiers = [
                    ServerVerifier::new(vec![ca.clone()]),
                    ServerVerifier::any_certificate(),
                    ServerVerifier::any_handshake(),
                ];
                let connected = verifiers.map(|verifier| connects(verifier, name, identity, version));
                assert_eq!(connected, expected, "{case}, {version:?}");
            }
        }
        assert!(ServerVerifier::new(vec![b"damaged".to_vec().into()]).trusts_nobody());
        assert!(!ServerVerifier::new(vec![ca]).trusts_nobody());
    }
}
