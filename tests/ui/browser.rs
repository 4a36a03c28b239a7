//! A headless browser, controlled by the part of the WebDriver protocol that these tests need.

use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::Engine as _;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;
use test_support::{client, free_port, until};

/// Longer than a browser takes to start on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(2);
/// Debian's Chromium without its user interface. It needs much less CPU time, so it is used where it is installed.
const HEADLESS_SHELL: &str = "/usr/lib/chromium/chromium-headless-shell";
/// The Enter key.
pub(crate) const ENTER: &str = "\u{e007}";
pub(crate) const TAB: &str = "\u{e004}";

/// A browser with one tab, which is terminated on drop.
#[derive(Debug)]
pub(crate) struct Browser {
    driver: Child,
    base: String,
    session: String,
    profile: TempDir,
}

impl Browser {
    pub(crate) fn start() -> Self {
        let port = free_port();
        let program = std::env::var("CHROMEDRIVER").unwrap_or_else(|_| "chromedriver".to_owned());
        let mut command = Command::new(&program);
        command.args([format!("--port={port}"), "--silent".to_owned()]).process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let driver = command.spawn().unwrap_or_else(|error| panic!("{program}: {error} (package chromium-driver)"));
        let profile = tempfile::Builder::new().prefix("quorate-ui-").tempdir().unwrap();
        let base = format!("http://{}:{port}", Ipv4Addr::LOCALHOST);
        let mut browser = Self { driver, base, session: String::new(), profile };
        until("chromedriver is ready", || {
            browser.try_send("GET", "/status", None).is_some_and(|status| status["ready"] == true)
        });
        let mut args = vec![format!("--user-data-dir={}", browser.profile.path().display())];
        let fixed = [
            "--headless=new",
            // The sandbox does not work for root or in containers. The only page is ours.
            "--no-sandbox",
            "--disable-dev-shm-usage",
            "--disable-gpu",
            "--disable-background-networking",
            "--no-proxy-server",
            "--no-first-run",
            "--window-size=1280,900",
        ];
        args.extend(fixed.map(str::to_owned));
        let (mut name, mut options) = ("chrome", json!({"args": args}));
        if std::path::Path::new(HEADLESS_SHELL).exists() {
            name = "chrome-headless-shell";
            options["binary"] = json!(HEADLESS_SHELL);
        }
        let made = browser.send(
            "POST",
            "/session",
            Some(json!({"capabilities": {"alwaysMatch": {
                "browserName": name,
                "goog:loggingPrefs": {"browser": "ALL", "performance": "ALL"},
                "goog:chromeOptions": options,
            }}})),
        );
        let session = made["sessionId"].as_str().unwrap_or_else(|| panic!("no session: {made}"));
        session.clone_into(&mut browser.session);
        // The requests for the new tab itself do not count.
        browser.go("about:blank");
        browser.requests();
        browser
    }

    /// Sends a WebDriver request and returns its value, or `None` if there is no response.
    fn try_send(&self, method: &str, path: &str, body: Option<Value>) -> Option<Value> {
        let body = body.map(|body| body.to_string());
        let (_, _, text) = client::send(method, &format!("{}{path}", self.base), &[], body, TIMEOUT)?;
        let answer: Value = serde_json::from_str(&text).ok()?;
        Some(answer["value"].clone())
    }

    #[track_caller]
    fn send(&self, method: &str, path: &str, body: Option<Value>) -> Value {
        let value = self.try_send(method, path, body).unwrap_or_else(|| panic!("chromedriver answers {method} {path}"));
        assert!(value["error"].is_null(), "{method} {path}: {value}");
        value
    }

    #[track_caller]
    fn session_request(&self, method: &str, path: &str, body: Option<Value>) -> Value {
        self.send(method, &format!("/session/{}{path}", self.session), body)
    }

    #[track_caller]
    pub(crate) fn go(&self, url: &str) {
        self.session_request("POST", "/url", Some(json!({"url": url})));
    }

    pub(crate) fn reload(&self) {
        self.session_request("POST", "/refresh", Some(json!({})));
    }

    pub(crate) fn back(&self) {
        self.session_request("POST", "/back", Some(json!({})));
    }

    pub(crate) fn url(&self) -> String {
        self.session_request("GET", "/url", None).as_str().unwrap().to_owned()
    }

    /// Runs the body of a function and returns its result.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> Value {
        self.session_request("POST", "/execute/sync", Some(json!({"script": script, "args": []})))
    }

    /// From now on requests whose address matches one of these patterns fail, and no others.
    #[track_caller]
    pub(crate) fn block(&self, patterns: &[&str]) {
        self.session_request("POST", "/goog/cdp/execute", Some(json!({"cmd": "Network.enable", "params": {}})));
        let params = json!({"urls": patterns});
        self.session_request(
            "POST",
            "/goog/cdp/execute",
            Some(json!({"cmd": "Network.setBlockedURLs", "params": params})),
        );
    }

    /// The visible text of the page.
    pub(crate) fn text(&self) -> String {
        self.run("return document.body.innerText").as_str().unwrap_or_default().to_owned()
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, text: &str) {
        self.wait(&format!("the page says {text:?}"), |page| page.contains(text));
    }

    /// Waits until the elements that match `selector` have exactly these texts, in order.
    #[track_caller]
    pub(crate) fn wait_for_texts(&self, selector: &str, texts: &[&str]) {
        let script = format!("return [...document.querySelectorAll({selector:?})].map(it => it.textContent)");
        self.wait(&format!("{selector} shows {texts:?}"), |_| self.run(&script) == json!(texts));
    }

    /// Waits until the dialog shows this text below its content, and checks that the text is in view.
    #[track_caller]
    pub(crate) fn wait_for_dialog_status(&self, text: &str) {
        let script = format!(
            "const status = document.querySelector('dialog[open] [role=status]');
             return Boolean(status?.textContent.includes({text:?})) && status.getBoundingClientRect().bottom <= innerHeight"
        );
        self.wait(&format!("the dialog says {text:?}"), |_| self.run(&script) == true);
    }

    #[track_caller]
    pub(crate) fn wait(&self, what: &str, holds: impl Fn(&str) -> bool) {
        let seen = std::cell::RefCell::new(String::new());
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            until(what, || {
                *seen.borrow_mut() = self.text();
                holds(&seen.borrow())
            });
        }));
        if let Err(panic) = outcome {
            eprintln!("---- the page at {}\n{}\n---- {:?}", self.url(), seen.borrow(), self.errors());
            std::panic::resume_unwind(panic);
        }
    }

    /// Waits for an element that matches the selector, and returns the first match.
    #[track_caller]
    fn find(&self, selector: &str) -> String {
        let mut found = None;
        until(&format!("there is {selector}"), || {
            let body = json!({"using": "css selector", "value": selector});
            let answer = self.try_send("POST", &format!("/session/{}/element", self.session), Some(body));
            let fields = answer.and_then(|it| it.as_object().cloned()).unwrap_or_default();
            found = fields
                .iter()
                .find(|(name, _)| name.starts_with("element-"))
                .map(|(_, id)| id.as_str().unwrap().to_owned());
            found.is_some()
        });
        found.unwrap()
    }

    /// Clicks like a user: covered or invisible elements cannot be clicked. Tries again when the page is redrawn.
    #[track_caller]
    pub(crate) fn click(&self, selector: &str) {
        until(&format!("{selector} is clicked"), || {
            let path = format!("/session/{}/element/{}/click", self.session, self.find(selector));
            self.try_send("POST", &path, Some(json!({}))).is_some_and(|answer| answer.is_null())
        });
    }

    /// Waits for an enabled button with this label, and presses the last match.
    #[track_caller]
    pub(crate) fn press(&self, button: &str) {
        let script = format!(
            "const found = [...document.querySelectorAll('button')].reverse().find((it) => it.textContent === {button:?} && \
             !it.disabled); if (found) found.click(); return Boolean(found)"
        );
        until(&format!("there is a button {button}"), || self.run(&script) == true);
    }

    #[track_caller]
    pub(crate) fn fill(&self, selector: &str, text: &str) {
        let element = self.find(selector);
        self.session_request("POST", &format!("/element/{element}/value"), Some(json!({"text": text})));
    }

    /// Types into the element with the focus.
    #[track_caller]
    pub(crate) fn keys(&self, keys: &[&str]) {
        let strokes: Vec<Value> = keys
            .iter()
            .flat_map(|key| [json!({"type": "keyDown", "value": key}), json!({"type": "keyUp", "value": key})])
            .collect();
        self.session_request(
            "POST",
            "/actions",
            Some(json!({"actions": [{"type": "key", "id": "keys", "actions": strokes}]})),
        );
    }

    fn command(&self, name: &str, params: &Value) -> Value {
        self.session_request("POST", "/goog/cdp/execute", Some(json!({"cmd": name, "params": params})))
    }

    /// Sets the viewport size. Narrow viewports emulate a phone.
    pub(crate) fn resize(&self, width: u32, height: u32) {
        let is_phone = width < 700;
        let metrics = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": is_phone});
        self.command("Emulation.setDeviceMetricsOverride", &metrics);
    }

    pub(crate) fn set_dark_mode(&self, dark: bool) {
        let scheme = if dark { "dark" } else { "light" };
        let feature = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.command("Emulation.setEmulatedMedia", &feature);
    }

    /// The page as a PNG.
    pub(crate) fn screenshot(&self) -> Vec<u8> {
        let text = self.session_request("GET", "/screenshot", None);
        base64::engine::general_purpose::STANDARD.decode(text.as_str().unwrap()).unwrap()
    }

    /// Errors in the console since the last call: script errors, violations of policies, failed requests.
    pub(crate) fn errors(&self) -> Vec<String> {
        let log = self.session_request("POST", "/se/log", Some(json!({"type": "browser"})));
        let entries =
            log.as_array().unwrap().iter().filter(|entry| entry["level"] != "INFO" && entry["level"] != "DEBUG");
        entries.map(|entry| entry["message"].to_string()).collect()
    }

    /// The URLs of the page's requests since the last call.
    pub(crate) fn requests(&self) -> Vec<String> {
        let log = self.session_request("POST", "/se/log", Some(json!({"type": "performance"})));
        let of = |entry: &Value| {
            let message: Value = serde_json::from_str(entry["message"].as_str()?).ok()?;
            let sent = message["message"]["method"] == "Network.requestWillBeSent";
            let url = message["message"]["params"]["request"]["url"].as_str()?;
            sent.then(|| url.to_owned())
        };
        log.as_array().unwrap().iter().filter_map(of).collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if !self.session.is_empty() {
            self.try_send("DELETE", &format!("/session/{}", self.session), None);
        }
        // This also kills any remaining browser processes.
        if let Err(error) = kill_process_group(Pid::from_child(&self.driver), Signal::KILL) {
            eprintln!("failed to kill chromedriver: {error}");
        }
        drop(self.driver.wait());
    }
}
