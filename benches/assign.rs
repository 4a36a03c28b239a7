//! Measures the leader's delegation overhead: `scripts/bench/share --only assign`.
//!
//! Measures only the task state machine, without the journal, network or processes. There are three cases: a new leader
//! assigns a run of every task; it does so with far fewer slots than tasks; and a run finishes and its slot goes to the
//! next waiting task.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chrono::Local;
use clap::Args;
use quorate::definition::TaskSpec;
use quorate::definition::run_on::{Executor, RunOn};
use quorate::definition::spec::{RunOptions, Work};
use quorate::task::Moment;
use quorate::task::{Assigner, Outcome, RunId, SchedulerSettings, TaskOutput, Tasks};
use quorate_proto::{Epoch, MemberId};

/// Arguments of the assignment benchmark.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Tasks
    #[arg(long, default_value_t = 1000)]
    tasks: usize,
    /// Number of measurements per case; the median is reported
    #[arg(long, default_value_t = 9)]
    rounds: usize,
}

/// Prints a line for each case.
pub(crate) fn run(arguments: &Arguments) {
    let Arguments { tasks, rounds } = *arguments;
    println!("{tasks} tasks, {rounds} rounds; microseconds of leader CPU time per delegated run (median)");
    for (case, members, capacity, run_on) in [
        ("enough slots, 5 members", 5, tasks, RunOn::default()),
        ("enough slots, 20 members of capacity 64", 20, 64, RunOn::default()),
        ("enough slots, spread", 20, 64, RunOn { spread: true, ..RunOn::default() }),
        ("5 members of capacity 8", 5, 8, RunOn::default()),
    ] {
        let mut startup_times = Vec::new();
        let mut reassign_times = Vec::new();
        for round in 0..rounds {
            let mut site = Fixture::new(tasks, members, capacity, &run_on, round);
            let (started, took) = site.become_leader();
            startup_times.push(micros_per_run(took, started.len()));
            if started.len() < tasks {
                let (count, took) = site.finish_all(started);
                reassign_times.push(micros_per_run(took, count));
            }
        }
        println!("  {case:<42} leader startup  {:9.1}", median(&mut startup_times));
        if !reassign_times.is_empty() {
            println!("  {case:<42} slot reassignment  {:9.1}", median(&mut reassign_times));
        }
    }
}

fn micros_per_run(took: Duration, count: usize) -> f64 {
    took.as_secs_f64() * 1e6 / count.max(1) as f64
}

fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

struct Fixture {
    tasks: Tasks,
    mono: Duration,
}

impl Fixture {
    fn new(count: usize, members: usize, capacity: usize, run_on: &RunOn, seed: usize) -> Self {
        let seed = [u8::try_from(seed % 256).unwrap_or_default(); 32];
        let specs = (0..count).map(|number| spec(number, run_on)).collect();
        let mut tasks =
            Tasks::new(specs, SchedulerSettings { run_all_on_failover: true, ..SchedulerSettings::default() }, seed);
        let executor = || Executor { labels: BTreeMap::new(), capacity };
        let mut assigner = Assigner::new(id(0), executor());
        assigner.handle_members((1..members).map(|member| (id(member), executor())).collect());
        tasks.enable_delegation(assigner);
        Self { tasks, mono: Duration::from_secs(1000) }
    }

    fn moment(&self) -> Moment {
        Moment { mono: self.mono, wall: Local::now() }
    }

    /// Starts the runs of a new leader. Returns them and the time that this took.
    fn become_leader(&mut self) -> (Vec<RunId>, Duration) {
        let started_at = Instant::now();
        self.tasks.handle_lease(Epoch(7), Vec::new(), self.moment());
        (self.drain_started_runs(), started_at.elapsed())
    }

    /// Finishes runs one at a time until every task has run.
    fn finish_all(&mut self, mut running: Vec<RunId>) -> (usize, Duration) {
        let (mut count, mut took) = (0, Duration::ZERO);
        while let Some(run) = running.pop() {
            self.mono += Duration::from_millis(1);
            let at = self.moment();
            let started_at = Instant::now();
            self.tasks.handle_run_finished(run, Outcome::Success, at);
            let next = self.drain_started_runs();
            took += started_at.elapsed();
            count += next.len();
            running.extend(next);
        }
        (count, took)
    }

    fn drain_started_runs(&mut self) -> Vec<RunId> {
        self.tasks.process_changes(self.moment());
        let mut runs = Vec::new();
        while let Some(output) = self.tasks.poll_output() {
            if let TaskOutput::Start(start) = output {
                runs.push(start.run);
            }
        }
        runs
    }
}

fn id(number: usize) -> MemberId {
    MemberId::new(format!("a{number}")).unwrap_or_else(|error| panic!("a{number} is an id: {error}"))
}

fn spec(number: usize, run_on: &RunOn) -> TaskSpec {
    TaskSpec {
        run: RunOptions { run_on: run_on.clone(), ..RunOptions::default() },
        ..TaskSpec::new(&format!("task-{number}"), Work::Command { argv: vec!["true".to_owned()] })
    }
}
