//! Who changed what, on the page and in `rudder history`.

use api_client::{Patch, resource::*};
use serde_json::json;
use testkit::{Machine, workloads::deployment};

use super::{browser::Page, command::Console, shop, visit};
use crate::backups::{compact, history::delete};

/// Creates a Deployment without pods as `creator`.
async fn create_deployment(server: &Machine, name: &str) {
    let mut object = deployment(name, name);
    object["metadata"]["labels"] = json!({"team": "shop", "tier": "web"});
    object["spec"]["replicas"] = 0.into();
    shop::create(&server.client().with_user_agent("creator"), &DEPLOYMENTS, object).await;
}

/// The line of the list that names a changed field.
async fn version_that_changed(page: &mut Page, field: &str) -> String {
    let line = format!("document.querySelector('.versions')?.innerText.match(/{field}\\n.*/)?.[0]");
    page.wait_for(&line).await;
    page.evaluate(&line).await.as_str().unwrap().to_owned()
}

/// The column BY of the row that names a changed field.
fn printed_writer(server: &Machine, name: &str, field: &str) -> String {
    let table = server.must(&format!("rudder history deploy/{name} -n shop"));
    let row = table.lines().find(|row| row.ends_with(field)).unwrap_or_else(|| panic!("{field} is not in:\n{table}"));
    row.split_whitespace().nth(3).unwrap().to_owned()
}

pub async fn a_removal_is_not_blamed_on_the_previous_writer(page: &mut Page, server: &Machine) {
    create_deployment(server, "cart").await;
    let removal = Patch::Merge(json!({"metadata": {"labels": {"tier": null}}}));
    server.client().with_user_agent("remover").patch(&DEPLOYMENTS, "shop", "cart", &removal).await.unwrap();
    visit(page, "object?kind=Deployment&namespace=shop&name=cart&tab=history").await;
    let line = version_that_changed(page, "metadata.labels.tier").await;
    assert!(line.ends_with("writer not recorded"), "{line}");
    assert_eq!(printed_writer(server, "cart", "metadata.labels.tier"), "-");
}

pub async fn a_busy_status_displaces_no_change(page: &mut Page, server: &Machine) {
    create_deployment(server, "busy").await;
    let client = server.client().with_user_agent("editor");
    client.patch(&DEPLOYMENTS, "shop", "busy", &Patch::Merge(json!({"spec": {"minReadySeconds": 7}}))).await.unwrap();
    for count in 1..=60 {
        let status = Patch::Merge(json!({"status": {"collisionCount": count}}));
        client.patch_status(&DEPLOYMENTS, "shop", "busy", &status).await.unwrap();
    }
    visit(page, "object?kind=Deployment&namespace=shop&name=busy&tab=history").await;
    let line = version_that_changed(page, "spec.minReadySeconds").await;
    assert!(line.ends_with("by editor"), "{line}");
    assert_eq!(printed_writer(server, "busy", "spec.minReadySeconds"), "editor");
    page.evaluate("document.querySelector('.filters input').click()").await;
    page.wait_for_text("status.collisionCount").await;
    page.reload().await;
    page.wait_for_text("status.collisionCount").await;
}

pub async fn an_open_history_follows_the_object(page: &mut Page, server: &Machine) {
    let client = server.client();
    shop::create(&client, &CONFIG_MAPS, json!({"metadata": {"name": "hours"}, "data": {"open": "early"}})).await;
    visit(page, "object?kind=ConfigMap&namespace=shop&name=hours&tab=history").await;
    page.wait_for_text("open: early").await;
    client.patch(&CONFIG_MAPS, "shop", "hours", &Patch::Merge(json!({"data": {"open": "late"}}))).await.unwrap();
    page.wait_for_text("-   open: early\n+   open: late").await;
    delete(&client, &CONFIG_MAPS, "shop", "hours").await;
    let changes = "[...document.querySelectorAll('.versions button')].map((it) => it.firstChild.textContent).join()";
    page.wait_for(&format!("{changes} === 'deleted,data.open,created'")).await;
}

pub async fn a_deleted_object_has_its_last_version(page: &mut Page, server: &Machine) {
    let client = server.client();
    for price in ["former", "last"] {
        shop::create(&client, &CONFIG_MAPS, json!({"metadata": {"name": "gone"}, "data": {"price": price}})).await;
        delete(&client, &CONFIG_MAPS, "shop", "gone").await;
    }
    visit(page, "object?kind=ConfigMap&namespace=shop&name=gone").await;
    page.wait_for_text("This does not exist.").await;
    page.click("History").await;
    page.wait_for_text("price: last").await;
}

/// It needs the object of [`a_deleted_object_has_its_last_version`].
pub async fn the_backups_have_a_deleted_object(page: &mut Page, server: &Machine) {
    compact(server, &server.client()).await;
    let mut command = Console::command(server, None);
    let console = Console::start(command.args(["--backups", "--data-dir"]).arg(server.path("/var/lib/rudder")));
    page.go(&console.link).await;
    page.wait_for_text("Problems").await;
    visit(page, "object?kind=ConfigMap&namespace=shop&name=gone&tab=history").await;
    page.wait_for_text("price: last").await;
}
