//! Our verdicts against those of Go's `crypto/x509`, on the cases that `go/main.go` writes.
//!
//! `PINTLE_TEST_VERDICTS` names another file of cases than the recorded sample.

use std::{
    collections::BTreeMap,
    env,
    fs::File,
    io::{BufRead, BufReader},
    iter,
    time::Duration,
};

use flate2::read::GzDecoder;
use rustls::{
    Error,
    client::danger::ServerCertVerifier as _,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::ClientCertVerifier as _,
};
use trust::{Authorities, ClientVerifier, ServerVerifier, Shown, Use};

const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));

struct Case {
    description: String,
    /// `accepted`, `refused`, or `weak` where Go accepts a signature by a key that is too weak for us.
    verdict: String,
    usage: String,
    host: String,
    trusted: Vec<CertificateDer<'static>>,
    presented: Vec<CertificateDer<'static>>,
}

fn field(input: &mut impl BufRead) -> Vec<u8> {
    let mut length = [0; 4];
    input.read_exact(&mut length).unwrap();
    let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
    input.read_exact(&mut bytes).unwrap();
    bytes
}

fn certificates(input: &mut impl BufRead) -> Vec<CertificateDer<'static>> {
    iter::repeat_with(|| field(input)).take_while(|der| !der.is_empty()).map(CertificateDer::from).collect()
}

impl Case {
    fn read(input: &mut impl BufRead) -> Case {
        let mut text = || String::from_utf8_lossy(&field(input)).into_owned();
        Case {
            description: text(),
            verdict: text(),
            usage: text(),
            host: text(),
            trusted: certificates(input),
            presented: certificates(input),
        }
    }

    fn verify(&self) -> Result<(), Error> {
        let (certificate, intermediates) = self.presented.split_first().unwrap();
        let trusted = self.trusted.clone();
        if self.usage == "client" {
            let verifier = ClientVerifier::new(trusted).map_err(|error| Error::General(error.to_string()))?;
            return verifier.verify_client_cert(certificate, intermediates, NOW).map(drop);
        }
        if let Ok(name) = ServerName::try_from(self.host.as_str()) {
            return ServerVerifier::new(trusted)
                .verify_server_cert(certificate, intermediates, &name, &[], NOW)
                .map(drop);
        }
        // rustls dials no such name, but a list of allowed hosts may have it.
        Authorities::from_iter(trusted).verify(Shown { certificate, intermediates, wanted: Use::Server, now: NOW })?;
        trust::verify_host(certificate, &self.host)
    }
}

#[test]
fn each_verdict_is_that_of_go() {
    let path = env::var_os("PINTLE_TEST_VERDICTS").unwrap_or("tests/cases/verdicts.gz".into());
    let mut input = BufReader::new(GzDecoder::new(File::open(path).unwrap()));
    let mut counts = BTreeMap::<String, usize>::new();
    let mut differences = 0;
    while !input.fill_buf().unwrap().is_empty() {
        let case = Case::read(&mut input);
        let ours = case.verify();
        if ours.is_ok() != (case.verdict == "accepted") {
            println!("{}: host {:?}, {} by Go, but {ours:?}", case.description, case.host, case.verdict);
            differences += 1;
        }
        *counts.entry(case.verdict).or_default() += 1;
    }
    println!("{counts:?}");
    assert_eq!(differences, 0);
    assert!(counts.contains_key("accepted"));
    assert!(counts.contains_key("refused"));
}
