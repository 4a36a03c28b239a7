//! Runs as another user, without a way to gain privileges. Needs root, Terraform and setpriv.

use std::os::unix::fs::MetadataExt as _;

use test_support::Sandbox;

use super::runs::{run_now, wait_idle};

const SCHEDULE: &str = "condition \"schedule\" { cron = \"0 0 1 1 *\" }";
/// A user that every machine has.
const USER: &str = "nobody";

fn sandbox() -> Sandbox {
    use std::os::unix::fs::PermissionsExt as _;
    let sandbox = Sandbox::new();
    // Other users must be able to reach their files in the sandbox.
    std::fs::set_permissions(sandbox.path(""), std::fs::Permissions::from_mode(0o755)).unwrap();
    sandbox
}

#[test]
fn a_command_has_the_ids_of_its_user_and_no_others() {
    let sandbox = sandbox();
    let agent = sandbox.start(&format!(
        "task {{\n  name = \"who\"\n  command = [\"sh\", \"-c\", \"id; grep -E '^(Uid|Gid|Groups|NoNewPrivs):' /proc/self/status; env; cat \
         $QUORATE_INPUT >/dev/null && echo read; exit 7\"]\n  run_as = \"{USER}\"\n  no_new_privs = true\n  policy {{ retries = 0 \
         }}\n}}\ntask {{\n  name = \"lost\"\n  command = [\"true\"]\n  run_as = \"no-such-user\"\n  policy {{ \
         retries = 0 }}\n}}\n"
    ));
    agent.wait_leading();
    let event = agent.event("who");
    let said = event["error"]["message"].as_str().unwrap().replace('\t', " ");
    for part in [
        "failed with exit code 7",
        "uid=65534(nobody)",
        "Uid: 65534 65534 65534 65534",
        "NoNewPrivs: 1",
        "HOME=/nonexistent",
        "USER=nobody",
        "read",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
    assert!(!said.contains("(root)"), "{said}");
    let error = agent.event("lost")["error"]["message"].as_str().unwrap().to_owned();
    assert!(error.contains("task \"lost\" cannot run: run_as \"no-such-user\": there is no user"), "{error}");
    assert!(agent.stop().success());
}

#[test]
fn terraform_runs_as_the_task_user_who_gets_ownership_of_the_task_directory() {
    let sandbox = sandbox();
    sandbox.file(
        "module/main.tf",
        "variable \"services\" {}\nresource \"terraform_data\" \"x\" {\n  triggers_replace = [timestamp()]\n  provisioner \
         \"local-exec\" { command = \"id -u > uid\" }\n}\n",
    );
    let config =
        |more: &str| format!("task {{\n  name = \"net\"\n  module = \"./module\"\n  {more}\n  {SCHEDULE}\n}}\n");
    for (more, uid) in [("", "0"), ("run_as = \"nobody\"", "65534"), ("run_as = \"1:1\"\n  no_new_privs = true", "1")] {
        let agent = sandbox.start(&config(more));
        agent.wait_leading();
        // Until the failover run finishes, the latest event is from the previous agent.
        wait_idle(&agent, "net");
        let first = agent.event("net");
        assert_eq!(first["success"], true, "{more}: {first}");
        let ran = run_now(&agent, &sandbox, "net");
        assert_eq!(ran["success"], true, "{more}: {ran}");
        let found = std::fs::read_to_string(sandbox.path("sync-tasks/net/uid")).unwrap();
        assert_eq!(found.trim(), uid);
        let dir = std::fs::metadata(sandbox.path("sync-tasks/net")).unwrap();
        assert_eq!(dir.uid().to_string(), uid, "the directory is theirs");
        assert!(agent.stop().success());
        std::fs::remove_file(sandbox.path("sync-tasks/net/uid")).unwrap();
        // Before the user of a task changes, the operator gives the files to the next one.
        if uid == "65534" {
            let mut chown = std::process::Command::new("chown");
            assert!(chown.args(["-R", "1:1"]).arg(sandbox.path("sync-tasks/net")).status().unwrap().success());
        }
    }
}

#[test]
fn a_replaced_input_file_neither_misleads_nor_blocks_the_agent() {
    let sandbox = sandbox();
    let victim = sandbox.file("victim", "precious");
    std::fs::set_permissions(&victim, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let names = "input.json input.json.new .input.json.new";
    let task = |name: &str, put: &str| {
        let script =
            format!("cd $(dirname $QUORATE_INPUT) && rm -f {names} && for name in {names}; do {put} $name; done");
        format!(
            "task {{\n  name = \"{name}\"\n  command = [\"sh\", \"-c\", {script:?}]\n  run_as = \"{USER}\"\n  policy {{ retries = 0 \
             }}\n}}\n"
        )
    };
    let link = format!("ln -s {}", victim.display());
    let agent = sandbox.start(&[task("link", &link), task("pipe", "mkfifo")].concat());
    agent.wait_leading();
    for name in ["link", "pipe"] {
        let first = agent.event(name);
        assert_eq!(first["success"], true, "{first}");
        let dir = sandbox.path("sync-tasks").join(name);
        assert!(!std::fs::symlink_metadata(dir.join("input.json.new")).unwrap().is_file(), "{name} has put it there");
        let again = run_now(&agent, &sandbox, name);
        assert_eq!(again["success"], true, "{again}");
    }
    assert_eq!(std::fs::read_to_string(&victim).unwrap(), "precious");
    assert_eq!(std::fs::metadata(&victim).unwrap().uid(), 0, "it was not given away either");
    assert!(agent.stop().success());
}
