//! CPU and memory over time. `metrics.k8s.io` has only the present, so the console samples it while a page is open.

use std::{
    collections::{BTreeMap, VecDeque},
    iter::Sum,
    time::Duration,
};

use api_client::{Client, Resource, Selection};
use schema::{LabelSelector, Object, ObjectExt as _, Quantity};
use serde::Serialize;
use tokio::{sync::watch, time::sleep};

use crate::{
    error::Error,
    feeds::{Feeds, State},
    labels::{self, Labels},
};

/// The interval over which a kubelet averages CPU usage.
const INTERVAL: Duration = Duration::from_secs(10);
/// The width of a plot.
const KEPT_MS: i64 = 300_000;

/// Cores and bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Usage {
    pub cpu: f64,
    pub memory: f64,
}

impl Usage {
    /// Reads the quantities `cpu` and `memory` of a resource list.
    pub fn of(resources: &Object) -> Self {
        let number = |pointer: &str| resources.text(pointer).parse::<Quantity>().map_or(0.0, |it| it.as_f64());
        Self { cpu: number("/cpu"), memory: number("/memory") }
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| Self { cpu: sum.cpu + part.cpu, memory: sum.memory + part.memory })
    }
}

#[derive(Debug, PartialEq, Serialize)]
pub struct Point {
    /// Unix milliseconds.
    at: i64,
    #[serde(flatten)]
    usage: Usage,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Source {
    Nodes,
    Pods,
}

/// The nodes or pods whose usage is added up. An empty namespace or name selects all.
#[derive(Default)]
pub struct Filter<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
    pub selector: Option<&'a LabelSelector>,
}

#[derive(Default)]
struct Series {
    labels: Labels,
    points: VecDeque<Point>,
}

/// The series of a deleted pod stays until its points are too old, so that the past of its workload does not change.
#[derive(Default)]
pub struct Samples {
    /// By namespace and name.
    series: BTreeMap<(String, String), Series>,
    newest: i64,
}

impl Samples {
    fn add(&mut self, at: i64, items: &[Object]) {
        self.newest = at;
        for item in items {
            let parts = item.items("/containers").iter().chain([item]);
            let usage = parts.filter_map(|part| part.get("usage")).map(Usage::of).sum();
            let series = self.series.entry((item.namespace().to_owned(), item.name().to_owned())).or_default();
            series.labels = labels::of(item);
            series.points.push_back(Point { at, usage });
        }
        self.series.retain(|_, series| {
            series.points.retain(|point| point.at >= at - KEPT_MS);
            !series.points.is_empty()
        });
    }

    fn select<'a>(&'a self, filter: &'a Filter<'a>) -> impl Iterator<Item = &'a Series> {
        let &Filter { namespace, name, selector } = filter;
        let range = self.series.range((namespace.to_owned(), name.to_owned())..).take_while(move |(key, _)| {
            (namespace.is_empty() || key.0 == namespace) && (name.is_empty() || key.1 == name)
        });
        range
            .map(|(_, series)| series)
            .filter(move |series| selector.is_none_or(|it| labels::matches(it, &series.labels)))
    }

    /// `None` if the newest sample has nothing that matches.
    pub fn current(&self, filter: &Filter<'_>) -> Option<Usage> {
        let last = self.select(filter).filter_map(|series| series.points.back());
        let mut current = last.filter(|point| point.at == self.newest).map(|point| point.usage).peekable();
        current.peek().is_some().then(|| current.sum())
    }

    pub fn points(&self, filter: &Filter<'_>) -> Vec<Point> {
        let mut sums = BTreeMap::<i64, Usage>::new();
        for point in self.select(filter).flat_map(|series| &series.points) {
            let sum = sums.entry(point.at).or_default();
            *sum = [*sum, point.usage].into_iter().sum();
        }
        // What has stopped running uses nothing now.
        if !sums.is_empty() {
            sums.entry(self.newest).or_default();
        }
        sums.into_iter().map(|(at, usage)| Point { at, usage }).collect()
    }
}

#[derive(Default)]
pub struct Sampler(Feeds<Source, Samples>);

impl Sampler {
    /// Reads the samples so far. It does not wait for the first one, which an unreachable kubelet delays.
    pub fn read<T>(
        &self,
        client: &Client,
        source: Source,
        namespace: &str,
        read: impl FnOnce(&Samples) -> T,
    ) -> Result<T, Error> {
        let namespace = if source == Source::Pods { namespace } else { "" };
        let feed = self.0.get(&source, namespace, |state| sample(client.clone(), source, namespace.to_owned(), state));
        match &*feed.borrow() {
            Some(Ok(samples)) => Ok(read(samples)),
            Some(Err(error)) => Err(error.clone()),
            None => Ok(read(&Samples::default())),
        }
    }
}

async fn sample(client: Client, source: Source, namespace: String, state: watch::Sender<State<Samples>>) {
    let (plural, kind) = if source == Source::Pods { ("pods", "PodMetrics") } else { ("nodes", "NodeMetrics") };
    let resource = Resource {
        group: "metrics.k8s.io".into(),
        version: "v1beta1".into(),
        plural: plural.into(),
        kind: kind.into(),
        namespaced: source == Source::Pods,
    };
    let selection = Selection::all().namespace(namespace);
    let mut kept = Samples::default();
    loop {
        let listed = client.list(&resource, &selection).await.map_err(Error::from);
        let now = schema::time::now();
        let at = now.unix_timestamp() * 1000 + i64::from(now.millisecond());
        state.send_modify(|state| record(state, &mut kept, at, listed.map(|list| list.items)));
        sleep(INTERVAL).await;
    }
}

/// While the state is an error, `kept` has the samples, so that one failed request does not empty the plots.
fn record(state: &mut State<Samples>, kept: &mut Samples, at: i64, listed: Result<Vec<Object>, Error>) {
    if let Some(Ok(samples)) = state.take() {
        *kept = samples;
    }
    *state = Some(listed.map(|items| {
        kept.add(at, &items);
        std::mem::take(kept)
    }));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn samples_outlast_failed_requests() {
        let nodes = vec![json!({"metadata": {"name": "a"}, "usage": {"cpu": "1", "memory": "1Ki"}})];
        let mut state = None;
        let mut kept = Samples::default();
        record(&mut state, &mut kept, 0, Ok(nodes.clone()));
        for at in [10, 20] {
            record(&mut state, &mut kept, at, Err(Error::bad_request("no answer")));
            assert!(matches!(state, Some(Err(_))));
        }
        record(&mut state, &mut kept, 30, Ok(nodes));
        let points = state.unwrap().unwrap().points(&Filter::default());
        assert_eq!(points.iter().map(|point| point.at).collect::<Vec<_>>(), [0, 30]);
    }

    #[test]
    fn a_workloads_usage_is_that_of_its_pods_then_and_now() {
        let pod = |namespace: &str, name: &str, app: &str| {
            let container = json!({"usage": {"cpu": "250m", "memory": "1Ki"}});
            let metadata = json!({"namespace": namespace, "name": name, "labels": {"app": app}});
            json!({"metadata": metadata, "containers": [container, container]})
        };
        let pods = |count: f64| Usage { cpu: 0.5 * count, memory: 2048.0 * count };
        let mut samples = Samples::default();
        samples.add(0, &[pod("a", "old", "web"), pod("a", "db", "db"), pod("b", "other", "web")]);
        samples.add(10, &[pod("a", "new", "web"), pod("a", "new-2", "web"), pod("b", "other", "web")]);

        let selector = LabelSelector::parse("app=web").unwrap();
        let web = Filter { namespace: "a", name: "", selector: Some(&selector) };
        assert_eq!(samples.points(&web), [Point { at: 0, usage: pods(1.0) }, Point { at: 10, usage: pods(2.0) }]);
        assert_eq!(samples.current(&web), Some(pods(2.0)));
        assert_eq!(samples.current(&Filter::default()), Some(pods(3.0)));
        assert_eq!(samples.current(&Filter { namespace: "a", name: "new", selector: None }), Some(pods(1.0)));
        assert_eq!(samples.current(&Filter { namespace: "a", name: "old", selector: None }), None);

        samples.add(KEPT_MS + 11, &[]);
        assert!(samples.series.is_empty());
    }
}
