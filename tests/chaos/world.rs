//! The cluster, the schedule of faults, and the verdict.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::Command;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use test_support::agent::faketime;
use test_support::{Site, within};

use crate::clients::Clients;
use crate::faults::{self, Disk, Fault};
use crate::keys::Operator;
use crate::options::Options;
use crate::recorder::{self, Recorder};
use crate::report::Report;
use crate::restores;
use crate::watch::{self, LeaderMonitor};
use crate::workload::{CONSUL_IP, Consul, Workload};

pub(crate) const HOSTS: usize = 5;
/// A repaired cluster must have a leader within this time, also on a busy machine.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_mins(1);
/// The maximum number of consecutive rounds that an agent may take to find a leader.
const MAX_LEADERLESS_ROUNDS: u32 = 8;
/// Each run replaces the resource, so each run has something to lose.
const MODULE: &str = r#"
variable "services" {}
variable "program" {}
variable "socket" {}
resource "terraform_data" "each" {
  triggers_replace = timestamp()
  provisioner "local-exec" {
    command     = "\"$PROGRAM\" work \"$SOCKET\" 800"
    environment = { PROGRAM = var.program, SOCKET = var.socket }
  }
}
"#;
/// A resource for each instance. Its creation is not idempotent: the recorder counts it.
const SYNC_MODULE: &str = r#"
variable "services" {}
variable "program" {}
variable "socket" {}
resource "terraform_data" "each" {
  for_each = toset([for instance in var.services : instance.id])
  provisioner "local-exec" {
    command     = "\"$PROGRAM\" work \"$SOCKET\" 300"
    environment = { PROGRAM = var.program, SOCKET = var.socket, INSTANCE = each.key }
  }
}
"#;

/// Runs the schedule and returns the errors.
pub(crate) fn run(options: &Options) -> Vec<String> {
    let mut rng = StdRng::seed_from_u64(options.seed);
    let mut site = Site::on_hosts(HOSTS, "lan", "3200ms", Vec::new());
    let recorder = Recorder::start(site.path());
    let has_faketime = faketime().exists();
    if !has_faketime {
        println!("chaos: no clock jumps, libfaketime is not installed ({})", faketime().display());
    }
    let consul = Consul::start(site.net.as_ref().expect("hosts"), site.path());
    let disks = bootstrap(&mut site, options, &recorder, has_faketime);
    let api_clients = || (0..HOSTS).map(|host| site[host].api_client()).collect::<Vec<_>>();
    let (watch, clients) = (LeaderMonitor::start(api_clients()), Clients::start(api_clients(), 3, options.seed));
    let operator = Operator::start(api_clients(), options.seed);
    let workload =
        Workload::start(api_clients(), &consul, &recorder, worker_command(&recorder, 1_500), site.path(), options.seed);
    watch.set_faults(&[], HOSTS);
    let started_at = Instant::now();
    let mut fault_counts: BTreeMap<&'static str, u64> = BTreeMap::new();
    let mut failures = Vec::new();
    let (mut rounds, mut findings) = (0, 0);
    let mut leaderless_rounds = [0; HOSTS];
    while started_at.elapsed() < options.length && failures.is_empty() {
        rounds += 1;
        let early = started_at.elapsed() < options.length / 3;
        let count = if early { 1 } else { rng.random_range(1..=3) };
        let active_faults = choose_faults(&mut rng, count, has_faketime);
        // Some faults last until every run of an agent that is cut off must have ended.
        let is_long = rng.random_range(0..6) == 0;
        let hold = Duration::from_millis(rng.random_range(1_500..6_000));
        let hold = if is_long { hold + recorder::MAX_RUN_AFTER_CUTOFF } else { hold };
        let names: Vec<String> = active_faults.iter().map(ToString::to_string).collect();
        println!(
            "chaos: {:>6.1} s: {}, for {:.1} s",
            started_at.elapsed().as_secs_f64(),
            names.join("; "),
            hold.as_secs_f64()
        );
        watch.set_faults(&active_faults, HOSTS);
        for fault in &active_faults {
            *fault_counts.entry(fault.kind()).or_default() += 1;
            inject(&mut site, &disks, fault);
        }
        let cut_off = watch::cut_off(&active_faults, HOSTS).into_iter().map(|host| site[host].id.clone());
        recorder.record().cut_off(cut_off, Instant::now());
        std::thread::sleep(hold);
        recorder.record().cut_off([], Instant::now());
        for fault in &active_faults {
            undo_fault(&mut site, &disks, fault);
        }
        failures.extend(restart_agents(&mut site, &active_faults));
        site.net.as_ref().expect("hosts").heal();
        failures.extend(check_leader_elected(&site));
        watch.set_faults(&[], HOSTS);
        let quiet_period = Duration::from_millis(rng.random_range(500..2_500));
        std::thread::sleep(quiet_period);
        failures.extend(check_agents_rejoined(&site, &mut leaderless_rounds));
        // The report fails the run. This line shows which faults caused the finding.
        for finding in clients.findings(findings) {
            println!("chaos: WRONG ANSWER before {}: {finding}", jiff::Timestamp::now().strftime("%T"));
            findings += 1;
        }
        let connected =
            if watch::majority_is_connected(&active_faults, HOSTS) { hold + quiet_period } else { quiet_period };
        failures.extend(workload.findings().into_iter().take(3));
        let mut record = recorder.record();
        failures.extend(record.overlaps.iter().take(3).map(|text| format!("overlap: {text}")));
        failures.extend(record.late_lines.iter().take(3).map(|text| format!("a run beyond its authority: {text}")));
        failures.extend(record.stalled_tasks(&["tick", "long", "fenced", "net"], connected));
    }
    if failures.is_empty() {
        wait_for_recovery(&site, &recorder);
    }
    let gaps = watch.finish();
    let healthy = failures.is_empty();
    let ledger = if healthy { Some(clients.finish(RECOVERY_TIMEOUT)) } else { None };
    let rotations = if healthy { Some(operator.finish(RECOVERY_TIMEOUT)) } else { None };
    let progress = healthy.then(|| workload.finish(RECOVERY_TIMEOUT * 2));
    // One restore, and one more for every three minutes.
    for _ in (0..=options.length.as_secs() / 180).filter(|_| healthy) {
        failures.extend(restores::restore_snapshot(&mut site, &recorder, &mut rng));
        *fault_counts.entry("restore").or_default() += 1;
    }
    let report =
        Report { options, length: started_at.elapsed(), rounds, fault_counts, gaps, ledger, rotations, progress };
    failures.extend(report.print(&recorder.record()));
    drop(consul);
    if failures.is_empty() {
        site.end();
    } else {
        for host in 0..HOSTS {
            println!("---- {}\n{}", site[host].id, test_support::agent::tail(&site[host].log(), 40));
        }
        drop(site);
    }
    drop(disks);
    failures
}

/// Starts all agents, each with its own small disk, and waits for a leader.
fn bootstrap(site: &mut Site, options: &Options, recorder: &Recorder, has_faketime: bool) -> Vec<Disk> {
    if options.shared {
        site.shape.in_cluster = String::from("executors = \"members\"");
    }
    let disks: Vec<Disk> = (0..HOSTS).map(|host| Disk::mount(&site[host].data())).collect();
    for host in 0..HOSTS {
        configure(site, host, recorder, has_faketime, host + options.witnesses >= HOSTS);
        site[host].start();
    }
    for host in 0..HOSTS {
        site[host].wait_up();
    }
    site.wait_leader(0, &[0, 1, 2, 3, 4]);
    disks
}

/// Chooses `count` concurrent faults.
fn choose_faults(rng: &mut StdRng, count: usize, has_faketime: bool) -> Vec<Fault> {
    let mut active_faults: Vec<Fault> = Vec::new();
    while active_faults.len() < count {
        let fault = Fault::random(rng, HOSTS, has_faketime);
        // Only one fault at a time stops the same host.
        if fault
            .required_host()
            .is_none_or(|host| !active_faults.iter().any(|other| other.required_host() == Some(host)))
        {
            active_faults.push(fault);
        }
    }
    active_faults
}

/// Waits for a leader after all faults are repaired. Returns an error if there is none.
fn check_leader_elected(site: &Site) -> Option<String> {
    let healed_at = Instant::now();
    while site_leader(site).is_none() {
        if healed_at.elapsed() >= RECOVERY_TIMEOUT {
            return Some(format!("nobody leads {RECOVERY_TIMEOUT:?} after everything was healed"));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    None
}

/// Counts for each agent the rounds in a row at whose end it knew no leader. Returns an error if one does not come back.
fn check_agents_rejoined(site: &Site, leaderless_rounds: &mut [u32; HOSTS]) -> Option<String> {
    for (host, rounds) in leaderless_rounds.iter_mut().enumerate() {
        *rounds = if site.view(host).is_some_and(|view| view.leader.is_some()) { 0 } else { *rounds + 1 };
    }
    let host = leaderless_rounds.iter().position(|rounds| *rounds >= MAX_LEADERLESS_ROUNDS)?;
    Some(format!("{} has known no leader after {MAX_LEADERLESS_ROUNDS} rounds in a row", site[host].id))
}

/// Waits after the last fault until there is one leader, all agents are alive, and the tasks complete a run.
fn wait_for_recovery(site: &Site, recorder: &Recorder) {
    // Any agent may be the leader. After this many failures, the lowest ID must be alive for up to five minutes before
    // it regains leadership.
    within(RECOVERY_TIMEOUT, "one agent leads and all say so", || {
        let views: Vec<_> = (0..HOSTS).filter_map(|host| site.view(host)?.leader).collect();
        let leader = site_leader(site).map(|host| site[host].id.clone());
        views.len() == HOSTS && leader.is_some_and(|leader| views.iter().all(|seen| *seen == leader))
    });
    for host in 0..HOSTS {
        site.wait_view(host, "all are alive", |view| view.members.iter().all(|member| member.state == "alive"));
    }
    wait_for_task_runs(recorder);
}

pub(crate) fn site_leader(site: &Site) -> Option<usize> {
    (0..HOSTS).find(|host| site[*host].leads())
}

/// A command that reports to the recorder for `ms` milliseconds.
fn worker_command(recorder: &Recorder, ms: u32) -> Vec<String> {
    let program = std::env::current_exe().expect("this program").display().to_string();
    vec![program, "work".to_owned(), recorder.socket.display().to_string(), ms.to_string()]
}

/// Writes the configuration. The tasks report to the recorder, two of them through Terraform.
fn configure(site: &mut Site, host: usize, recorder: &Recorder, has_faketime: bool, is_witness: bool) {
    let mut text = format!("\nconsul {{\n  address = \"{CONSUL_IP}:8500\"\n}}\nbuffer_period {{ enabled = false }}\n");
    let task = |text: &mut String, name: &str, ms: u32, condition: &str| {
        let command = worker_command(recorder, ms);
        let _written = write!(
            text,
            "\ntask {{\n  name    = \"{name}\"\n  command = {command:?}\n  grace   = \"1s\"\n  {condition}\n}}\n"
        );
    };
    task(&mut text, "tick", 200, "condition \"schedule\" { cron = \"* * * * * * *\" }");
    task(&mut text, "long", 4_000, "condition \"schedule\" { cron = \"*/6 * * * * * *\" }");
    task(&mut text, "fenced", 700, "condition \"schedule\" { cron = \"*/2 * * * * * *\" }");
    task(&mut text, "flock", 100, "condition \"members\" {}");
    task(&mut text, "asked", 300, "condition \"schedule\" { cron = \"0 0 0 1 1 * 2099\" }");
    // The cluster keeps the states of these tasks.
    let command = worker_command(recorder, 0);
    let quoted = |text: &str| format!("{:?}", format!("{text:?}"));
    for (name, source, condition) in [
        ("net", MODULE, "condition \"schedule\" { cron = \"*/9 * * * * * *\" }"),
        ("sync", SYNC_MODULE, "condition \"services\" { names = [\"web\"] }"),
    ] {
        let module = site.path().join(format!("module-{name}"));
        if !module.exists() {
            std::fs::create_dir(&module).expect("make the module's directory");
            std::fs::write(module.join("main.tf"), source).expect("write the module");
        }
        let _written = write!(
            text,
            "\ntask {{\n  name = \"{name}\"\n  module = \"{}\"\n  grace = \"2s\"\n  \
             variables = {{ program = {}, socket = {} }}\n  {condition}\n}}\n",
            module.display(),
            quoted(&command[0]),
            quoted(&command[2]),
        );
    }
    if is_witness {
        text.push_str("\nrole = \"witness\"\n");
    }
    site.shape.more = text;
    site.configure(host);
    if has_faketime {
        site[host].use_fake_clock();
    }
}

fn inject(site: &mut Site, disks: &[Disk], fault: &Fault) {
    let net = site.net.as_ref().expect("hosts");
    match fault {
        Fault::Split(group) | Fault::Mute(group) => {
            let both = matches!(fault, Fault::Split(_));
            for a in group {
                for b in (0..HOSTS).filter(|b| !group.contains(b)) {
                    net.drop_incoming(b, *a);
                    if both {
                        net.drop_incoming(*a, b);
                    }
                }
            }
        }
        Fault::OneWay { deaf, to } => net.drop_incoming(*deaf, *to),
        Fault::Loss(percent) => {
            for host in 0..HOSTS {
                let rule = format!("ip saddr 10.77.0.0/24 numgen random mod 100 < {percent} drop");
                faults::disturb(&net.host(host), &rule);
            }
        }
        Fault::Corruption(host, percent) => {
            let rule = format!("udp dport 8559 numgen random mod 100 < {percent} @th,160,8 set 0x7a");
            faults::disturb(&net.host(*host), &rule);
        }
        Fault::Delay(host) => faults::set_slow_link(&net.host(*host), true),
        Fault::Duplicates(host, percent) => {
            let to = (host + 1) % HOSTS;
            faults::duplicate(&net.switch(), &format!("p{host}"), &format!("p{to}"), *percent);
        }
        Fault::Pause(host) => site[*host].signal(Signal::STOP),
        Fault::TcpLost(host) => {
            let rule = format!("iifname eth0 ip saddr != {CONSUL_IP} meta l4proto tcp drop");
            faults::disturb(&net.host(*host), &rule);
        }
        Fault::ConsulLost(host) => faults::disturb(&net.host(*host), &format!("ip saddr {CONSUL_IP} drop")),
        Fault::Stalls(host) => {
            for stall in [150, 700, 400] {
                site[*host].signal(Signal::STOP);
                std::thread::sleep(Duration::from_millis(stall));
                site[*host].signal(Signal::CONT);
                std::thread::sleep(Duration::from_millis(300));
            }
        }
        Fault::Reload(host) => site[*host].signal(Signal::HUP),
        Fault::KillWithGuardian(host) => site[*host].kill_with_guardian(),
        Fault::Kill(host) => site[*host].kill(),
        Fault::PowerCut(host) => {
            let namespace = net.host(*host);
            power_cut(site, *host, &namespace);
        }
        Fault::Stop(host) => {
            site[*host].signal(Signal::TERM);
            site[*host].wait_end();
        }
        Fault::FullDisk(host) => disks[*host].fill(),
        Fault::Clock(host, seconds) => site[*host].set_clock(*seconds),
    }
}

/// Stops everything on a host, then kills it, so that no guardian can send a message.
fn power_cut(site: &mut Site, host: usize, namespace: &str) {
    site[host].find_guardian();
    for signal in ["-STOP", "-KILL"] {
        let pids = Command::new("ip").args(["netns", "pids", namespace]).output().expect("run ip");
        let pids = String::from_utf8_lossy(&pids.stdout).into_owned();
        let pids: Vec<&str> = pids.split_whitespace().collect();
        if !pids.is_empty() {
            drop(Command::new("kill").arg(signal).args(&pids).output());
        }
    }
    site[host].wait_end();
}

fn undo_fault(site: &mut Site, disks: &[Disk], fault: &Fault) {
    let net = site.net.as_ref().expect("hosts");
    match fault {
        Fault::Split(_) | Fault::Mute(_) | Fault::OneWay { .. } => net.heal(),
        Fault::Loss(_) => (0..HOSTS).for_each(|host| faults::disturb(&net.host(host), "")),
        Fault::Corruption(host, _) | Fault::TcpLost(host) | Fault::ConsulLost(host) => {
            faults::disturb(&net.host(*host), "");
        }
        Fault::Delay(host) => faults::set_slow_link(&net.host(*host), false),
        Fault::Duplicates(host, _) => faults::duplicate(&net.switch(), &format!("p{host}"), "", 0),
        Fault::Pause(host) => site[*host].signal(Signal::CONT),
        Fault::FullDisk(host) => disks[*host].clear(),
        Fault::Clock(host, _) => site[*host].set_clock(0),
        Fault::Stalls(_)
        | Fault::Reload(_)
        | Fault::Kill(_)
        | Fault::KillWithGuardian(_)
        | Fault::PowerCut(_)
        | Fault::Stop(_) => {}
    }
}

/// Restarts the agents that faults terminated. An agent that exited for any other reason is a failure.
fn restart_agents(site: &mut Site, faults: &[Fault]) -> Vec<String> {
    let mut failures = Vec::new();
    let mut down = Vec::new();
    for host in 0..HOSTS {
        if faults.iter().any(|fault| fault.terminated_host() == Some(host)) {
            down.push(host);
        } else if !site[host].is_running() {
            failures.push(format!("{} ended by itself", site[host].id));
        }
    }
    for host in down {
        site[host].start();
        site[host].wait_up();
    }
    failures
}

/// After all faults, every task must run to its end once more.
fn wait_for_task_runs(recorder: &Recorder) {
    let ended = |task: &str| recorder.record().ended.get(task).copied().unwrap_or(0);
    for task in ["tick", "fenced", "long", "net"] {
        let before = ended(task);
        within(RECOVERY_TIMEOUT, &format!("{task} runs to its end after all faults"), || ended(task) > before);
    }
}
