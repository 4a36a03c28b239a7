//! `quorate config init`. scripts/release/cluster-check tests the generated files on real hosts.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use quorate::config::{self, Overrides};
use test_support::programs::{isolated, quorate_at};
use test_support::{certificates, quorate};

use super::{code, stderr, stdout};

const THREE: &str = "edge-1=10.0.0.1 edge-2=10.0.0.2 edge-3=10.0.0.3";

fn try_init(dir: &Path, words: &str) -> Output {
    quorate(&["config", "init", "-out"]).arg(dir).args(words.split_whitespace()).output().unwrap()
}

#[track_caller]
fn init(dir: &Path, words: &str) -> Output {
    let out = try_init(dir, words);
    assert_eq!(code(&out), 0, "{out:?}");
    out
}

fn files(dir: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read_to_string(path).unwrap());
        }
    }
    found
}

/// Returns the files whose content changed since `before`.
fn changed(dir: &Path, before: &BTreeMap<PathBuf, String>) -> Vec<String> {
    let now = files(dir);
    let differing = before.keys().filter(|path| now[*path] != before[*path]);
    differing.map(|path| path.strip_prefix(dir).unwrap().display().to_string()).collect()
}

#[test]
fn an_agent_accepts_the_files_for_each_kind_of_address() {
    for machines in ["a=10.0.0.1 b=10.0.0.2 c=10.0.0.3", "a=fd00::1 b=[fd00::2] c=fd00::3", "a=A.test b=b.test. c=c"] {
        let dir = tempfile::tempdir().unwrap();
        init(dir.path(), &format!("-name edge -witness c {machines}"));
        init(dir.path(), &format!("-name edge -renew -witness c {machines}"));
        for id in ["a", "b", "c"] {
            let home = dir.path().join(id);
            for (path, text) in files(&home) {
                fs::write(path, text.replace("/etc/quorate", home.to_str().unwrap())).unwrap();
            }
            assert_eq!(files(&home)[&home.join("quorate.hcl")].contains("witness"), id == "c");
            let loaded = config::load(&[home], &Overrides::default(), &BTreeMap::new(), "host", dir.path());
            assert_eq!(loaded.unwrap_or_else(|report| panic!("{}", report.render(false, 100))).id.as_str(), id);
        }
    }
}

#[test]
fn key_files_are_private_and_no_agent_gets_the_ca_key() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("it's a $cluster");
    init(&dir, THREE);
    let all = files(&dir);
    let keys = all.keys().filter(|path| path.extension().is_some_and(|ending| ending == "key" || ending == "keys"));
    for path in keys.chain([&dir]) {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0, "{path:?}");
    }
    assert_eq!(all.values().filter(|text| **text == all[&dir.join("admin/secrets/ca.key")]).count(), 1);
    assert!(all[&dir.join(".gitignore")].lines().any(|line| line == "*"));
    let script = r#". ./admin/env && test -s "$QUORATE_CACERT" && echo "$QUORATE_HTTP_ADDR""#;
    let out = isolated("sh").args(["-c", script]).current_dir(&dir).output().unwrap();
    assert_eq!(stdout(&out), "https://10.0.0.1:8558\n");
}

#[test]
fn rerunning_init_adds_a_machine_and_renews_only_certificates_from_its_ca() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    init(dir, THREE);
    fs::write(dir.join("edge-1/quorate.hcl"), "# edited").unwrap();
    certificates::self_signed(&dir.join("edge-2/secrets"), "api");
    let before = files(dir);

    let out = init(dir, &format!("{THREE} edge-4=10.0.0.4"));
    assert!(stderr(&out).contains("may have been rotated") && !stdout(&out).contains("bootstrap"), "{out:?}");
    assert_eq!(changed(dir, &before), ["admin/env"]);
    for shared in ["cluster.hcl", "ca.pem", "secrets/gossip.key", "secrets/at-rest.keys"] {
        assert_eq!(files(dir)[&dir.join("edge-4").join(shared)], before[&dir.join("edge-3").join(shared)]);
    }

    assert!(stderr(&init(dir, "-renew")).contains("edge-2/secrets/api.pem was issued by another CA"));
    assert_eq!(changed(dir, &before), ["admin/env", "edge-1/secrets/api.pem", "edge-3/secrets/api.pem"]);
}

/// `QUORATE_HTTP_ADDR` and `QUORATE_HTTP_ADDRS`, without the scheme and the default port.
fn recorded(dir: &Path) -> String {
    let script = ". ./admin/env && echo $(printenv QUORATE_HTTP_ADDR QUORATE_HTTP_ADDRS)";
    let out = isolated("sh").args(["-c", script]).current_dir(dir).output().unwrap();
    stdout(&out).trim().replace("https://", "").replace(":8558", "")
}

fn edit(path: &Path, old: &str, new: &str) {
    fs::write(path, fs::read_to_string(path).unwrap().replace(old, new)).unwrap();
}

#[test]
fn the_env_file_lists_the_current_agents_and_keeps_edits() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    init(dir, "-witness w w=fd00::9 b=fd00::2 a=a.test");
    assert_eq!(recorded(dir), "[fd00::2] [fd00::2],a.test");
    assert!(stdout(&init(dir, "")).contains("Nothing"));
    fs::remove_dir_all(dir.join("b")).unwrap();
    assert!(stdout(&init(dir, "-witness x x=x.test c=c.test")).contains("admin/env"));
    assert_eq!(recorded(dir), "a.test a.test,c.test");

    let env = dir.join("admin/env");
    edit(&env, "ADDR=https://a.test", "ADDR=https://balancer.test");
    fs::set_permissions(&env, fs::Permissions::from_mode(0o600)).unwrap();
    edit(&dir.join("c/quorate.hcl"), "8558", "9000");
    init(dir, "");
    assert_eq!(recorded(dir), "balancer.test a.test,c.test:9000");
    assert_eq!(fs::metadata(&env).unwrap().permissions().mode() & 0o077, 0);
}

#[test]
fn a_reformatted_env_file_is_updated_and_a_computed_list_gets_a_warning() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    init(dir, THREE);
    let env = dir.join("admin/env");
    edit(&env, "\nexport ", " # a note\n  set -a; ");
    fs::remove_dir_all(dir.join("edge-1")).unwrap();
    assert_eq!(stderr(&init(dir, "")), "");
    assert_eq!(recorded(dir), "10.0.0.2 10.0.0.2,10.0.0.3");

    edit(&env, "ADDRS=", "ADDRS=${MORE}");
    fs::remove_dir_all(dir.join("edge-3")).unwrap();
    let before = files(dir);
    assert!(stderr(&init(dir, "")).contains("QUORATE_HTTP_ADDRS"));
    assert_eq!(files(dir), before);
}

#[test]
fn an_env_file_from_an_earlier_release_gets_the_agent_address_list() {
    let dir = tempfile::tempdir().unwrap();
    init(dir.path(), THREE);
    let old = "export QUORATE_HTTP_ADDR=https://10.0.0.1:8558\n# export QUORATE_HTTP_ADDR=https://10.0.0.2:8558\n";
    fs::write(dir.path().join("admin/env"), old).unwrap();
    fs::remove_dir_all(dir.path().join("edge-1")).unwrap();
    init(dir.path(), "");
    assert_eq!(recorded(dir.path()), "10.0.0.2 10.0.0.2,10.0.0.3");
}

#[test]
fn a_new_machine_gets_the_same_seeds_and_other_agents_as_contacts() {
    let dir = tempfile::tempdir().unwrap();
    init(dir.path(), THREE);
    init(dir.path(), "edge-4=d.test");
    edit(&dir.path().join("edge-4/quorate.hcl"), "8559", "9001");
    certificates::self_signed(&dir.path().join("edge-4/secrets"), "api");
    init(dir.path(), "-witness edge-6 edge-5=10.0.0.5 edge-6=10.0.0.6");
    for (id, contacts) in [("edge-1", ""), ("edge-4", ""), ("edge-5", "10.0.0.6:8559 d.test:9001")] {
        let home = dir.path().join(id);
        edit(&home.join("cluster.hcl"), "/etc/quorate", home.to_str().unwrap());
        let loaded = config::load(&[home], &Overrides::default(), &BTreeMap::new(), "host", dir.path());
        let cluster = loaded.unwrap().cluster.unwrap().cluster;
        assert_eq!((cluster.expect, cluster.seeds.len(), cluster.contacts.join(" ").as_str()), (3, 3, contacts));
    }
}

#[test]
fn a_certificate_that_expires_soon_is_renewed_by_any_call() {
    let dir = tempfile::tempdir().unwrap();
    let mut long_ago = quorate_at("-700d");
    long_ago.args(["config", "init", "a=10.0.0.1", "-out"]).arg(dir.path());
    assert_eq!(code(&long_ago.output().unwrap()), 0);
    let before = files(dir.path());
    init(dir.path(), "");
    assert_eq!(changed(dir.path(), &before), ["a/secrets/api.pem"]);
}

#[test]
fn a_rejected_init_reports_the_reason_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let refuses = |words: &str, exit: i32, why: &str| {
        let before = files(dir.path());
        let out = try_init(dir.path(), words);
        assert!(code(&out) == exit && stderr(&out).contains(why), "{words}: {out:?}");
        assert_eq!(files(dir.path()), before);
    };
    refuses("", 13, "requires a list of machines");
    refuses("10.0.0.1", 14, "ID=ADDRESS");
    refuses("a=10.0.0.256", 14, "not a valid IP address or hostname");
    refuses("a=0.0.0.0", 14, "not a valid IP address or hostname");
    refuses("a=10.0.0.1:80", 14, "omit the port");
    refuses("admin=10.0.0.1", 14, "used as a directory name");
    refuses("..=10.0.0.1", 14, "used as a directory name");
    refuses("a=10.0.0.1 a=10.0.0.2", 11, "twice");
    refuses("a=10.0.0.1 b=10.0.0.1", 11, "its own address");
    refuses("a=10.0.0.1 b=fd00::1", 11, "one IP version");
    refuses("-witness b a=10.0.0.1", 11, "does not match a listed machine");
    refuses("-witness a a=10.0.0.1", 11, "at most half");
    init(dir.path(), THREE);
    refuses("edge-4=10.0.0.4 edge-1=10.0.0.9", 11, "does not have the address 10.0.0.9");
    refuses("-renew edge-4=10.0.0.3", 11, "edge-3 has the address");
    refuses("-witness edge-3 edge-3=10.0.0.3", 11, "never overwritten");
    refuses("edge-4=fd00::4", 11, "one IP version");
    refuses("-name other", 11, "not named other");
    fs::remove_file(dir.path().join("admin/secrets/ca.key")).unwrap();
    refuses("edge-4=10.0.0.4", 11, "ca.key is missing");
    fs::remove_dir_all(dir.path().join("admin")).unwrap();
    refuses(THREE, 11, "specify a new directory");
}
