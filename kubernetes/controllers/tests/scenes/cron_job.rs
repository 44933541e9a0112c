use api_client::resource::{CRON_JOBS, JOBS};
use http::Method;
use schema::ObjectExt;
use serde_json::json;

use crate::stage::{Stage, play};

#[test]
fn replace_never_runs_two_jobs() {
    play(&["cronjob-controller"], async |stage| {
        let jobs = |stage: &Stage| stage.api.list(&JOBS).iter().map(|job| job.name().to_owned()).collect::<Vec<_>>();
        let spec = json!({"schedule": "*/2 * * * *", "concurrencyPolicy": "Replace", "jobTemplate": {"spec": {}}});
        let metadata = json!({"name": "tick"});
        stage.api.create(
            &CRON_JOBS,
            json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": metadata, "spec": spec}),
        );
        stage.api.refuse(|method, _, _| method == Method::DELETE);
        stage.wait(250).await;
        assert_eq!(jobs(stage), ["tick-29460122"]);
        stage.api.refuse(|_, _, _| false);
        stage.wait(60).await;
        assert_eq!(jobs(stage), ["tick-29460124"]);
        assert_eq!(stage.get(&CRON_JOBS, "tick").items("/status/active").len(), 1);
    });
}
