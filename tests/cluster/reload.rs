//! What a reload loads, and how the cluster reports what an agent has not loaded.

mod providers;
mod warnings;

use rustix::process::Signal;
use serde_json::Value;
use test_support::{Site, eventually};

/// Starts three agents, each with these additional blocks. a1 is the leader.
fn start(mut site: Site, blocks: [&str; 3]) -> Site {
    for (number, blocks) in blocks.into_iter().enumerate() {
        write(&site, number, blocks);
        site[number].start();
    }
    site.wait_leader(0, &[0, 1, 2]);
    site
}

fn three_agents() -> Site {
    Site::new(3, "calm", "5400ms", Vec::new())
}

/// Replaces an agent's file at once, so that an automatic reload never reads a part of it.
fn write(site: &Site, number: usize, blocks: &str) {
    let agent = &site[number];
    let next = agent.dir.join("next");
    std::fs::write(&next, site.shape.head(agent, &site.join) + blocks).unwrap();
    std::fs::rename(next, agent.config()).unwrap();
}

/// Replaces an agent's blocks and runs `quorate reload`. Returns its output.
fn reload(site: &Site, number: usize, blocks: &str) -> String {
    write(site, number, blocks);
    let output = site.command(number, &["reload"]);
    assert!(output.status.success(), "{output:?}");
    test_support::stdout(&output)
}

/// Replaces an agent's blocks and sends SIGHUP, as `systemctl reload` does.
fn hang_up(site: &Site, number: usize, blocks: &str) {
    write(site, number, blocks);
    site[number].signal(Signal::HUP);
}

fn problems(site: &Site, number: usize) -> Vec<Value> {
    site[number].json("/v1/attention")["problems"].as_array().cloned().unwrap()
}

/// Waits until an agent lists exactly these problems, each given as `SUBJECT KIND`. Returns them.
fn wait_for_problems(site: &Site, number: usize, expected: &[&str]) -> Vec<Value> {
    test_support::wait_for(&format!("the problems are {expected:?}"), || {
        let problems = problems(site, number);
        let name = |problem: &Value| format!("{} {}", problem["subject"]["name"], problem["kind"]).replace('"', "");
        let mut names: Vec<String> = problems.iter().map(name).collect();
        names.sort();
        (names == expected).then_some(problems)
    })
}

fn wait_until_healthy(site: &Site, members: &[usize]) {
    for number in members {
        eventually("the agent is ready and the cluster is healthy", || {
            let is_ok = |path| site[*number].get(path).is_some_and(|response| response.status == 200);
            is_ok("/readyz") && is_ok("/status/cluster?require=healthy")
        });
    }
}
