//! Machines that keep gossiping while a disk, the process table or a route fails. No operator acts.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use serde_json::{Value, json};
use test_support::{Consul, Running, Site, free_port, until};

const DELEGATION: &str = "executors = \"members\"\n";
/// The command fails on an agent that has the file `no-route`.
const TASK: &str = r#"
task {
  name    = "t"
  command = ["sh", "-c", "test ! -e no-route && cat id - > ../device"]
  targets = ["fw"]
  grace   = "2s"
  buffer_period { enabled = false }
  policy { retries = 0 }
  condition "services" { names = ["web"] }
}
"#;

/// Three agents with one task, which writes its executor's ID and the instances of `web` to a device file.
struct Fixture {
    site: Site,
    consul: Consul,
}

impl Fixture {
    /// `checks` has each agent's port for the target's `check`.
    fn start(in_cluster: &str, checks: [Option<u16>; 3]) -> Self {
        let (mut site, consul) = (Site::new(3, "calm", "5400ms", Vec::new()), Consul::start());
        in_cluster.clone_into(&mut site.shape.in_cluster);
        for (number, port) in checks.into_iter().enumerate() {
            let check = port.map_or_else(String::new, |port| format!("check = \"localhost:{port}\""));
            let address = consul.address();
            site.shape.more = format!("consul {{ address = \"{address}\" }}\ntarget \"fw\" {{ {check} }}{TASK}");
            site.start(number);
        }
        site.wait_leader(0, &[0, 1, 2]);
        let fixture = Self { site, consul };
        fixture.apply("first");
        fixture.wait_health(1, "healthy", 1, "");
        fixture
    }

    /// Restarts an agent with an edited configuration, and waits until it is ready.
    fn restart(&mut self, number: usize, edit: impl FnOnce(String) -> String) {
        let agent = &mut self.site[number];
        agent.stop();
        fs::write(agent.config(), edit(fs::read_to_string(agent.config()).unwrap())).unwrap();
        agent.start();
        until("the agent is ready", || self.get(number, "/readyz")["ready"] == true);
    }

    /// Registers an instance, and waits until the device has it. Returns the agent that applied it.
    fn apply(&self, instance: &str) -> usize {
        let service = json!({"Service": "web", "ID": instance});
        self.consul.put("catalog/register", &json!({"Node": "n", "Address": "10.0.0.1", "Service": service}));
        test_support::wait_for(&format!("the device has {instance}"), || {
            let device = fs::read_to_string(self.site.path().join("device")).ok().filter(|it| it.contains(instance))?;
            (0..3).find(|number| device.starts_with(&self.site[*number].id))
        })
    }

    fn get(&self, number: usize, path: &str) -> Value {
        self.site[number].get(path).map_or(Value::Null, |response| response.json())
    }

    fn wait_health(&self, number: usize, status: &str, tolerance: u64, problem: &str) {
        until(&format!("health is {status} with tolerance {tolerance} and {problem:?}"), || {
            let health = &self.get(number, "/status/cluster")["health"];
            health["status"] == status
                && health["failure_tolerance"] == tolerance
                && health.to_string().contains(problem)
        });
    }

    fn wait_status(&self, number: usize, text: &str) {
        until(&format!("status says {text:?}"), || {
            let status = String::from_utf8(self.site.command(number, &["status"]).stdout).unwrap();
            status.split_whitespace().collect::<Vec<_>>().join(" ").contains(text)
        });
    }

    /// Tampers with the system calls of an agent and its guardian until the result is dropped. With a `path` in the
    /// agent's directory, only the calls that use it are affected.
    fn inject(&self, number: usize, path: Option<&str>, fault: &str) -> Running {
        let agent = &self.site[number];
        let pids = agent.find_guardian().map(|guardian| guardian.pid).into_iter().chain([agent.pid()]);
        let mut strace = Command::new("strace");
        strace
            .args(["-f", "-qq", "-o/dev/null", &format!("--inject={fault}")])
            .args(pids.map(|pid| format!("-p{pid}")));
        strace.args(path.map(|path| format!("-P{}", agent.dir.join(path).display())));
        let strace = Running::start(strace.stdin(Stdio::null()), None);
        until("strace is attached", || {
            !fs::read_to_string(format!("/proc/{}/status", agent.pid())).unwrap().contains("TracerPid:\t0")
        });
        strace
    }
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced_and_stops_counting() {
    let cluster = Fixture::start("", [None; 3]);
    let fault = cluster.inject(0, Some("data/quorate.redb"), "fdatasync:delay_enter=600s");
    assert_eq!(cluster.apply("during-the-stall"), 0, "the other disks are a majority");
    cluster.wait_health(1, "degraded", 0, "a1 does not store the writes of a2");
    assert_eq!(cluster.apply("after-the-failover"), 1);
    drop(fault);
    cluster.wait_health(1, "healthy", 1, "");
}

#[test]
fn a_cluster_of_one_keeps_its_leader_and_shows_its_status_while_its_writes_hang() {
    let mut single = Fixture { site: Site::new(1, "calm", "5400ms", Vec::new()), consul: Consul::start() };
    single.site.bootstrap();
    let _fault = single.inject(0, None, "fsync,fdatasync:delay_enter=600s");
    let state = json!({"version": 4, "lineage": "l", "serial": 1}).to_string();
    let mut push = TcpStream::connect(single.site[0].addr.to_string()).unwrap();
    let head = format!("PUT /v1/cluster/state/t HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}", state.len());
    write!(push, "{head}\r\n\r\n{state}").unwrap();
    single.wait_status(0, "has finished no write");
    assert_eq!(single.get(0, "/status/cluster")["leader"], "a1");
    assert_eq!(single.get(0, "/v1/cluster/state")["states"], json!([]));
    push.set_nonblocking(true).unwrap();
    assert!(push.read(&mut [0]).is_err(), "the push is still waiting for the disk");
}

#[test]
fn an_idle_witness_with_a_read_only_disk_stops_counting_until_it_is_writable() {
    let mut cluster = Fixture::start("", [None; 3]);
    cluster.restart(2, |config| format!("role = \"witness\"\n{config}"));
    let fault = cluster.inject(2, Some("data/quorate.witness"), "pwrite64:error=EROFS");
    cluster.wait_health(1, "degraded", 0, "a3 does not store the writes of a1");
    cluster.wait_health(1, "degraded", 0, "a3 cannot write to its disk");
    cluster.wait_status(0, "Read-only file system");
    drop(fault);
    cluster.wait_health(1, "healthy", 1, "");
}

#[test]
fn disks_that_are_slower_than_the_lease_keep_and_elect_a_leader() {
    let cluster = Fixture::start("", [None; 3]);
    let epoch = cluster.get(1, "/status/cluster")["epoch"].clone();
    let _faults = [0, 1, 2].map(|number| cluster.inject(number, None, "fsync,fdatasync:delay_enter=2s"));
    cluster.apply("slowly");
    cluster.site[2].wait_log("the disk is slow");
    cluster.wait_status(1, "a slow disk");
    cluster.wait_health(1, "healthy", 1, "");
    assert_eq!(cluster.get(1, "/status/cluster")["epoch"], epoch);
    cluster.site[0].kill();
    assert_ne!(cluster.apply("after-the-failover"), 0);
}

#[test]
fn a_leader_with_the_only_slow_disk_gives_way_while_the_cluster_stays_healthy() {
    let cluster = Fixture::start("", [None; 3]);
    let _fault = cluster.inject(0, None, "fsync,fdatasync:delay_enter=1s");
    assert_eq!(cluster.apply("slowly"), 0);
    until("a2 leads", || cluster.get(2, "/status/cluster")["leader"] == "a2");
    cluster.site[0].wait_log("this agent has a slow disk, so a2 is the better leader");
    assert_eq!(cluster.apply("quickly"), 1);
    cluster.wait_health(1, "healthy", 1, "");
}

#[test]
fn a_leader_that_cannot_start_a_process_gives_its_tasks_away() {
    let cluster = Fixture::start("", [None; 3]);
    let _fault = cluster.inject(0, None, "/^(clone3?|v?fork)$:error=EAGAIN");
    assert_eq!(cluster.apply("second"), 1);
    cluster.wait_health(1, "degraded", 1, "cannot start a process");
}

/// Leaves an agent room for two processes until it reports that, and then waits for its recovery.
fn assert_process_limit_is_reported(cluster: Fixture, number: usize) {
    let problem = format!("{} cannot start a process", cluster.site[number].id);
    let root = ["/sys/fs/cgroup/pids", "/sys/fs/cgroup"].map(Path::new).into_iter().find(|it| it.exists()).unwrap();
    let cgroup = root.join(format!("quorate-test-{}", std::process::id()));
    fs::create_dir(&cgroup).unwrap();
    fs::write(cgroup.join("cgroup.procs"), cluster.site[number].pid().to_string()).unwrap();
    until("the shortfall is reported", || {
        let used: u32 = fs::read_to_string(cgroup.join("pids.current")).unwrap().trim().parse().unwrap();
        fs::write(cgroup.join("pids.max"), (used + 2).to_string()).unwrap();
        cluster.get(1, "/status/cluster")["health"].to_string().contains(&problem)
    });
    fs::write(cgroup.join("pids.max"), "max").unwrap();
    cluster.wait_health(1, "healthy", 1, "");
    drop(cluster);
    until("the cgroup is empty", || fs::remove_dir(&cgroup).is_ok());
}

#[test]
fn a_follower_with_room_for_one_process_but_not_for_a_run_is_reported() {
    assert_process_limit_is_reported(Fixture::start("", [None; 3]), 2);
}

#[test]
fn a_busy_leader_with_room_for_one_process_is_reported_after_a_failed_run() {
    let cluster = Fixture::start("", [None; 3]);
    let tasks = r#"
        task { name = "long" command = ["sh", "-c", "touch ../busy; exec sleep 600"] grace = "1s" }
        task { name = "fails" command = ["false"] condition "schedule" { cron = "* * * * * * *" } }"#;
    let file = cluster.site[0].config();
    fs::write(&file, fs::read_to_string(&file).unwrap() + tasks).unwrap();
    assert!(cluster.site.command(0, &["reload"]).status.success());
    until("the long run has started", || cluster.site.path().join("busy").exists());
    assert_process_limit_is_reported(cluster, 0);
}

/// A proxy for Consul that can time out on the requests for instances.
#[derive(Default)]
struct Gateway {
    times_out: AtomicBool,
    timeouts: AtomicUsize,
}

impl Gateway {
    fn serve(&self, mut client: TcpStream, consul: &str) -> std::io::Result<()> {
        let mut server = TcpStream::connect(consul)?;
        let (mut responses, mut receiver) = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || std::io::copy(&mut responses, &mut receiver));
        let mut request = [0; 4096];
        while let length @ 1.. = client.read(&mut request)? {
            if request.starts_with(b"GET /v1/health/service/") && self.times_out.load(Ordering::Relaxed) {
                self.timeouts.fetch_add(1, Ordering::Relaxed);
                client.write_all(b"HTTP/1.1 504 Gateway Timeout\r\ncontent-length: 0\r\n\r\n")?;
            } else {
                server.write_all(&request[..length])?;
            }
        }
        server.shutdown(std::net::Shutdown::Both)
    }
}

#[test]
fn a_leader_whose_watch_keeps_timing_out_stays_away_until_it_can_read_the_instances() {
    let mut cluster = Fixture::start("", [None; 3]);
    let (listener, consul) = (TcpListener::bind(("127.0.0.1", free_port())).unwrap(), cluster.consul.address());
    let (address, gateway) = (listener.local_addr().unwrap().to_string(), Arc::new(Gateway::default()));
    let shared = (gateway.clone(), consul.clone());
    thread::spawn(move || {
        for (client, (gateway, consul)) in listener.incoming().flatten().zip(std::iter::repeat(shared)) {
            thread::spawn(move || gateway.serve(client, &consul));
        }
    });
    gateway.times_out.store(true, Ordering::Relaxed);
    cluster.restart(0, |config| config.replace(&consul, &address));
    cluster.site.wait_leader(0, &[0, 1, 2]);
    assert_eq!(cluster.apply("second"), 1);

    let timeouts = gateway.timeouts.load(Ordering::Relaxed);
    until("a1 has tried again", || gateway.timeouts.load(Ordering::Relaxed) >= timeouts + 2);
    let status = cluster.get(1, "/status/cluster");
    assert_eq!((&status["leader"], &status["health"]["status"]), (&json!("a2"), &json!("degraded")));
    gateway.times_out.store(false, Ordering::Relaxed);
    cluster.wait_health(1, "healthy", 1, "");
}

#[test]
fn a_leader_whose_working_dir_hangs_does_not_wait_for_its_run() {
    let cluster = Fixture::start("", [None; 3]);
    let fault = cluster.inject(0, Some("tasks/t"), "%file:delay_enter=600s");
    assert_eq!(cluster.apply("second"), 1);
    cluster.site[0].wait_log("cannot wait for its runs");
    drop(fault);
    until("a1 leads again", || cluster.get(0, "/status/cluster")["leader"] == "a1");
    assert_eq!(cluster.apply("third"), 0);
}

#[test]
fn a_delegated_run_moves_when_its_working_dir_hangs() {
    let cluster = Fixture::start(DELEGATION, [None; 3]);
    assert!(cluster.site.command(0, &["drain", "a1"]).status.success());
    let executor = cluster.apply("second");
    // Only writes hang, so the executor accepts the run.
    let _fault = cluster.inject(executor, Some("tasks/t"), "/^open:delay_enter=600s");
    assert_eq!(cluster.apply("third"), 3 - executor);
}

/// Returns a port and a listener for each agent.
fn devices() -> ([Option<u16>; 3], [Option<TcpListener>; 3]) {
    let ports = [(); 3].map(|()| free_port());
    (ports.map(Some), ports.map(|port| Some(TcpListener::bind(("127.0.0.1", port)).unwrap())))
}

#[test]
fn a_failed_run_moves_away_from_the_only_executor_that_cannot_reach_the_device() {
    let (ports, mut listeners) = devices();
    let cluster = Fixture::start(DELEGATION, ports);
    let executor = cluster.apply("second");
    listeners[executor] = None;
    fs::write(cluster.site[executor].dir.join("no-route"), "").unwrap();
    assert_ne!(cluster.apply("third"), executor);
    assert_eq!(cluster.get(1, "/status/cluster")["leader"], "a1");
}

#[test]
fn leadership_moves_away_from_an_agent_that_cannot_reach_the_device_and_a_rollout_stops_there() {
    let (ports, mut listeners) = devices();
    let mut cluster = Fixture::start("", ports);
    cluster.site[2].stop();
    listeners[2] = None;
    cluster.site[2].start();
    until("the restarted agent reports its shortfall", || {
        let readiness = cluster.get(2, "/readyz");
        assert_ne!(readiness["ready"], true);
        readiness.to_string().contains("cannot reach a device")
    });

    listeners[0] = None;
    fs::write(cluster.site[0].dir.join("no-route"), "").unwrap();
    assert_eq!(cluster.apply("second"), 1);
    cluster.wait_health(1, "degraded", 0, "a1 cannot reach a device");
    cluster.wait_status(1, "cannot connect to target \"fw\"");

    listeners[1] = None;
    cluster.wait_health(1, "healthy", 1, "");
    // Without its broken route, a1 would be eligible after ten seconds and lead again.
    thread::sleep(std::time::Duration::from_secs(20));
    assert_eq!(cluster.apply("during-the-outage"), 1);
    fs::remove_file(cluster.site[0].dir.join("no-route")).unwrap();
    let _devices = ports.map(|port| TcpListener::bind(("127.0.0.1", port.unwrap())).unwrap());
    until("a1 leads again", || cluster.get(2, "/status/cluster")["leader"] == "a1");
}

#[test]
fn a_device_that_nobody_reaches_is_shown_on_its_task_and_changes_nothing() {
    let port = Some(free_port());
    let cluster = Fixture::start("", [port, None, port]);
    cluster.wait_status(1, "no agent that checks target \"fw\" can connect");
    assert_eq!(cluster.get(0, "/status/cluster")["health"]["status"], "healthy");
    assert_eq!(cluster.apply("second"), 0);
}

#[test]
fn a_single_agent_checks_the_address_that_it_last_loaded() {
    let mut single = Fixture { site: Site::new(1, "calm", "5400ms", Vec::new()), consul: Consul::start() };
    let head =
        format!("http_addr = \"{}\"\nconsul {{ address = \"{}\" }}", single.site[0].addr, single.consul.address());
    let file = single.site[0].config();
    let configure = |address: &str| fs::write(&file, format!("{head}\ntarget \"fw\" {{ check = {address:?} }}{TASK}"));
    configure(&format!("127.0.0.1:{}", free_port())).unwrap();
    single.site[0].start();
    single.wait_status(0, "no agent that checks target");

    configure(&single.consul.address()).unwrap();
    assert!(single.site.command(0, &["reload"]).status.success());
    until("the warning clears", || single.get(0, "/v1/cluster/tasks")["tasks"][0].get("target_warnings").is_none());
}
