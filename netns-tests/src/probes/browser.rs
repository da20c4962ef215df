//! A headless browser with one page.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use base64::Engine as _;
use serde_json::{Value, json};

use crate::hosts::host::Host;
use crate::netns::run_in;
use crate::{Error, Result, Stamp, wait_until};

/// Chromium with one page, controlled through pipes.
#[derive(Debug)]
pub struct Browser {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// Number of the last request.
    number: u64,
    session: Option<String>,
    profile: PathBuf,
}

impl Browser {
    /// Opens `url` as `host` sees it.
    pub fn open(host: &Host, url: &str) -> Result<Self> {
        let profile = host.dir().join("browser");
        let mut child = run_in(host.namespace(), || start(&profile))?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (input, output) = pipes.ok_or(Error::Answer {
            what: "chromium".to_owned(),
            text: "it has no pipes".to_owned(),
        })?;
        let output = BufReader::new(output);
        let mut browser = Self { child, input, output, number: 0, session: None, profile };
        let made = browser.ask("Target.createTarget", &json!({ "url": url }))?;
        let page = json!({ "targetId": made["targetId"], "flatten": true });
        let attached = browser.ask("Target.attachToTarget", &page)?;
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        Ok(browser)
    }

    /// Sends a request, and returns the answer of the browser.
    fn ask(&mut self, method: &str, parameters: &Value) -> Result<Value> {
        self.number += 1;
        let mut question = json!({ "id": self.number, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            question["sessionId"] = session.as_str().into();
        }
        let mut bytes = question.to_string().into_bytes();
        bytes.push(0);
        self.input.write_all(&bytes).map_err(Error::io("write to the browser"))?;
        loop {
            let mut answer = Vec::new();
            self.output.read_until(0, &mut answer).map_err(Error::io("read from the browser"))?;
            let wrong =
                |text: String| Error::Answer { what: format!("{method} of chromium"), text };
            if answer.pop().is_none() {
                return Err(wrong("it has ended".to_owned()));
            }
            let answer: Value =
                serde_json::from_slice(&answer).map_err(|e| wrong(e.to_string()))?;
            if answer["id"] == self.number {
                let printed = answer.get("result").cloned();
                return printed.ok_or_else(|| wrong(answer.to_string()));
            }
        }
    }

    /// Runs a script on the page, and returns its result.
    pub fn run(&mut self, script: &str) -> Result<Value> {
        let question = json!({ "expression": script, "returnByValue": true });
        Ok(self.ask("Runtime.evaluate", &question)?["result"]["value"].clone())
    }

    /// Waits until a script returns true.
    pub fn wait(&mut self, script: &str, within: Duration) -> Result<Stamp> {
        let shown = |browser: &mut Self| browser.run("document.body && document.body.innerText");
        let waited = wait_until(script, within, || Ok(self.run(script)? == true));
        waited.map_err(|error| {
            let text = shown(self).map_or_else(|e| e.to_string(), |text| text.to_string());
            Error::Answer { what: format!("the page: {error}"), text }
        })
    }

    /// Sets the size of the screen, and light or dark colours.
    pub fn screen(&mut self, (width, height): (u32, u32), dark: bool) -> Result {
        let phone = width < 600;
        let size = json!({
            "width": width, "height": height, "deviceScaleFactor": 1, "mobile": phone
        });
        self.ask("Emulation.setDeviceMetricsOverride", &size)?;
        let scheme = if dark { "dark" } else { "light" };
        let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
        self.ask("Emulation.setEmulatedMedia", &json!({ "features": features }))?;
        Ok(())
    }

    /// Takes a picture of the whole page.
    pub fn picture(&mut self, file: &Path) -> Result {
        let whole = json!({ "format": "png", "captureBeyondViewport": true });
        let taken = self.ask("Page.captureScreenshot", &whole)?;
        let text = taken["data"].as_str().unwrap_or_default();
        let bytes = base64::engine::general_purpose::STANDARD.decode(text).unwrap_or_default();
        std::fs::write(file, bytes).map_err(Error::io(format!("write {}", file.display())))
    }
}

fn start(profile: &Path) -> Result<Child> {
    // It reads from descriptor 3 and writes to 4.
    const PIPES: &str = "exec \"$0\" \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>&1";
    let mut command = Command::new("sh");
    command.args(["-c", PIPES, "chromium", "--headless", "--remote-debugging-pipe"]);
    command.args(["--disable-gpu", "--disable-quic", "--disable-background-networking"]);
    command.args(["--no-first-run", "--hide-scrollbars"]);
    if nix::unistd::geteuid().is_root() {
        command.arg("--no-sandbox");
    }
    command.arg(format!("--user-data-dir={}", profile.display()));
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command.spawn().map_err(Error::io("start chromium"))
}

impl Drop for Browser {
    fn drop(&mut self) {
        self.session = None;
        // A browser that does not close is killed.
        let _ = self.ask("Browser.close", &json!({}));
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_dir_all(&self.profile);
    }
}
