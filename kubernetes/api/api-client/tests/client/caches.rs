use std::{collections::HashMap, sync::Arc, time::Duration};

use api_client::{
    Body, BoxError, Cache, Client, Selection, Token, body,
    progress::{Progress, STALL_TIMEOUT, stalls},
    resource::PODS,
};
use api_types::{ApiObject, Json, Str, core::Pod};
use bytes::Bytes;
use futures::{StreamExt, channel::mpsc::unbounded};
use http::Response;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use schema::ObjectExt;
use serde_json::{Value, json};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};

use crate::{client, ok, status};

/// A request that waits for the test to respond.
struct Call {
    path: String,
    query: HashMap<String, String>,
    response: oneshot::Sender<Response<Body>>,
}

impl Call {
    fn respond(self, response: Response<Body>) {
        self.response.send(response).unwrap();
    }

    /// Responds with a body that stays open as long as the result lives.
    fn stream(self) -> futures::channel::mpsc::UnboundedSender<Result<Bytes, BoxError>> {
        let (sender, chunks) = unbounded::<Result<Bytes, BoxError>>();
        self.respond(Response::new(StreamBody::new(chunks.map(|chunk| chunk.map(Frame::data))).boxed_unsync()));
        sender
    }
}

struct Server(mpsc::UnboundedReceiver<Call>);

impl Server {
    fn start() -> (Self, Client) {
        let (calls, received) = mpsc::unbounded_channel();
        let client = client(move |request| {
            let query = form_urlencoded::parse(request.uri().query().unwrap_or("").as_bytes()).into_owned().collect();
            let (response, responded) = oneshot::channel();
            let _ = calls.send(Call { path: request.uri().path().to_owned(), query, response });
            async move { Ok(responded.await?) }
        });
        (Self(received), client)
    }

    /// A cache that has listed `items` at revision 100.
    async fn with_cache(items: &[Value]) -> (Self, Arc<Cache>) {
        let (mut server, client) = Self::start();
        let cache = Cache::start(client, PODS, Selection::all());
        server.list().await.respond(list(100, items));
        cache.synced().await;
        (server, Arc::new(cache))
    }

    async fn next(&mut self, is_watch: bool) -> Call {
        let call = timeout(Duration::from_secs(3600), self.0.recv()).await.expect("no request came").unwrap();
        assert_eq!(call.query.contains_key("watch"), is_watch, "{:?}", call.query);
        call
    }

    async fn list(&mut self) -> Call {
        self.next(false).await
    }

    async fn watch(&mut self) -> Call {
        self.next(true).await
    }
}

fn pod(name: &str, uid: &str, revision: u64) -> Value {
    json!({"metadata": {"namespace": "a", "name": name, "uid": uid, "resourceVersion": revision.to_string()}})
}

fn list(revision: u64, items: &[Value]) -> Response<Body> {
    ok(&json!({"metadata": {"resourceVersion": revision.to_string()}, "items": items}))
}

fn event(kind: &str, object: &Value) -> Bytes {
    format!("{}\n", json!({"type": kind, "object": object})).into()
}

#[tokio::test(start_paused = true)]
async fn every_break_leads_to_a_new_list() {
    let breaks: [fn(Call); 10] = [
        drop,
        |call| call.respond(status(403)),
        |call| call.respond(status(410)),
        |call| call.respond(status(504)),
        |call| call.respond(Response::new(body(event("ERROR", &json!({"code": 500}))))),
        |call| call.respond(Response::new(body("<html>\n"))),
        |call| call.respond(Response::new(body("[]\n"))),
        |call| call.respond(Response::new(body("{\"type\":\"ADD"))),
        |call| call.respond(Response::new(body(""))),
        |call| call.stream().unbounded_send(Err("connection reset".into())).unwrap(),
    ];
    for end in breaks {
        let (mut server, cache) = Server::with_cache(&[pod("old", "1", 90)]).await;
        end(server.watch().await);
        server.list().await.respond(list(50, &[pod("restored", "2", 40)]));
        assert_eq!(server.watch().await.query["resourceVersion"], "50");
        assert_eq!(cache.list("").iter().map(|pod| pod.name()).collect::<Vec<_>>(), ["restored"]);
        assert_eq!(cache.revision(), 50);
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_is_continued_after_its_timeout_and_after_429() {
    let (mut server, _cache) = Server::with_cache(&[]).await;
    let call = server.watch().await;
    let seconds = call.query["timeoutSeconds"].parse().unwrap();
    let stream = call.stream();
    stream.unbounded_send(Ok(event("ADDED", &pod("x", "1", 101)))).unwrap();
    sleep(Duration::from_secs(seconds)).await;
    drop(stream);
    server.watch().await.respond(status(429));
    assert_eq!(server.watch().await.query["resourceVersion"], "101");
}

#[tokio::test(start_paused = true)]
async fn a_rejected_watch_waits_as_long_as_the_header_says() {
    let (mut server, _cache) = Server::with_cache(&[]).await;
    let rejection = http::Response::builder().status(429).header("retry-after", "90");
    server.watch().await.respond(rejection.body(api_client::body("Too many requests")).unwrap());
    let began = Instant::now();
    server.watch().await;
    assert_eq!(began.elapsed().as_secs(), 90);
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_hangs_is_given_up() {
    let (mut server, _cache) = Server::with_cache(&[]).await;
    let _without_response = server.watch().await;
    server.list().await.respond(list(100, &[]));
    let _without_end = server.watch().await.stream();
    let began = Instant::now();
    server.list().await;
    assert!((300..620).contains(&began.elapsed().as_secs()));
}

#[tokio::test(start_paused = true)]
async fn lists_back_off_while_watches_fail_at_once() {
    let (mut server, _cache) = Server::with_cache(&[]).await;
    let began = Instant::now();
    for _ in 0..20 {
        server.watch().await.respond(status(410));
        server.list().await.respond(list(100, &[]));
    }
    assert!((120..210).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());

    let stream = server.watch().await.stream();
    sleep(Duration::from_secs(60)).await;
    drop(stream);
    let began = Instant::now();
    server.list().await;
    assert!(began.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_list_of_a_restored_store_reports_what_differs() {
    let before = [pod("edited", "1", 10), pod("recreated", "2", 20), pod("same", "3", 30)];
    let (mut server, cache) = Server::with_cache(&before).await;
    let same = cache.get("a", "same").unwrap();
    let mut changes = cache.subscribe();
    while changes.try_recv().is_ok() {}
    let lost_write = tokio::spawn({
        let cache = cache.clone();
        async move { cache.reached("101").await }
    });

    drop(server.watch().await);
    let mut after = [pod("edited", "1", 10), pod("recreated", "4", 20), pod("same", "3", 30)];
    after[0]["spec"] = json!({"nodeName": "n"});
    server.list().await.respond(list(50, &after));
    let stream = server.watch().await.stream();

    let reported = std::iter::from_fn(|| changes.try_recv().ok());
    let reported = reported.map(|it| (it.object().uid().to_owned(), it.old.is_some(), it.new.is_some()));
    let expected = [("1".into(), true, true), ("2".into(), true, false), ("4".into(), false, true)];
    assert_eq!(reported.collect::<Vec<_>>(), expected);
    assert!(Arc::ptr_eq(&same, &cache.get("a", "same").unwrap()));
    timeout(Duration::from_secs(1), lost_write).await.unwrap().unwrap();

    // A new write has a lower revision than the cache once had, and must still be waited for.
    assert!(timeout(Duration::from_secs(1), cache.reached("51")).await.is_err());
    stream.unbounded_send(Ok(event("ADDED", &pod("new", "5", 51)))).unwrap();
    cache.reached("51").await;
    assert!(cache.get("a", "new").is_some());
}

#[tokio::test(start_paused = true)]
async fn a_list_follows_continue_and_starts_over_when_it_expires() {
    let page = |name: &str, next: &str| ok(&json!({"metadata": {"continue": next}, "items": [pod(name, "1", 1)]}));
    for (expires, expected) in [(false, &["x", "y"][..]), (true, &["z"])] {
        let (mut server, client) = Server::start();
        let listing = tokio::spawn(async move { client.list(&PODS, &Selection::all()).await });
        server.list().await.respond(page("x", "next"));
        let second = server.list().await;
        assert_eq!(second.query["continue"], "next");
        if expires {
            second.respond(status(410));
            let whole = server.list().await;
            assert!(whole.query.is_empty());
            whole.respond(page("z", ""));
        } else {
            second.respond(page("y", ""));
        }
        let items = listing.await.unwrap().unwrap().items;
        assert_eq!(items.iter().map(ObjectExt::name).collect::<Vec<_>>(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cache_of_pod_networks_falls_back_to_pods() {
    let (mut server, client) = Server::start();
    let _cache = Cache::start(client, api_client::resource::POD_NETWORKS, Selection::all());
    for code in [404, 403] {
        let reduced = server.list().await;
        assert_eq!(reduced.path, "/apis/rudder.io/v1/podnetworks");
        reduced.respond(status(code));
        server.list().await.respond(list(100, &[]));
        let watch = server.watch().await;
        assert_eq!(watch.path, "/api/v1/pods");
        watch.respond(status(403));
    }
    server.list().await.respond(list(100, &[]));
    assert_eq!(server.watch().await.path, "/apis/rudder.io/v1/podnetworks");
}

fn by_node(pod: &Pod) -> Vec<Str> {
    vec![pod.spec.node_name.clone()]
}

fn pod_on(node: &str, name: &str, uid: &str, revision: u64) -> Value {
    let mut pod = pod(name, uid, revision);
    pod["spec"] = json!({"nodeName": node});
    pod
}

#[tokio::test(start_paused = true)]
async fn an_informer_keeps_indexes_and_subscribers_current_through_a_relist() {
    let (mut server, client) = Server::start();
    let pods = client.informer::<Pod>();
    let same = pod_on("n1", "same", "1", 1);
    server
        .list()
        .await
        .respond(list(100, &[pod_on("n1", "again", "2", 2), pod_on("n1", "gone", "3", 3), same.clone()]));
    pods.synced().await;
    let on = |node: &str| pods.by_index(by_node, node).iter().map(|pod| pod.name().to_owned()).collect::<Vec<_>>();
    assert_eq!(on("n1"), ["again", "gone", "same"]);
    let mut deltas = pods.subscribe();
    let mut received = || {
        let deltas = std::iter::from_fn(|| deltas.try_recv());
        deltas
            .map(|delta| (delta.object().uid().to_owned(), delta.old.is_some(), delta.new.is_some()))
            .collect::<Vec<_>>()
    };
    assert_eq!(received().len(), 3);

    // The last state of a deleted object may differ from the cached one.
    let watch = server.watch().await.stream();
    watch.unbounded_send(Ok(event("DELETED", &pod_on("n2", "gone", "3", 101)))).unwrap();
    pods.reached("101").await;
    assert_eq!(on("n1"), ["again", "same"]);
    assert_eq!([pods.count(""), pods.count("a"), pods.count("b"), pods.count_by_index(by_node, "n1")], [2, 2, 0, 2]);
    let unchanged = pods.get("a", "same").unwrap();
    drop(watch);
    server.list().await.respond(list(200, &[pod_on("n2", "again", "4", 150), same]));
    pods.reached("200").await;
    assert_eq!((on("n1"), on("n2")), (vec!["same".to_owned()], vec!["again".to_owned()]));
    assert_eq!(received(), [("3".into(), true, false), ("2".into(), true, false), ("4".into(), false, true)]);
    assert!(Arc::ptr_eq(&unchanged, &pods.get("a", "same").unwrap()));

    // An index has the newest state of an object, whether its value changes or not.
    let watch = server.watch().await.stream();
    for pod in [pod_on("n1", "same", "1", 201), pod_on("n1", "again", "4", 202)] {
        watch.unbounded_send(Ok(event("MODIFIED", &pod))).unwrap();
    }
    pods.reached("202").await;
    let on_n1 = pods.by_index(by_node, "n1");
    assert_eq!(on_n1.iter().map(|pod| pod.resource_version()).collect::<Vec<_>>(), ["202", "201"]);
    assert_eq!(pods.count_by_index(by_node, "n2"), 0);
}

#[tokio::test(start_paused = true)]
async fn clients_share_one_watch_until_the_last_user_is_gone() {
    let (mut server, reader) = Server::start();
    let (mut unused, part) = Server::start();
    let part = part.with_informers_of(&reader);
    let handles = (part.informer::<Pod>(), reader.informer::<Pod>(), part.metadata_informer(&PODS));
    server.list().await.respond(list(100, &[pod("x", "1", 1)]));
    let watch = server.watch().await.stream();
    assert!(Arc::ptr_eq(&handles.0.get("a", "x").unwrap(), &handles.1.get("a", "x").unwrap()));
    assert_eq!(handles.2.get("a", "x").unwrap().kind(), "Pod");
    assert!(server.0.try_recv().is_err() && unused.0.try_recv().is_err());
    assert!(part.clone().with_token(Token::Fixed("other".into())).running_informer::<Pod>().is_none());

    drop(handles);
    sleep(Duration::from_secs(1)).await;
    assert!(watch.is_closed() && part.running_informer::<Pod>().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_refresh_lists_again_only_if_the_informer_is_behind() {
    let (mut server, client) = Server::start();
    let pods = client.informer::<Pod>();
    server.list().await.respond(list(100, &[]));
    let _silent_watch = server.watch().await.stream();
    client.refresh_informers("100").await;

    let relist = async { server.list().await.respond(list(120, &[pod("of-the-last-leader", "1", 110)])) };
    let refreshed = async {
        client.refresh_informers("115").await;
        pods.list("").len()
    };
    assert_eq!(tokio::join!(refreshed, relist).0, 1);
}

#[tokio::test(start_paused = true)]
async fn a_list_that_never_succeeds_does_not_block_a_refresh() {
    let (mut server, client) = Server::start();
    let refresh = async |seconds| timeout(Duration::from_secs(seconds), client.refresh_informers("115")).await;
    let _metadata = client.metadata_informer(&PODS);
    server.list().await.respond(list(100, &[]));
    let _metadata_watch = server.watch().await.stream();
    refresh(1).await.expect("metadata informers are not waited for");

    let _pods = client.informer::<Pod>();
    server.list().await.respond(list(100, &[]));
    let _watch = server.watch().await.stream();
    refresh(3600).await.expect("the wait for typed informers is bounded");
}

#[tokio::test(start_paused = true)]
async fn an_object_that_cannot_be_decoded_is_neither_lost_nor_in_the_way() {
    let odd = |name: &str, revision: u64| {
        let mut pod = pod(name, name, revision);
        pod["spec"] = json!({"nodeName": "n", "volumes": [{"name": "v", "csi": {"volumeAttributes": 5}}]});
        pod
    };
    let mut deep = pod("deep", "deep", 3);
    deep["metadata"]["managedFields"] = (0..250).fold(json!(1), |inner, _| Value::Array(vec![inner]));
    let (mut server, client) = Server::start();
    let informer = api_client::Informer::<Pod>::start(client, Selection::all());
    server.list().await.respond(list(10, &[deep, odd("odd", 1), json!({"metadata": 5}), pod("good", "good", 2)]));
    let stream = server.watch().await.stream();
    let state =
        || Vec::from_iter(informer.list("").iter().map(|pod| format!("{} {}", pod.name(), pod.is_unreadable())));
    assert_eq!(state(), ["deep false", "good false", "odd true"]);
    assert_eq!(informer.get("a", "odd").unwrap().spec.node_name, "n");

    stream.unbounded_send(Ok(event("MODIFIED", &odd("good", 11)))).unwrap();
    stream.unbounded_send(Ok(event("ADDED", &odd("new", 12)))).unwrap();
    stream.unbounded_send(Ok(event("DELETED", &odd("odd", 13)))).unwrap();
    informer.reached("13").await;
    assert_eq!(state(), ["deep false", "good false", "new true"]);

    drop(stream);
    server.list().await.respond(list(20, &[odd("good", 11), pod("new", "new", 14)]));
    informer.reached("20").await;
    assert_eq!(state(), ["good false", "new false"]);
    assert_eq!(informer.get("a", "good").unwrap().resource_version(), "2");
    let metrics = api_client::metrics::encode(api_client::metrics::process());
    assert!(metrics.contains(r#"decode_errors_total{group="",resource="pods"} 6"#), "{metrics}");
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_list_names_the_object_that_cannot_be_decoded() {
    let mut odd = pod("odd", "1", 1);
    odd["spec"] = json!({"containers": 5});
    let (mut server, client) = Server::start();
    let all = Selection::all();
    let respond = async { server.list().await.respond(list(20, &[odd])) };
    let error = tokio::join!(client.api::<Pod>().list(&all), respond).0.unwrap_err().to_string();
    assert!(error.starts_with("cannot decode Pod a/odd: spec.containers: "), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_resource_that_is_not_served_is_no_stall() {
    let _components = [("not served", 404), ("failing", 500)].map(|(name, code)| {
        let progress = Progress::register(name);
        let client = client(move |_| async move { Ok(status(code)) });
        progress.needs(client.informer::<Pod>().erase(), "pods");
        progress
    });
    assert!(stalls().is_empty());
    sleep(STALL_TIMEOUT).await;
    assert_eq!(stalls().iter().map(|stall| stall.component).collect::<Vec<_>>(), ["failing"]);
}

#[tokio::test]
async fn a_list_of_names_keeps_only_what_a_deletion_needs() {
    let kept = json!({
        "namespace": "a", "name": "p", "uid": "1", "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["a/b"],
    });
    let mut whole = kept.clone();
    (whole["annotations"], whole["labels"]) = (json!({"a": "b"}), json!({"a": "b"}));
    let (mut server, client) = Server::start();
    let selection = Selection::all();
    let resource = PODS;
    let respond = async { server.list().await.respond(list(100, &[json!({"metadata": whole})])) };
    let (listed, ()) = tokio::join!(client.list_names(&resource, &selection), respond);
    assert_eq!(listed.unwrap()[0].metadata, api_types::meta::ObjectMeta::from_json(&kept).unwrap());
}
