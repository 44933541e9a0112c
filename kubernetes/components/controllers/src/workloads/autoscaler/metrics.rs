//! Evaluates one entry of `spec.metrics` (upstream's `computeReplicasForMetric`).

use api_types::{
    Quantity, Str,
    autoscaling::{
        ContainerResourceMetricStatus, ExternalMetricSource, ExternalMetricStatus, MetricSourceType, MetricSpec,
        MetricStatus, MetricTarget, MetricValueStatus, ObjectMetricSource, ObjectMetricStatus, PodsMetricSource,
        PodsMetricStatus, ResourceMetricStatus,
    },
};
use schema::Format;

use super::{
    client::{FetchError, MetricsClient},
    replicas::{ReplicaCalculator, ReplicaError, Usage},
};
use crate::{
    objects::scale::{self, MappingError},
    runner::Stop,
};

#[derive(Debug, thiserror::Error)]
pub enum MetricError {
    #[error("unknown metric source type {:?}", .0.as_str())]
    UnknownSourceType(MetricSourceType),
    #[error(
        "invalid resource metric source: \
         neither an average utilization target nor an average value (usage) target was set"
    )]
    NoResourceTarget,
    #[error("neither a value target nor an average value target was set")]
    NoValueTarget,
    /// `measure` is `usage` or `utilization`.
    #[error("failed to get {resource} {measure}: unable to get metrics for resource {resource}: {source}")]
    ResourceFetch { resource: Str, measure: &'static str, source: FetchError },
    #[error("failed to get {resource} {measure}: {source}")]
    ResourceReplicas { resource: Str, measure: &'static str, source: ReplicaError },
    #[error("unable to get metric {metric}: {source}")]
    PodsFetch { metric: Str, source: FetchError },
    #[error("unable to get metric {metric}: {source} on {kind} {namespace}/{name}")]
    ObjectFetch { metric: Str, kind: Str, namespace: Str, name: Str, source: FetchError },
    #[error(transparent)]
    ExternalFetch(FetchError),
    #[error(transparent)]
    Replicas(ReplicaError),
    #[error(transparent)]
    Mapping(MappingError),
}

/// The replica count that one metric asks for.
pub struct Proposal {
    pub replicas: i32,
    /// How conditions and events name the metric.
    pub description: String,
    /// For `status.currentMetrics`.
    pub status: MetricStatus,
}

/// The outer error means that a request has not been sent yet.
type Evaluated<T> = Result<Result<T, MetricError>, Stop>;

/// The event reason if the metric fails, and how the summary of all failures names it.
pub fn describe_failure(metric: &MetricSpec) -> (&'static str, String) {
    match metric.type_ {
        MetricSourceType::Resource => {
            let name = metric.resource.as_ref().map_or("", |source| &source.name);
            ("FailedGetResourceMetric", format!("{name} resource metric value"))
        }
        MetricSourceType::ContainerResource => {
            let container = metric.container_resource.as_ref().map_or("", |source| &source.container);
            ("FailedGetContainerResourceMetric", format!("{container} container metric value"))
        }
        MetricSourceType::Pods => ("FailedGetPodsMetric", "pods metric value".into()),
        MetricSourceType::Object => ("FailedGetObjectMetric", "object metric value".into()),
        MetricSourceType::External => {
            let name = metric.external.as_ref().map_or("", |source| &source.metric.name);
            ("FailedGetExternalMetric", format!("{name} external metric value"))
        }
        MetricSourceType::Unset | MetricSourceType::Other(_) => ("InvalidMetricSourceType", "metric".into()),
    }
}

pub struct Evaluator<'a> {
    pub client: MetricsClient<'a>,
    pub calculator: ReplicaCalculator<'a>,
}

impl Evaluator<'_> {
    pub fn evaluate(&self, metric: &MetricSpec) -> Evaluated<Proposal> {
        let mut status = MetricStatus { type_: metric.type_.clone(), ..MetricStatus::default() };
        let proposal = match metric.type_ {
            MetricSourceType::Resource => {
                let source = metric.resource.clone().unwrap_or_default();
                self.resource(&source.name, None, &source.target)?.map(|(replicas, current)| {
                    let description = describe_resource(&source.name, "resource", &current);
                    let name = source.name.clone();
                    status.resource = Some(ResourceMetricStatus { name, current, ..Default::default() }.into());
                    (replicas, description)
                })
            }
            MetricSourceType::ContainerResource => {
                let source = metric.container_resource.clone().unwrap_or_default();
                self.resource(&source.name, source.container.non_empty(), &source.target)?.map(|(replicas, current)| {
                    let description = describe_resource(&source.name, "container resource", &current);
                    let name = source.name.clone();
                    let container = source.container.clone();
                    status.container_resource =
                        Some(ContainerResourceMetricStatus { name, container, current, ..Default::default() }.into());
                    (replicas, description)
                })
            }
            MetricSourceType::Pods => {
                let source = metric.pods.clone().unwrap_or_default();
                self.pods(&source)?.map(|(replicas, current)| {
                    let metric = source.metric.clone();
                    status.pods = Some(PodsMetricStatus { metric, current, ..Default::default() }.into());
                    (replicas, format!("pods metric {}", source.metric.name))
                })
            }
            MetricSourceType::Object => {
                let source = metric.object.clone().unwrap_or_default();
                self.object(&source)?.map(|(replicas, current)| {
                    let metric = source.metric.clone();
                    let described_object = source.described_object.clone();
                    status.object =
                        Some(ObjectMetricStatus { metric, described_object, current, ..Default::default() }.into());
                    (replicas, format!("{} metric {}", source.described_object.kind, source.metric.name))
                })
            }
            MetricSourceType::External => {
                let source = metric.external.clone().unwrap_or_default();
                self.external(&source)?.map(|(replicas, current)| {
                    let metric = source.metric.clone();
                    status.external = Some(ExternalMetricStatus { metric, current, ..Default::default() }.into());
                    (replicas, format!("external metric {}", source.metric.name))
                })
            }
            MetricSourceType::Unset | MetricSourceType::Other(_) => {
                Err(MetricError::UnknownSourceType(metric.type_.clone()))
            }
        };
        Ok(proposal.map(|(replicas, description)| Proposal { replicas, description, status }))
    }

    fn resource(
        &self,
        name: &Str,
        container: Option<&str>,
        target: &MetricTarget,
    ) -> Evaluated<(i32, MetricValueStatus)> {
        let resource = name.clone();
        let measure = if target.average_value.is_some() { "usage" } else { "utilization" };
        let metrics = match self.client.resource_metric(name, container)? {
            Ok(metrics) => metrics,
            Err(source) => return Ok(Err(MetricError::ResourceFetch { resource, measure, source })),
        };
        let calculated = match (&target.average_value, target.average_utilization) {
            (Some(average), _) => self.calculator.for_average(metrics, Some(name), average.milli_value()),
            (None, Some(percent)) => self.calculator.for_utilization(metrics, name, container, percent),
            (None, None) => return Ok(Err(MetricError::NoResourceTarget)),
        };
        Ok(match calculated {
            Ok((replicas, usage)) => Ok((replicas, usage_status(&usage, name == "memory"))),
            Err(source) => Err(MetricError::ResourceReplicas { resource, measure, source }),
        })
    }

    fn pods(&self, source: &PodsMetricSource) -> Evaluated<(i32, MetricValueStatus)> {
        let metric = source.metric.name.clone();
        let target = milli(source.target.average_value.as_ref());
        let metrics = self.client.pods_metric(&source.metric)?;
        Ok(metrics.map_err(|source| MetricError::PodsFetch { metric, source }).and_then(|metrics| {
            let (replicas, usage) =
                self.calculator.for_average(metrics, None, target).map_err(MetricError::Replicas)?;
            Ok((replicas, usage_status(&usage, false)))
        }))
    }

    fn object(&self, source: &ObjectMetricSource) -> Evaluated<(i32, MetricValueStatus)> {
        let ObjectMetricSource { described_object: object, metric, target, .. } = source;
        let resource = match scale::resource_in_group(self.client.view, &object.api_version, &object.kind)? {
            Ok(resource) => scale::qualified_name(&resource),
            Err(error) => return Ok(Err(MetricError::Mapping(error))),
        };
        Ok(match self.client.object_metric(metric, &resource, &object.name)? {
            Ok(value) => self.total(value, target),
            Err(source) => Err(MetricError::ObjectFetch {
                metric: metric.name.clone(),
                kind: object.kind.clone(),
                namespace: self.client.namespace.into(),
                name: object.name.clone(),
                source,
            }),
        })
    }

    fn external(&self, source: &ExternalMetricSource) -> Evaluated<(i32, MetricValueStatus)> {
        let value = self.client.external_metric(&source.metric)?.map_err(MetricError::ExternalFetch);
        Ok(value.and_then(|value| self.total(value, &source.target)))
    }

    /// For a value that describes all pods together.
    fn total(&self, value: i64, target: &MetricTarget) -> Result<(i32, MetricValueStatus), MetricError> {
        let mut current = MetricValueStatus::default();
        let replicas = match (milli(target.average_value.as_ref()), milli(target.value.as_ref())) {
            (per_pod @ 1.., _) => {
                let (replicas, average) = self.calculator.for_total_per_pod(value, per_pod);
                current.average_value = Some(schema::Quantity::milli(average).into());
                replicas
            }
            (_, total @ 1..) => {
                current.value = Some(schema::Quantity::milli(value).into());
                self.calculator.for_total(value, total).map_err(MetricError::Replicas)?
            }
            _ => return Err(MetricError::NoValueTarget),
        };
        Ok((replicas, current))
    }
}

fn milli(quantity: Option<&Quantity>) -> i64 {
    quantity.map_or(0, |quantity| quantity.milli_value())
}

fn describe_resource(name: &str, source: &str, current: &MetricValueStatus) -> String {
    match current.average_utilization {
        Some(_) => format!("{name} {source} utilization (percentage of request)"),
        None => format!("{name} resource"),
    }
}

fn usage_status(usage: &Usage, is_memory: bool) -> MetricValueStatus {
    let average = if is_memory && usage.average % 1000 == 0 {
        schema::Quantity::new(usage.average / 1000, Format::Binary)
    } else {
        schema::Quantity::milli(usage.average)
    };
    MetricValueStatus {
        average_value: Some(average.into()),
        average_utilization: usage.utilization.map(|percent| percent.try_into().unwrap_or(i32::MAX)),
        ..MetricValueStatus::default()
    }
}
