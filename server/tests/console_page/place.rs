//! The page keeps the user's place through Back, a reload and its own refreshes.

use super::{assert_clean, console, kv, put, put_all};
use crate::{browser::Page, member::Member};

#[tokio::test(flavor = "multi_thread")]
async fn back_and_a_reload_return_to_the_same_keys() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console"]);
    put_all(&mut kv(&member).await, (0..250).map(|number| format!("/{number:03}"))).await;
    let mut page = Page::open(&format!("{}#/keys", console(&member))).await;
    page.click("Next page").await;
    page.wait_for_text("/100").await;
    page.evaluate("new Promise((done) => { addEventListener('scrollend', () => done()); scrollTo(0, 1500); })").await;
    page.click("/150").await;
    page.wait_for_text("History").await;
    page.back().await;
    page.wait_for_text("150 keys from here on").await;
    assert_eq!(page.evaluate("scrollY").await, 1500);
    page.reload().await;
    page.wait_for_text("150 keys from here on").await;
    assert_eq!(page.evaluate("scrollY").await, 1500);
    assert_clean(&page, &member);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refresh_keeps_selected_text() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console"]);
    let mut page = Page::open(&console(&member)).await;
    page.wait_for_text("Members").await;
    page.evaluate("getSelection().selectAllChildren(document.querySelector('td .id'))").await;
    let selected = page.evaluate("getSelection().toString()").await;
    assert_ne!(selected, "");
    put(&mut kv(&member).await, "key", "1").await;
    page.wait_for("document.querySelector('td[data-label=Revision]').textContent === '2'").await;
    assert_eq!(page.evaluate("getSelection().toString()").await, selected);
    assert_clean(&page, &member);
}
