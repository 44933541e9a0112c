//! A browser with one page: what the page shows, what it asks for, and what it complains of.
//!
//! The browser is Chromium, unless `PINTLE_TEST_FIREFOX` names Firefox's program.

mod chromium;
mod firefox;

use std::{
    env,
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use futures::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio_tungstenite::{
    WebSocketStream, client_async_with_config,
    tungstenite::{Message, protocol::WebSocketConfig},
};

const PATIENCE: Duration = Duration::from_secs(60);
/// What a page gets to show something.
const SHOWN_WITHIN_MS: u64 = 30_000;
/// Screenshots are long messages.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Browser {
    Chromium,
    Firefox,
}

/// The colors that the user prefers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    Light,
    Dark,
}

#[derive(Clone, Copy)]
pub enum Key {
    Tab,
    Enter,
    Space,
}

/// A browser with one page. It ends with this.
pub struct Page {
    browser: Browser,
    socket: WebSocketStream<TcpStream>,
    /// Chromium's session, or Firefox's browsing context.
    tab: Value,
    last_id: u64,
    /// URLs that the page asked for.
    pub asked: Vec<String>,
    /// Errors in its console, exceptions, dialogs, refused content.
    pub complaints: Vec<String>,
    is_loaded: bool,
    process: Child,
    _profile: TempDir,
}

impl Drop for Page {
    fn drop(&mut self) {
        // It has ended already when it crashed.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the process and the URL of its protocol.
fn start(mut command: Command, announcement: &str) -> (Child, String) {
    let spawned = command.stderr(Stdio::piped()).spawn();
    let mut process =
        spawned.unwrap_or_else(|error| panic!("{command:?}: {error}: script/setup --test installs Chromium"));
    let stderr = process.stderr.take().expect("it is piped");
    let mut lines = BufReader::new(stderr).lines().map_while(Result::ok);
    let url = lines.find_map(|line| line.strip_prefix(announcement).map(str::to_string));
    let url = url.expect("the browser says where it listens");
    // It goes on to complain of what a headless machine lacks; somebody has to take that.
    std::thread::spawn(move || lines.for_each(drop));
    (process, url)
}

impl Page {
    pub async fn open(url: &str) -> Page {
        Page::open_with(url, Scheme::Light).await
    }

    pub async fn open_with(url: &str, scheme: Scheme) -> Page {
        let profile = TempDir::new().unwrap();
        let (browser, process, endpoint) = if let Some(program) = env::var_os("PINTLE_TEST_FIREFOX") {
            let (process, server) = start(firefox::command(&program, profile.path(), scheme), firefox::ANNOUNCEMENT);
            (Browser::Firefox, process, format!("{server}/session"))
        } else {
            let (process, endpoint) = start(chromium::command(profile.path()), chromium::ANNOUNCEMENT);
            (Browser::Chromium, process, endpoint)
        };
        let address = endpoint.strip_prefix("ws://").unwrap().split('/').next().unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        let config = WebSocketConfig::default()
            .max_message_size(Some(MESSAGE_BYTES_MAX))
            .max_frame_size(Some(MESSAGE_BYTES_MAX));
        let (socket, _) = client_async_with_config(endpoint.as_str(), stream, Some(config)).await.unwrap();
        let mut page = Page {
            browser,
            socket,
            tab: Value::Null,
            last_id: 0,
            asked: Vec::new(),
            complaints: Vec::new(),
            is_loaded: false,
            process,
            _profile: profile,
        };
        match browser {
            Browser::Chromium => chromium::open_tab(&mut page, scheme).await,
            Browser::Firefox => firefox::open_tab(&mut page).await,
        }
        page.size(1240, 900).await;
        page.go(url).await;
        page
    }

    /// Loads a URL, whole.
    pub async fn go(&mut self, url: &str) {
        self.load(Some(url)).await;
    }

    pub async fn reload(&mut self) {
        self.load(None).await;
    }

    async fn load(&mut self, url: Option<&str>) {
        match self.browser {
            Browser::Chromium => chromium::load(self, url).await,
            Browser::Firefox => firefox::load(self, url).await,
        }
    }

    /// Goes back within the page, and returns when the page has been told.
    pub async fn back(&mut self) {
        self.evaluate("new Promise((done) => { addEventListener('hashchange', () => done()); history.back(); })").await;
    }

    pub async fn size(&mut self, width: u32, height: u32) {
        match self.browser {
            Browser::Chromium => chromium::size(self, width, height).await,
            Browser::Firefox => firefox::size(self, width, height).await,
        }
    }

    /// What an expression is, or a promise becomes.
    pub async fn evaluate(&mut self, expression: &str) -> Value {
        let result = match self.browser {
            Browser::Chromium => chromium::evaluate(self, expression).await,
            Browser::Firefox => firefox::evaluate(self, expression).await,
        };
        result.unwrap_or_else(|exception| panic!("{expression}: {exception}"))
    }

    /// Returns when the expression is true; it is looked at whenever the page changes.
    pub async fn wait_for(&mut self, expression: &str) {
        let promise = format!(
            "new Promise((done, fail) => {{
               const changes = new MutationObserver(look);
               const late = () => fail(new Error('not within {SHOWN_WITHIN_MS} ms, but: ' + document.body.innerText));
               const timer = setTimeout(late, {SHOWN_WITHIN_MS});
               function look() {{
                 if (!({expression})) return;
                 changes.disconnect();
                 clearTimeout(timer);
                 done();
               }}
               changes.observe(document, {{ subtree: true, childList: true, attributes: true, characterData: true }});
               look();
             }})"
        );
        self.evaluate(&promise).await;
    }

    /// Waits for a text to be seen.
    pub async fn wait_for_text(&mut self, text: &str) {
        self.wait_for(&format!("document.body.innerText.includes({})", json!(text))).await;
    }

    /// The text that is seen.
    pub async fn text(&mut self) -> String {
        self.evaluate("document.body.innerText").await.as_str().unwrap().to_owned()
    }

    /// Waits for a link or a button with this text, and clicks it.
    pub async fn click(&mut self, text: &str) {
        let all = "[...document.querySelectorAll('a, button')]";
        let target = format!("{all}.find((it) => it.innerText === {})", json!(text));
        // The page could change between a wait and a click.
        self.wait_for(&format!("{target} && ({target}.click(), true)")).await;
    }

    pub async fn press(&mut self, key: Key) {
        match self.browser {
            Browser::Chromium => chromium::press(self, key).await,
            Browser::Firefox => firefox::press(self, key).await,
        }
    }

    /// Types into what has the focus.
    pub async fn write(&mut self, text: &str) {
        match self.browser {
            Browser::Chromium => chromium::write(self, text).await,
            Browser::Firefox => firefox::write(self, text).await,
        }
    }

    /// The page as a PNG, of the window's width and so high.
    pub async fn screenshot(&mut self, file: &Path) {
        let image = match self.browser {
            Browser::Chromium => chromium::screenshot(self).await,
            Browser::Firefox => firefox::screenshot(self).await,
        };
        std::fs::write(file, BASE64.decode(image.as_str().unwrap()).unwrap()).unwrap();
    }

    async fn command(&mut self, method: &str, parameters: Value) -> Value {
        self.last_id += 1;
        let id = self.last_id;
        let mut message = json!({ "id": id, "method": method, "params": parameters });
        if self.browser == Browser::Chromium && !self.tab.is_null() {
            message["sessionId"] = self.tab.clone();
        }
        self.socket.send(Message::text(message.to_string())).await.unwrap();
        loop {
            let heard = self.hear().await;
            if heard["id"] == id {
                assert!(heard.get("error").is_none(), "{method}: {heard}");
                return heard["result"].clone();
            }
        }
    }

    /// The next message; what it says of the page is kept.
    async fn hear(&mut self) -> Value {
        let heard = tokio::time::timeout(PATIENCE, self.socket.next()).await.expect("the browser has something to say");
        let message = heard.expect("the browser runs").unwrap();
        let message: Value = serde_json::from_str(message.to_text().unwrap()).unwrap();
        let record = match self.browser {
            Browser::Chromium => chromium::record,
            Browser::Firefox => firefox::record,
        };
        record(self, message["method"].as_str().unwrap_or_default(), &message["params"]);
        message
    }
}
