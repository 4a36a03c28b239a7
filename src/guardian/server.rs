//! The guardian process: a single-threaded event loop that only blocks in `poll`.
//!
//! Each iteration reads the agent's messages, services the runs' streams, and then acts on the current time. Messages
//! are read before deadlines are checked, so a delayed guardian does not stop a run whose lease renewal is already
//! waiting in the socket. The only timer uses `CLOCK_BOOTTIME`, so it also fires after a system suspend.

mod agent;
mod authority;
mod output;
mod phase;
mod release;
mod run;
mod spawn;
mod startup;
mod state_relay;
mod terminated;
mod tracker;
mod wakeups;

use std::collections::BTreeMap;
use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use quorate_base::clock;
use quorate_base::journal::Priority;
use quorate_cluster::Now;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{Signal, WaitOptions, WaitStatus, getpid, set_child_subreaper, setsid, wait};
use signal_hook::consts::{SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};

use self::agent::{AgentConnection, AgentProcess};
use self::authority::LeaseState;
use self::phase::{Action, Phase};
use self::release::DeathNotifications;
use self::run::{FinishedRun, Run};
use self::state_relay::Relay;
use self::tracker::Tracker;
use self::wakeups::Wakeups;
use super::cgroup::Cgroups;
use super::message::{Exit, ExitCause, FromGuardian, OnDeath, RunKey, ToGuardian};
use super::stderr::print_stderr;
use super::tree::Members;
use super::{core_dumps, launch, program};

/// Maximum number of concurrent runs. An agent has tens of tasks with one run each, so more indicate a bug, which must
/// not harm the machine.
const RUNS_MAX: u32 = 64;
/// Scan interval for runs without a cgroup. While several runs are active, a process that changes its session, parent
/// and environment within one interval cannot be attributed to its run.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of kill rounds before yielding to the agent and other runs.
const KILL_ROUNDS: usize = 8;
/// How long to wait for the agent to exit after it closes the socket. A live agent sends its own messages.
const DEATH_WAIT: Duration = Duration::from_secs(2);
/// The flag that disables cgroups.
pub(super) const NO_CGROUPS: &str = "--no-cgroups";
/// The flag that sets the core dump limit for runs, if it differs from the agent's own.
pub(super) const CORE_LIMIT: &str = "--core-limit";

/// The guardian's entry point (`quorate guardian [--core-limit BYTES] [--no-cgroups]`). Returns once the agent and all
/// of its runs have exited.
pub fn main() -> ExitCode {
    // Runs do not inherit the descriptors that the agent got from its shell or supervisor. None of ours is open yet.
    close_fds::set_fds_cloexec(3, &[]);
    let mut options = std::env::args_os().skip(2);
    let option = options.next();
    if option.as_deref().is_some_and(|option| option == launch::LAUNCH) {
        return launch::main(options);
    }
    if option.as_deref().is_some_and(|option| option == program::CHECK_SOURCE_HASH) {
        return if program::has_source_hash(options.next().as_deref()) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let run_limit = option.as_deref().filter(|option| *option == CORE_LIMIT).and_then(|_| options.next());
    let run_limit = run_limit.and_then(|arg| core_dumps::parse(arg.to_str()?));
    if let Err(error) = core_dumps::disable(run_limit) {
        print_stderr(Priority::Warning, &format!("failed to disable core dumps: {error}"));
    }
    let cgroups = option.into_iter().chain(options).all(|option| option != NO_CGROUPS);
    match Server::new(cgroups).and_then(|mut server| server.serve()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_stderr(
                Priority::Error,
                &format!("{error} (this is an internal command that the agent starts automatically)"),
            );
            ExitCode::from(2)
        }
    }
}

struct Server {
    agent: AgentConnection,
    agent_process: AgentProcess,
    agent_shutdown: AgentShutdown,
    lease: LeaseState,
    runs: BTreeMap<RunKey, Run>,
    finished: BTreeMap<RunKey, FinishedRun>,
    tracker: Tracker,
    notifications: DeathNotifications,
    relay: Relay,
    wakeups: Wakeups,
}

/// The progress of the agent's shutdown.
#[derive(Default)]
struct AgentShutdown {
    /// Whether the agent announced a clean shutdown.
    announced: bool,
    disconnect: Option<AgentDisconnect>,
}

/// The agent died or closed the connection.
struct AgentDisconnect {
    since: Now,
    /// Number of runs that were stopped because of this.
    stopped_runs: usize,
}

impl Server {
    fn new(cgroups: bool) -> io::Result<Self> {
        rustix::net::sockopt::socket_type(rustix::stdio::stdin())
            .map_err(|_| io::Error::other("standard input is not a socket"))?;
        // Fails for a process group leader, for example if the guardian is started manually.
        setsid().ok();
        set_child_subreaper(Some(getpid()))?;
        let signaled = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGALRM, SIGUSR1, SIGUSR2] {
            signal_hook::flag::register(signal, Arc::clone(&signaled))?;
        }
        let wakeups = Wakeups::new()?;
        let agent_process = AgentProcess::parent();
        let cgroups = if cgroups { Cgroups::probe() } else { None };
        let mut agent = AgentConnection::on_stdin()?;
        agent.send(&FromGuardian::Ready { cgroups: cgroups.is_some() });
        Ok(Self {
            agent,
            agent_process,
            agent_shutdown: AgentShutdown::default(),
            lease: LeaseState::default(),
            runs: BTreeMap::new(),
            finished: BTreeMap::new(),
            tracker: Tracker::new(cgroups),
            notifications: DeathNotifications::default(),
            relay: Relay::default(),
            wakeups,
        })
    }

    fn serve(&mut self) -> io::Result<()> {
        loop {
            self.send_reports();
            let timeout = match self.poll_timeout(clock::now()) {
                NextStep::Exit => break,
                NextStep::Wait(timeout) => timeout,
            };
            self.wait_for_event(timeout)?;
            self.agent.fill();
            while let Some(message) = self.agent.poll_message() {
                self.handle_message(message, clock::now());
            }
            // If the machine was paused, overdue runs have already resumed.
            self.runs.values_mut().for_each(|run| run.kill_if_overdue(clock::now()));
            self.runs.values_mut().for_each(Run::pump);
            self.report_starts();
            self.handle_time(clock::now());
        }
        for file in self.notifications.success_files() {
            if let Err(error) = super::successes::create_marker(file) {
                print_stderr(
                    Priority::Warning,
                    &format!("cannot create {}, so a finished run may be repeated: {error}", file.display()),
                );
            }
        }
        self.print_summary();
        Ok(())
    }

    /// Prints a human-readable summary. Nothing depends on this process anymore, so it may block.
    fn print_summary(&self) {
        let Some(AgentDisconnect { stopped_runs, .. }) = self.agent_shutdown.disconnect else { return };
        if stopped_runs > 0 || self.notifications.has_release() {
            let cause = if self.agent_process.is_dead() { "died" } else { "closed the connection" };
            let notified = self.notifications.notified_count();
            print_stderr(
                Priority::Warning,
                &format!("the agent {cause}; runs terminated: {stopped_runs}; agents notified: {notified}"),
            );
        }
    }

    /// Waits until a descriptor is ready or the timeout expires. The caller then tries all descriptors without
    /// blocking.
    fn wait_for_event(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        if let Some(timeout) = timeout {
            self.wakeups.set_timer(timeout)?;
        }
        let mut fds = Vec::from(self.wakeups.fds().map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
        if self.agent.is_open() {
            let mut flags = PollFlags::empty();
            flags.set(PollFlags::IN, self.agent.wants_read());
            flags.set(PollFlags::OUT, self.agent.wants_write());
            fds.push(PollFd::from_borrowed_fd(rustix::stdio::stdin(), flags));
        }
        for run in self.runs.values() {
            fds.extend(run.read_fds().map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
            fds.extend(run.write_fd().map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::OUT)));
        }
        let agent_pidfd = self.agent_process.fd().map(|fd| (fds.len(), fd));
        fds.extend(agent_pidfd.map(|(_, fd)| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
        match poll(&mut fds, None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let exited = agent_pidfd.is_some_and(|(index, _)| fds[index].revents().contains(PollFlags::IN));
        drop(fds);
        self.agent_process.check(exited);
        self.wakeups.clear();
        Ok(())
    }

    fn handle_message(&mut self, message: ToGuardian, now: Now) {
        match message {
            ToGuardian::Spawn(request) => {
                let run = request.run.clone();
                if let Err(reason) = self.spawn(request) {
                    self.agent.send(&FromGuardian::Rejected { run, reason });
                }
            }
            ToGuardian::Deadline { epoch, expiry } => {
                self.lease.extend(epoch, expiry);
                for run in self.runs.values_mut().filter(|run| run.epoch == epoch) {
                    run.expiry = run.expiry.max(expiry);
                }
            }
            ToGuardian::ExtendDelegated { run, epoch, expiry } => {
                // Extends only this run. No other run may start or continue under that epoch as a result.
                if let Some(run) = self.runs.get_mut(&run).filter(|run| run.phase == Phase::Running) {
                    run.extend_delegated(epoch, expiry);
                }
            }
            ToGuardian::Stop { run, reason, grace } => {
                if let Some(run) = self.runs.get_mut(&run) {
                    run.stop(ExitCause::Stop(reason), grace, now);
                }
            }
            ToGuardian::StopAll { epoch, reason, grace, except } => {
                self.lease.close(epoch);
                let others = self.runs.iter_mut().filter(|(key, _)| !except.contains(*key));
                others.for_each(|(_, run)| run.stop(ExitCause::Stop(reason.clone()), grace, now));
            }
            ToGuardian::OnDeath(datagrams) => self.notifications.prepare(datagrams),
            ToGuardian::OnSuccess(datagrams) => self.notifications.prepare_successes(datagrams),
            ToGuardian::StateRelay(relay) => self.relay.prepare(relay),
            ToGuardian::StateSocket => {}
            ToGuardian::Shutdown => {
                self.agent_shutdown.announced = true;
                self.lease.shut_down();
                if self.runs.is_empty() {
                    // The agent sends these messages itself, or has none.
                    self.notifications.prepare(OnDeath::default());
                }
                self.stop_all(&ExitCause::Stop("the agent is shutting down".to_owned()), None, now);
            }
        }
    }

    fn stop_all(&mut self, cause: &ExitCause, grace: Option<Duration>, now: Now) {
        for run in self.runs.values_mut() {
            run.stop(cause.clone(), grace, now);
        }
    }

    /// Checks deadlines, reaps exited processes, and kills the remaining processes of finished runs.
    fn handle_time(&mut self, now: Now) {
        if (!self.agent.is_open() || self.agent_process.is_dead()) && self.agent_shutdown.disconnect.is_none() {
            self.agent_shutdown.disconnect = Some(AgentDisconnect { since: now, stopped_runs: self.runs.len() });
            self.lease.shut_down();
            self.stop_all(&ExitCause::AgentGone, None, now);
        }
        if self.runs.values().any(|run| self.agent_process.is_dead() || run.expiry.remaining(now).is_zero()) {
            self.relay.start(self.agent.state_socket());
        }
        for run in self.runs.values_mut() {
            if run.phase == Phase::Running && run.expiry.remaining(now).is_zero() {
                run.stop(ExitCause::Deadline, None, now);
            }
            run.interrupt_again(now);
        }
        self.reap();
        self.finish_runs(tracker::cleanly_exited_runs(&self.runs, self.relay.pid()));
        let scan_due = now.since(self.tracker.last_scan) >= SCAN_INTERVAL
            && self.runs.values().any(|run| run.cgroups.tracking.is_none());
        if !scan_due && !self.runs.values().any(|run| run.phase.needs_scan(run.has_main(), now)) {
            return;
        }
        for _ in 0..KILL_ROUNDS {
            let Ok(members) = self.tracker.scan(&self.runs, self.relay.pid()) else { return };
            let is_scan_complete = self.reap() != Reaped::Some;
            if !self.advance(&members, is_scan_complete, clock::now()) {
                return;
            }
        }
    }

    /// Advances each run's shutdown phase based on a `/proc` scan. `is_scan_complete` is whether the scan cannot have
    /// missed a process, so that a run without processes has exited. Returns whether to rescan immediately.
    fn advance(&mut self, members: &Members, is_scan_complete: bool, now: Now) -> bool {
        let mut should_rescan = false;
        let mut exited_runs = Vec::new();
        for (key, run) in &mut self.runs {
            let processes = members.get(key).map_or_default(Vec::as_slice);
            let action = run.phase.advance(run.summarize_scan(processes), now);
            match action {
                Action::Terminate => run.signal_all(processes, Signal::TERM),
                Action::Kill => run.signal_all(processes, Signal::KILL),
                Action::Finish if is_scan_complete => exited_runs.push(key.clone()),
                Action::Wait | Action::Finish => {}
            }
            should_rescan |= action == Action::Finish || action == Action::Kill && run.phase.is_urgent(now);
        }
        self.finish_runs(exited_runs);
        should_rescan && !self.runs.is_empty()
    }

    /// Stops tracking runs whose processes have all exited, and queues their results.
    fn finish_runs(&mut self, exited_runs: Vec<RunKey>) {
        for key in exited_runs {
            self.tracker.tree.untrack(&key);
            if let Some(run) = self.runs.remove(&key) {
                self.finish_run(key, run);
            }
        }
        if self.runs.is_empty() {
            self.relay.stop();
        }
    }

    /// Reaps all exited children. Orphans are reparented to the guardian, so every unfinished run has at least one
    /// direct child. If no child exited between the reaps before and after a scan, that child existed throughout the
    /// scan and was found. A scan can therefore only have missed a process that forked and exited during it if this
    /// function then reaps a child.
    fn reap(&mut self) -> Reaped {
        let mut reaped = Reaped::None;
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) => {
                    reaped = Reaped::Some;
                    let pid = pid.as_raw_nonzero().get();
                    if let Some(run) = self.runs.values_mut().find(|run| run.pid == pid && run.has_main()) {
                        run.exit = Some(exit_from_status(status));
                    }
                }
                Ok(None) => return reaped,
                Err(Errno::INTR) => {}
                Err(_) => return Reaped::NoChildren,
            }
        }
    }

    /// Sends output and results until there are none or the socket is full. A full socket wakes the guardian when it
    /// has room.
    fn send_reports(&mut self) {
        loop {
            self.queue_reports();
            self.agent.flush();
            let has_pending = self.runs.values().any(Run::has_output) || !self.finished.is_empty();
            if !has_pending || !self.agent.has_capacity() {
                return;
            }
        }
    }

    /// Queues as much output and as many results as fit. A run's exit is reported after all of its output.
    fn queue_reports(&mut self) {
        let active = self.runs.iter_mut().map(|(key, run)| (key, run.outputs()));
        let finished = self.finished.iter_mut().map(|(key, run)| (key, run.outputs.as_mut_slice()));
        for (key, outputs) in active.chain(finished) {
            for output in outputs {
                while let Some((bytes, dropped_bytes)) =
                    self.agent.has_capacity().then(|| output.poll_chunk()).flatten()
                {
                    let run = key.clone();
                    self.agent.send(&FromGuardian::Output { run, stream: output.stream, bytes, dropped_bytes });
                }
            }
        }
        if self.agent.has_capacity() {
            for (run, finished) in std::mem::take(&mut self.finished) {
                if finished.outputs.iter().all(output::Output::is_empty) || !self.agent.is_open() {
                    let FinishedRun { exit, cause, terminated_count, terminated, out_of_memory, exited_at, .. } =
                        finished;
                    self.agent.send(&FromGuardian::Exited {
                        run,
                        exit,
                        cause,
                        terminated_count,
                        terminated,
                        out_of_memory,
                        exited_at,
                    });
                } else {
                    self.finished.insert(run, finished);
                }
            }
        }
    }

    /// Returns how long to wait for the next event, or that the guardian can exit.
    fn poll_timeout(&mut self, now: Now) -> NextStep {
        if !self.agent.is_open() && self.agent_shutdown.disconnect.is_none() {
            // The last write found the connection closed. If the agent exited before its process could be watched,
            // there may be no further event.
            return NextStep::Wait(Some(Duration::ZERO));
        }
        let next_success_report = self
            .notifications
            .send_successes(self.agent_shutdown.announced || self.agent_shutdown.disconnect.is_some(), now);
        // Report successes before releasing the lease, because the next leader then repeats every run that it does not
        // know to have succeeded.
        let is_done = self.runs.is_empty() && next_success_report.is_none();
        if is_done {
            if let Some(AgentDisconnect { since, .. }) = self.agent_shutdown.disconnect {
                return self.handle_agent_death(since, now);
            }
            if self.agent_shutdown.announced && self.finished.is_empty() && !self.agent.wants_write() {
                return NextStep::Exit;
            }
        }
        let died_with_runs = self.agent_process.is_dead() && !is_done;
        let next_resend = if died_with_runs { self.notifications.send_lease_ended(now) } else { None };
        let phases = self.runs.values().filter_map(|run| run.phase.poll_timeout(run.has_main(), now));
        let phases = phases
            .chain(self.runs.values().filter_map(|run| Some((run.until_second_interrupt(now)?, "second SIGINT"))));
        // The deadline still matters for a run that is already stopping, because the Terraform state relay starts then.
        let deadlines =
            self.runs.values().filter(|run| run.phase == Phase::Running || !run.expiry.remaining(now).is_zero());
        let deadlines = deadlines.map(|run| run.expiry.remaining(now));
        let scan = self
            .runs
            .values()
            .any(|run| run.cgroups.tracking.is_none())
            .then(|| SCAN_INTERVAL.saturating_sub(now.since(self.tracker.last_scan)));
        NextStep::Wait(
            phases
                .map(|(delay, _reason)| delay)
                .chain(deadlines)
                .chain(scan)
                .chain(next_resend)
                .chain(next_success_report)
                .min(),
        )
    }

    /// Sends the dead agent's lease release. Returns how long to wait, or that the guardian can exit.
    fn handle_agent_death(&mut self, since: Now, now: Now) -> NextStep {
        if !self.notifications.has_release() {
            return NextStep::Exit;
        }
        if !self.agent_process.is_dead() {
            // The connection is closed, but the agent may be alive. Then the guardian must not send messages for it.
            let remaining = DEATH_WAIT.saturating_sub(now.since(since));
            return if remaining.is_zero() { NextStep::Exit } else { NextStep::Wait(Some(remaining)) };
        }
        self.notifications.send_release(now).map_or(NextStep::Exit, |delay| NextStep::Wait(Some(delay)))
    }
}

/// The result of reaping children.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reaped {
    /// No child had exited.
    None,
    /// At least one child had exited, and others are still running.
    Some,
    /// No children remain, so all runs have exited.
    NoChildren,
}

enum NextStep {
    Exit,
    Wait(Option<Duration>),
}

fn exit_from_status(status: WaitStatus) -> Exit {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => Exit::Code(code),
        (None, Some(signal)) => Exit::Signal(signal),
        (None, None) => Exit::Signal(0),
    }
}
