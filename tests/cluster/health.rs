//! In each situation, the route, `ready`, `status`, the metrics and the notifications give the same answer.

mod fleet;

use std::fs;

use test_support::net::{nft, run};
use test_support::{Site, certificates, until};

use self::fleet::{Expected, Fleet, HEALTHY};
use crate::autopilot::output_of;
use crate::disk::Tmpfs;
use crate::standby::{ARCHIVE, mirror};

/// Makes a test of each row: a function that causes the situation, and what every signal must then say.
macro_rules! situations {
    ($($name:ident: $expected:expr;)*) => {
        $(mod $name {
            use super::*;

            #[test]
            fn all_signals_agree() {
                $name().check(&$expected);
            }
        })*
    };
}

situations! {
    tcp_is_blocked: Expected {
        problems: &["cannot-replicate a3"], tolerance: 0, unready: &[(2, "caught-up")], pages: &["a3 cannot replicate"]
    };
    a_voter_stays_stopped: Expected { problems: &["stopped a3"], tolerance: 0, pages: &["a3 is stopped"], ..HEALTHY };
    only_the_leader_reads_the_source: Expected {
        problems: &["cannot-work a2", "cannot-work a3"],
        tolerance: 0,
        pages: &["a2 cannot read an inventory", "a3 cannot read an inventory"],
        ..HEALTHY
    };
    nobody_reads_the_source: Expected { problems: &["cannot-work a1", "cannot-work a2", "cannot-work a3"], ..HEALTHY };
    only_the_leader_has_the_storage_key: Expected {
        problems: &["cannot-work a2", "cannot-work a3"],
        tolerance: 0,
        unready: &[(1, "eligible"), (2, "eligible")],
        pages: &["a2 cannot decrypt", "a3 cannot decrypt"],
    };
    only_the_leader_can_start_providers: Expected {
        problems: &["cannot-work a2", "cannot-work a3"],
        tolerance: 0,
        unready: &[(1, "eligible"), (2, "eligible")],
        pages: &["a2 cannot start providers", "a3 cannot start providers"],
    };
    a_rollout_has_a_bad_image: Expected {
        problems: &["cannot-work a4"], unready: &[(3, "eligible")], pages: &["a4 cannot read an inventory"], ..HEALTHY
    };
    a_weak_voter_is_restarted_and_replaced: Expected {
        problems: &["cannot-work a4"], pages: &["a4 cannot read an inventory"], ..HEALTHY
    };
    machines_are_replaced_and_removed: HEALTHY;
    a_certificate_expires: Expected { problems: &["certificate a4"], pages: &["a4 has an API certificate"], ..HEALTHY };
    a_failover_follows_thousands_of_notifications: HEALTHY;
}

fn tcp_is_blocked() -> Fleet {
    let fleet = Fleet::start(Site::on_hosts(3, "calm", "5400ms", Vec::new()));
    nft(&fleet.site.net.as_ref().unwrap().host(2), "add rule inet chaos in tcp dport 8559 drop");
    fleet
}

fn a_voter_stays_stopped() -> Fleet {
    let mut fleet = Fleet::new();
    fleet.site[1].stop();
    fleet.start_ready(1);
    fleet.site[2].stop();
    fleet
}

fn only_the_leader_reads_the_source() -> Fleet {
    let fleet = Fleet::new();
    fleet.break_source(&[1, 2]);
    fleet
}

fn nobody_reads_the_source() -> Fleet {
    let fleet = Fleet::new();
    fleet.break_source(&[0, 1, 2]);
    fleet
}

fn only_the_leader_has_the_storage_key() -> Fleet {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let keys = site.path().join("keys");
    site.shape.in_cluster = format!("at_rest {{ key_file = \"{}\" }}", keys.display());
    fs::write(&keys, test_support::programs::new_key()).unwrap();
    let mut fleet = Fleet::start(site);
    fs::write(&keys, test_support::programs::new_key()).unwrap();
    for agent in [1, 2] {
        fleet.site[agent].stop();
        fleet.start_ineligible(agent);
    }
    fleet
}

fn only_the_leader_can_start_providers() -> Fleet {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let module = site.path().join("module");
    fs::create_dir(&module).unwrap();
    fs::write(module.join("main.tf"), format!("{ARCHIVE}variable \"services\" {{}}\n")).unwrap();
    site.shape.more = format!("{}task {{ name = \"net\" module = \"{}\" }}\n", mirror(site.path()), module.display());
    let mut fleet = Fleet::start(site);
    for agent in [1, 2] {
        fleet.site[agent].stop();
        let dir = fleet.site[agent].dir.join("tasks");
        fleet.mounts.push(Tmpfs::mount(&dir, 256));
        run("mount", &["-o", "remount,noexec", dir.to_str().unwrap()]);
        fleet.start_ineligible(agent);
    }
    fleet
}

fn a_rollout_has_a_bad_image() -> Fleet {
    let mut fleet = Fleet::new();
    fleet.site[2].stop();
    let new = fleet.site.add();
    fleet.break_source(&[new]);
    fleet.start_ineligible(new);
    // Having a vote does not make the shortfall an old one.
    fleet.site[new].stop();
    fleet.start_ineligible(new);
    fleet
}

fn a_weak_voter_is_restarted_and_replaced() -> Fleet {
    let mut fleet = Fleet::new();
    fleet.break_source(&[2]);
    fleet.wait_for_pages(&["a3 cannot read an inventory"]);
    fleet.site[2].stop();
    fleet.start_ready(2);
    output_of(&fleet.site, 2, &["leave", "-auto-approve"]);
    fleet.site[2].wait_end();
    fleet.forget_pages();
    let new = fleet.site.add();
    fleet.break_source(&[new]);
    fleet.start_ready(new);
    fleet
}

fn machines_are_replaced_and_removed() -> Fleet {
    let mut fleet = Fleet::new();
    fleet.site[2].kill();
    fleet.wait_for_pages(&["a3 is down"]);
    fleet.forget_pages();
    let [replacement, spare] = [fleet.site.add(), fleet.site.add()];
    fleet.start_ready(replacement);
    fleet.start_ready(spare);
    output_of(&fleet.site, 1, &["leave", "-auto-approve"]);
    fleet.site[1].wait_end();
    fleet.site[0].stop();
    fleet.start_ready(0);
    fleet
}

fn a_certificate_expires() -> Fleet {
    let mut fleet = Fleet::new();
    let learner = fleet.site.add();
    certificates::expiring(fleet.site.path(), "api");
    fleet.site.shape.more =
        format!("tls {{ cert = \"{0}/api.pem\" key = \"{0}/api.key\" }}\n", fleet.site.path().display());
    fleet.configure(learner, "other");
    fleet.site[learner].start();
    fleet.site[learner].wait_log("a4 has an API certificate");
    until("the learner's missing notify block is reported", || {
        let problems = fleet.site[1].json("/v1/attention")["problems"].as_array().cloned().unwrap();
        problems.iter().any(|it| it["kind"] == "notify-missing" && it["subject"]["name"] == "a4")
    });
    fleet
}

fn a_failover_follows_thousands_of_notifications() -> Fleet {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let (log, flag) = (site.path().join("failures"), site.path().join("broken"));
    let task = |name: &str| {
        let command = format!(r#"command = ["test", "!", "-e", "{}"]"#, flag.display());
        let on_request =
            r#"policy { retries = 0 retry_later = false } condition "schedule" { cron = "0 0 1 1 * 2090" }"#;
        format!("task {{ name = \"{name}\" {command} {on_request} }}\n")
    };
    let notify = format!(
        "notify \"runs\" {{ on = [\"failure\", \"leader\"] command = [\"tee\", \"-a\", \"{}\"] }}\n",
        log.display()
    );
    let noise: String = (0..10).map(|number| task(&format!("noise{number}"))).collect();
    site.shape.more = notify + &task("old") + &noise;
    let mut fleet = Fleet::start(site);
    let count = |text: &str| fs::read_to_string(&log).unwrap_or_default().matches(text).count();
    fs::write(&flag, "").unwrap();
    output_of(&fleet.site, 0, &["task", "run", "old"]);
    until("the old failure is sent", || count("task old failed") == 1);
    // The delivery history is pruned at 2,000 notifications.
    for _ in 0..205 {
        let before = count("\"failure\"");
        for number in 0..10 {
            let path = format!("/v1/tasks/noise{number}/run");
            until("a run is accepted", || fleet.site[0].post(&path, "{}").0 < 300);
        }
        until("ten more failures are sent", || count("\"failure\"") >= before + 10);
    }
    fs::remove_file(&flag).unwrap();
    let terms = count("a2 became the leader");
    fleet.site[0].stop();
    until("the next leader has replayed the runs", || count("a2 became the leader") > terms);
    assert_eq!(count("task old failed"), 1);
    fleet.start_ready(0);
    fleet
}

#[test]
fn a_poller_misses_no_change_of_health_across_a_restart() {
    let mut fleet = Fleet::new();
    let mut index = fleet.site[2].json("/status/cluster")["index"].as_u64().unwrap();
    fleet.site[2].stop();
    fleet.start_ready(2);
    fleet.break_source(&[1]);
    until("a blocking query reports the problem", || {
        let Some(response) = fleet.site[2].get(&format!("/status/cluster?index={index}&wait=10m")) else {
            return false;
        };
        let (_, body) = response.parts();
        let previous = std::mem::replace(&mut index, body["index"].as_u64().unwrap());
        assert!(index > previous);
        body["health"]["problems"][0]["kind"] == "cannot-work"
    });
}

#[test]
fn a_lower_id_without_the_program_never_leads_and_is_ready_once_its_image_names_another() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let task = |program: &str| format!("task {{ name = \"t\" command = [\"{program}\"] }}\n");
    site.shape.more = task("true");
    site.bootstrap();
    site.wait_all_succeeded(0);
    let new = site.add_as("a0", "a0");
    site[new].env.push(("PATH".to_owned(), "/nonexistent".to_owned()));
    site.start(new);
    until("the new voter is ranked last", || {
        (0..3).any(|agent| site[agent].log().contains("member marked ineligible"))
    });
    assert!(!site[new].log().contains("this agent leads"));
    assert!(site[new].get("/readyz").unwrap().body.contains("is missing a program"));

    site[new].stop();
    site.shape.more = task("/bin/echo");
    site.start(new);
    output_of(&site, new, &["ready", "-wait", "2m"]);
}

#[test]
fn an_image_that_changes_a_task_must_be_able_to_run_the_new_definition() {
    let image = |source: &str, command: &str| {
        let condition = r#"condition "services" { inventory = "site" names = ["web"] }"#;
        format!(
            "inventory \"site\" {{ command = [\"{source}\", \"[]\"] }}\nlabels = {{ site = \"fra\" }}\n\
             task {{ name = \"t\" command = {command} run_on {{ labels = {{ site = \"fra\" }} }} {condition} }}\n"
        )
    };
    for executors in ["leader", "members"] {
        let mut site = Site::new(3, "calm", "5400ms", Vec::new());
        site.shape.in_cluster = format!("executors = \"{executors}\"");
        site.shape.more = image("echo", r#"["true", "v1"]"#);
        site.bootstrap();
        site.wait_all_succeeded(0);
        for (source, command, cause) in [
            ("echo", r#"["true", "v1"]"#, "\"ready\":true"),
            ("false", r#"["true", "v2"]"#, "cannot read an inventory"),
            ("echo", r#"["/nonexistent/sync"]"#, "is missing a program"),
            ("echo", r#"["echo"]"#, "\"ready\":true"),
        ] {
            site[2].stop();
            site.shape.more = image(source, command);
            site.start(2);
            until(cause, || site[2].get("/readyz").is_some_and(|response| response.body.contains(cause)));
        }
    }
}
