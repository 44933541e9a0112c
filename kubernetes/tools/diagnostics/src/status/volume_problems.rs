//! Splits the findings about volumes into a problem for each claim.

use super::checks::{Check, Checks};
use crate::findings::Finding;

/// A message is about one claim, or has the form `WHAT: CLAIM, CLAIM and 2 more`.
pub(super) fn add(checks: &mut Checks, check: Check, findings: Vec<Finding>, mut is_complete: bool) {
    for finding in findings {
        let (what, list) = finding.message.split_once(": ").unwrap_or((&finding.message, ""));
        let claims = list.split(" and ").next().unwrap_or_default().split(", ");
        let claims = Vec::from_iter(claims.filter(|claim| claim.contains('/') && !claim.contains(' ')));
        for claim in &claims {
            checks.add_problem(check, claim, what, Finding { message: format!("{what}: {claim}"), ..finding.clone() });
        }
        // A claim that a long list no longer names may still have its problem.
        let is_cut = finding.message.split(' ').any(|word| word == "more");
        is_complete &= !is_cut;
        if is_cut || claims.is_empty() {
            let words = what.split(' ').filter(|word| word.parse::<usize>().is_err());
            checks.add_problem(check, "", &Vec::from_iter(words).join(" "), finding.clone());
        }
        checks.findings.push(finding);
    }
    if is_complete {
        checks.complete(check);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::volumes, *};

    fn overdue(claims: usize) -> Checks {
        let mut metrics = "rudder_volume_backup_interval_seconds 3600\n".to_owned();
        metrics.extend((0..claims).map(|number| format!("rudder_volume_backup_overdue{{claim=\"a/{number}\"}} 1\n")));
        let mut findings = Vec::new();
        volumes::read(&metrics, &mut findings);
        let mut checks = Checks::default();
        add(&mut checks, Check::VOLUME_BACKUPS, findings, true);
        checks
    }

    #[test]
    fn each_claim_of_a_list_is_a_problem() {
        let checks = overdue(2);
        let problem = |claim| format!("{claim}|claims without a recent backup|claims without a recent backup: {claim}");
        assert_eq!(checks.problems(), ["a/0", "a/1"].map(problem));
        assert_eq!(checks.findings.len(), 1);
        assert!(checks.has_examined(Check::VOLUME_BACKUPS, "a/2"));
    }

    #[test]
    fn a_list_that_is_cut_ends_no_problem_and_its_length_begins_none() {
        let [shorter, longer] = [20, 30].map(overdue);
        assert!(shorter.observation.problems.keys().eq(longer.observation.problems.keys()));
        assert!(!shorter.has_examined(Check::VOLUME_BACKUPS, "a/19"));
    }
}
