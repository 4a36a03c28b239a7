//! `task deploy -task-dir`, and the pipeline of docs/pipelines.md as it is written there.

use super::checkout::{Checkout, module, resource};

/// The outcome of each task in a deployment of the directory.
#[track_caller]
pub(super) fn deploy(checkout: &Checkout, code: i32) -> String {
    let report = checkout.json(code, "quorate task deploy -json -auto-approve -task-dir tasks");
    let tasks = report["tasks"].as_array().unwrap().iter().map(|it| format!("{}={}", it["task"], it["outcome"]));
    tasks.collect::<Vec<_>>().join(" ").replace('"', "")
}

#[test]
fn the_documented_pipeline_deploys_new_dependent_tasks_from_any_checkout() {
    let blocks = include_str!("../../../docs/pipelines.md").split("```sh\n").skip(1);
    let blocks: Vec<&str> = blocks.map(|rest| rest.split_once("```").unwrap().0).collect();
    let [pull_request, merge] = blocks[..] else { panic!("each shell block needs its step: {blocks:?}") };
    let commit = "git add tasks modules; git -c user.name=test -c user.email=test@example.com commit -qm";
    let checkout = Checkout::found("access { default = \"read\" }\n");
    let firewall =
        "variable \"services\" {}\nmodule \"common\" { source = \"../common\" }\noutput \"zone\" { value = \"dmz\" }\n";
    checkout.write("modules/firewall/main.tf", firewall);
    checkout.write("modules/common/main.tf", &resource("rule-one"));
    checkout.write("tasks/firewall.hcl", "task {\n name = \"firewall\"\n module = \"./modules/firewall\"\n}\n");
    let chain = "after = [\"firewall\"]\n module_input \"outputs\" { tasks = [\"firewall\"] }";
    checkout.write("tasks/dns.hcl", &format!("task {{\n name = \"dns\"\n module = \"./modules/dns\"\n {chain}\n}}\n"));
    checkout.write("modules/dns/main.tf", &module("${var.outputs.firewall.zone}"));
    assert_eq!(deploy(&checkout, 11), "firewall=planned dns=refused", "its module lacks a variable");

    checkout.write("modules/dns/variables.tf", "variable \"outputs\" {}\n");
    checkout.shell(0, &format!("git init -q; {commit} first; echo '*.key' > .gitignore; touch modules/common/my.key"));
    let said = checkout.shell(0, pull_request);
    assert!(
        said.out.contains("1 to add")
            && said.out.contains("common/main.tf")
            && said.out.contains("will be planned later"),
        "{said:?}"
    );
    assert!(said.err.contains("my.key") && said.err.contains("git ignores"), "{said:?}");
    assert!(checkout.lines("device").is_empty());
    checkout.shell(0, &format!("rm modules/common/my.key; {merge}"));
    assert_eq!(checkout.lines("device"), ["rule-one", "dmz"]);
    let said = checkout
        .shell(0, &format!("umask 002; git clone -q . ../other; cd ../other; chmod -R g-w modules/dns; {merge}"));
    assert!(said.out.contains("2 tasks are unchanged") && !said.out.contains("'dns'"), "{said:?}");

    checkout.write("modules/common/main.tf", &resource("rule-two"));
    let said = checkout.shell(0, &format!("{commit} 'open a port'; {merge}"));
    assert!(said.out.contains("'firewall' has revision 2") && !said.out.contains("is unchanged:"), "{said:?}");
    let head = checkout.shell(0, "git rev-parse HEAD").out;
    let history = checkout.shell(0, "quorate task history firewall").out;
    let line = "+ triggers_replace = \"rule-two\"";
    assert!(said.out.contains(line) && [line, "open a port", &head].iter().all(|it| history.contains(it)), "{history}");
    let as_reader = format!("quorate task history -http-addr http://{} firewall", checkout.site[0].addr);
    let history = checkout.shell(0, &as_reader).out;
    assert!(history.contains("open a port") && !history.contains("rule-two"), "{history}");

    checkout.shell(0, "quorate task rollback -auto-approve firewall; echo text > modules/common/README.md");
    assert_eq!(deploy(&checkout, 0), "firewall=skipped dns=unchanged", "a README undoes no roll-back");
    checkout.shell(0, "cd modules/common; cp main.tf main.tf.bak; touch .terraform.lock.hcl");
    assert_eq!(deploy(&checkout, 0), "firewall=skipped dns=unchanged", "nor does a backup or a dotfile");
    checkout.write("modules/common/helper.sh", "true");
    assert_eq!(checkout.json(11, &format!("{} -json", pull_request.trim()))["tasks"][0]["outcome"], "refused");
    checkout.site.end();
}

#[test]
fn a_directory_deploy_stops_at_a_failure_and_skips_a_rolled_back_task() {
    let checkout = Checkout::found("");
    checkout.write_command("a", "echo a1", "");
    assert_eq!(deploy(&checkout, 0), "a=applied");
    checkout.write_command("b", "cat DIR/b", "policy { retries = 0 }");
    checkout.write_command("c", "echo c1", "");
    assert_eq!(deploy(&checkout, 11), "a=unchanged b=failed c=skipped");
    checkout.write("b", "b1\n");
    assert_eq!(deploy(&checkout, 0), "a=unchanged b=applied c=applied");
    checkout.write_command("a", "echo a2", "");
    checkout.shell(0, "rm tasks/b.hcl; echo yes | quorate task deploy -task-dir tasks; quorate task show b");
    checkout.shell(0, "quorate task rollback -auto-approve a");
    assert_eq!(deploy(&checkout, 0), "a=skipped c=unchanged");
    checkout.write_command("a", "echo a3", "");
    assert_eq!(deploy(&checkout, 11), "a=refused c=unchanged");
    assert_eq!(checkout.lines("device"), ["a1", "b1", "c1", "a2", "a1"]);
    checkout.site.end();
}

#[test]
fn a_task_pending_approval_blocks_only_its_dependents() {
    let checkout = Checkout::found("");
    checkout.write("module/main.tf", &module("a"));
    checkout.write("tasks/a.hcl", "task {\n name = \"a\"\n module = \"./module\"\n approval = \"always\"\n}\n");
    checkout.write_command("b", "echo b", "after = [\"a\"]");
    checkout.write_command("c", "echo c", "");
    assert_eq!(deploy(&checkout, 11), "a=waiting c=applied b=skipped");
    checkout.shell(0, "quorate task approve -auto-approve -wait a");
    assert_eq!(checkout.lines("device"), ["c", "a"]);
    assert_eq!(deploy(&checkout, 0), "a=unchanged c=unchanged b=applied");
    checkout.site.end();
}
