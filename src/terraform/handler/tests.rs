use serde_json::json;
use test_support::request::Request;
use test_support::server::{Recorder, Response, serve};

use super::*;

const KEY: &str = "<response status = 'success'><result><key>K</key></result></response>";
const QUEUED: &str =
    "<response status=\"success\" code=\"19\"><result><msg><line>queued</line></msg><job>7</job></result></response>";
const DONE: &str = "<response status='success'><result><job><id>7</id><status>FIN</status><result>OK</result></job></result></response>";
const BUSY: &str = "<response status=\"error\" code=\"13\"><msg><line>a commit is in progress</line></msg></response>";
const NO_CHANGES: &str =
    "<response status=\"success\" code=\"19\"><msg>There are no changes to commit.</msg></response>";
const FAILED: &str = "<response status='success'><result><job><id>7</id><status>FIN</status><result>FAIL</result>\
    <details><line>Validation Error:</line><line><![CDATA[ address -> web[1] is <invalid>\n second line]]></line>\
    <line>rulebase -&gt; &apos;a&amp;b&apos;</line></details><warnings><line>unrelated</line></warnings></job></result></response>";

/// A mock device that returns its responses in order, and then empty ones.
struct Device {
    port: u16,
    server: Recorder,
}

impl Device {
    fn start(responses: &[&'static str]) -> Self {
        let mut responses = Vec::from(responses).into_iter();
        let server = Recorder::start(move |request| {
            assert_eq!(request.path, "/api/");
            Response::new(200, responses.next().unwrap_or_default())
        });
        Self { port: server.addr.port(), server }
    }

    /// The provider arguments for this device, overridden by `more`.
    fn args(&self, more: &Value) -> Value {
        let mut args =
            json!({"protocol": "http", "hostname": "127.0.0.1", "port": self.port, "username": "a", "api_key": "k"});
        args.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        args
    }

    async fn commit(&self) -> Result<(), String> {
        commit(&self.args(&json!({})), &[], Path::new("/")).await
    }

    fn requests(&self) -> Vec<String> {
        self.server.requests().iter().map(Request::text).collect()
    }

    fn commits(&self) -> usize {
        self.requests().iter().filter(|body| body.contains("type=commit")).count()
    }
}

/// Commits after a run with this environment and directory. The agent's own environment names another administrator.
async fn commit(args: &Value, env: &[(&str, &str)], dir: &Path) -> Result<(), String> {
    let mut args = args.clone();
    args["auto_commit"] = json!("true");
    let handlers = handlers("panos", &args, &[("PANOS_USERNAME", "of-agent")]).unwrap();
    let Handler::Panos(panos) = &handlers[0] else { panic!("{handlers:?}") };
    panos.commit(&owned(env), dir, RETRIES, Duration::from_millis(1)).await
}

fn handlers(name: &str, args: &Value, env: &[(&str, &str)]) -> Result<Vec<Handler>, String> {
    let provider = Provider { name: name.to_owned(), args: args.as_object().unwrap().clone(), ..Provider::default() };
    let settings = Settings { providers: vec![provider], ..Settings::default() };
    let work = TerraformWork {
        module: String::new(),
        version: String::new(),
        providers: vec![name.to_owned()],
        variables: BTreeMap::new(),
    };
    for_task(&settings, &work, &owned(env).into_iter().collect()).map_err(|error| error.to_string())
}

fn owned(env: &[(&str, &str)]) -> Vec<(String, String)> {
    env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[tokio::test]
async fn a_commit_is_limited_to_the_user_and_waited_for() {
    let device = Device::start(&[KEY, QUEUED, DONE]);
    let args = device.args(&json!({"username": "a<b", "password": "p", "api_key": "", "auto_commit": true}));
    handlers("panos", &args, &[]).unwrap()[0].run(&[], Path::new("/"), &CalledHandlers::default()).await.unwrap();
    let [login, commit, poll] = device.requests().try_into().unwrap();
    assert_eq!(login, "type=keygen&user=a%3Cb&password=p");
    assert!(commit.contains("%3Cmember%3Ea%26lt%3Bb%3C%2Fmember%3E") && commit.contains("Consul-Terraform-Sync"));
    assert!(commit.ends_with("key=K") && poll.contains("%3Cid%3E7%3C%2Fid%3E"), "{commit} {poll}");
}

#[tokio::test]
async fn only_a_successful_response_means_nothing_to_commit() {
    for response in [NO_CHANGES, "<response status=\"success\" code=\"13\"><msg>same as before</msg></response>"] {
        assert_eq!(Device::start(&[response]).commit().await, Ok(()));
    }
    for (response, expected) in [
        (BUSY, "(code 13): a commit is in progress"),
        ("<response status='error' code='13'/>", "(code 13): no message"),
        ("<response status='success' code='16'><msg>Unauthorized</msg></response>", "(code 16): Unauthorized"),
        ("\n<?xml version='1.0'?>\n<response status='error'><msg>\n caf&#233;\n</msg></response>", "request: café"),
        ("<response status='success'><result><job>7", "200 OK without an XML API response"),
        ("<html>Log in</html>", "200 OK without an XML API response"),
    ] {
        let error = Device::start(&[response; 5]).commit().await.unwrap_err();
        assert!(error.contains("failed 5 times") && error.ends_with(expected), "{error}");
    }
}

#[tokio::test]
async fn a_rejected_commit_is_retried_four_times() {
    let device = Device::start(&[BUSY, BUSY, BUSY, BUSY, QUEUED, DONE]);
    assert_eq!((device.commit().await, device.commits()), (Ok(()), 5));
}

#[tokio::test]
async fn a_failure_shows_all_lines_and_each_cause_once() {
    let device = Device::start(&[QUEUED, FAILED, QUEUED, FAILED, BUSY, BUSY, BUSY]);
    let expected = format!(
        "panos commit at http://127.0.0.1:{}/api/ failed 5 times: job 7 finished with FAIL: Validation Error: | \
         address -> web[1] is <invalid> | second line | rulebase -> 'a&b'; \
         the device rejected the request (code 13): a commit is in progress",
        device.port
    );
    assert_eq!(device.commit().await, Err(expected));
}

#[tokio::test]
async fn a_failed_poll_resumes_the_job_instead_of_committing_again() {
    let device = Device::start(&[QUEUED, "", BUSY, DONE]);
    assert_eq!((device.commit().await, device.commits(), device.requests().len()), (Ok(()), 1, 4));
}

#[tokio::test]
async fn the_block_takes_precedence_over_the_environment_and_then_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let device = Device::start(&[KEY, QUEUED, DONE].repeat(3));
    let file = json!({"Hostname": "127.0.0.1", "protocol": "http", "port": device.port,
        "username": "of-file", "password": "of-file", "target": "of-file"});
    std::fs::write(dir.path().join("fw.json"), file.to_string()).unwrap();
    let env = [("PANOS_USERNAME", "of-env"), ("PANOS_PASSWORD", "of-env"), ("PANOS_TARGET", "of-env")];
    let unset = json!({"json_config_file": "fw.json", "hostname": "", "port": 0, "password": null});
    let block = json!({"auth_file": "fw.json", "username": "of-block", "password": "of-block", "target": "of-block"});
    for (args, env, source) in [(&unset, &[][..], "file"), (&unset, &env, "env"), (&block, &env, "block")] {
        commit(args, env, dir.path()).await.unwrap();
        let [login, commit, poll] = device.requests().try_into().unwrap();
        device.server.clear();
        assert_eq!(login, format!("type=keygen&user=of-{source}&password=of-{source}"));
        let target = format!("&target=of-{source}");
        assert!(commit.contains(&format!("member%3Eof-{source}")), "{commit}");
        assert!(commit.ends_with(&target) && poll.ends_with(&target), "{commit} {poll}");
    }
}

#[tokio::test]
async fn the_username_can_come_from_a_variable_that_runs_do_not_inherit() {
    let device = Device::start(&[NO_CHANGES]);
    commit(&device.args(&json!({"username": ""})), &[], Path::new("/")).await.unwrap();
    assert!(device.requests()[0].contains("member%3Eof-agent"));
}

/// Only reads the settings, so that a regression sends no request either.
#[test]
fn settings_without_a_clear_host_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("broken.json"), "\"hunter2\"").unwrap();
    let url = |args: Value| {
        let device = panos::device::Device::read(args.as_object().unwrap(), &[], dir.path(), Some("a".to_owned()));
        device.map(|device| device.url.to_string())
    };
    for hostname in ["https://fw", "/", "\\", "\n", "fw#", ":443"] {
        assert!(url(json!({"hostname": hostname})).unwrap_err().contains("`hostname` is invalid"), "{hostname}");
    }
    for (args, expected) in [
        (json!({}), "has no hostname"),
        (json!({"hostname": "fw", "port": "1@other"}), "`port` is"),
        (json!({"hostname": "fw", "protocol": "http://other/"}), "`protocol` is"),
        (json!({"hostname": "fw", "json_config_file": "missing.json"}), "missing.json"),
        (json!({"hostname": "fw", "json_config_file": "broken.json"}), "is not a JSON object (line 1)"),
    ] {
        let error = url(args).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
    for hostname in ["fw.example", "10.0.0.1:8443", "[2001:db8::1]", "gateway.example/fw-1"] {
        assert_eq!(url(json!({"hostname": hostname})), Ok(format!("https://{hostname}/api/")));
    }
}

#[test]
fn any_source_enables_certificate_verification() {
    let args = json!({"hostname": "fw", "username": "a", "verify_certificate": false});
    for (value, expected) in [("1", true), ("True", true), ("false", false), ("", false)] {
        let env = owned(&[("PANOS_VERIFY_CERTIFICATE", value)]);
        let device = panos::device::Device::read(args.as_object().unwrap(), &env, Path::new("/"), None).unwrap();
        assert_eq!(device.verify, expected, "{value}");
    }
}

#[tokio::test]
async fn credentials_follow_a_redirect_only_on_the_same_host() {
    for (host, is_followed) in [("127.0.0.1", true), ("localhost", false)] {
        let device = Device::start(&[NO_CHANGES]);
        let location = format!("http://{host}:{}/api/", device.port);
        let redirect = serve(move |_| Response::new(307, "").header("location", &location));
        let result = commit(&device.args(&json!({"port": redirect.port()})), &[], Path::new("/")).await;
        assert_eq!(device.commits(), usize::from(is_followed), "{result:?}");
        assert!(result.map_or_else(|error| error.contains("redirects to http://localhost"), |()| is_followed));
    }
}

#[test]
fn the_user_is_required_even_when_nothing_is_committed() {
    let error = handlers("panos", &json!({}), &[]).unwrap_err();
    assert!(error.contains("PANOS_USERNAME"), "{error}");
    for args in [json!({"username": "a"}), json!({"json_config_file": "fw.json"})] {
        assert_eq!(handlers("panos", &args, &[]).unwrap().len(), 0);
    }
    let task_env = BTreeMap::from([("PANOS_USERNAME".to_owned(), "a".to_owned())]);
    assert!(Panos::new(&Provider { task_env, ..Provider::default() }, &BTreeMap::new()).is_ok());
    assert!(handlers("other", &json!({"auto_commit": true}), &[]).unwrap().is_empty());
    let shown =
        format!("{:?}", handlers("panos", &json!({"username": "a", "password": "pw", "auto_commit": true}), &[]));
    assert!(!shown.contains("pw"), "{shown}");
}

#[tokio::test]
async fn the_fake_fails_as_configured() {
    let (called, dir) = (CalledHandlers::default(), Path::new("/"));
    let fails = &handlers("fake-sync", &json!({"name": "f", "err": true, "success_first": true}), &[]).unwrap()[0];
    assert_eq!(fails.run(&[], dir, &called).await, Ok(()));
    assert_eq!(fails.run(&[], dir, &called).await, Err(HandlerFailure("error f".to_owned())));
    assert!(handlers("fake-sync", &json!({"err": true}), &[]).is_err());
}

#[test]
fn the_commit_verifies_by_default_from_version_2_of_the_provider() {
    let dir = tempfile::tempdir().unwrap();
    for (version, variable, expected) in [
        ("1.11.1", "", false),
        ("1.11.1", "PANOS_VERIFY_CERTIFICATE", true),
        ("2.0.0-rc.1", "", true),
        ("10.1.0", "", true),
        ("2.0.5", "PANOS_SKIP_VERIFY_CERTIFICATE", false),
    ] {
        let lock =
            format!("provider \"registry.opentofu.org/paloaltonetworks/panos\" {{\n  version = \"{version}\"\n}}\n");
        std::fs::write(dir.path().join(".terraform.lock.hcl"), lock).unwrap();
        let args = serde_json::json!({"hostname": "fw", "username": "robot"});
        let env = [(variable.to_owned(), "true".to_owned())];
        let device = panos::device::Device::read(args.as_object().unwrap(), &env, dir.path(), None).unwrap();
        assert_eq!(device.verify, expected, "{version} {variable}");
    }
}
