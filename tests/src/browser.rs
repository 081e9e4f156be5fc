//! A headless Chromium, for tests of the web pages.
//!
//! It is told what to do by its DevTools protocol over two pipes: JSON with a zero byte behind each message. So it listens nowhere,
//! and no library is needed. Law: it speaks to 127.0.0.1 alone.

use crate::debian::{self, Program};
use anyhow::{Context, Result, bail, ensure};
use data_encoding::BASE64;
use sealane_demo::harness::Lab;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{sleep, timeout};

/// How long it may say nothing while something is waited for.
const PATIENCE: Duration = Duration::from_secs(20);
/// How often a condition is looked at.
const INTERVAL: Duration = Duration::from_millis(100);

/// What keeps it from speaking to anybody by itself, and from asking for things that only people have.
const OPTIONS: [&str; 16] = [
    "--headless",
    "--remote-debugging-pipe",
    "--no-first-run",
    "--no-default-browser-check",
    "--disable-background-networking",
    "--disable-breakpad",
    "--disable-component-update",
    "--disable-dev-shm-usage",
    "--disable-extensions",
    "--disable-gpu",
    "--disable-quic",
    "--disable-sync",
    "--hide-scrollbars",
    "--no-proxy-server",
    "--password-store=basic",
    "--host-resolver-rules=MAP * ~NOTFOUND , EXCLUDE 127.0.0.1",
];

/// Where Chromium is.
///
/// # Errors
/// When it is neither installed nor to be had.
pub fn chromium() -> Result<Program> {
    debian::with_libraries("chromium", "chromium", "usr/lib/chromium/chromium")
}

/// A running browser with one page. Dropping it ends it.
#[derive(Debug)]
pub struct Browser {
    process: Child,
    to: ChildStdin,
    from: BufReader<ChildStdout>,
    log: PathBuf,
    /// The last command's number.
    last: u64,
    /// The session of the page; none before there is one.
    page: Option<String>,
    /// The documents that were loaded to their end, with their scripts.
    loaded: BTreeSet<String>,
    complaints: Vec<String>,
}

impl Browser {
    /// Starts it, with an empty profile.
    ///
    /// # Errors
    /// When it does not start: its log says why.
    pub async fn start(program: &Program, lab: &Lab) -> Result<Self> {
        let (profile, log) = (lab.directory("chromium")?, lab.launcher().logs().join("chromium.log"));
        // The shell puts the pipes where the protocol wants them; setpriv (of util-linux) binds all to this process.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--", "sh", "-c"]);
        command
            .args([r#"exec "$@" 3<&0 4>&1 </dev/null >/dev/null"#, "sh"])
            .arg(&program.binary)
            .args(OPTIONS);
        if rustix::process::geteuid().is_root() {
            // Else it refuses to run as root.
            command.arg("--no-sandbox");
        }
        command.arg(format!("--user-data-dir={}", profile.display())).arg("about:blank");
        command.envs(program.environment.iter().cloned()).env("HOME", &profile);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        command.stderr(File::create(&log).with_context(|| format!("cannot create {}", log.display()))?);
        let mut process = command.spawn().context("cannot start Chromium")?;
        let to = process.stdin.take().context("Chromium has no input")?;
        let from = BufReader::new(process.stdout.take().context("Chromium has no output")?);
        let (loaded, complaints) = (BTreeSet::new(), Vec::new());
        let mut browser = Browser { process, to, from, log, last: 0, page: None, loaded, complaints };
        let target = browser.tell("Target.createTarget", json!({"url": "about:blank"})).await?;
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        let attached = browser.tell("Target.attachToTarget", attach).await?;
        browser.page = Some(attached["sessionId"].as_str().context("Chromium gives no session")?.to_owned());
        for part in ["Page", "Runtime", "Log", "Network"] {
            browser.tell(&format!("{part}.enable"), json!({})).await?;
        }
        browser.tell("Page.setLifecycleEventsEnabled", json!({"enabled": true})).await?;
        browser.tell("Page.bringToFront", json!({})).await?;
        Ok(browser)
    }

    /// Goes to a URL, and waits until the page and its scripts are loaded.
    ///
    /// # Errors
    /// When nobody answers there.
    pub async fn open(&mut self, url: &str) -> Result<()> {
        let answer = self.tell("Page.navigate", json!({"url": url})).await?;
        ensure!(answer["errorText"].is_null(), "{url}: {}", answer["errorText"]);
        let document = answer["loaderId"].as_str().with_context(|| format!("{url} is no new page"))?;
        while !self.loaded.contains(document) {
            self.hear().await.with_context(|| format!("{url} is not loaded"))?;
        }
        Ok(())
    }

    /// What a JavaScript expression gives on the page.
    ///
    /// # Errors
    /// When it fails there.
    pub async fn evaluate(&mut self, expression: &str) -> Result<Value> {
        let asked = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let mut answer = self.tell("Runtime.evaluate", asked).await?;
        ensure!(answer["exceptionDetails"].is_null(), "{expression}: {}", answer["exceptionDetails"]);
        Ok(answer["result"]["value"].take())
    }

    /// Waits until an expression is true on the page, whichever page that is by then.
    ///
    /// # Errors
    /// When it does not become true in time, with what the page says then.
    pub async fn until(&mut self, expression: &str, limit: Duration) -> Result<()> {
        let start = Instant::now();
        // While a page gives way to another one, there is nobody to ask.
        while !self.evaluate(expression).await.is_ok_and(|value| value == true) {
            if start.elapsed() > limit {
                let text = self.evaluate("document.body.innerText").await?;
                bail!("waited {limit:?} in vain until {expression} on this page:\n{text}");
            }
            sleep(INTERVAL).await;
        }
        Ok(())
    }

    /// Shows the page in a window of this size, in the dark or in the light.
    ///
    /// # Errors
    /// When Chromium refuses.
    pub async fn look(&mut self, (width, height): (u32, u32), scheme: &str) -> Result<()> {
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.tell("Emulation.setDeviceMetricsOverride", size).await?;
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.tell("Emulation.setEmulatedMedia", features).await.map(drop)
    }

    /// Writes a picture of what the window shows, as PNG.
    ///
    /// # Errors
    /// When the file can not be written.
    pub async fn picture(&mut self, file: &Path) -> Result<()> {
        let taken = self.tell("Page.captureScreenshot", json!({"format": "png"})).await?;
        let picture = BASE64.decode(taken["data"].as_str().context("there is no picture")?.as_bytes())?;
        std::fs::write(file, picture).with_context(|| format!("cannot write {}", file.display()))
    }

    /// What the browser has complained about since this was asked last: errors of scripts, and what was blocked or not found.
    pub fn complaints(&mut self) -> Vec<String> {
        std::mem::take(&mut self.complaints)
    }

    /// Ends it in an orderly way.
    ///
    /// # Errors
    /// When it does not end.
    pub async fn close(mut self) -> Result<()> {
        self.page = None;
        // It may end before it has answered.
        let _ = self.tell("Browser.close", json!({})).await;
        timeout(PATIENCE, self.process.wait()).await.context("Chromium does not end")??;
        Ok(())
    }

    /// Gives a command, to the page if there is one, and waits for the answer.
    async fn tell(&mut self, method: &str, parameters: Value) -> Result<Value> {
        self.last += 1;
        let number = self.last;
        let mut command = json!({"id": number, "method": method, "params": parameters});
        if let Some(page) = &self.page {
            command["sessionId"] = json!(page);
        }
        let mut bytes = serde_json::to_vec(&command)?;
        bytes.push(0);
        let written = self.to.write_all(&bytes).await;
        written.with_context(|| self.ended())?;
        loop {
            let mut said = self.hear().await.with_context(|| format!("{method} is not answered"))?;
            if said["id"] == number {
                ensure!(said["error"].is_null(), "{method}: {}", said["error"]["message"]);
                return Ok(said["result"].take());
            }
        }
    }

    /// The next message.
    async fn hear(&mut self) -> Result<Value> {
        let mut bytes = Vec::new();
        let read = timeout(PATIENCE, self.from.read_until(0, &mut bytes)).await;
        read.context("Chromium says nothing")??;
        ensure!(bytes.pop() == Some(0), self.ended());
        let said: Value = serde_json::from_slice(&bytes).context("Chromium speaks no JSON")?;
        let told = &said["params"];
        match said["method"].as_str() {
            Some("Page.lifecycleEvent") if told["name"] == "load" => {
                self.loaded.extend(told["loaderId"].as_str().map(str::to_owned));
            }
            // The page waits for a person now.
            Some("Page.javascriptDialogOpening") => bail!("the page opened a dialog: {}", told["message"]),
            Some(method) => self.complaints.extend(complaint(method, told)),
            None => {}
        }
        Ok(said)
    }

    fn ended(&self) -> String {
        let said = std::fs::read_to_string(&self.log).unwrap_or_default();
        format!("Chromium ended:\n{}", said.trim())
    }
}

/// What an event complains about, if it does.
fn complaint(method: &str, told: &Value) -> Option<String> {
    match method {
        "Log.entryAdded" if told["entry"]["level"] == "error" => {
            Some(format!("{} {}", told["entry"]["text"], told["entry"]["url"]))
        }
        "Runtime.exceptionThrown" => Some(told["exceptionDetails"].to_string()),
        "Runtime.consoleAPICalled" if told["type"] == "error" => Some(told["args"].to_string()),
        // Who goes to another page ends what this one still loads.
        "Network.loadingFailed" if told["canceled"] != true => Some(format!("not loaded: {told}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_complaint_is_told_from_what_happens_on_every_page() {
        let entry = |level: &str| json!({"entry": {"level": level, "text": "refused", "url": "http://a"}});
        assert_eq!(complaint("Log.entryAdded", &entry("error")), Some(r#""refused" "http://a""#.to_owned()));
        assert_eq!(complaint("Log.entryAdded", &entry("info")), None);
        assert!(complaint("Network.loadingFailed", &json!({"errorText": "net::ERR_FAILED"})).is_some());
        assert_eq!(complaint("Network.loadingFailed", &json!({"canceled": true})), None);
        assert_eq!(complaint("Network.dataReceived", &json!({})), None);
    }
}
