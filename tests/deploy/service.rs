//! Notifications to a service manager such as systemd, and `quorate ready`.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use rustix::process::Signal;
use test_support::{free_port, until};

use super::agent::Service;

/// A task that reports the service manager variables in its environment.
const TASK: &str = r#"
run_env { inherit = "all" }
task {
  name    = "look"
  command = ["sh", "-c", "echo socket=$NOTIFY_SOCKET watchdog=$WATCHDOG_USEC other=$OTHER"]
}
"#;

struct Manager {
    socket: UnixDatagram,
    heard: Vec<String>,
}

impl Manager {
    /// Waits for a matching message, and drops those before it.
    fn hears(&mut self, what: &str, fits: impl Fn(&str) -> bool) {
        let mut place = None;
        until(what, || {
            let mut bytes = [0; 4096];
            while let Ok(length) = self.socket.recv(&mut bytes) {
                self.heard.push(String::from_utf8_lossy(&bytes[..length]).into_owned());
            }
            place = self.heard.iter().position(|text| fits(text));
            place.is_some()
        });
        self.heard.drain(..=place.unwrap());
    }
}

#[test]
fn sd_notify_reports_startup_leader_watchdog_reload_and_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let mut manager = Manager { socket, heard: Vec::new() };
    let variables = [("NOTIFY_SOCKET", path.to_str().unwrap()), ("WATCHDOG_USEC", "600000"), ("OTHER", "seen")];
    let agent = Service::start(TASK, &variables);
    manager.hears("READY=1", |text| text == "READY=1");
    manager.hears("STATUS", |text| text.starts_with("STATUS=leader, epoch "));
    manager.hears("WATCHDOG", |text| text == "WATCHDOG=1");
    manager.hears("WATCHDOG again", |text| text == "WATCHDOG=1");
    agent.signal(Signal::HUP);
    manager.hears("RELOADING", |text| text.starts_with("RELOADING=1\nMONOTONIC_USEC="));
    agent.signal(Signal::HUP);
    manager.hears("READY after the reload", |text| text == "READY=1");
    until("the task has run", || agent.quorate(&["task", "logs", "look"]).1.contains("other="));
    let (_, log) = agent.quorate(&["task", "logs", "look"]);
    assert!(log.contains("socket= watchdog= other=seen"), "runs do not see the service manager: {log}");
    let environment = std::fs::read_to_string(format!("/proc/{}/environ", agent.pid())).unwrap();
    assert!(environment.contains("OTHER=seen") && !environment.contains("NOTIFY_SOCKET"), "{environment}");
    // The socket buffers only a few messages, and was not read during the commands.
    manager.hears("WATCHDOG before the stop", |text| text == "WATCHDOG=1");
    assert!(agent.stop().success(), "{}", agent.log());
    manager.hears("STOPPING", |text| text == "STOPPING=1");
}

#[test]
fn no_watchdog_pings_are_sent_if_watchdog_pid_is_another_process() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let mut manager = Manager { socket, heard: Vec::new() };
    let variables = [("NOTIFY_SOCKET", path.to_str().unwrap()), ("WATCHDOG_USEC", "60000"), ("WATCHDOG_PID", "1")];
    let agent = Service::start("", &variables);
    manager.hears("STATUS", |text| text.starts_with("STATUS=leader"));
    assert!(agent.stop().success(), "{}", agent.log());
    let mut bytes = [0; 4096];
    while let Ok(length) = manager.socket.recv(&mut bytes) {
        assert_ne!(&bytes[..length], b"WATCHDOG=1");
    }
}

#[test]
fn the_ready_command_reports_readiness_in_its_exit_code() {
    let agent = Service::start("", &[]);
    let (ok, said) = agent.quorate(&["ready", "-wait", "2m"]);
    assert!(ok && said == "ready\n", "{said}");
    let (ok, said) = agent.quorate(&["ready", "-live"]);
    assert!(ok && said == "alive\n", "{said}");
    assert!(!agent.quorate(&["ready", "-wait", "soon"]).0);
    assert!(agent.stop().success(), "{}", agent.log());
    let (ok, said) = agent.quorate(&["ready"]);
    assert!(!ok && said.contains("no agent is listening"), "{said}");
}

#[test]
fn an_agent_without_quorum_is_live_but_not_ready() {
    let other = free_port();
    let own = free_port();
    let cluster = format!(
        "high_availability {{\n  cluster {{\n    gossip {{\n      bind = \"127.0.0.1:{own}\"\n      join = [\"127.0.0.1:{own}\", \
         \"127.0.0.1:{other}\"]\n      expect = 2\n    }}\n  }}\n}}\n"
    );
    let agent = Service::start(&cluster, &[]);
    assert_eq!(agent.quorate(&["ready", "-live", "-wait", "2m"]), (true, "alive\n".to_owned()));
    let (ok, said) = agent.quorate(&["ready"]);
    assert!(!ok && said.contains("not ready") && said.contains("majority: "), "{said}");
}
