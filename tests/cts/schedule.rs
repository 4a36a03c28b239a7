//! Condition `schedule`.

use jiff::Timestamp;
use serde_json::{Value, json};
use test_support::{Consul, until};

use crate::harness::{CtsAgent, CtsSandbox, task};

const EVERY_THREE_SECONDS: &str = "condition \"schedule\" {\n cron = \"*/3 * * * * * *\"\n }";

#[test]
fn only_the_schedule_triggers_a_run_and_the_run_gets_the_data() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    consul.put_key("mode", "one");
    let sandbox = CtsSandbox::new(&consul);
    let inputs =
        "module_input \"services\" {\n names = [\"api\"]\n }\n module_input \"consul-kv\" {\n path = \"mode\"\n }";
    let agent = sandbox.ready(&format!(
        "{}{}{}",
        task("ticks", "with-kv", &format!("{EVERY_THREE_SECONDS}\n {inputs}")),
        // The deprecated list is an input here.
        task("listed", "addresses", &format!("{EVERY_THREE_SECONDS}\n services = [\"api\"]")),
        task("dynamic", "addresses", "condition \"services\" {\n names = [\"api\"]\n }"),
    ));
    let dynamic = agent.checkpoint("dynamic");
    wait_ticks(&agent, "ticks", 1);
    // The file is written only on schedule, but the dynamic task runs immediately.
    consul.put_key("mode", "two");
    consul.register("api", "api-2", "10.0.0.2");
    dynamic.wait(1);
    until("the next ticks took the data along", || {
        ["ticks", "listed"].iter().all(|task| sandbox.resources(task) == ["api-1", "api-2"])
            && sandbox.tfvars("ticks").contains("\"mode\" = \"two\"")
    });
    // Scheduled runs without changes create events too.
    wait_ticks(&agent, "ticks", 2);
    wait_ticks(&agent, "listed", 1);
    for task in ["ticks", "listed"] {
        let events = agent.events(task);
        // The oldest event may be the startup run.
        let ticks = events.iter().filter(|event| event["id"] != events.last().unwrap()["id"]);
        assert!(ticks.into_iter().all(|event| second(event).is_multiple_of(3)), "{task}: {events:#?}");
    }
    dynamic.wait(1);
}

/// Waits for this many more events.
fn wait_ticks(agent: &CtsAgent<'_>, task: &str, count: usize) {
    let checkpoint = agent.checkpoint(task);
    until("the next tick", || checkpoint.events().len() >= count);
}

fn second(event: &Value) -> u64 {
    event["start_time"].as_str().unwrap().parse::<Timestamp>().unwrap().as_second().unsigned_abs() % 60
}

#[test]
fn a_scheduled_task_is_created_and_deleted_at_runtime() {
    let consul = Consul::start();
    let sandbox = CtsSandbox::new(&consul);
    let agent = sandbox.serve("");
    let object = json!({"name": "ticks", "module": "./modules/addresses", "condition": {"schedule": {"cron": "*/2 * * * * * *"}}});
    // An inspection, like a canceled create command, schedules nothing.
    assert_eq!(agent.create(&object, "?run=inspect").0, 200);
    assert_eq!(agent.call("GET", "tasks/ticks", None).0, 404);
    let (status, body) = agent.create(&object, "?run=now");
    assert_eq!(status, 201, "{body}");
    wait_ticks(&agent, "ticks", 2);
    agent.delete("ticks");
    let runs = || sandbox.log().matches("running task task=\"ticks\"").count();
    until("its runs are in the log", || runs() > 0 && sandbox.log().contains("task deleted through the API"));
    let before = runs();
    // Another task's scheduled runs show that time has passed.
    let other = json!({"name": "other", "module": "./modules/addresses", "condition": {"schedule": {"cron": "*/2 * * * * * *"}}});
    assert_eq!(agent.create(&other, "?run=now").0, 201);
    wait_ticks(&agent, "other", 2);
    assert_eq!(runs(), before, "it is scheduled no longer");
    assert_eq!(agent.call("GET", "status/tasks/ticks", None).0, 404);
}
