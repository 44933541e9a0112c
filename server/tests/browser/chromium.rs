//! Chromium, driven by its DevTools protocol.
//! Source: chromedevtools.github.io/devtools-protocol (domains Target, Page, Runtime, Network, Log, Input, Emulation).

use std::{env, path::Path, process::Command};

use serde_json::{Value, json};

use super::{Key, Page, Scheme};

/// What precedes the protocol's URL in the browser's output.
pub const ANNOUNCEMENT: &str = "DevTools listening on ";

pub fn command(profile: &Path) -> Command {
    let mut command = Command::new(env::var_os("PINTLE_TEST_CHROMIUM").unwrap_or_else(|| "chromium".into()));
    // The tests may run as root, for whom Chromium has no sandbox; the page is Pintle's own.
    command
        .args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run"])
        .args(["--disable-background-networking", "--disable-component-update", "--force-color-profile=srgb"])
        .args(["--hide-scrollbars", "--remote-debugging-port=0", "--lang=en", "about:blank"])
        .arg(format!("--user-data-dir={}", profile.display()));
    command
}

pub async fn open_tab(page: &mut Page, scheme: Scheme) {
    let target = page.command("Target.createTarget", json!({ "url": "about:blank" })).await;
    let attach = json!({ "targetId": target["targetId"], "flatten": true });
    page.tab = page.command("Target.attachToTarget", attach).await["sessionId"].take();
    for domain in ["Page", "Runtime", "Network", "Log"] {
        page.command(&format!("{domain}.enable"), json!({})).await;
    }
    let feature =
        json!({ "name": "prefers-color-scheme", "value": if scheme == Scheme::Dark { "dark" } else { "light" } });
    page.command("Emulation.setEmulatedMedia", json!({ "features": [feature] })).await;
}

/// Without a URL, it reloads.
pub async fn load(page: &mut Page, url: Option<&str>) {
    page.is_loaded = false;
    match url {
        Some(url) => page.command("Page.navigate", json!({ "url": url })).await,
        None => page.command("Page.reload", json!({})).await,
    };
    while !page.is_loaded {
        page.hear().await;
    }
}

pub async fn size(page: &mut Page, width: u32, height: u32) {
    let metrics = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 700 });
    page.command("Emulation.setDeviceMetricsOverride", metrics).await;
}

/// The error describes an exception.
pub async fn evaluate(page: &mut Page, expression: &str) -> Result<Value, Value> {
    let parameters = json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
    let mut answer = page.command("Runtime.evaluate", parameters).await;
    match answer.get("exceptionDetails") {
        Some(exception) => Err(exception["exception"]["description"].clone()),
        None => Ok(answer["result"]["value"].take()),
    }
}

pub async fn press(page: &mut Page, key: Key) {
    let (key, code, number, text) = match key {
        Key::Tab => ("Tab", "Tab", 9, ""),
        Key::Enter => ("Enter", "Enter", 13, "\r"),
        Key::Space => (" ", "Space", 32, " "),
    };
    for kind in ["keyDown", "keyUp"] {
        let mut event = json!({ "type": kind, "key": key, "code": code, "windowsVirtualKeyCode": number });
        if kind == "keyDown" {
            event["text"] = text.into();
        }
        page.command("Input.dispatchKeyEvent", event).await;
    }
}

pub async fn write(page: &mut Page, text: &str) {
    page.command("Input.insertText", json!({ "text": text })).await;
}

/// A PNG in base64.
pub async fn screenshot(page: &mut Page) -> Value {
    page.command("Page.captureScreenshot", json!({ "format": "png" })).await["data"].take()
}

/// Keeps what an event says of the page.
pub fn record(page: &mut Page, event: &str, parameters: &Value) {
    match event {
        "Page.loadEventFired" => page.is_loaded = true,
        "Network.requestWillBeSent" => page.asked.push(parameters["request"]["url"].as_str().unwrap().into()),
        "Runtime.exceptionThrown" => page.complaints.push(parameters["exceptionDetails"].to_string()),
        "Runtime.consoleAPICalled"
            if ["error", "warning", "assert"].contains(&parameters["type"].as_str().unwrap()) =>
        {
            page.complaints.push(parameters["args"].to_string());
        }
        "Log.entryAdded" if parameters["entry"]["level"] != "verbose" => {
            page.complaints.push(parameters["entry"].to_string());
        }
        "Page.javascriptDialogOpening" => page.complaints.push(format!("a dialog: {}", parameters["message"])),
        _ => {}
    }
}
