//! Gossip among many real agents on one machine, compared with Serf: cold start, failure detection and idle traffic.
//!
//! Agent logs are piped and timestamped on arrival, so measuring needs no requests. Three agents bootstrap the cluster
//! and are the seeds for all others.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::process::ExitCode;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;
use serde_json::{Value, json};
use test_support::SiteConfig;
use test_support::net::LoopbackNamespace;

use crate::program::{LogEvent, Program, SEEDS, api, gossip, name, number, seeds};
use crate::serf::Serf;
use crate::support::agent::MeasuredAgent;
use crate::support::report::{Report, Summary, load, merge, round};
use crate::support::run_starts::now;
use crate::support::wait::{random, sleep, until};
use crate::support::{net, process};

/// Cold start, detection and traffic of many agents on the loopback, side by side with Serf
///
/// As root, it runs in a network namespace and counts the loopback traffic. Without root, traffic is not shown.
/// Serf is taken from Debian's trixie suite into a temporary directory (nothing is installed), or from the PATH.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Cluster sizes
    #[arg(long, value_delimiter = ',', default_values_t = [3, 20, 50])]
    nodes: Vec<usize>,
    /// Cold starts per size, each with one agent failure
    #[arg(long, default_value_t = 5)]
    starts: usize,
    /// How long to watch the idle cluster, once for each size
    #[arg(long, default_value_t = 20.0)]
    seconds: f64,
    /// gossip { profile }
    #[arg(long, default_value = "lan")]
    profile: String,
    /// Without Serf
    #[arg(long)]
    no_serf: bool,
    /// One start of each size, 10 seconds
    #[arg(long)]
    quick: bool,
}

/// The measurements of one size.
#[derive(Debug, Default)]
struct Measurements {
    full_view: Vec<Duration>,
    all_down: Vec<Duration>,
    /// Bytes and packets per agent and second.
    traffic: Option<(f64, f64)>,
    /// Percent of one core, for all agents together.
    cpu: f64,
    /// Resident and proportional memory in KiB, for all agents together.
    memory: (u64, u64),
}

/// Measures and prints.
pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let (starts, seconds) = if arguments.quick { (1, 10.0) } else { (arguments.starts, arguments.seconds) };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    println!(
        "{cores} cores, load average {} at the start; profile {}; {starts} cold starts of each size",
        load(),
        arguments.profile
    );
    let island = net::isolated_loopback();
    if island.is_none() {
        println!("without root and ip (iproute2): using the host's loopback, so traffic is not counted");
    }
    let serf = if arguments.no_serf { Err("--no-serf".to_owned()) } else { Serf::find() };
    let mut report = Report::default();
    println!(
        "  {:<8} {:>3} {:>19} {:>19} {:>11} {:>11} {:>9} {:>11} {:>11}",
        "",
        "N",
        "full view s: med/max",
        "detection s: med/max",
        "B/s each",
        "packets/s",
        "CPU %",
        "RSS MiB each",
        "PSS MiB each"
    );
    let mut programs: Vec<Box<dyn Program>> = vec![Box::new(Quorate::new(&arguments.profile))];
    match serf {
        Ok(serf) => programs.push(Box::new(serf)),
        Err(reason) => println!("  serf: not available ({reason})"),
    }
    for &nodes in &arguments.nodes {
        let mut first: Option<(f64, f64)> = None;
        for program in &mut programs {
            let mut measurements = Measurements::default();
            for start in 0..starts {
                let seconds = if start == 0 { Some(seconds) } else { None };
                measure_once(program.as_mut(), nodes, island.as_ref(), seconds, &mut measurements);
                program.clear();
            }
            let line = print_row(program.name(), nodes, &measurements);
            let medians = (Summary::of(&measurements.full_view).median, Summary::of(&measurements.all_down).median);
            let ratio = match first {
                Some((view, down)) => {
                    println!(
                        "           relative to quorate: full view x{:.1}, detection x{:.1}",
                        medians.0 / view,
                        medians.1 / down
                    );
                    json!({ "full_view_ratio": round(medians.0 / view), "death_ratio": round(medians.1 / down) })
                }
                None => json!({}),
            };
            first = first.or(Some(medians));
            report.add("gossip", &merge(merge(line, &ratio), &json!({ "profile": arguments.profile })));
        }
    }
    println!("  target at 50: full view below 2 s in every run, failure detected by all below 2.5 s");
    println!("  traffic: IP and UDP or TCP headers included, as the loopback counts it; CPU: of one core, all agents");
    report.print();
    ExitCode::SUCCESS
}

fn print_row(name: &str, nodes: usize, measurements: &Measurements) -> Value {
    let (view, down) = (Summary::of(&measurements.full_view), Summary::of(&measurements.all_down));
    let pair = |summary: Summary| format!("{:.2} / {:.2}", summary.median, summary.worst);
    let (bytes, packets) = measurements.traffic.unwrap_or_default();
    let each = |kib: u64| kib as f64 / 1024.0 / nodes as f64;
    let (resident, proportional) = (each(measurements.memory.0), each(measurements.memory.1));
    let cpu = measurements.cpu;
    println!(
        "  {name:<8} {nodes:>3} {:>19} {:>19} {bytes:>11.0} {packets:>11.1} {cpu:>9.2} {resident:>11.2} {proportional:>11.2}",
        pair(view),
        pair(down)
    );
    json!({
        "program": name, "nodes": nodes, "full_view": view.json(), "death_seen_by_all": down.json(),
        "bytes_per_s_each": round(bytes), "packets_per_s_each": round(packets), "cpu_percent_all": round(cpu),
        "rss_mib_each": round(resident), "pss_mib_each": round(proportional),
    })
}

/// Measures a cold start, an idle period and an agent failure.
fn measure_once(
    program: &mut dyn Program,
    nodes: usize,
    island: Option<&LoopbackNamespace>,
    idle: Option<f64>,
    measurements: &mut Measurements,
) {
    let (log_tx, log_rx) = mpsc::channel();
    let started_at = now();
    for number in 0..nodes {
        let log = program.start(number, nodes, island.map(LoopbackNamespace::name));
        let log_tx = log_tx.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(log).lines() {
                let Ok(line) = line else { return };
                if log_tx.send((number, now(), line)).is_err() {
                    return;
                }
            }
        });
    }
    let mut seen = BTreeSet::new();
    let mut last = started_at;
    let listen =
        |expected: LogEvent, seen: &mut BTreeSet<(usize, usize)>, last: &mut Duration, program: &dyn Program| {
            for (number, at, line) in drain(&log_rx) {
                let parsed = program.parse(&line).filter(|(event, member)| *event == expected && *member != number);
                if let Some((_, member)) = parsed
                    && seen.insert((number, member))
                {
                    *last = at;
                }
            }
        };
    until("every agent lists every other", Duration::from_millis(20), || {
        listen(LogEvent::Alive, &mut seen, &mut last, program);
        seen.len() == nodes * (nodes - 1)
    });
    measurements.full_view.push(last - started_at);
    sleep(Duration::from_secs(3));
    if let Some(seconds) = idle {
        measure_idle(program, nodes, island, seconds, measurements);
    }
    sleep(random(Duration::from_secs(1)));
    listen(LogEvent::Down, &mut BTreeSet::new(), &mut last, program);
    // With N = 3 this is an initial voter, otherwise an agent that joined later.
    let victim = nodes - 1;
    let pids = program.pids(victim);
    let killed_at = now();
    pids.into_iter().rev().for_each(|pid| process::signal(pid, Signal::KILL));
    let mut seen = BTreeSet::new();
    until("all agents detect the failure", Duration::from_millis(20), || {
        listen(LogEvent::Down, &mut seen, &mut last, program);
        seen.iter().filter(|(_, member)| *member == victim).count() == nodes - 1
    });
    measurements.all_down.push(last - killed_at);
}

fn measure_idle(
    program: &mut dyn Program,
    nodes: usize,
    island: Option<&LoopbackNamespace>,
    seconds: f64,
    measurements: &mut Measurements,
) {
    // By then the announcements after the cold start have ended.
    sleep(Duration::from_secs(5));
    let pids: Vec<u32> = (0..nodes).flat_map(|number| program.pids(number)).collect();
    let cpu = || pids.iter().map(|pid| process::cpu(*pid)).sum::<Duration>();
    let traffic = || island.map(LoopbackNamespace::traffic);
    let (before, used, started_at) = (traffic(), cpu(), now());
    sleep(Duration::from_secs_f64(seconds));
    let took = (now() - started_at).as_secs_f64();
    measurements.cpu = (cpu() - used).as_secs_f64() / took * 100.0;
    let rate = |now: u64, before: u64| (now - before) as f64 / took / nodes as f64;
    measurements.traffic = before.zip(traffic()).map(|(before, now)| (rate(now.0, before.0), rate(now.1, before.1)));
    let memory = pids.iter().map(|pid| process::memory(*pid));
    measurements.memory = memory.fold((0, 0), |sum, one| (sum.0 + one.resident, sum.1 + one.proportional));
}

fn drain<T>(receiver: &Receiver<T>) -> impl Iterator<Item = T> {
    std::iter::from_fn(|| receiver.try_recv().ok())
}

/// The Quorate agents under measurement.
struct Quorate {
    config: SiteConfig,
    agents: Vec<MeasuredAgent>,
    dir: Option<tempfile::TempDir>,
}

impl Quorate {
    fn new(profile: &str) -> Self {
        Self { config: SiteConfig::new("bench", SEEDS, profile, "1h"), agents: Vec::new(), dir: None }
    }
}

impl Program for Quorate {
    fn name(&self) -> &'static str {
        "quorate"
    }

    fn start(&mut self, number: usize, nodes: usize, namespace: Option<&str>) -> Box<dyn Read + Send> {
        let make = || tempfile::Builder::new().prefix("quorate-bench-").tempdir().expect("make a directory");
        let dir = self.dir.get_or_insert_with(make);
        self.config.expect = SEEDS.min(nodes);
        let join: Vec<String> = seeds(nodes).map(|seed| seed.to_string()).collect();
        let namespace = namespace.map(str::to_owned);
        let mut agent = MeasuredAgent::new(&name(number), dir.path(), gossip(number), api(number), namespace);
        agent.configure(&self.config, &join, None);
        let log = agent.start_piped();
        self.agents.push(agent);
        Box::new(log)
    }

    fn pids(&mut self, number: usize) -> Vec<u32> {
        self.agents[number].pids()
    }

    fn parse(&self, line: &str) -> Option<(LogEvent, usize)> {
        let patterns = [("member is alive", LogEvent::Alive), ("member is down", LogEvent::Down)];
        let (_, event) = patterns.into_iter().find(|(text, _)| line.contains(text))?;
        let (_, rest) = line.split_once("member=")?;
        Some((event, number(rest.split_whitespace().next()?)?))
    }

    fn clear(&mut self) {
        self.agents.clear();
        self.dir = None;
    }
}
