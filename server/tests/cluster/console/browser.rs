//! Headless Chromium, driven through ChromeDriver's WebDriver protocol.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use godwit_localcluster::{Signal, need, signal_group};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{eventually, free_address};
use crate::http::fetch;

const FLAGS: [&str; 10] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--window-size=1360,1700",
];

pub(super) struct Browser {
    driver: Child,
    address: String,
    session: String,
    profile: TempDir,
}

impl Browser {
    /// `None` if the test is skipped.
    pub(super) async fn start() -> Option<Self> {
        if need::lacks(&[need::BROWSER]) {
            return None;
        }
        let (address, profile) = (free_address(), tempfile::tempdir().unwrap());
        let mut command = Command::new("chromedriver");
        command
            .arg(format!("--port={}", address.rsplit_once(':').unwrap().1))
            .env("TMPDIR", profile.path());
        let driver = command
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();
        let mut browser = Self {
            driver,
            address,
            session: "/session".into(),
            profile,
        };
        eventually("ChromeDriver listens", || async {
            tokio::net::TcpStream::connect(&browser.address)
                .await
                .map_err(|e| e.to_string())
        })
        .await;
        let mut flags = FLAGS.to_vec();
        // Chromium's sandbox does not start as root.
        if browser.profile.path().metadata().unwrap().uid() == 0 {
            flags.push("--no-sandbox");
        }
        let options = json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": {"args": flags}}}});
        let session = browser.post("", options).await;
        browser.session = format!("/session/{}", session["sessionId"].as_str().unwrap());
        Some(browser)
    }

    pub(super) async fn post(&self, path: &str, body: Value) -> Value {
        let (status, reply) = fetch(
            &self.address,
            &format!("POST {}{path}", self.session),
            &[],
            &body.to_string(),
        )
        .await;
        assert_eq!(status, 200, "{path}: {reply}");
        serde_json::from_str::<Value>(&reply).unwrap()["value"].take()
    }

    pub(super) async fn evaluate(&self, expression: &str) -> Value {
        self.post(
            "/execute/sync",
            json!({"script": format!("return {expression}"), "args": []}),
        )
        .await
    }

    /// Sends a WebDriver command to the first element that matches.
    pub(super) async fn act(&self, selector: &str, command: &str, body: Value) {
        let found = self
            .post("/element", json!({"using": "css selector", "value": selector}))
            .await;
        let id = found
            .as_object()
            .unwrap()
            .values()
            .next()
            .unwrap()
            .as_str()
            .unwrap();
        self.post(&format!("/element/{id}/{command}"), body).await;
    }

    /// Waits until a visible element that matches contains all of `texts`.
    pub(super) async fn expect(&self, selector: &str, texts: &[&str]) {
        let all = format!("[...document.querySelectorAll({selector:?})]");
        let visible = format!("{all}.filter(e => e.checkVisibility()).map(e => e.innerText)");
        eventually(&format!("{selector} shows {texts:?}"), || async {
            let shown: Vec<String> = serde_json::from_value(self.evaluate(&visible).await).unwrap();
            let matches = |shown: &String| texts.iter().all(|text| shown.contains(text));
            shown
                .iter()
                .any(matches)
                .then_some(())
                .ok_or(format!("{shown:?}"))
        })
        .await;
    }

    /// Saves a screenshot if `CONSOLE_SCREENSHOTS` names a directory.
    pub(super) async fn screenshot(&self, name: &str) {
        use base64::prelude::*;
        let Ok(directory) = std::env::var("CONSOLE_SCREENSHOTS") else {
            return;
        };
        let image = self
            .post(
                "/goog/cdp/execute",
                json!({"cmd": "Page.captureScreenshot", "params": {}}),
            )
            .await;
        let png = BASE64_STANDARD.decode(image["data"].as_str().unwrap()).unwrap();
        std::fs::write(format!("{directory}/{name}.png"), png).unwrap();
    }
}

impl Drop for Browser {
    /// Ends the driver's process group, which includes the browser.
    fn drop(&mut self) {
        drop(signal_group(self.driver.id(), Signal::KILL));
        drop(self.driver.wait());
    }
}
