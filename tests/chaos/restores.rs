//! Restores a snapshot while tasks are running, and kills the leader at some point during the restore.
//!
//! A restore undoes acknowledged changes, so it comes after the clients have checked theirs. The invariants: the tasks
//! match the snapshot, no scheduled run repeats, no resource is recreated, and each module runs afterwards.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::json;
use test_support::{Site, within};

use crate::clients::call;
use crate::recorder::Recorder;
use crate::world::{HOSTS, RECOVERY_TIMEOUT, site_leader};

/// Saves and restores one snapshot. Returns the invariant violations.
pub(crate) fn restore_snapshot(site: &mut Site, recorder: &Recorder, rng: &mut StdRng) -> Vec<String> {
    let file = site.path().join("chaos.snap").display().to_string();
    let (host, restore) = (rng.random_range(0..HOSTS), ["snapshot", "restore", "-force", "-auto-approve", &file]);
    let api = site[host].api_client();
    let retry_command = |site: &Site, args: &[&str]| {
        within(RECOVERY_TIMEOUT, &args.join(" "), || site.command(host, args).status.success())
    };
    let wait_for_tick = || {
        let ticks = || recorder.record().ended.get("fenced").copied();
        let before = ticks();
        within(RECOVERY_TIMEOUT, "a tick runs to its end", || ticks() > before);
    };

    retry_command(site, &["snapshot", "save", &file]);
    let later = json!({"task": {"name": "later", "command": ["true"], "condition": {}}});
    within(RECOVERY_TIMEOUT, "a task is created after the snapshot", || {
        call(&api, "POST", "/v1/tasks", Some(&later));
        matches!(call(&api, "GET", "/v1/tasks/later", None), Some((200, _)))
    });
    wait_for_tick();
    if let Some(leader) = site_leader(site) {
        std::thread::scope(|scope| {
            scope.spawn(|| site.command(host, &restore));
            std::thread::sleep(Duration::from_millis(rng.random_range(0..1_500)));
            site[leader].kill();
        });
        site[leader].start();
        site[leader].wait_up();
    }
    within(RECOVERY_TIMEOUT, "the task that came after the snapshot is gone", || {
        let Some((200, body)) = call(&api, "GET", "/v1/cluster/tasks", None) else { return false };
        let has_it = body["tasks"].as_array().into_iter().flatten().any(|task| task["name"] == "later");
        if has_it {
            site.command(host, &restore);
        }
        !has_it && body.get("stale_since").is_none()
    });

    let effects = recorder.record().effects.clone();
    let epoch = (0..HOSTS).filter_map(|host| site.view(host)).map(|view| view.epoch).max();
    retry_command(site, &["resume"]);
    wait_for_tick();
    within(RECOVERY_TIMEOUT, "the module runs after the restore", || {
        let Some((200, body)) = call(&api, "GET", "/v1/runs?task=sync", None) else { return false };
        body["runs"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|run| run["outcome"] == "success" && run["epoch"].as_u64() >= epoch)
    });
    let record = recorder.record();
    let repeated = effects.iter().filter(|(effect, runs)| record.effects[*effect] != **runs);
    repeated.map(|(effect, _)| format!("{effect} came again after a restore")).collect()
}
