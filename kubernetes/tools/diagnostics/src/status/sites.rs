//! The certificates of sites that are about to expire. The Ingress controller knows which are presented, and says so in
//! the metrics of the server that leads it.

use schema::time::human_duration;

use super::{
    checks::{Check, Checks, Entry},
    metrics::Page,
};

const CURE: &str = "renew the certificate in that Secret. For an automatic one, `kubectl describe` of the Ingress or \
                    Gateway shows why the order fails";

/// `now` is a Unix time.
pub(super) fn check(pages: &[Page], now: i64, checks: &mut Checks) {
    let has_plan = |page: &&Page| page.text.lines().any(|line| line.starts_with("rudder_site_certificates "));
    let Some(page) = pages.iter().find(has_plan) else { return };
    let mut expiring = Vec::from_iter(page.text.lines().filter_map(sample));
    expiring.sort_unstable();
    let entry = |(end, host, secret): (i64, &str, &str)| {
        let site = if host.is_empty() { "the default certificate" } else { host };
        let when = match end - now {
            left @ 1.. => format!("expires in {}", human_duration(left)),
            left => format!("expired {} ago", human_duration(-left)),
        };
        Entry { subject: secret.to_owned(), kind: "", text: format!("{site} (Secret {secret}) {when}") }
    };
    let entries = Vec::from_iter(expiring.into_iter().map(entry));
    let note = checks.add_list(Check::SITE_CERTIFICATES, "a site needs a new certificate", &entries, CURE);
    checks.notes.extend(note);
    checks.complete(Check::SITE_CERTIFICATES);
}

/// The end of the validity, the host and the Secret.
fn sample(line: &str) -> Option<(i64, &str, &str)> {
    let labels = line.strip_prefix("rudder_site_certificate_expiring_timestamp_seconds{host=\"")?;
    let (host, rest) = labels.split_once("\",secret=\"")?;
    let (secret, end) = rest.rsplit_once("\"} ")?;
    Some((end.parse().ok()?, host, secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(text: &str) -> Checks {
        let page = |text: &str| Page { server: String::new(), is_own: false, text: text.into() };
        let mut checks = Checks::default();
        check(&[page("rudder_tasks 1"), page(text)], 1_000_000, &mut checks);
        checks
    }

    #[test]
    fn certificates_that_run_out_are_notes_and_the_earliest_comes_first() {
        let checks = checked(
            r#"rudder_site_certificate_expiring_timestamp_seconds{host="a.test",secret="shop/a"} 1259200
rudder_site_certificate_expiring_timestamp_seconds{host="",secret="shop/b"} 999940
rudder_site_certificates 5"#,
        );
        assert_eq!(
            checks.notes[0].message,
            "a site needs a new certificate: the default certificate (Secret shop/b) expired 60s ago, \
             a.test (Secret shop/a) expires in 3d"
        );
        assert!(checks.findings.is_empty());
        assert_eq!(checks.problems().len(), 2);
    }

    #[test]
    fn nothing_is_known_while_no_controller_has_a_plan() {
        assert!(!checked("").has_examined(Check::SITE_CERTIFICATES, "shop/a"));
        assert!(checked("rudder_site_certificates 0").has_examined(Check::SITE_CERTIFICATES, "shop/a"));
    }
}
