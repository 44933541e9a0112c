//! The figures of Sizes.

use std::time::Duration;

use proto::etcdserverpb::DeleteRangeRequest;
use serde_json::json;

use super::{console, kv, put, put_all};
use crate::{
    browser::Page,
    member::{Member, Places},
};

/// The texts of the table's cells, row by row.
const ROWS: &str =
    "[...document.querySelectorAll('tbody tr')].map((row) => [...row.cells].map((it) => it.textContent))";
const CAPTION: &str = "document.querySelector('caption')?.textContent";

#[tokio::test(flavor = "multi_thread")]
async fn the_busiest_prefix_comes_first_even_if_it_is_empty() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console"]);
    let mut client = kv(&member).await;
    let writer = tokio::spawn(async move {
        // The pace only keeps the load low.
        let mut ticks = tokio::time::interval(Duration::from_millis(200));
        loop {
            ticks.tick().await;
            let keys = ["/queue/a", "/queue/b", "/queue/c", "/hot/a", "/hot/b", "counter"];
            put_all(&mut client, keys.map(str::to_owned)).await;
            let queue = DeleteRangeRequest { key: "/queue/".into(), range_end: "/queue0".into(), ..Default::default() };
            client.delete_range(queue).await.unwrap();
        }
    });
    let mut page = Page::open(&format!("{}#/sizes", console(&member))).await;
    let written = format!("{ROWS}.filter((row) => row[4] > 0)");
    page.wait_for(&format!("{written}.map((row) => row[0]).join() === '/queue/,/hot/,counter'")).await;
    let sum = format!("{written}.reduce((sum, row) => sum + Number(row[4]), 0)");
    let total = format!("{CAPTION}.match(/([\\d.]+) writes/)?.[1]");
    page.wait_for(&format!("Math.abs({sum} - {total}) < 0.21")).await;
    writer.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_counted_after_thousands_of_other_prefixes() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console"]);
    let mut client = kv(&member).await;
    put_all(&mut client, (0..5000).map(|number| format!("/folders/{number}/key"))).await;
    let writer = tokio::spawn(async move {
        // The pace only keeps the load low.
        let mut ticks = tokio::time::interval(Duration::from_millis(200));
        loop {
            ticks.tick().await;
            put(&mut client, "/orders/last", "1").await;
        }
    });
    let mut page = Page::open(&format!("{}#/sizes", console(&member))).await;
    page.wait_for(&format!("{ROWS}.find((row) => row[0] === '/orders/')?.[4] > 0")).await;
    writer.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_of_many_prefixes_comes_first_and_the_rows_add_up() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console"]);
    let mut client = kv(&member).await;
    put_all(&mut client, (0..599).map(|number| format!("/{number:03}/key"))).await;
    put(&mut client, "/599/key", "v".repeat(70_000)).await;
    let mut page = Page::open(&format!("{}#/sizes/?order=bytes", console(&member))).await;
    page.wait_for(&format!("{ROWS}[0]?.[0] === '/599/'")).await;
    page.wait_for(&format!("{ROWS}.reduce((keys, row) => keys + (Number(row[1]) || 0), 0) === 600")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_versions_are_accounted_for() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console"]);
    let mut client = kv(&member).await;
    for _ in 0..30 {
        // The store compresses values, and these it cannot.
        put(&mut client, "rewritten", (0..100_000).map(|_| rand::random()).collect::<Vec<u8>>()).await;
    }
    let mut page = Page::open(&format!("{}#/sizes", console(&member))).await;
    page.wait_for(&format!("{ROWS}.find((row) => row[0].startsWith('Old versions'))?.[2].endsWith('MiB')")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_catches_up_counts_no_writes() {
    let places = Places::with_stable_leader();
    let mut members = places.start_all(&["--console"]);
    let mut page = Page::open("about:blank").await;
    assert_eq!(members.pop().unwrap().stop(), Some(0));
    put_all(&mut kv(&members[0]).await, (0..3000).map(|number| format!("/missed/{number}"))).await;
    let returned = places.start(2, &["--console"]);
    // A rate is of seconds that are over.
    launch::wait::until("the member has run for two seconds", async || {
        returned.get("/console/api/series").1.matches("\"at\"").count() >= 2
    })
    .await;
    page.go(&format!("{}#/sizes", console(&returned))).await;
    page.wait_for(&format!("{CAPTION}?.endsWith('per second')")).await;
    assert_eq!(page.evaluate(&format!("{CAPTION}.split(', ').at(-1)")).await, json!("0.0 writes per second"));
}
