//! Condition `consul-kv`.

use test_support::Consul;

use crate::harness::{CtsSandbox, task};

#[test]
fn creating_updating_and_deleting_keys_triggers_runs() {
    let consul = Consul::start();
    consul.put_key("there/a", "1");
    let sandbox = CtsSandbox::new(&consul);
    let key = |path: &str, rest: &str| format!("condition \"consul-kv\" {{\n path = \"{path}\"\n {rest}\n }}");
    let input = "module_input \"services\" {\n names = [\"db\"]\n }";
    let agent = sandbox.ready(&format!(
        "{}{}{}{}",
        task("new", "with-kv", &format!("{}\n {input}", key("new/a", ""))),
        task("existing", "with-kv", &key("there/a", "")),
        task("prefix", "with-kv", &key("there/a", "recurse = true")),
        task("unused", "addresses", &key("there/a", "use_as_module_input = false")),
    ));
    assert!(sandbox.tfvars("new").contains("consul_kv = {\n}"), "{}", sandbox.tfvars("new"));
    assert!(sandbox.tfvars("existing").contains("\"there/a\" = \"1\""), "{}", sandbox.tfvars("existing"));
    assert!(!sandbox.tfvars("unused").contains("consul_kv"), "{}", sandbox.tfvars("unused"));
    let marks = ["new", "existing", "prefix", "unused"].map(|task| agent.checkpoint(task));
    let [new, existing, prefix, unused] = &marks;

    // Keys with similar names, and an input. Only a prefix matches keys that begin with it.
    consul.put_key("new/ab", "x");
    consul.put_key("new/a/b", "x");
    consul.put_key("there/b", "x");
    consul.put_key("there/ab", "x");
    prefix.wait(1);
    consul.register("db", "db-1", "10.0.0.9");
    consul.put_key("new/a", "one");
    new.wait(1);
    consul.put_key("new/a", "two");
    new.wait(2);
    assert!(sandbox.tfvars("new").contains("\"new/a\" = \"two\""), "{}", sandbox.tfvars("new"));
    assert_eq!(sandbox.resources("new"), ["db-1"]);
    consul.delete_key("new/a");
    new.wait(3);
    assert!(sandbox.tfvars("new").contains("consul_kv = {\n}"), "{}", sandbox.tfvars("new"));

    consul.put_key("there/a", "2");
    existing.wait(1);
    unused.wait(1);
    prefix.wait(2);
    consul.delete_key("there/a");
    existing.wait(2);
    unused.wait(2);
    prefix.wait(3);
    let text = sandbox.tfvars("prefix");
    assert!(text.contains("\"there/ab\" = \"x\"") && !text.contains("\"there/a\""), "{text}");
}
