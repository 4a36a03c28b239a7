//! Commits one administrator's changes on a PAN-OS device through its XML API.
//!
//! Requests are forms posted to `/api/`. A commit starts a job on the device, and succeeds only when that job does.

pub(super) mod device;
mod xml;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quorate_base::{http_client, runtime, tls};
use reqwest::redirect::{Attempt, Policy};
use serde_json::{Map, Value};

use self::device::Device;
use self::xml::XmlResponse;
use super::Provider;

/// The commit comment. Matches CTS, because operators filter their logs by it.
const COMMENT: &str = "Consul-Terraform-Sync Commit";
/// The response codes that mean success. PAN-OS reports some failures with `status="success"` and another code.
const SUCCESS_CODES: [&str; 3] = ["0", "19", "20"];
/// With `status="success"`, the "nothing to commit" code for administrators with a custom role. With `status="error"`,
/// the same code means that the device rejected the commit, for example during another commit or an HA sync.
const NOTHING_TO_COMMIT: &str = "13";
/// The job poll interval and the maximum number of polls. A commit on a large device takes minutes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLLS_MAX: u32 = 1800;
const RESPONSE_MAX: usize = 1024 * 1024;
const REDIRECTS_MAX: usize = 10;

/// The configuration of a `panos` provider.
pub struct Panos {
    args: Map<String, Value>,
    /// The administrator to use if the run's own settings have none. The provider needs none with an API key.
    default_username: Option<String>,
}

impl std::fmt::Debug for Panos {
    /// Omits the arguments, which may contain a password or an API key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Panos").finish_non_exhaustive()
    }
}

impl Panos {
    /// Checks that the provider has a source for the username. Reads no file.
    pub(super) fn new(provider: &Provider, env: &BTreeMap<String, String>) -> Result<Self, String> {
        let variable = |env: &BTreeMap<String, String>| env.get("PANOS_USERNAME").filter(|it| !it.is_empty()).cloned();
        let default_username = variable(&provider.task_env).or_else(|| variable(env));
        if default_username.is_none() && !device::may_have_username(&provider.args) {
            return Err(device::NO_USERNAME.to_owned());
        }
        Ok(Self { args: provider.args.clone(), default_username })
    }

    /// Commits on the device that the provider used in a run with this environment and directory, and waits until the
    /// device reports completion.
    pub(super) async fn commit(
        &self,
        env: &[(String, String)],
        dir: &Path,
        retries: u32,
        initial_backoff: Duration,
    ) -> Result<(), String> {
        let mut commit = self.prepare(env, dir).await.map_err(|error| format!("panos commit: {error}"))?;
        // The first failure often has the cause, and later ones only say that the device is busy.
        let mut errors: Vec<String> = Vec::new();
        for attempt in 0..=retries {
            let Err(error) = commit.attempt().await else { return Ok(()) };
            errors.retain(|earlier| reason(earlier) != reason(&error));
            errors.push(error);
            if attempt < retries {
                tokio::time::sleep(initial_backoff * 2_u32.saturating_pow(attempt)).await;
            }
        }
        let url = &commit.device.url;
        let (attempts, errors, proxy_suffix) = (retries + 1, errors.join("; "), http_client::proxy_hint(url));
        let origin = url.origin().ascii_serialization();
        Err(format!("panos commit at {origin}{} failed {attempts} times: {errors}{proxy_suffix}", url.path()))
    }

    async fn prepare(&self, env: &[(String, String)], dir: &Path) -> Result<Commit, String> {
        let (args, username) = (self.args.clone(), self.default_username.clone());
        let (env, dir) = (env.to_vec(), dir.to_owned());
        let read = runtime::spawn_blocking(move || {
            let device = Device::read(&args, &env, &dir, username)?;
            let tls = if device.verify {
                tls::config_for_environment(&env, &dir)
            } else {
                tls::Client { verify: false, ..tls::Client::default() }.config()
            };
            Ok::<_, String>((device, tls.map_err(|error| error.to_string())?))
        });
        let (device, tls) = read.await?;
        let builder = http_client::builder(tls);
        let builder = builder.timeout(device.timeout).redirect(Policy::custom(redirect_within_host));
        Ok(Commit { http: builder.build().map_err(|error| error.to_string())?, device, job: None })
    }
}

/// The part of an error that stays the same if only the job ID differs.
fn reason(error: &str) -> &str {
    error.split_once(": ").map_or(error, |(_, reason)| reason)
}

/// Follows a redirect only on the same host, and never out of TLS, because every request contains a credential.
fn redirect_within_host(attempt: Attempt<'_>) -> reqwest::redirect::Action {
    let to = attempt.url();
    match attempt.previous() {
        [.., from] if from.host() != to.host() || (from.scheme() == "https" && to.scheme() != "https") => {
            let to = to.origin().ascii_serialization();
            attempt.error(format!("the device redirects to {to}, which must not receive the credentials"))
        }
        previous if previous.len() > REDIRECTS_MAX => attempt.error("too many redirects"),
        _ => attempt.follow(),
    }
}

/// One commit, with all its attempts.
struct Commit {
    device: Device,
    http: reqwest::Client,
    /// The job whose result is unknown. The next attempt resumes it: a second commit would find nothing to commit,
    /// even if the job then fails.
    job: Option<String>,
}

impl Commit {
    async fn attempt(&mut self) -> Result<(), String> {
        if self.device.api_key.is_empty() {
            let form = [("type", "keygen"), ("user", &self.device.username), ("password", &self.device.password)];
            self.device.api_key = self.request(&form).await?.value("key").ok_or("the device returned no API key")?;
        }
        if self.job.is_none() {
            let admin = format!("<admin><member>{}</member></admin>", xml::escape(&self.device.username));
            let command = format!("<commit><description>{COMMENT}</description><partial>{admin}</partial></commit>");
            self.job = self.command("commit", &command).await?.value("job").filter(|job| job != "0");
        }
        let Some(job) = self.job.clone() else { return Ok(()) };
        let command = format!("<show><jobs><id>{}</id></jobs></show>", xml::escape(&job));
        for _ in 0..POLLS_MAX {
            let response = self.command("op", &command).await?;
            if response.value("status").as_deref() == Some("FIN") {
                self.job = None;
                let result = response.value("result").unwrap_or_else(|| "no result".to_owned());
                let failure = || format!("job {job} finished with {result}: {}", response.lines("details"));
                return if result == "OK" { Ok(()) } else { Err(failure()) };
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("job {job} did not finish within {} seconds", POLL_INTERVAL.as_secs() * u64::from(POLLS_MAX)))
    }

    /// Sends a command to the device, or through it to the `target` firewall.
    async fn command(&self, kind: &str, command: &str) -> Result<XmlResponse, String> {
        let mut form = vec![("type", kind), ("cmd", command), ("key", &self.device.api_key)];
        form.extend(self.device.target.as_deref().map(|target| ("target", target)));
        self.request(&form).await
    }

    async fn request(&self, form: &[(&str, &str)]) -> Result<XmlResponse, String> {
        let describe_error = |error: reqwest::Error| tls::format_causes(&error);
        let request = self.http.post(self.device.url.clone()).form(form);
        let mut response = request.send().await.map_err(describe_error)?;
        let status = response.status();
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(describe_error)? {
            if body.len() + chunk.len() > RESPONSE_MAX {
                return Err(format!("the response is larger than {RESPONSE_MAX} bytes"));
            }
            body.extend_from_slice(&chunk);
        }
        let xml = XmlResponse(String::from_utf8_lossy_owned(body));
        let code = xml.attribute("code");
        let is_success_code = code.as_deref().is_none_or(|code| {
            SUCCESS_CODES.contains(&code) || (code == NOTHING_TO_COMMIT && form.contains(&("type", "commit")))
        });
        match xml.attribute("status").as_deref() {
            Some("success") if is_success_code => Ok(xml),
            Some(_) => {
                let code = code.map_or_default(|code| format!(" (code {code})"));
                Err(format!("the device rejected the request{code}: {}", xml.lines("msg")))
            }
            None => Err(format!("the device returned {status} without an XML API response")),
        }
    }
}
