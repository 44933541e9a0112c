//! The page keeps the user's place through Back, a reload and its own refreshes.

use api_client::resource::PODS;
use serde_json::json;
use testkit::{Machine, workloads::pod};

use super::{ROWS, browser::Page, shop, visit};

const LOG: &str = "document.querySelector('.log')?.textContent";

/// Chooses an option of the list with this label.
async fn choose(page: &mut Page, label: &str, value: &str) {
    let list = format!("document.querySelector('select[aria-label={label}]')");
    page.wait_for(&format!("{list}?.querySelector('[value=\"{value}\"]')")).await;
    page.evaluate(&format!("{list}.value = '{value}'; {list}.dispatchEvent(new Event('change'))")).await;
}

pub async fn the_page_of_a_table_is_kept(page: &mut Page) {
    visit(page, "pods?sort=name").await;
    page.click("Next").await;
    page.click("waiting-00055").await;
    page.wait_for_text("Containers").await;
    page.back().await;
    page.wait_for_text("page 2 of 2").await;
    page.reload().await;
    page.wait_for_text("page 2 of 2").await;
}

pub async fn the_namespace_is_kept(page: &mut Page) {
    let is_in = |namespace: &str| format!("document.querySelector('#scope select')?.value === '{namespace}'");
    visit(page, "pods").await;
    choose(page, "Namespace", "shop").await;
    page.click("waiting-00001").await;
    page.wait_for_text("Containers").await;
    page.click("Pods").await;
    page.wait_for(&format!("{} && {ROWS} === 50", is_in("shop"))).await;
    choose(page, "Namespace", "default").await;
    page.wait_for_text("None.").await;
    page.back().await;
    page.wait_for(&format!("{} && {ROWS} === 50", is_in("shop"))).await;
    page.reload().await;
    page.wait_for(&format!("{} && {ROWS} === 50", is_in("shop"))).await;
}

pub async fn the_container_is_kept(page: &mut Page, server: &Machine) {
    let mut pair = pod("pair", "echo first; exec sleep 1000");
    let mut second = pod("pair", "echo second; exec sleep 1000")["spec"]["containers"][0].take();
    second["name"] = "second".into();
    pair["spec"]["containers"].as_array_mut().unwrap().push(second);
    pair["metadata"]["annotations"] = json!({"kubectl.kubernetes.io/default-container": "second"});
    shop::create(&server.client(), &PODS, pair).await;
    testkit::until("the containers run", async || {
        server.containers().iter().filter(|it| it.pod == "pair").count() >= 2
    })
    .await;
    visit(page, "object?kind=Pod&namespace=shop&name=pair&tab=logs").await;
    page.wait_for(&format!("{LOG} === 'second\\n'")).await;
    choose(page, "Container", "main").await;
    page.click("YAML").await;
    page.wait_for_text("kind: Pod").await;
    page.back().await;
    page.wait_for(&format!("{LOG} === 'first\\n'")).await;
    page.reload().await;
    page.wait_for(&format!("{LOG} === 'first\\n'")).await;
}

pub async fn a_log_is_followed_while_text_is_selected(page: &mut Page, server: &Machine) {
    let script = "seq 1000; number=1000; while sleep 1; do number=$((number + 1)); echo $number; done";
    shop::create(&server.client(), &PODS, pod("counter", script)).await;
    testkit::until("the container runs", async || server.containers().iter().any(|it| it.pod == "counter")).await;
    visit(page, "object?kind=Pod&namespace=shop&name=counter&tab=logs").await;
    page.wait_for(&format!("{LOG}?.includes('\\n1001\\n')")).await;
    page.evaluate("getSelection().selectAllChildren(document.querySelector('.log').lastChild)").await;
    let selection = "getSelection().toString().trim()";
    let selected = page.evaluate(selection).await;
    assert_ne!(selected, "");
    page.wait_for(&format!("!{LOG}.trim().endsWith({selected})")).await;
    assert_eq!(page.evaluate(selection).await, selected);
}
