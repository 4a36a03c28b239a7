//! API responses from any agent about the cluster, its leader and its tasks. Profile `calm`.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use test_support::bodies::Cluster;
use test_support::{Site, Task, eventually};

#[test]
fn followers_forward_and_an_operator_moves_leadership() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::once("one"), Task::once("two")]);
    site.bootstrap();
    let leads: Vec<u16> = (0..3).map(|n| site[n].get("/leader").unwrap().status).collect();
    assert_eq!(leads, [200, 503, 503]);
    site.wait_all_succeeded(0);
    let told = site[0].tasks().unwrap();
    assert_eq!(told.len(), 2);
    let runs = site.resource.runs();
    for task in told.values() {
        let ids: Vec<&str> = task.events.as_ref().unwrap().iter().map(|event| event.id.as_str()).collect();
        let seen: Vec<&str> = runs.iter().filter(|run| run.task == task.task_name).map(|run| run.id.as_str()).collect();
        assert_eq!(ids, seen, "the reported runs match those that the resource saw");
    }
    for follower in [1, 2] {
        assert_eq!(site[follower].tasks().unwrap(), told, "a follower passes the leader's answer on");
    }
    let begun = Instant::now();
    let output = site.command(2, &["step-down"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    println!("{}", String::from_utf8_lossy(&output.stdout).trim());
    site.wait_leader(1, &[0, 1, 2]);
    println!("step-down: the next leads and all know after {:.3?}", begun.elapsed());
    let leads: Vec<u16> = (0..3).map(|n| site[n].get("/leader").unwrap().status).collect();
    assert_eq!(leads, [503, 200, 503]);
    site.wait_all_ran(1);
    // After the settle time a1 could be the leader again, but an operator asked it to step down.
    site[1].wait_log("with the lower ID until its step-down cooldown expires");
    assert!(site[1].leads());
    site[1].kill();
    site.wait_leader(0, &[0, 2]);
    site.end();
}

#[test]
fn an_operator_chooses_the_leader_and_no_lower_id_takes_over() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::once("one")]);
    site.bootstrap();
    site.wait_all_succeeded(0);
    let transfer = |site: &Site, id: &str| {
        let output = site.command(1, &["step-down", "-to", id]);
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    for (id, succeeds, expected) in [("a1", true, "a1 is already the leader"), ("a9", false, "a9 is not a member")] {
        let (has_succeeded, text) = transfer(&site, id);
        assert!(has_succeeded == succeeds && text.contains(expected) && site[0].leads(), "{text}");
    }

    let (has_succeeded, text) = transfer(&site, "a3");
    assert!(has_succeeded && site[2].leads(), "{text}");
    assert!(text.contains("a1 has the lower ID: it becomes the leader again after 10 minutes"), "{text}");
    site[2].wait_log("with the lower ID until its step-down cooldown expires");
    site[0].kill();
    site[2].wait_log("member is down");
    eventually("a2 must wait too", || {
        let status = String::from_utf8(site.command(2, &["status"]).stdout).unwrap();
        status.contains("a2 has a lower ID, but an operator chose this leader")
    });
    let (has_succeeded, text) = transfer(&site, "a1");
    assert!(!has_succeeded && text.contains("a1 is not alive") && site[2].leads(), "{text}");

    let (has_succeeded, text) = transfer(&site, "a2");
    assert!(has_succeeded && site[1].leads() && !text.contains("lower ID"), "{text}");
    site.end();
}

/// When a machine dies, its connections stay open. A client would wait as long as a leader may take.
#[test]
fn a_write_forwarded_to_an_unresponsive_leader_is_retried_on_the_next_leader() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::once("one")]);
    site.bootstrap();
    site.wait_all_succeeded(0);
    site[0].signal(Signal::STOP);
    let begun = Instant::now();
    let body = serde_json::json!({"enabled": false});
    let answer = site[2].send("PATCH", "/v1/tasks/one", Some(&body)).expect("an answer");
    println!("answered {} after {:.3?}", answer.status, begun.elapsed());
    assert_eq!(answer.status, 200, "{answer:?}");
    let told = site[2].tasks().unwrap();
    assert!(!told["one"].enabled, "{told:?}");
    site[0].signal(Signal::CONT);
    site.end();
}

#[test]
fn a_long_poll_returns_on_failover() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::once("one")]);
    site.bootstrap();
    let api_client = site[2].api_client();
    let poll = move |index: u64| -> Cluster {
        // The client gives up long before this wait ends, so only a change can cause a response.
        let path = format!("/status/cluster?index={index}&wait=10m");
        api_client.ask("GET", &path, Duration::from_secs(20)).unwrap().json()
    };
    let index = site.view(2).unwrap().index;
    let poller = std::thread::spawn(move || {
        let mut view = poll(index);
        let first = Instant::now();
        while view.leader.as_deref() != Some("a2") {
            view = poll(view.index);
        }
        (first, Instant::now(), view)
    });
    // Give the poll time to arrive. If it arrived after the kill, its first response would already show the change.
    std::thread::sleep(Duration::from_millis(300));
    let killed = Instant::now();
    site[0].kill();
    let (first, last, view) = poller.join().unwrap();
    println!(
        "a long poll answered {:.3?} after the kill, and told the new leader after {:.3?}",
        first - killed,
        last - killed
    );
    assert!(view.index > index);
    site.end();
}
