//! Commits one administrator's changes on a PAN-OS device through its XML API.
//!
//! Requests are forms posted to `/api/`. The handler reads only the status, the code and the commit job ID from the XML
//! responses.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_base::http_client;
use quorate_base::tls;
use regex::Regex;
use serde_json::{Map, Value};

/// The commit comment. Matches CTS, because operators filter their logs by it.
const COMMENT: &str = "Consul-Terraform-Sync Commit";
/// The "nothing to commit" response code for administrators with a custom role.
const NOTHING_TO_COMMIT: &str = "13";
/// The job poll interval and the maximum number of polls. A commit on a large device takes minutes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLLS_MAX: u32 = 1800;
const RESPONSE_MAX: usize = 1024 * 1024;

/// A device and the administrator who commits there.
pub struct Panos {
    url: String,
    username: String,
    password: String,
    api_key: String,
    verify: bool,
    timeout: Duration,
}

impl std::fmt::Debug for Panos {
    /// Omits the password and API key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Panos").field("url", &self.url).field("username", &self.username).finish_non_exhaustive()
    }
}

impl Panos {
    /// Creates a client from the provider's arguments, falling back to each argument's environment variable.
    pub(super) fn new(args: &Map<String, Value>, env: &BTreeMap<String, String>) -> Result<Self, String> {
        let setting = |name: &str| {
            let argument =
                args.get(name).map(|value| value.as_str().map_or_else(|| value.to_string(), ToOwned::to_owned));
            let variable = format!("PANOS_{}", name.to_uppercase());
            argument.filter(|text| !text.is_empty()).or_else(|| env.get(&variable).cloned()).unwrap_or_default()
        };
        let username = setting("username");
        if username.is_empty() {
            return Err(
                "provider \"panos\" has no username: a commit is limited to the changes of one administrator; \
                        set `username`, or PANOS_USERNAME in the agent's environment"
                    .to_owned(),
            );
        }
        let or_default = |text: String, default: &str| if text.is_empty() { default.to_owned() } else { text };
        let (protocol, port) = (or_default(setting("protocol"), "https"), setting("port"));
        let port = if port.is_empty() || port == "0" { String::new() } else { format!(":{port}") };
        Ok(Self {
            url: format!("{protocol}://{}{port}/api/", setting("hostname")),
            username,
            password: setting("password"),
            api_key: setting("api_key"),
            // Off by default, as in the provider, because devices ship with self-signed certificates.
            verify: setting("verify_certificate") == "true",
            timeout: Duration::from_secs(setting("timeout").parse().ok().filter(|seconds| *seconds > 0).unwrap_or(10)),
        })
    }

    /// Commits and waits until the device reports completion.
    pub(super) async fn commit(&self, retries: u32, initial_backoff: Duration) -> Result<(), String> {
        let tls = tls::Client { verify: self.verify, ..tls::Client::default() };
        let tls = tls.config().map_err(|error| format!("panos commit: {error}"))?;
        let builder = http_client::builder(tls).timeout(self.timeout);
        let http = builder.build().map_err(|error| format!("panos commit: {error}"))?;
        let mut attempt = 0;
        loop {
            match self.try_commit(&http).await {
                Ok(()) => return Ok(()),
                Err(error) if attempt == retries => {
                    let proxy_suffix = self.url.parse().map(|url| http_client::proxy_hint(&url)).unwrap_or_default();
                    return Err(format!(
                        "panos commit at {} failed {} times: {error}{proxy_suffix}",
                        self.url,
                        retries + 1
                    ));
                }
                Err(_) => tokio::time::sleep(initial_backoff * 2_u32.saturating_pow(attempt)).await,
            }
            attempt += 1;
        }
    }

    async fn try_commit(&self, http: &reqwest::Client) -> Result<(), String> {
        let key = if self.api_key.is_empty() {
            let form = [("type", "keygen"), ("user", &self.username), ("password", &self.password)];
            self.request(http, &form).await?.element("key").ok_or("the device returned no API key")?
        } else {
            self.api_key.clone()
        };
        let admin = escape_xml(&self.username);
        let command = format!(
            "<commit><description>{COMMENT}</description><partial><admin><member>{admin}</member></admin></partial></commit>"
        );
        let response = self.request(http, &[("type", "commit"), ("cmd", &command), ("key", &key)]).await?;
        let Some(job) = response.element("job") else { return Ok(()) };
        let command = format!("<show><jobs><id>{}</id></jobs></show>", escape_xml(&job));
        for _ in 0..POLLS_MAX {
            let response = self.request(http, &[("type", "op"), ("cmd", &command), ("key", &key)]).await?;
            if response.element("status").as_deref() == Some("FIN") {
                return match response.element("result").as_deref() {
                    Some("OK") => Ok(()),
                    result => {
                        let reason = response.element("line").unwrap_or_default();
                        Err(format!("job {job} finished with {}: {reason}", result.unwrap_or("no result")))
                    }
                };
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("job {job} did not finish within {} seconds", POLL_INTERVAL.as_secs() * u64::from(POLLS_MAX)))
    }

    async fn request(&self, http: &reqwest::Client, form: &[(&str, &str)]) -> Result<XmlResponse, String> {
        let describe_error = |error: reqwest::Error| {
            tls::explain(&error).unwrap_or_else(|| {
                let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}")).unwrap_or_default();
                format!("{}{cause}", error.without_url())
            })
        };
        let mut response = http_client::send(http.post(&self.url).form(form)).await.map_err(describe_error)?;
        let status = response.status();
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(describe_error)? {
            if body.len() + chunk.len() > RESPONSE_MAX {
                return Err(format!("the response is larger than {RESPONSE_MAX} bytes"));
            }
            body.extend_from_slice(&chunk);
        }
        let xml = XmlResponse(String::from_utf8_lossy(&body).into_owned());
        match (xml.attribute("status").as_deref(), xml.attribute("code").as_deref()) {
            (Some("success"), _) => Ok(xml),
            (_, Some(NOTHING_TO_COMMIT)) => Ok(XmlResponse(String::new())),
            _ => {
                let message = xml.element("line").or_else(|| xml.element("msg")).unwrap_or_default();
                Err(format!("the device returned {status}: {message}"))
            }
        }
    }
}

/// An XML API response.
struct XmlResponse(String);

impl XmlResponse {
    /// An attribute of `<response ..>`.
    fn attribute(&self, name: &str) -> Option<String> {
        let head = self.0.split_once("<response")?.1.split_once('>')?.0;
        first_capture(&format!("\\b{name}\\s*=\\s*[\"']([^\"']*)[\"']"), head)
    }

    /// The text of the first element of this name that holds nothing but text.
    fn element(&self, name: &str) -> Option<String> {
        first_capture(&format!("<{name}>\\s*(?:<!\\[CDATA\\[)?([^<\\]\\s][^<\\]]*)"), &self.0)
            .map(|text| text.trim().to_owned())
    }
}

fn first_capture(pattern: &str, text: &str) -> Option<String> {
    let captures = Regex::new(pattern).ok()?.captures(text)?;
    let text = captures.get(1)?.as_str();
    (!text.is_empty()).then(|| text.to_owned())
}

fn escape_xml(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
