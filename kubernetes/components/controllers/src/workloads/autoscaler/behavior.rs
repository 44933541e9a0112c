//! An autoscaler's `spec.behavior`: stabilization windows over recent recommendations, and rate limits over recent
//! scale events (upstream's `normalizeDesiredReplicasWithBehaviors`).

use std::{cmp::Reverse, time::Duration as StdDuration};

use api_types::autoscaling::{
    HPAScalingPolicy, HPAScalingPolicyType, HPAScalingRules, HorizontalPodAutoscalerBehavior,
    HorizontalPodAutoscalerSpec, ScalingPolicySelect,
};
use time::{Duration, OffsetDateTime};

/// The API allows no longer window or period.
const MAX_WINDOW: StdDuration = StdDuration::from_secs(3600);
const DEFAULT_PERIOD_SECONDS: i32 = 15;

/// The reason and the message of a condition.
pub type Explanation = (&'static str, &'static str);

const READY_FOR_NEW_SCALE: Explanation = ("ReadyForNewScale", "recommended size matches current size");
const SCALE_UP_STABILIZED: Explanation = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const SCALE_DOWN_STABILIZED: Explanation = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
pub const DESIRED_WITHIN_RANGE: Explanation =
    ("DesiredWithinRange", "the desired count is within the acceptable range");
const SCALE_UP_LIMIT: Explanation =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const SCALE_DOWN_LIMIT: Explanation =
    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate");
const TOO_MANY_REPLICAS: Explanation =
    ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW_REPLICAS: Explanation =
    ("TooFewReplicas", "the desired replica count is less than the minimum replica count");

/// By how much the usage ratio may be below and above 1 without scaling.
#[derive(Clone, Copy)]
pub struct Tolerances {
    scale_down: f64,
    scale_up: f64,
}

impl Tolerances {
    pub fn of(spec: &HorizontalPodAutoscalerSpec, default: f64) -> Self {
        let tolerance = |rules: Option<&HPAScalingRules>| {
            rules.and_then(|rules| rules.tolerance.as_ref()).map_or(default, |tolerance| tolerance.as_f64())
        };
        let (up, down) = rules(spec.behavior.as_deref());
        Self { scale_down: tolerance(down), scale_up: tolerance(up) }
    }

    pub fn is_within(self, ratio: f64) -> bool {
        (1.0 - self.scale_down..=1.0 + self.scale_up).contains(&ratio)
    }
}

/// The rules for scaling up and down.
fn rules(behavior: Option<&HorizontalPodAutoscalerBehavior>) -> (Option<&HPAScalingRules>, Option<&HPAScalingRules>) {
    behavior.map_or((None, None), |behavior| (behavior.scale_up.as_deref(), behavior.scale_down.as_deref()))
}

/// An autoscaler's recent past. A restart loses it, and scaling may then be a little faster than configured.
#[derive(Clone, Default)]
pub struct History {
    recommendations: Vec<(i32, OffsetDateTime)>,
    /// Each change of the replica count. It is negative for a scale-down.
    scale_events: Vec<(i32, OffsetDateTime)>,
}

pub struct Normalized {
    pub replicas: i32,
    /// For the condition `AbleToScale`.
    pub stabilization: Explanation,
    /// For the condition `ScalingLimited`, if a limit applied.
    pub limit: Option<Explanation>,
}

impl History {
    /// Without any recommendation, the current size counts as the first. Then drops the expired entries.
    pub fn refresh(&mut self, current: i32, default_window: StdDuration, now: OffsetDateTime) {
        if self.recommendations.is_empty() {
            self.recommendations.push((current, now));
        }
        for entries in [&mut self.recommendations, &mut self.scale_events] {
            entries.retain(|(_, at)| now - *at < MAX_WINDOW.max(default_window));
        }
    }

    pub fn record_scale_event(&mut self, from: i32, to: i32, now: OffsetDateTime) {
        self.scale_events.push((to - from, now));
    }

    /// Records the recommendation `desired`, then stabilizes and limits it. `default_window` is for scaling down.
    pub fn normalize(
        &mut self,
        spec: &HorizontalPodAutoscalerSpec,
        default_window: StdDuration,
        current: i32,
        desired: i32,
        now: OffsetDateTime,
    ) -> Normalized {
        let min = spec.min_replicas.unwrap_or(1);
        let max = spec.max_replicas;
        let behavior = spec.behavior.as_deref();
        let stabilized = self.stabilize(behavior, default_window, current, desired, now);
        self.recommendations.push((desired, now));
        let stabilization = if stabilized == desired {
            READY_FOR_NEW_SCALE
        } else if desired >= current {
            SCALE_UP_STABILIZED
        } else {
            SCALE_DOWN_STABILIZED
        };
        let limit = if stabilized > current || stabilized > max {
            let rate_limit = self.scale_up_limit(behavior, current, now).max(current);
            let limit = if max > rate_limit { (rate_limit, SCALE_UP_LIMIT) } else { (max, TOO_MANY_REPLICAS) };
            (stabilized > limit.0).then_some(limit)
        } else if stabilized < current || stabilized < min {
            let rate_limit = self.scale_down_limit(behavior, current, now).min(current);
            let limit = if min < rate_limit { (rate_limit, SCALE_DOWN_LIMIT) } else { (min, TOO_FEW_REPLICAS) };
            (stabilized < limit.0).then_some(limit)
        } else {
            None
        };
        let (replicas, limit) = limit.unzip();
        Normalized { replicas: replicas.unwrap_or(stabilized), stabilization, limit }
    }

    fn stabilize(
        &self,
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        default_window: StdDuration,
        current: i32,
        desired: i32,
        now: OffsetDateTime,
    ) -> i32 {
        let in_window = |rules: Option<&HPAScalingRules>, default: StdDuration| {
            let seconds = rules.and_then(|rules| rules.stabilization_window_seconds);
            let start = seconds.map_or(now - default, |seconds| now - Duration::seconds(seconds.into()));
            self.recommendations.iter().filter(move |(_, at)| *at > start).map(|(replicas, _)| *replicas)
        };
        let (up, down) = rules(behavior);
        let lowest = in_window(up, StdDuration::ZERO).fold(desired, i32::min);
        let highest = in_window(down, default_window).fold(desired, i32::max);
        current.max(lowest).min(highest)
    }

    /// Tells the replica count at the start of a policy's period, without a pass over the events for each policy.
    fn replicas_at_period_start(&self, current: i32, now: OffsetDateTime) -> impl Fn(&HPAScalingPolicy) -> i64 {
        let mut events = self.scale_events.clone();
        events.sort_by_key(|(_, at)| Reverse(*at));
        let mut before = vec![i64::from(current)];
        for (index, (change, _)) in events.iter().enumerate() {
            before.push(before[index] - i64::from(*change));
        }
        move |policy| {
            let start = now - Duration::seconds(policy.period_seconds.into());
            before[events.partition_point(|(_, at)| *at > start)]
        }
    }

    fn scale_up_limit(
        &self,
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        current: i32,
        now: OffsetDateTime,
    ) -> i32 {
        let Some(behavior) = behavior else { return current.saturating_mul(2).max(4) };
        let rules = behavior.scale_up.clone().unwrap_or_default();
        let default = [policy(HPAScalingPolicyType::Pods, 4), policy(HPAScalingPolicyType::Percent, 100)];
        let at_period_start = self.replicas_at_period_start(current, now);
        let limits = policies_or(&rules, &default).iter().map(|policy| {
            let start = at_period_start(policy);
            let value = i64::from(policy.value);
            let is_percent = policy.type_ == HPAScalingPolicyType::Percent;
            // A percentage is rounded up to whole pods.
            saturate(start + if is_percent { (start * value + 99).div_euclid(100) } else { value })
        });
        match rules.select_policy {
            Some(ScalingPolicySelect::Disabled) => current,
            Some(ScalingPolicySelect::Min) => limits.min().unwrap_or(current),
            _ => limits.max().unwrap_or(current),
        }
    }

    fn scale_down_limit(
        &self,
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        current: i32,
        now: OffsetDateTime,
    ) -> i32 {
        let Some(behavior) = behavior else { return 0 };
        let rules = behavior.scale_down.clone().unwrap_or_default();
        let default = [policy(HPAScalingPolicyType::Percent, 100)];
        let at_period_start = self.replicas_at_period_start(current, now);
        let limits = policies_or(&rules, &default).iter().map(|policy| {
            let start = at_period_start(policy);
            let value = i64::from(policy.value);
            let is_percent = policy.type_ == HPAScalingPolicyType::Percent;
            saturate(if is_percent { start * (100 - value) / 100 } else { start - value })
        });
        match rules.select_policy {
            Some(ScalingPolicySelect::Disabled) => current,
            // `Min` selects the smallest change, which is the highest limit.
            Some(ScalingPolicySelect::Min) => limits.max().unwrap_or(current),
            _ => limits.min().unwrap_or(current),
        }
    }
}

fn policy(type_: HPAScalingPolicyType, value: i32) -> HPAScalingPolicy {
    HPAScalingPolicy { type_, value, period_seconds: DEFAULT_PERIOD_SECONDS, ..HPAScalingPolicy::default() }
}

fn policies_or<'a>(rules: &'a HPAScalingRules, default: &'a [HPAScalingPolicy]) -> &'a [HPAScalingPolicy] {
    if rules.policies.is_empty() { default } else { &rules.policies }
}

fn saturate(replicas: i64) -> i32 {
    replicas.max(0).try_into().unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    const WINDOW: StdDuration = StdDuration::from_secs(300);

    #[test]
    fn replicas_follow_recommendations_at_the_allowed_rate() {
        let start = schema::time::parse("2026-01-01T12:00:00Z").unwrap();
        let at = |seconds: i64| start + Duration::seconds(seconds);
        let mut plain = HorizontalPodAutoscalerSpec { max_replicas: 10, ..HorizontalPodAutoscalerSpec::default() };
        let mut history = History::default();
        history.refresh(3, WINDOW, at(0));
        let normalized = history.normalize(&plain, WINDOW, 3, 20, at(1));
        assert_eq!((normalized.replicas, normalized.limit.unwrap().0), (6, "ScaleUpLimit"));
        let normalized = history.normalize(&plain, WINDOW, 6, 20, at(16));
        assert_eq!((normalized.replicas, normalized.limit.unwrap().0), (10, "TooManyReplicas"));
        let normalized = history.normalize(&plain, WINDOW, 10, 2, at(60));
        assert_eq!((normalized.replicas, normalized.stabilization.0), (10, "ScaleDownStabilized"));
        plain.min_replicas = Some(3);
        let normalized = history.normalize(&plain, WINDOW, 10, 2, at(400));
        assert_eq!((normalized.replicas, normalized.limit.unwrap().0), (3, "TooFewReplicas"));

        let slow = json!({"maxReplicas": 10, "behavior": {
            "scaleUp": {"policies": [{"type": "Pods", "value": 2, "periodSeconds": 60}], "selectPolicy": "Max"},
            "scaleDown": {"selectPolicy": "Disabled", "stabilizationWindowSeconds": 0},
        }});
        let slow = HorizontalPodAutoscalerSpec::from_json(&slow).unwrap();
        let mut history = History::default();
        history.refresh(4, WINDOW, at(0));
        assert_eq!(history.normalize(&slow, WINDOW, 4, 9, at(1)).replicas, 6);
        history.record_scale_event(4, 6, at(1));
        assert_eq!(history.normalize(&slow, WINDOW, 6, 9, at(16)).replicas, 6);
        assert_eq!(history.normalize(&slow, WINDOW, 6, 9, at(62)).replicas, 8);
        assert_eq!(history.normalize(&slow, WINDOW, 6, 1, at(80)).replicas, 6);
    }

    #[test]
    fn a_period_starts_before_the_events_within_it() {
        let now = OffsetDateTime::UNIX_EPOCH;
        let mut history = History::default();
        for (change, age) in [(3, 90), (-2, 30), (5, 60), (1, 30), (7, 0)] {
            history.record_scale_event(0, change, now - Duration::seconds(age));
        }
        let at_period_start = history.replicas_at_period_start(20, now);
        for (period_seconds, expected) in [(1, 13), (30, 13), (31, 14), (61, 9), (1800, 6)] {
            assert_eq!(at_period_start(&HPAScalingPolicy { period_seconds, ..Default::default() }), expected);
        }
    }
}
