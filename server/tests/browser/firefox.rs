//! Firefox, driven by WebDriver BiDi, which it speaks without a driver. Source: w3.org/TR/webdriver-bidi.

use std::{ffi::OsStr, fs, path::Path, process::Command};

use serde_json::{Value, json};

use super::{Key, Page, Scheme};

/// What precedes the protocol's URL in the browser's output.
pub const ANNOUNCEMENT: &str = "WebDriver BiDi listening on ";

pub fn command(program: &OsStr, profile: &Path, scheme: Scheme) -> Command {
    let scheme = u8::from(scheme == Scheme::Light);
    let preference = format!(r#"user_pref("layout.css.prefers-color-scheme.content-override", {scheme});"#);
    fs::write(profile.join("user.js"), preference).unwrap();
    let mut command = Command::new(program);
    command.args(["--headless", "--no-remote", "--remote-debugging-port=0", "--profile"]).arg(profile);
    command.env("HOME", profile);
    command
}

pub async fn open_tab(page: &mut Page) {
    page.command("session.new", json!({ "capabilities": {} })).await;
    page.tab = page.command("browsingContext.create", json!({ "type": "tab" })).await["context"].take();
    let events = ["log.entryAdded", "network.beforeRequestSent", "browsingContext.userPromptOpened"];
    page.command("session.subscribe", json!({ "events": events, "contexts": [page.tab] })).await;
}

/// Without a URL, it reloads.
pub async fn load(page: &mut Page, url: Option<&str>) {
    let method = if url.is_some() { "browsingContext.navigate" } else { "browsingContext.reload" };
    page.command(method, json!({ "context": page.tab, "url": url, "wait": "complete" })).await;
}

pub async fn size(page: &mut Page, width: u32, height: u32) {
    let parameters = json!({ "context": page.tab, "viewport": { "width": width, "height": height } });
    page.command("browsingContext.setViewport", parameters).await;
}

/// The error describes an exception.
pub async fn evaluate(page: &mut Page, expression: &str) -> Result<Value, Value> {
    let parameters = json!({ "expression": expression, "awaitPromise": true, "target": { "context": page.tab } });
    let answer = page.command("script.evaluate", parameters).await;
    match answer.get("exceptionDetails") {
        Some(exception) => Err(exception["text"].clone()),
        None => Ok(plain(&answer["result"])),
    }
}

/// The protocol gives each value with its type. The tests read only scalars and arrays.
fn plain(remote: &Value) -> Value {
    match remote["value"].as_array() {
        Some(items) => items.iter().map(plain).collect(),
        None => remote["value"].clone(),
    }
}

pub async fn press(page: &mut Page, key: Key) {
    let code = match key {
        Key::Tab => "\u{e004}",
        Key::Enter => "\u{e006}",
        Key::Space => " ",
    };
    write(page, code).await;
}

pub async fn write(page: &mut Page, text: &str) {
    let strokes = text.chars().flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key })));
    let keyboard = json!({ "type": "key", "id": "keyboard", "actions": strokes.collect::<Value>() });
    page.command("input.performActions", json!({ "context": page.tab, "actions": [keyboard] })).await;
}

/// A PNG in base64.
pub async fn screenshot(page: &mut Page) -> Value {
    page.command("browsingContext.captureScreenshot", json!({ "context": page.tab })).await["data"].take()
}

/// Keeps what an event says of the page.
pub fn record(page: &mut Page, event: &str, parameters: &Value) {
    match event {
        "network.beforeRequestSent" => page.asked.push(parameters["request"]["url"].as_str().unwrap().into()),
        "log.entryAdded" if ["error", "warn"].contains(&parameters["level"].as_str().unwrap()) => {
            page.complaints.push(parameters["text"].to_string());
        }
        "browsingContext.userPromptOpened" => page.complaints.push(format!("a dialog: {}", parameters["message"])),
        _ => {}
    }
}
