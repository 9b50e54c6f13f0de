//! A real browser, controlled with its DevTools protocol.

use std::{env, process::Stdio, time::Duration};

use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::{Instant, sleep, timeout},
};

use crate::wait::TIMEOUT;

/// The names of the program. The first one is Debian's.
const PROGRAMS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// The browser reads commands from file descriptor 3, and writes answers to descriptor 4. A zero byte ends each
/// message.
const PIPES: &str = r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#;

/// A browser with one page. Dropping it kills it.
pub struct Browser {
    _child: Child,
    /// The directory with its profile.
    _profile: tempfile::TempDir,
    commands: ChildStdin,
    answers: BufReader<ChildStdout>,
    next: u64,
    /// The session with the page. Empty before it has begun.
    session: String,
    /// The errors in the console of the page.
    pub errors: Vec<String>,
}

impl Browser {
    /// Returns `None` if this machine has no browser. With `SKEP_REQUIRE_ALL=1` this panics instead.
    pub async fn find() -> Option<Self> {
        let paths = env::var_os("PATH").unwrap_or_default();
        let paths: Vec<_> = env::split_paths(&paths).collect();
        let programs = PROGRAMS
            .iter()
            .flat_map(|name| paths.iter().map(move |path| path.join(name)));
        let Some(program) = programs.into_iter().find(|program| program.exists()) else {
            skep_skip::skip("there is no chromium on this machine");
            return None;
        };
        let profile = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", PIPES]).arg(program);
        command.args([
            "--headless=new",
            // The sandbox does not work as root. The browser only loads the page that is tested.
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--no-first-run",
            "--remote-debugging-pipe",
        ]);
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().unwrap();
        let mut browser = Self {
            commands: child.stdin.take().unwrap(),
            answers: BufReader::new(child.stdout.take().unwrap()),
            _child: child,
            _profile: profile,
            next: 0,
            session: String::new(),
            errors: Vec::new(),
        };
        let target = browser
            .call("Target.createTarget", json!({ "url": "about:blank" }))
            .await;
        let target = json!({ "targetId": target["targetId"], "flatten": true });
        let session = browser.call("Target.attachToTarget", target).await;
        browser.session = session["sessionId"].as_str().unwrap().to_owned();
        for part in ["Page", "Runtime", "Log"] {
            browser.call(&format!("{part}.enable"), json!({})).await;
        }
        Some(browser)
    }

    async fn call(&mut self, method: &str, params: Value) -> Value {
        self.next += 1;
        let mut command = json!({ "id": self.next, "method": method, "params": params });
        if !self.session.is_empty() {
            command["sessionId"] = self.session.as_str().into();
        }
        let mut command = command.to_string().into_bytes();
        command.push(0);
        self.commands.write_all(&command).await.unwrap();
        let answer = timeout(TIMEOUT, self.answer(self.next)).await;
        answer.unwrap_or_else(|_| panic!("the browser does not answer to {method}"))
    }

    async fn answer(&mut self, id: u64) -> Value {
        loop {
            let mut message = Vec::new();
            self.answers.read_until(0, &mut message).await.unwrap();
            assert_eq!(message.pop(), Some(0), "the browser has ended");
            let message: Value = serde_json::from_slice(&message).unwrap();
            if message["id"] == id {
                assert!(message["error"].is_null(), "{message}");
                return message["result"].clone();
            }
            self.note(&message);
        }
    }

    /// Records the errors of the page. Ignores failed requests, which are expected while a manager is down.
    fn note(&mut self, message: &Value) {
        let params = &message["params"];
        let is_error = match message["method"].as_str().unwrap_or_default() {
            "Runtime.exceptionThrown" => true,
            "Runtime.consoleAPICalled" => params["type"] == "error",
            "Log.entryAdded" => {
                params["entry"]["level"] == "error" && params["entry"]["source"] != "network"
            }
            _ => false,
        };
        if is_error {
            self.errors.push(params.to_string());
        }
    }

    /// Opens a page.
    pub async fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url })).await;
    }

    /// Returns the value of an expression in the page.
    pub async fn evaluate(&mut self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "returnByValue": true });
        let answer = self.call("Runtime.evaluate", params).await;
        answer["result"]["value"].clone()
    }

    /// Waits until the text of the page contains `text`.
    pub async fn shows(&mut self, text: &str) {
        let contains = format!("document.body.innerText.includes({})", json!(text));
        self.has(&contains, true).await;
    }

    /// Waits until an expression in the page has this value.
    pub async fn has(&mut self, expression: &str, value: impl Into<Value>) {
        let (deadline, value) = (Instant::now() + TIMEOUT, value.into());
        loop {
            let found = self.evaluate(expression).await;
            if found == value {
                return;
            }
            if Instant::now() > deadline {
                let page = self.evaluate("document.body.innerText").await;
                panic!(
                    "{expression} is {found}, not {value}, in {page}; errors: {:?}",
                    self.errors
                );
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until the elements that a selector finds have these texts.
    pub async fn lists(&mut self, selector: &str, texts: &[&str]) {
        let all =
            format!("[...document.querySelectorAll({selector:?})].map((it) => it.textContent)");
        self.has(&all, texts).await;
    }

    /// Gives the window a size in CSS pixels.
    pub async fn resize(&mut self, width: u32, height: u32) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", size).await;
    }

    /// Presses a key, such as `/` or `Escape`.
    pub async fn press(&mut self, key: &str) {
        for kind in ["keyDown", "keyUp"] {
            let event = json!({ "type": kind, "key": key });
            self.call("Input.dispatchKeyEvent", event).await;
        }
    }

    /// Types into the field that has the focus.
    pub async fn write(&mut self, text: &str) {
        self.call("Input.insertText", json!({ "text": text })).await;
    }

    /// Clicks the button or link with this text or name. If a dialog is open, only the dialog is searched.
    pub async fn click(&mut self, text: &str) {
        let find = format!(
            "(() => {{ const place = document.querySelector('dialog[open]') ?? document;
                const text = (it) => (it.querySelector('.name') ?? it).innerText.trim();
                const found = [...place.querySelectorAll('button:enabled, a')].find((it) => text(it) === {text:?});
                found?.click(); return Boolean(found); }})()"
        );
        self.has(&find, true).await;
    }
}
