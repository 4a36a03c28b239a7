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
fn a_template_is_written_with_the_permissions_of_its_user_and_keeps_its_owner() {
    let sandbox = sandbox();
    let kept = sandbox.file("users/kept", "old");
    for path in [&sandbox.path("users"), &kept] {
        std::os::unix::fs::chown(path, Some(65534), Some(1)).unwrap();
    }
    let task = |name: &str, destination: &str, more: &str| {
        let template = format!("contents = \"new\" destination = \"{}\"", sandbox.path(destination).display());
        format!("task {{ name = \"{name}\" template {{ {template} }} policy {{ retries = 0 }} {more} }}\n")
    };
    let as_user = format!("run_as = \"{USER}\"");
    let tasks =
        [task("own", "users/own", &as_user), task("denied", "denied", &as_user), task("root", "users/kept", "")];
    let agent = sandbox.start(&tasks.concat());
    agent.wait_leading();
    assert_eq!(["own", "denied", "root"].map(|task| agent.event(task)["success"] == true), [true, false, true]);
    let owner = |name: &str| sandbox.path(name).metadata().map(|it| (it.uid(), it.gid())).ok();
    assert_eq!(["users/own", "denied", "users/kept"].map(owner), [Some((65534, 65534)), None, Some((65534, 1))]);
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

#[test]
fn a_module_of_another_user_inherits_only_the_secrets_that_it_lists() {
    let sandbox = sandbox();
    let provisioner = "provisioner \"local-exec\" { command = \"env > seen\" }";
    sandbox.file(
        "m/main.tf",
        format!("variable \"services\" {{}}\nresource \"terraform_data\" \"x\" {{\n{provisioner}\n}}\n"),
    );
    let cases = [
        ("plain", "", [true, false, false]),
        ("listed", "run_env { names = [\"CLOUD_*\"] }", [true, true, false]),
        ("whole", "run_env { inherit = \"all\" }", [true, true, true]),
    ];
    let tasks = cases
        .map(|(name, more, _)| format!("task {{ name = \"{name}\" module = \"./m\" run_as = \"{USER}\" {more} }}\n"));
    sandbox.file("agent.hcl", format!("id = \"a1\"\nhttp_addr = \"127.0.0.1:0\"\n{}", tasks.concat()));
    let env = [("CLOUD_REGION", "north"), ("CLOUD_SECRET", "one"), ("VAULT_TOKEN", "two")];
    let agent = sandbox.start_with_env(&["start", "-config-file", "agent.hcl"], &env);
    agent.wait_leading();
    for (task, _, expected) in cases {
        assert_eq!(agent.event(task)["success"], true, "{}", agent.log());
        let seen = std::fs::read_to_string(sandbox.path(&format!("sync-tasks/{task}/seen"))).unwrap();
        assert_eq!(env.map(|(name, value)| seen.contains(&format!("{name}={value}"))), expected, "{task}");
    }
    assert!(agent.stop().success());
}

#[test]
fn terraforms_files_are_private_during_a_run_and_after_a_restart() {
    use std::os::unix::fs::PermissionsExt as _;
    let sandbox = sandbox();
    let private = ["terraform.tfstate.d", "terraform.log", "quorate.tfplan", ".terraform/terraform.tfstate"];
    let provisioner =
        format!("provisioner \"local-exec\" {{ command = \"stat -c %a {} > modes\" }}", private.join(" "));
    sandbox.file(
        "m/main.tf",
        format!("variable \"services\" {{}}\nresource \"terraform_data\" \"x\" {{\n{provisioner}\n}}\n"),
    );
    // The plan file must exist before Terraform writes it, or it would be readable until Terraform exits.
    let precondition = "precondition {\ncondition = length(var.services) > 0 || fileexists(\"quorate.tfplan\")\nerror_message = \"missing\"\n}";
    sandbox.file("m/plan.tf", format!("output \"planned\" {{\nvalue = true\n{precondition}\n}}\n"));
    let dir = sandbox.path("sync-tasks/net");
    std::fs::create_dir_all(&dir).unwrap();
    let open = |name: &str| std::fs::set_permissions(dir.join(name), std::fs::Permissions::from_mode(0o755)).unwrap();
    let is_open = |name: &str| dir.join(name).metadata().unwrap().mode() & 0o004 != 0;
    open("");
    let config = |more: &str| {
        format!(
            "driver \"terraform\" {{ persist_log = true }}\ntask {{ name = \"net\" module = \"./m\" approval = \"destroy\" {more} }}"
        )
    };
    let agent = sandbox.start(&config(""));
    agent.wait_leading();
    assert_eq!(agent.event("net")["success"], true, "{}", agent.log());
    let modes = std::fs::read_to_string(dir.join("modes")).unwrap();
    assert_eq!(modes.lines().filter(|mode| mode.ends_with('0')).count(), private.len(), "{modes}");
    assert!(is_open(""));
    assert_eq!(
        is_open("modes"),
        sandbox.file("probe", "").metadata().unwrap().mode() & 0o004 != 0,
        "the umask decides"
    );
    assert!(agent.stop().success());

    open("terraform.tfstate.d");
    let agent = sandbox.start(&config("enabled = false"));
    test_support::eventually("the state is closed without a run", || !is_open("terraform.tfstate.d"));
    assert!(agent.stop().success());
}
