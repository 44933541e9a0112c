use api_client::resource::{CRON_JOBS, JOBS, PODS};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use crate::stage::{Stage, play};

const CONTROLLERS: &[&str] = &["job-controller", "cronjob-controller", "ttl-after-finished-controller"];

fn spec(exit: &str, more: Value) -> Value {
    let mut spec = json!({
        "parallelism": 1,
        "completions": 1,
        "backoffLimit": 6,
        "completionMode": "NonIndexed",
        "selector": {"matchLabels": {"job": "j"}},
        "template": {
            "metadata": {"labels": {"job": "j"}, "annotations": {"fake/exit": exit}},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "a"}]},
        },
    });
    for (field, value) in more.as_object().unwrap() {
        spec[field] = value.clone();
    }
    spec
}

fn start(stage: &Stage, spec: Value) {
    stage.api.create(&JOBS, json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "j"}, "spec": spec}));
}

/// The reason of the condition that is true.
fn reason(job: &Object, kind: &str) -> String {
    let condition = job.condition(kind).filter(|condition| condition["status"] == "True");
    condition.map_or("none".into(), |condition| condition.text("/reason").to_owned())
}

#[test]
fn a_job_runs_until_enough_pods_have_succeeded() {
    play(CONTROLLERS, async |stage| {
        start(stage, spec("0", json!({"parallelism": 2, "completions": 4})));
        stage.wait(30).await;
        let job = stage.get(&JOBS, "j");
        assert_eq!(reason(&job, "Complete"), "CompletionsReached");
        assert_eq!((job["status"]["succeeded"].clone(), job["status"]["ready"].clone()), (4.into(), 0.into()));
        assert_eq!(job["status"]["uncountedTerminatedPods"], json!({}));
        let pods = stage.api.list(&PODS);
        assert!(pods.len() == 4 && pods.iter().all(|pod| pod.items("/metadata/finalizers").is_empty()));
    });
}

#[test]
fn each_index_gets_a_pod() {
    play(CONTROLLERS, async |stage| {
        start(stage, spec("0", json!({"parallelism": 3, "completions": 3, "completionMode": "Indexed"})));
        stage.wait(20).await;
        let job = stage.get(&JOBS, "j");
        assert_eq!(
            (job["status"]["succeeded"].clone(), job["status"]["completedIndexes"].clone()),
            (3.into(), "0-2".into())
        );
        assert!(stage.api.list(&PODS).iter().any(|pod| pod.text("/spec/hostname") == "j-2"));
    });
}

#[test]
fn the_backoff_limit_can_apply_per_index() {
    play(CONTROLLERS, async |stage| {
        let more = json!({
            "parallelism": 2,
            "completions": 2,
            "completionMode": "Indexed",
            "backoffLimit": 100,
            "backoffLimitPerIndex": 1,
        });
        start(stage, spec("1", more));
        stage.wait(60).await;
        let job = stage.get(&JOBS, "j");
        assert_eq!(
            (reason(&job, "Failed"), job["status"]["failedIndexes"].clone()),
            ("FailedIndexes".into(), "0,1".into())
        );
        let counts: Vec<_> = stage
            .api
            .list(&PODS)
            .iter()
            .map(|pod| pod.annotation("batch.kubernetes.io/job-index-failure-count").unwrap().to_owned())
            .collect();
        assert_eq!(counts, ["0", "1", "0", "1"]);
    });
}

#[test]
fn a_success_policy_completes_the_job_early() {
    play(CONTROLLERS, async |stage| {
        let policy = json!({"rules": [{"succeededCount": 1}]});
        let more = json!({"parallelism": 1, "completions": 3, "completionMode": "Indexed", "successPolicy": policy});
        start(stage, spec("0", more));
        stage.wait(20).await;
        let job = stage.get(&JOBS, "j");
        assert_eq!((reason(&job, "Complete"), job["status"]["succeeded"].clone()), ("SuccessPolicy".into(), 1.into()));
    });
}

#[test]
fn failed_pods_are_replaced_with_exponential_backoff() {
    play(CONTROLLERS, async |stage| {
        start(stage, spec("1", json!({"backoffLimit": 2})));
        stage.wait(8).await;
        assert_eq!(stage.api.list(&PODS).len(), 1);
        stage.wait(10).await;
        assert_eq!(stage.api.list(&PODS).len(), 2);
        stage.wait(40).await;
        let job = stage.get(&JOBS, "j");
        assert_eq!(reason(&job, "Failed"), "BackoffLimitExceeded");
        assert_eq!(job["status"]["failed"], 3);
    });
}

#[test]
fn an_exit_code_may_fail_the_job_at_once() {
    play(CONTROLLERS, async |stage| {
        let rule = json!({"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}});
        start(stage, spec("42", json!({"podFailurePolicy": {"rules": [rule]}, "ttlSecondsAfterFinished": 60})));
        stage.wait(20).await;
        let job = stage.get(&JOBS, "j");
        assert_eq!(
            (reason(&job, "FailureTarget"), reason(&job, "Failed")),
            ("PodFailurePolicy".into(), "PodFailurePolicy".into())
        );
        stage.wait(60).await;
        assert!(stage.api.list(&JOBS).is_empty() && stage.api.list(&PODS).is_empty());
    });
}

#[test]
fn a_job_can_be_suspended_and_has_a_deadline() {
    play(CONTROLLERS, async |stage| {
        let mut spec = spec("0", json!({"suspend": true, "activeDeadlineSeconds": 30}));
        spec["template"]["metadata"]["annotations"] = json!({});
        start(stage, spec);
        stage.wait(10).await;
        assert_eq!(reason(&stage.get(&JOBS, "j"), "Suspended"), "JobSuspended");
        assert!(stage.api.list(&PODS).is_empty());
        stage.api.change(&JOBS, "j", |job| job["spec"]["suspend"] = false.into());
        stage.wait(10).await;
        assert_eq!(stage.get(&JOBS, "j")["status"]["active"], 1);
        stage.wait(40).await;
        let job = stage.get(&JOBS, "j");
        assert_eq!((reason(&job, "Failed"), job["status"]["failed"].clone()), ("DeadlineExceeded".into(), 1.into()));
    });
}

#[test]
fn a_cron_job_starts_jobs_on_time() {
    play(CONTROLLERS, async |stage| {
        stage.api.create(
            &CRON_JOBS,
            json!({
                "apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "tick"},
                "spec": {
                    "schedule": "*/2 * * * *",
                    "concurrencyPolicy": "Allow",
                    "successfulJobsHistoryLimit": 1,
                    "failedJobsHistoryLimit": 1,
                    "jobTemplate": {"spec": spec("0", json!({}))},
                },
            }),
        );
        stage.wait(110).await;
        assert!(stage.api.list(&JOBS).is_empty());
        stage.wait(280).await;
        let jobs: Vec<_> = stage.api.list(&JOBS).iter().map(|job| job.name().to_owned()).collect();
        assert_eq!(jobs, ["tick-29460126"]);
        let status = stage.get(&CRON_JOBS, "tick")["status"].clone();
        assert_eq!(status["lastScheduleTime"], "2026-01-05T10:06:00Z");
        assert!(status["active"].is_null() && status["lastSuccessfulTime"].is_string());
    });
}

#[test]
fn a_job_whose_pods_are_refused_keeps_its_deadline() {
    play(CONTROLLERS, async |stage| {
        stage.api.refuse(|_, path, _| path.ends_with("/pods"));
        start(stage, spec("0", json!({"activeDeadlineSeconds": 100})));
        stage.wait(105).await;
        assert_eq!(reason(&stage.get(&JOBS, "j"), "Failed"), "DeadlineExceeded");
    });
}

#[test]
fn a_job_starts_within_a_minute_after_a_long_refusal() {
    play(CONTROLLERS, async |stage| {
        stage.api.refuse(|_, path, _| path.ends_with("/pods"));
        start(stage, spec("0", json!({})));
        stage.wait(720).await;
        stage.api.refuse(|_, _, _| false);
        stage.wait(75).await;
        assert_eq!(reason(&stage.get(&JOBS, "j"), "Complete"), "CompletionsReached");
    });
}

#[test]
fn a_finalizer_that_cannot_be_removed_does_not_block_new_pods() {
    play(CONTROLLERS, async |stage| {
        stage.api.refuse(|method, _, _| method == http::Method::PATCH);
        start(stage, spec("0", json!({"completions": 3})));
        stage.wait(30).await;
        assert_eq!(stage.api.list(&PODS).len(), 3);
        stage.api.refuse(|_, _, _| false);
        stage.wait(70).await;
        assert_eq!(stage.get(&JOBS, "j")["status"]["succeeded"], 3);
    });
}

#[test]
fn a_pod_that_cannot_be_deleted_stays_active_and_the_others_are_deleted() {
    play(CONTROLLERS, async |stage| {
        let mut spec = spec("0", json!({"parallelism": 3, "completions": 3}));
        spec["template"]["metadata"]["annotations"] = json!({});
        start(stage, spec);
        stage.wait(10).await;
        let stuck = stage.api.list(&PODS)[0].name().to_owned();
        stage.api.refuse(move |_, path, _| path.ends_with(&stuck));
        stage.api.change(&JOBS, "j", |job| job["spec"]["suspend"] = true.into());
        stage.wait(10).await;
        assert_eq!((stage.api.list(&PODS).len(), stage.get(&JOBS, "j").int("/status/active")), (1, Some(1)));
    });
}
