//! Matching tolerations against taints.

use schema::taints::{TaintRef, TolerationRef, tolerates};

use crate::core::{Taint, TaintEffect, Toleration};

impl Toleration {
    /// Upstream's `ToleratesTaint`. `tolerationSeconds` is not considered.
    pub fn tolerates(&self, taint: &Taint) -> bool {
        let operator = self.operator.as_str();
        let effect = self.effect.as_str();
        tolerates(
            TolerationRef { key: &self.key, operator, value: &self.value, effect },
            TaintRef { key: &taint.key, value: &taint.value, effect: taint.effect.as_str() },
        )
    }
}

impl Taint {
    /// Upstream's `TolerationsTolerateTaint`.
    pub fn is_tolerated_by(&self, tolerations: &[Toleration]) -> bool {
        tolerations.iter().any(|toleration| toleration.tolerates(self))
    }

    /// Whether the effect is `NoSchedule` or `NoExecute` (upstream's `DoNotScheduleTaintsFilterFunc`).
    pub fn prevents_scheduling(&self) -> bool {
        matches!(self.effect, TaintEffect::NoSchedule | TaintEffect::NoExecute)
    }
}

/// Upstream's `FindMatchingUntoleratedTaint`: the first taint that passes `filter` and that no toleration matches.
pub fn find_untolerated_taint<'a>(
    taints: &'a [Taint],
    tolerations: &[Toleration],
    filter: impl Fn(&Taint) -> bool,
) -> Option<&'a Taint> {
    taints.iter().find(|taint| filter(taint) && !taint.is_tolerated_by(tolerations))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{List, rules::decode};

    #[test]
    fn the_first_untolerated_taint_that_passes_the_filter_is_found() {
        let taints: List<Taint> = decode(json!([
            {"key": "old", "effect": "PreferNoSchedule"},
            {"key": "team", "value": "a", "effect": "NoSchedule"},
            {"key": "down", "effect": "NoExecute"},
        ]));
        for (toleration, expected) in [
            (json!({"key": "team", "value": "b"}), Some("team")),
            (json!({"key": "team", "value": "a"}), Some("down")),
            (json!({"key": "team", "operator": "Exists", "effect": "NoExecute"}), Some("team")),
            (json!({"operator": "Exists"}), None),
        ] {
            let found = find_untolerated_taint(&taints, &[decode(toleration)], Taint::prevents_scheduling);
            assert_eq!(found.map(|taint| taint.key.as_str()), expected);
        }
    }
}
