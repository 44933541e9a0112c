//! The history of a key.

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};

use super::{CART, assert_clean, at, console, kv, put};
use crate::{browser::Page, member::Member};

const ADDED: &str = "document.querySelector('.diff .added')?.textContent";
const VERSIONS: &str = "[...document.querySelectorAll('.versions button')].map((it) => it.firstChild.textContent)";

/// Two versions of a Deployment as kube-apiserver 1.34 stored them, one in each line. The second has another image.
const DEPLOYMENT: &str = include_str!("deployment.base64");

#[tokio::test(flavor = "multi_thread")]
async fn an_open_key_shows_each_change_even_of_white_space() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console"]);
    let mut client = kv(&member).await;
    put(&mut client, "key", "a\tb").await;
    put(&mut client, "key", "a    b").await;
    let mut page = Page::open(&console(&member)).await;
    page.evaluate(&at("key", "key")).await;
    page.wait_for(&format!("{ADDED} === '+ a    b'")).await;
    put(&mut client, "key", "[1,2]").await;
    put(&mut client, "key", "[1, 2]").await;
    page.wait_for(&format!("{ADDED}?.endsWith('[1, 2]')")).await;
    put(&mut client, "key", "[1, 2]").await;
    page.wait_for_text("The value is that of the revision before.").await;

    for line in DEPLOYMENT.lines() {
        put(&mut client, CART, BASE64.decode(line).unwrap()).await;
    }
    page.evaluate(&at("key", CART)).await;
    for text in
        ["Kubernetes (protobuf)", "apps/v1", "-         2: \"shop/cart:1.4.0\"\n+         2: \"shop/cart:1.5.1\""]
    {
        page.wait_for_text(text).await;
    }
    assert_clean(&page, &member);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_double_click_on_older_adds_each_version_once() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console"]);
    let mut client = kv(&member).await;
    for number in 0..105 {
        put(&mut client, "key", number.to_string()).await;
    }
    let mut page = Page::open(&console(&member)).await;
    page.evaluate(&at("key", "key")).await;
    page.wait_for_text("Older").await;
    page.evaluate("{ const older = document.querySelector('button.quiet'); older.click(); older.click(); }").await;
    page.wait_for(&format!("{VERSIONS}.length >= 100")).await;
    page.click("Older").await;
    page.wait_for(&format!("{VERSIONS}.at(-1) === 'Revision 2'")).await;
    assert_eq!(page.evaluate(&format!("{VERSIONS}.length")).await, 105);

    page.evaluate("document.querySelectorAll('.versions button')[99].click()").await;
    page.wait_for(&format!("{ADDED} === '+ 5'")).await;
    page.reload().await;
    page.wait_for(&format!("{ADDED} === '+ 5'")).await;
    assert_clean(&page, &member);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_are_shown() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console"]);
    let mut client = kv(&member).await;
    for letter in ["a", "b"] {
        put(&mut client, "key", format!("{}\n", letter.repeat(15)).repeat(70_000)).await;
    }
    let mut page = Page::open(&console(&member)).await;
    page.evaluate(&at("key", "key")).await;
    page.wait_for("document.querySelector('pre[aria-label=Value]')?.textContent.length === 1_120_000").await;
    assert_clean(&page, &member);
}
