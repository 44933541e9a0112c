//! The page shows the present, or says that it cannot.

use api_client::{Patch, resource::*};
use schema::ObjectExt as _;
use serde_json::json;
use testkit::Machine;

use super::{ROWS, browser::Page, command::Console, shop, visit};
use crate::backups::history::delete;

pub async fn label_selectors_are_understood(page: &mut Page) {
    let names = "[...document.querySelectorAll('td a:not(.sub)')].map((it) => it.text).join()";
    let selector = "app%20in%20(waiting-00001,%20waiting-00002,waiting-00003),app!%3Dwaiting-00002";
    for view in ["search?text", "pods?search"] {
        visit(page, &format!("{view}={selector}")).await;
        page.wait_for(&format!("{names} === 'waiting-00001,waiting-00003'")).await;
    }
}

pub async fn search_results_follow_the_status(page: &mut Page, server: &Machine) {
    let status = "document.querySelector('.results .pill')?.textContent";
    visit(page, "search?text=waiting-00007").await;
    page.wait_for(&format!("{status} === 'Pending'")).await;
    let failed = Patch::Merge(json!({"status": {"phase": "Failed"}}));
    server.client().patch_status(&PODS, "shop", "waiting-00007", &failed).await.unwrap();
    page.wait_for(&format!("{status} === 'Failed'")).await;
}

pub async fn events_are_those_of_the_present_object(page: &mut Page, server: &Machine) {
    let client = server.client();
    let create_with_event = async |reason: &str| {
        let object = shop::create(&client, &CONFIG_MAPS, json!({"metadata": {"name": "twice"}})).await;
        let about = json!({"kind": "ConfigMap", "namespace": "shop", "name": "twice", "uid": object.uid()});
        let metadata = json!({"generateName": "twice-"});
        shop::create(&client, &EVENTS, json!({"metadata": metadata, "involvedObject": about, "reason": reason})).await;
    };
    let reasons = "[...document.querySelectorAll('td .pill')].map((it) => it.textContent).join()";
    create_with_event("Former").await;
    visit(page, "object?kind=ConfigMap&namespace=shop&name=twice").await;
    page.wait_for(&format!("{reasons} === 'Former'")).await;
    delete(&client, &CONFIG_MAPS, "shop", "twice").await;
    create_with_event("Present").await;
    page.wait_for(&format!("{reasons} === 'Present'")).await;
}

pub async fn nothing_stays_below_an_error(page: &mut Page, server: &Machine) {
    let client = server.client();
    shop::create(&client, &CONFIG_MAPS, json!({"metadata": {"name": "brief"}})).await;
    visit(page, "object?kind=ConfigMap&namespace=shop&name=brief&tab=yaml").await;
    page.wait_for_text("kind: ConfigMap").await;
    delete(&client, &CONFIG_MAPS, "shop", "brief").await;
    page.wait_for_text("not found").await;
    let text = page.text().await;
    assert!(!text.contains("kind: ConfigMap"), "{text}");
}

pub async fn a_hung_api_server_is_reported_until_it_returns(page: &mut Page, server: &Machine) {
    visit(page, "pods").await;
    page.wait_for(&format!("{ROWS} === 50")).await;
    server.freeze();
    page.wait_for_text("The API server does not answer.").await;
    let text = page.text().await;
    server.thaw();
    // Without the heartbeat's timeout, the connection would fail first, after 25 seconds.
    assert!(text.contains("longer than 4 seconds"), "{text}");
    assert!(!text.contains("waiting-"), "{text}");
    page.wait_for_text("waiting-").await;
    visit(page, "cluster").await;
    page.wait_for("document.body.innerText.includes('Checked at') && !document.querySelector('.notice')").await;
}

pub async fn no_check_is_not_no_problem(page: &mut Page, server: &Machine) {
    let token = shop::token(&server.client(), "without-rights").await;
    let console = Console::start(&mut Console::command(server, Some(&token)));
    page.go(&console.link).await;
    page.wait_for_text("Checked at").await;
    let text = page.text().await;
    assert!(!text.contains("None found."), "{text}");
    visit(page, "pods").await;
    page.wait_for_text("You may not read this.").await;
}
