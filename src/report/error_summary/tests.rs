//! Error summary tests. The fixtures are the output of Ansible, HAProxy, and Terraform with `-no-color`.

use super::*;

const CURL: &str = include_str!("fixtures/curl.txt");
const NESTED_JSON: &str = include_str!("fixtures/nested_json.txt");
const NESTED_CAUSE: &str = r#"{ "error": { "code": 403, "message": "user cts may not modify pool web" } }"#;
const FORBIDDEN: &str = "curl: (22) The requested URL returned error: 403";

fn failed_apply(stderr: &str) -> String {
    format!("error tf-apply for 'lb': exit status 1\n\n{}", stderr.trim())
}

#[test]
fn an_error_in_the_heading_of_a_step_is_the_cause() {
    let heading = "error tf-state-pull for 'lb': Error loading the state: connection refused";
    assert_eq!(summarize(&format!("{heading}\n\nPlease ensure that your state exists.\n\nThe run reads it.")), heading);
}

#[test]
fn terraform_errors_show_their_cause() {
    for (stderr, expected) in [
        (CURL, FORBIDDEN),
        (include_str!("fixtures/script.txt"), FORBIDDEN),
        (include_str!("fixtures/rollback.txt"), FORBIDDEN),
        (NESTED_JSON, NESTED_CAUSE),
        (&format!("{NESTED_JSON}cleaning up"), &format!("{FORBIDDEN}; {NESTED_CAUSE}")),
        ("Error: Denied\n\nHTTP 403\nThere are some problems with the CLI configuration:\nno file", "Denied: HTTP 403"),
        (include_str!("fixtures/several.txt"), &format!("{FORBIDDEN} (and 1 more error)")),
        (include_str!("fixtures/json_body.txt"), r#"{ "code": 403, "message": "read-only token" }"#),
        (include_str!("fixtures/silent.txt"), "local-exec provisioner error: exit status 3, with no output"),
        (
            include_str!("fixtures/precondition.txt"),
            "Resource precondition failed: The pool must have at least one member, because the load balancer drops all \
             traffic to an empty pool. (main.tf line 5)",
        ),
        (
            include_str!("fixtures/postcondition.txt"),
            "Resource postcondition failed: Gerät „東京“ hat keine Mitglieder. (main.tf line 5)",
        ),
        ("Error: Update failed\n\n  with a.b,\nHTTP 403\n\nWarning: Deprecated", "Update failed: HTTP 403"),
        (
            include_str!("fixtures/syntax.txt"),
            "Invalid expression: Expected the start of an expression, but found an invalid expression token. \
             (m/main.tf line 3)",
        ),
        ("no such workspace", "no such workspace"),
    ] {
        assert_eq!(summarize(&failed_apply(stderr)), expected);
    }
    assert_eq!(summarize("error tf-validate for 'lb': Error: Bad block\n\nRemove it."), "Bad block: Remove it.");
}

#[test]
fn commands_show_their_last_meaningful_line() {
    for (error, expected) in [
        ("", ""),
        ("exit status 1", "exit status 1"),
        ("exit code 1: wrong password", "exit code 1: wrong password"),
        ("exit code 1: warning: cannot cache\n\x1b[31mwrong password\x1b[0m\n---\n+ exit 1", "wrong password"),
        (
            "exit code 3: commit failed:\n  unknown zone\nSee /var/log/errors",
            "exit code 3: commit failed: unknown zone",
        ),
        ("exit code 3: login\naccess denied\nSee error.log or https://lb.test/errors.", "access denied"),
        ("sh failed with exit code 1: connecting\nwrong password", "wrong password"),
        ("sh failed with signal 9: connecting\nHTTP 403\nlogging out\nUpdate failed", "HTTP 403; Update failed"),
        ("sh failed with exit code 1: denied\nUpdate failed", "sh failed with exit code 1: denied; Update failed"),
        ("sh failed with exit code 1: denied\ndenied\ndenied\nUpdate failed", "denied; Update failed"),
        (
            "the policy rejected the plan: opa failed with exit code 1: port 22 is open\n1 violation",
            "the policy rejected the plan: opa failed with exit code 1: port 22 is open",
        ),
        ("HTTP/2 200\nHTTP/1.1 503 Busy\nUpdate failed", "HTTP/1.1 503 Busy; Update failed"),
        (
            "OSError: 2\n\nThe above exception was the direct cause of the following exception:\n\nPushError",
            "OSError: 2; PushError",
        ),
        ("error 1\nerror 2\nerror 3\nerror 4", "error 2; error 3; error 4"),
        ("Traceback (most recent call last):\n    raise HTTPError(code)\nHTTPError: 403", "HTTPError: 403"),
        ("login failed:\n  at main\n\ncleaning up", "login failed:"),
        ("exit code 2: connecting\n403 Forbidden\ncleaning up\nmake: *** [push] Error 1", "403 Forbidden"),
    ] {
        assert_eq!(summarize(error), expected);
    }
}

#[test]
fn a_retried_run_shows_its_latest_complete_attempt() {
    let error = format!("retry attempt #2 failed '{}': retry attempt #1 failed 'timeout'", failed_apply(CURL));
    assert_eq!(summarize(&error), FORBIDDEN);
    assert_eq!(summarize(&format!("the end of attempt 3': {error}")), FORBIDDEN);
}

#[test]
fn a_long_error_keeps_both_ends() {
    let summary = summarize(&failed_apply(&format!("Error: Update failed\n\n{}: 403", "東".repeat(2000))));
    assert!(summary.starts_with("Update failed: 東") && summary.ends_with("東: 403"), "{summary}");
    assert_eq!(summary.chars().count(), LENGTH_MAX);
}

#[test]
fn a_configuration_check_shows_the_cause_instead_of_its_verdict() {
    for (error, expected) in [
        (
            failed_apply(include_str!("fixtures/haproxy.txt")),
            "config : parsing [a.cfg:4] : balance only supports 'roundrobin', 'static-rr', 'leastconn', 'source', 'uri', \
             'url_param', 'hdr(name)' and 'rdp-cookie(name)' options.",
        ),
        (
            failed_apply(include_str!("fixtures/haproxy_warnings.txt")),
            "config : Proxy 'f': unable to find required default_backend: 'wep'.",
        ),
        (failed_apply(include_str!("fixtures/nginx.txt")), "no servers are inside upstream in ./n.conf:2"),
        (
            format!("haproxy failed with exit code 1: {}", include_str!("fixtures/haproxy_command.txt")),
            "config : [b.cfg:4] : 'server web/a' : unknown keyword 'chek'; did you mean 'check' maybe ? (and 3 more errors)",
        ),
    ] {
        assert_eq!(summarize(&error), expected);
    }
}

#[test]
fn a_wrapper_does_not_hide_the_cause() {
    let traceback = "Traceback (most recent call last):\n  File \"push\", line 1, in fail\n    raise error";
    let exit = "subprocess.CalledProcessError: Command 'x' returned non-zero exit status 1.";
    let provisioner = "Error: local-exec provisioner error\n\nError running command 'x': exit status 2. Output:";
    for (error, expected) in [
        ("bad option at line 1\nReload failed\ncleaning up", "bad option at line 1; Reload failed"),
        ("nginx: [alert] could not open error log\nnginx: [emerg] duplicate upstream", "duplicate upstream"),
        ("[ALERT] (7) : backend 'old' has no server\nHTTP 403", "backend 'old' has no server; HTTP 403"),
        (&format!("{traceback}\nPoolFull: web"), "PoolFull: web"),
        (&format!("bad option\n{traceback}\n{exit}"), &format!("bad option; {exit}")),
        (&format!("{provisioner} Usage: x\n\nError: No such option"), "Error: No such option"),
    ] {
        assert_eq!(summarize(error), expected);
    }
}

#[test]
fn times_and_ids_do_not_make_a_cause_different() {
    assert!(same_cause("10:00:01 refused after 2 ms (id 1f2e3d4c)", "10:00:09 refused after 31 ms (id 99aa00bb)"));
    assert!(!same_cause("HTTP 403", "HTTP 503"));
    assert!(!same_cause("10.0.0.1:443: refused", "10.0.0.2:443: refused"));
}

#[test]
fn a_long_cleanup_does_not_hide_the_cause() {
    let error = format!("(the first 9 bytes are omitted) ok\nERROR: quota exceeded{}", "\nrolled back".repeat(99));
    for warning in ["", "\nThere are some problems with the CLI configuration:\nError: no such file"] {
        assert_eq!(summarize(&format!("{error}{warning}")), "ERROR: quota exceeded; rolled back");
    }
}

#[test]
fn an_error_that_several_resources_share_is_shown_once() {
    let block =
        |resource: &str, status: u16| format!("\n\nError: Update failed\n\n  with {resource},\n\nHTTP {status}");
    let [first, repeat, other] = [block("a.a", 503), block("a.b", 503), block("a.c", 403)];
    assert_eq!(without_repeats(&format!("exit 1{first}{repeat}{other}")), (format!("exit 1{first}{other}"), 1));
    let truncated = format!("(the first 9 bytes are omitted) 03{first}{repeat}");
    assert_eq!(summarize(&truncated), "Update failed: HTTP 503 (and more errors)");
}

#[test]
fn ansible_shows_the_host_that_failed_instead_of_its_warnings() {
    const REFUSED: &str = "lb-1 is unreachable: Failed to connect to the host via ssh: ssh: connect to host 127.0.0.1 \
                           port 1: Connection refused";
    let (warnings, failed) =
        (include_str!("fixtures/ansible_warnings.txt"), include_str!("fixtures/ansible_failed.txt"));
    for (stdout, expected) in [
        (include_str!("fixtures/ansible_unreachable.txt"), REFUSED),
        (include_str!("fixtures/ansible_ping.txt"), REFUSED),
        (failed, "localhost failed: non-zero return code: unknown backend web"),
        (
            "failed: [a] (item=1) => {\"msg\": \"x\"}\nfatal: [b -> lb]: FAILED! => {\"msg\": \"full\"}",
            "b failed: full (and 1 more error)",
        ),
    ] {
        assert!(is_cause_on_stdout(stdout, warnings) && is_cause_on_stdout(stdout, "Connection closed."), "{stdout}");
        assert_eq!(summarize(&format!("ansible failed with exit code 4: {warnings}{stdout}")), expected);
    }
    let rescued = failed.replace("failed=1", "failed=0");
    assert!(!is_cause_on_stdout(&rescued, "wrong password"));
}

#[test]
fn routine_warnings_do_not_hide_the_cause() {
    for warning in [
        include_str!("fixtures/ansible_warnings.txt"),
        "/a/pkey.py:82: CryptographyDeprecationWarning: TripleDES has been moved\n  \"cipher\": algorithms.TripleDES,\n",
        "/a/pool.py:9: InsecureRequestWarning: Unverified HTTPS request\n  warnings.warn(error)\n",
        "(node:7) [DEP0040] DeprecationWarning: punycode\n(Use `node --trace-deprecation ...` to show where)\n",
        "perl: warning: Please check that your locale settings:\n\tLANG = \"x\"\n    are supported and installed.\n",
        "Warning: Permanently added 'lb' (ED25519) to the list of known hosts.\r\n",
    ] {
        assert!(is_cause_on_stdout("pool is full", warning), "{warning}");
        assert!(!is_cause_on_stdout("connecting", &format!("{warning}pool is full")), "{warning}");
        for output in [format!("{warning}pool is full"), format!("pool is full\n{warning}")] {
            assert_eq!(summarize(&output), "pool is full");
        }
    }
    assert!(summarize("error tf-validate for 'lb': Bad block\n\nWarning: unlisted provider").ends_with("Bad block"));
    assert_eq!(summarize("/a.py:1: UserWarning: no pool"), "/a.py:1: UserWarning: no pool");
}

#[test]
fn the_advice_about_line_endings_follows_the_cause() {
    let error = format!("sh failed with exit code 2: sync: 2: cd: can't cd to /tmp\r\n{CRLF_ADVICE}");
    assert_eq!(summarize(&error), format!("sh failed with exit code 2: sync: 2: cd: can't cd to /tmp; {CRLF_ADVICE}"));
}
