//! The process as operators start it: flag syntax and state locations. Needs Terraform.

use test_support::{Sandbox, poll};

#[test]
fn both_flag_syntaxes_work_with_and_without_the_start_command() {
    for args in [
        &["start", "-config-file", "agent.hcl"][..],
        &["start", "-config-file=agent.hcl"],
        &["start", "--config-file=agent.hcl"],
        &["start", "-config-dir", "conf", "-config-dir=empty", "-config-dir", "conf"],
        &["start", "-config-dir=conf", "-config-file", "agent.hcl"],
        &["-config-file", "agent.hcl"],
        &["-config-dir=conf"],
    ] {
        let sandbox = Sandbox::new();
        std::fs::create_dir(sandbox.path("empty")).unwrap();
        let config = "id = \"a1\"\nhttp_addr = \"127.0.0.1:0\"\n";
        sandbox.file("conf/a.hcl", config);
        sandbox.file("agent.hcl", config);
        let agent = sandbox.start_with_args(args);
        agent.wait_leading();
        assert_eq!(agent.json("/v1/cluster")["members"][0]["id"], "a1", "{args:?}");
        assert!(agent.stop().success());
    }
}

#[test]
fn the_local_backend_state_path_depends_on_the_configuration() {
    let sandbox = Sandbox::new();
    let elsewhere = sandbox.path("elsewhere");
    for (name, backend, more, state) in [
        ("plain", "", "", "sync-tasks/plain/terraform.tfstate.d/plain"),
        // `path` has no effect on workspace state.
        ("path", "path = \"other/x.tfstate\"", "", "sync-tasks/path/terraform.tfstate.d/path"),
        ("relative", "workspace_dir = \"states\"", "", "sync-tasks/relative/states/relative"),
        ("absolute", &format!("workspace_dir = \"{}\"", elsewhere.display()), "", "elsewhere/absolute"),
        ("own", "", "working_dir = \"mine\"", "mine/terraform.tfstate.d/own"),
    ] {
        // Reusing the previous task's module would be detected as a rename.
        sandbox.file(
            &format!("m-{name}/main.tf"),
            format!("variable \"services\" {{}}\nresource \"terraform_data\" \"{name}\" {{}}\n"),
        );
        let agent = sandbox.start(&format!(
            "task {{\n  name = \"{name}\"\n  module = \"./m-{name}\"\n  {more}\n  condition \"schedule\" {{ cron = \"0 0 1 1 *\" \
             }}\n}}\ndriver \"terraform\" {{\n  backend \"local\" {{\n    {backend}\n  }}\n}}\n"
        ));
        assert_eq!(agent.event(name)["success"], true, "{name}: {}", agent.log());
        let file = sandbox.path(state).join("terraform.tfstate");
        poll(|| file.exists().then_some(()));
        agent.stop();
    }
}

#[test]
fn a_second_start_on_the_same_state_changes_nothing() {
    let sandbox = Sandbox::new();
    sandbox.file("module/main.tf", "variable \"services\" {}\nresource \"terraform_data\" \"x\" {}\n");
    let config =
        "task {\n  name = \"net\"\n  module = \"./module\"\n  condition \"schedule\" { cron = \"0 0 1 1 *\" }\n}\n";
    let state = sandbox.path("sync-tasks/net/terraform.tfstate.d/net/terraform.tfstate");
    let agent = sandbox.start(config);
    assert_eq!(agent.event("net")["success"], true);
    assert!(agent.stop().success());
    let before = std::fs::read(&state).unwrap();
    let agent = sandbox.start(config);
    agent.wait_leading();
    // The event from the first start is available immediately.
    poll(|| (agent.json("/v1/cluster/tasks")["tasks"][0]["activity"]["state"] == "idle").then_some(()));
    assert_eq!(agent.event("net")["success"], true);
    assert!(agent.stop().success());
    assert_eq!(std::fs::read(&state).unwrap(), before);
}
