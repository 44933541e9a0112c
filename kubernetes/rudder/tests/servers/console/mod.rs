//! `rudder console`, in a browser.
//!
//! `PINTLE_REWRITE=1` takes the screenshots in `docs/rudder/console` again. `RUDDER_TEST_CONSOLE_PODS=10000` measures
//! the page with that many pods.

#[allow(dead_code, reason = "the tests of Pintle's console use the rest")]
#[path = "../../../../../server/tests/browser/mod.rs"]
mod browser;
mod command;
mod current;
mod history;
mod place;
mod shop;

use std::{env, fs, path::Path, time::Instant};

use api_client::{Client, DeleteOptions, Patch, Selection, resource::*};
use schema::ObjectExt as _;
use serde_json::{Value, json};
use testkit::{Lab, Machine, eventually, until};

use self::{
    browser::{Key, Page},
    command::Console,
    shop::{MARKUP, PASSWORD},
};
use crate::backups::compact;

const ROWS: &str = "document.querySelectorAll('tbody tr').length";
const FRONTEND_USAGE: &str = "usage?namespace=shop&labels=app%3Dfrontend";
const SECRET: &str = "kind=Secret&namespace=shop&name=login";

pub async fn the_console_shows_a_cluster_within_the_users_permissions(lab: Lab) {
    let [server] = lab.servers("").await;
    let client = server.client();
    shop::open(&client).await;
    let console = Console::start(&mut Console::command(&server, None));
    only_the_link_gives_access(&server, &console).await;

    let mut page = Page::open(&console.link).await;
    let pod = problems_are_explained(&mut page, &console, &client).await;
    usage_is_plotted(&mut page, &console).await;
    users_text_stays_text(&mut page, &client, &pod).await;
    objects_of_any_kind_are_found(&mut page, &console).await;
    history_is_shown_as_diffs(&mut page, &client).await;
    let own = format!("http://{}/", console.host);
    assert_eq!(page.asked.iter().find(|url| !url.starts_with(&own)), None);
    // Chromium also logs error responses, such as those for metrics and logs that are not there yet.
    page.complaints.retain(|complaint| !(complaint.contains("responded with a status") && complaint.contains("/api/")));
    assert_eq!(page.complaints, [""; 0]);

    secrets_and_backups_need_their_flags(&mut page, &server, &console).await;
    a_viewer_sees_only_its_namespace(&mut page, &server, &pod).await;
    many_pods_are_paged(&mut page, &server).await;
}

pub async fn the_console_stays_current_and_keeps_its_place(lab: Lab) {
    let [server] = lab.servers("").await;
    let client = server.client();
    shop::create(&client, &NAMESPACES, json!({"metadata": {"name": "shop"}})).await;
    shop::add_waiting_pods(&client, 60).await;
    let console = Console::start(&mut Console::command(&server, None));
    let mut page = Page::open(&console.link).await;
    page.wait_for_text("Problems").await;

    history::a_removal_is_not_blamed_on_the_previous_writer(&mut page, &server).await;
    history::a_busy_status_displaces_no_change(&mut page, &server).await;
    history::an_open_history_follows_the_object(&mut page, &server).await;
    history::a_deleted_object_has_its_last_version(&mut page, &server).await;
    current::label_selectors_are_understood(&mut page).await;
    current::search_results_follow_the_status(&mut page, &server).await;
    current::events_are_those_of_the_present_object(&mut page, &server).await;
    current::nothing_stays_below_an_error(&mut page, &server).await;
    place::the_page_of_a_table_is_kept(&mut page).await;
    place::the_namespace_is_kept(&mut page).await;
    place::the_container_is_kept(&mut page, &server).await;
    place::a_log_is_followed_while_text_is_selected(&mut page, &server).await;
    current::a_hung_api_server_is_reported_until_it_returns(&mut page, &server).await;
    // Chromium also logs error responses.
    page.complaints.retain(|complaint| !complaint.contains("responded with a status"));
    assert_eq!(page.complaints, [""; 0]);

    history::the_backups_have_a_deleted_object(&mut page, &server).await;
    current::no_check_is_not_no_problem(&mut page, &server).await;
}

async fn visit(page: &mut Page, address: &str) {
    // The old view is removed, so that nothing of it satisfies a wait.
    page.evaluate(&format!("document.querySelector('main').replaceChildren(); location.hash = '#/{address}'")).await;
}

async fn screenshot(page: &mut Page, name: &str) {
    if env::var_os("PINTLE_REWRITE").is_some() {
        page.size(1240, 660).await;
        page.screenshot(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/rudder/console").join(name)).await;
    }
}

async fn only_the_link_gives_access(server: &Machine, console: &Console) {
    let own = "Host: localhost";
    let bearer = format!("Authorization: Bearer {}", console.token);
    for path in
        ["heartbeat", "session", "overview", "usage", "list", "search", "object", "explanation", "logs", "history"]
    {
        assert_eq!(console.send(&format!("GET /api/{path}"), &[own]).await.0, 401, "{path}");
    }
    assert_eq!(console.send("GET /api/session", &["Host: example.com", &bearer]).await.0, 403);
    assert_eq!(console.send("GET /api/session", &[own, "Origin: http://example.com", &bearer]).await.0, 403);
    assert_eq!(console.send(&format!("DELETE /api/object?{SECRET}"), &[own, &bearer]).await.0, 405);
    assert_eq!(console.get("v1/namespaces/shop/secrets").await.0, 404);
    for name in ["", "..", "login%2Fstatus"] {
        assert_eq!(console.get(&format!("object?kind=Secret&namespace=shop&name={name}")).await.0, 400, "{name}");
    }
    let (status, index) = console.send("GET /", &[own]).await;
    assert!(status == 200 && index.contains("content-security-policy: default-src 'self'"), "{index}");

    let mut brief = Console::start(Console::command(server, None).args(["--ttl", "1s"]));
    assert!(eventually("the console exits", async || brief.process.try_wait().unwrap()).await.success());
    let refused = Console::command(server, Some("wrong")).output().unwrap();
    assert!(!refused.status.success() && refused.stdout.is_empty(), "{refused:?}");
}

/// Returns the name of the pod that crashes.
async fn problems_are_explained(page: &mut Page, console: &Console, client: &Client) -> String {
    page.wait_for_text("Deployment/reports").await;
    assert_eq!(page.evaluate("location.hash").await, "#/cluster", "the token leaves the address bar");
    let pod = eventually("the pod has crashed", async || {
        let pods = client.list(&PODS, &Selection::all().labels("app=checkout")).await.unwrap().items;
        pods.into_iter().find(|pod| pod.int("/status/containerStatuses/0/restartCount") > Some(0))
    })
    .await;
    // The message of the crash is in the pod's log.
    let problems = [
        ("Deployment/search", "search-settings"),
        ("Deployment/checkout", "cannot connect to db:5432"),
        ("Deployment/reports", "not enough memory"),
        ("Service/catalog", "catalogue"),
        ("Ingress/front", "gone"),
    ];
    for (object, message) in problems {
        let is_listed = |problem: &Value| {
            let text = problem.to_string();
            text.contains(message) && text.contains(object.split_once('/').unwrap().1)
        };
        // After a slow survey, the pause is longer than the page's wait.
        let is_found = async || console.json("overview").await.items("/problems").iter().any(is_listed);
        until(&format!("the survey finds {object}"), is_found).await;
        let beside = format!("(item) => item.innerText.includes('{object}') && item.innerText.includes('{message}')");
        page.wait_for(&format!("[...document.querySelectorAll('.problems li')].some({beside})")).await;
    }
    page.wait_for_text("Checked at").await;
    assert_eq!(page.evaluate("document.querySelectorAll('main img').length").await, 0, "the log stays text");
    let marked = console.json("list?kinds=Ingress&namespace=shop&unhealthy=true").await;
    assert_eq!(marked["rows"][0]["name"], "front", "a finding marks its row");
    assert!(marked.text("/rows/0/cause").contains("gone"), "{marked}");
    visit(page, &format!("object?kind=Pod&namespace=shop&name={}", pod.name())).await;
    page.wait_for_text(pod.text("/spec/containers/0/image")).await;
    visit(page, "cluster").await;
    page.click("Deployment/reports").await;
    page.wait_for("/memory/.test(document.querySelector('.finding')?.innerText)").await;
    page.wait_for_text("ScalingReplicaSet").await;
    visit(page, "events?unhealthy=true").await;
    page.wait_for_text("FailedScheduling").await;
    assert!(!page.text().await.contains("ScalingReplicaSet"));
    pod.name().to_owned()
}

async fn usage_is_plotted(page: &mut Page, console: &Console) {
    let points = if env::var_os("PINTLE_REWRITE").is_some() { 12 } else { 2 };
    for _ in 0..points {
        let count = async || console.json(FRONTEND_USAGE).await.items("/points").len();
        let before = count().await;
        until("there is a further sample", async || before >= points || count().await > before).await;
    }
    for view in ["object?kind=Deployment&namespace=shop&name=frontend", "object?kind=Node&name=m1", "nodes"] {
        visit(page, view).await;
        page.wait_for("document.querySelectorAll('.plot .stroke-a[d^=M]').length === 2").await;
        page.wait_for("/\\d [KMG]iB/.test(document.querySelector('tbody')?.innerText)").await;
    }
    let frontend = console.json(FRONTEND_USAGE).await;
    assert_eq!(frontend["requests"]["memory"], f64::from(32 << 20));
    assert_eq!(frontend["capacity"], json!({"cpu": null, "memory": f64::from(192 << 20)}));
    // The pod that requests 4 TiB is on no node.
    let node = console.json("usage?nodes=true&name=m1").await;
    assert_eq!(node["requests"]["memory"], frontend["requests"]["memory"]);
    assert_eq!(node["capacity"], console.json("list?kinds=Node").await["rows"][0]["allocatable"]);
    visit(page, "object?kind=Deployment&namespace=shop&name=frontend").await;
    page.wait_for("[...document.querySelectorAll('.plot text')].some((it) => it.textContent === '192 MiB')").await;
    visit(page, "cluster").await;
    page.wait_for("document.querySelector('.plot') && document.querySelectorAll('.problems li').length >= 5").await;
    screenshot(page, "cluster.png").await;
}

async fn users_text_stays_text(page: &mut Page, client: &Client, pod: &str) {
    visit(page, &format!("object?kind=Pod&namespace=shop&name={pod}&tab=logs")).await;
    page.wait_for_text(&format!("{MARKUP}\ncannot connect to db:5432")).await;
    // The names of roles, unlike most, may hold any character.
    let metadata = json!({"name": MARKUP, "labels": {"tier": "test"}, "annotations": {"note": "a\u{202e}b"}});
    shop::create(client, &ROLES, json!({"metadata": metadata})).await;
    visit(page, "objects?kinds=Role.rbac.authorization.k8s.io&search=tier=test").await;
    page.click(MARKUP).await;
    page.click("YAML").await;
    page.wait_for("document.querySelector('pre')?.innerText.includes('kind: Role')").await;
    assert!(!page.text().await.contains('\u{202e}'));
    assert_eq!(page.evaluate("document.querySelectorAll('main img').length").await, 0);
}

/// The kinds of a search's results, in their order.
async fn found(console: &Console, query: &str) -> Vec<String> {
    let results = console.json(&format!("search?{query}")).await;
    assert!(results.items("/errors").is_empty() && results.items("/forbidden").is_empty(), "{query}: {results}");
    results.items("/rows").iter().map(|row| row.text("/kind").to_owned()).collect()
}

async fn objects_of_any_kind_are_found(page: &mut Page, console: &Console) {
    assert_eq!(found(console, "text=FRONTEND").await, ["Deployment.apps", "Service", "Pod", "Pod"]);
    assert_eq!(found(console, "text=app%3Dfrontend+pod").await, ["Pod", "Pod"]);
    assert_eq!(found(console, "text=frontend&namespace=default").await, [""; 0]);
    assert_eq!(found(console, "text=login+shop&others=true").await, ["Secret"]);
    assert_eq!(found(console, &format!("text={PASSWORD}&others=true")).await, [""; 0]);
    assert_eq!(console.get("search?text=+").await.0, 400);

    page.evaluate("document.querySelector('#search').focus()").await;
    page.write(MARKUP).await;
    page.wait_for(&format!("document.querySelector('.results a')?.innerText === {}", json!(MARKUP))).await;
    assert_eq!(page.evaluate("document.querySelectorAll('main img').length").await, 0);
    page.press(Key::Enter).await;
    page.wait_for_text("tier=test").await;
}

async fn history_is_shown_as_diffs(page: &mut Page, client: &Client) {
    shop::create(client, &CONFIG_MAPS, json!({"metadata": {"name": "prices"}, "data": {"tea": "low"}})).await;
    let editor = client.clone().with_user_agent("editor");
    editor.patch(&CONFIG_MAPS, "shop", "prices", &Patch::Merge(json!({"data": {"tea": "high"}}))).await.unwrap();
    visit(page, "object?kind=ConfigMap&namespace=shop&name=prices&tab=history").await;
    for part in ["-   tea: low\n+   tea: high", "data.tea", "by editor", "created"] {
        page.wait_for_text(part).await;
    }
}

async fn secrets_and_backups_need_their_flags(page: &mut Page, server: &Machine, console: &Console) {
    let client = server.client();
    let patch = Patch::Merge(json!({"data": {"password": "bmV3"}}));
    client.patch(&SECRETS, "shop", "login", &patch).await.unwrap();
    for path in ["list?kinds=Secret&", "object?", "history?", "explanation?"] {
        let (_, response) = console.get(&format!("{path}{SECRET}")).await;
        assert!(!response.contains(PASSWORD) && !response.contains("bmV3"), "{response}");
    }
    for path in ["object", "history"] {
        assert_eq!(console.get(&format!("{path}?{SECRET}&reveal=true")).await.0, 403);
    }
    compact(server, &client).await;
    visit(page, &format!("object?{SECRET}&tab=history")).await;
    page.wait_for_text("rudder console --backups").await;

    let flags = ["--show-secrets", "--backups", "--data-dir"];
    let full = Console::start(Console::command(server, None).args(flags).arg(server.path("/var/lib/rudder")));
    page.go(&full.link).await;
    page.wait_for_text("Problems").await;
    visit(page, &format!("object?{SECRET}&tab=history")).await;
    page.wait_for_text("+   password: (hidden, changed)").await;
    assert!(!page.text().await.contains(PASSWORD));
    page.click("Show the values").await;
    page.wait_for_text(&format!("-   password: {PASSWORD}\n+   password: bmV3")).await;
}

async fn a_viewer_sees_only_its_namespace(page: &mut Page, server: &Machine, pod: &str) {
    let client = server.client();
    let mut command = Console::command(server, Some(&shop::viewer_token(&client).await));
    // Neither flag adds a permission.
    let console =
        Console::start(command.args(["--show-secrets", "--backups", "--data-dir"]).arg(server.path("/var/lib/rudder")));
    until("the binding applies", async || console.get("list?kinds=Pod&namespace=shop").await.0 == 200).await;
    page.go(&console.link).await;
    for part in ["system:serviceaccount:shop:viewer", "search-settings", "Not readable"] {
        page.wait_for_text(part).await;
    }
    let secret = ["object", "history", "explanation"].map(|path| format!("{path}?{SECRET}&reveal=true"));
    for path in secret.iter().map(String::as_str).chain(["list?kinds=Pod", "list?kinds=Node"]) {
        let (status, response) = console.get(path).await;
        assert!(status == 403 && response.contains("shop:viewer"), "{path}: {response}");
    }

    let results = console.json("search?namespace=shop&text=login&others=true").await;
    assert!(results["total"] == 0 && results.items("/forbidden").contains(&json!("Secret")), "{results}");
    visit(page, "search?text=checkout").await;
    page.wait_for_text(pod).await;
    page.wait_for_text("you may not list them: Namespace, Node.").await;

    visit(page, "pods").await;
    page.wait_for_text(pod).await;
    client.delete(&ROLE_BINDINGS, "shop", "viewer", &DeleteOptions::default()).await.unwrap();
    page.wait_for(&format!("{ROWS} === 0 && document.body.innerText.includes('forbidden')")).await;
    assert_eq!(console.get(&format!("logs?kind=Pod&namespace=shop&name={pod}")).await.0, 403);

    page.evaluate("location.hash = '#token=wrong'").await;
    page.wait_for_text("Signed out").await;
}

async fn many_pods_are_paged(page: &mut Page, server: &Machine) {
    let client = server.client();
    let count = env::var("RUDDER_TEST_CONSOLE_PODS").map_or(120, |count| count.parse().unwrap());
    shop::add_waiting_pods(&client, count).await;
    let console = Console::start(&mut Console::command(server, None));
    let mut began = Instant::now();
    let mut measure = |what: &str| println!("{what}: {:.2?}", std::mem::replace(&mut began, Instant::now()).elapsed());

    page.go(&console.link).await;
    until("the overview is shown", async || page.text().await.contains("Deployment/reports")).await;
    measure("first overview");
    visit(page, "pods").await;
    page.wait_for(&format!("{ROWS} === 50")).await;
    measure("table of pods");
    page.click("Next").await;
    page.wait_for_text(&format!("page 2 of {}", (count + 5).div_ceil(50))).await;
    measure("next page");
    let last = format!("waiting-{:05}", count - 1);
    page.evaluate("document.querySelector('main input[type=search]').focus()").await;
    page.write(&last).await;
    page.wait_for(&format!("{ROWS} === 1")).await;
    measure("filter");
    page.wait_for("document.querySelector('.cause')?.innerText.length > 1").await;
    measure("explanation");
    let results = console.json("search?text=waiting-").await;
    assert_eq!((results.items("/rows").len(), &results["total"]), (50, &json!(count)));
    measure("search");
    client.delete(&PODS, "shop", &last, &DeleteOptions::default()).await.unwrap();
    page.wait_for(&format!("{ROWS} === 0")).await;
    measure("a deletion shows");
    let status = fs::read_to_string(format!("/proc/{}/status", console.process.id())).unwrap();
    println!("{} pods, {}", count + 5, status.lines().find(|line| line.starts_with("RssAnon")).unwrap());
}
