//! The cluster's health: the API server's checks, counts by kind, and the findings of `rudder why`.

use std::{sync::Arc, time::Duration};

use api_client::{
    Resource,
    resource::{
        DAEMON_SETS, DEPLOYMENTS, JOBS, NAMESPACES, NODES, PERSISTENT_VOLUME_CLAIMS, PODS, SERVICES, STATEFUL_SETS,
    },
};
use futures::future::join_all;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{error::Error, list, row::Row, state::Console};

const UNREADY_LIST_TIMEOUT: Duration = Duration::from_secs(3);

static GROUPS: [(&str, Resource); 8] = [
    ("nodes", NODES),
    ("workloads", DEPLOYMENTS),
    ("workloads", STATEFUL_SETS),
    ("workloads", DAEMON_SETS),
    ("workloads", JOBS),
    ("claims", PERSISTENT_VOLUME_CLAIMS),
    ("services", SERVICES),
    ("pods", PODS),
];

pub async fn overview(console: &Console, namespace: &str) -> Result<Value, Error> {
    let failed_checks = failed_checks(console).await?;
    let is_ready = failed_checks.is_empty();
    let findings = console.surveyor.follow(&console.client, namespace).await;
    let lists = join_all(GROUPS.each_ref().map(|(_, resource)| read(console, resource, namespace, is_ready))).await;
    let mut counts = json!({});
    let mut errors = Vec::new();
    for ((group, resource), rows) in GROUPS.iter().zip(lists) {
        let rows = match rows {
            Ok(rows) => rows,
            // The survey names what the user may not read.
            Err(error) if error.is_forbidden() => continue,
            Err(error) => {
                errors.push(format!("{}: {error}", resource.plural));
                continue;
            }
        };
        let unhealthy = rows.iter().filter(|row| row.health.is_unhealthy()).count();
        for (field, number) in [("total", rows.len()), ("unhealthy", unhealthy)] {
            let count = &mut counts[group][field];
            *count = (count.as_u64().unwrap_or(0) + number as u64).into();
        }
    }
    let namespaces = read(console, &NAMESPACES, "", is_ready).await.unwrap_or_default();
    let (problems, survey) = match findings {
        Some(Ok(findings)) => (findings.problems.clone(), findings.survey.clone()),
        Some(Err(error)) => {
            errors.push(format!("the search for problems failed: {error}"));
            (Vec::new(), Value::Null)
        }
        None => (Vec::new(), Value::Null),
    };
    Ok(json!({
        "failedChecks": failed_checks,
        "counts": counts,
        "problems": problems,
        "survey": survey,
        "namespaces": namespaces.iter().map(|row| row.id.name.as_str()).collect::<Value>(),
        "errors": errors,
    }))
}

/// A list can take a minute to fail while the store has no quorum. The failed checks must not wait for that.
async fn read(console: &Console, resource: &Resource, namespace: &str, is_ready: bool) -> Result<Vec<Arc<Row>>, Error> {
    let rows = list::rows(console, resource, namespace);
    if is_ready {
        return rows.await;
    }
    let result = timeout(UNREADY_LIST_TIMEOUT, rows).await;
    result.unwrap_or_else(|_| Err(Error::new(StatusCode::GATEWAY_TIMEOUT, "the list timed out")))
}

/// The lines of `/readyz` that report a failure. The check `etcd` covers the store.
async fn failed_checks(console: &Console) -> Result<Vec<String>, Error> {
    match console.client.request_bytes(Method::GET, "/readyz", None).await {
        Ok(_) => Ok(Vec::new()),
        Err(error) if error.code() == Some(500) => {
            Ok(error.to_string().lines().filter_map(|line| line.strip_prefix("[-]")).map(str::to_owned).collect())
        }
        Err(error) => Err(error.into()),
    }
}
