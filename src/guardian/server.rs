//! The guardian process: one thread, one `poll`, no waiting anywhere else.
//!
//! In each turn it reads the agent's messages, reads and writes the streams of the runs, and then decides with the
//! current time. Because messages are read before deadlines are checked, a guardian that was delayed does not stop a
//! run whose extension already waits in the socket. The only timer uses `CLOCK_BOOTTIME`, so it also fires after a
//! suspension.

mod agent;
mod authority;
mod output;
mod phase;
mod release;
mod run;
mod spawn;
mod startup;
mod state_relay;
mod tracker;
mod wakeups;

use std::collections::BTreeMap;
use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::Now;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{Signal, WaitOptions, WaitStatus, getpid, set_child_subreaper, setsid, wait};
use signal_hook::consts::{SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};

use self::agent::{Agent, AgentProcess};
use self::authority::Authority;
use self::phase::{Action, Phase};
use self::release::DeathNotices;
use self::run::{Finished, Run};
use self::state_relay::Relay;
use self::tracker::Tracker;
use self::wakeups::Wakeups;
use super::cgroup::Cgroups;
use super::message::{Cause, Exit, FromGuardian, OnDeath, RunKey, ToGuardian};
use super::stderr::print_stderr;
use super::tree::Members;
use super::{core_dumps, launch, program};

/// Limit of runs at once. An agent has tens of tasks with one run each. More is a defect that must not harm the
/// machine.
const RUNS_MAX: u32 = 64;
/// The interval of checks for runs without a cgroup. If a process leaves its session, its parent and its environment
/// within this time, while several runs are active, its run is not found.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Rounds of killing before the agent and the other runs get their turn.
const KILL_ROUNDS: usize = 8;
/// How long to wait for the death of an agent that closed the socket. An agent that lives sends its own messages.
const DEATH_WAIT: Duration = Duration::from_secs(2);
/// The option that switches cgroups off.
pub(super) const NO_CGROUPS: &str = "--no-cgroups";
/// The flag before the limit for core dumps of runs, if the agent has a different limit for itself.
pub(super) const CORE_LIMIT: &str = "--core-limit";

/// The guardian process (`quorate guardian [--core-limit BYTES] [--no-cgroups]`). Returns when the agent has ended and
/// nothing of its runs is left.
pub fn main() -> ExitCode {
    // Runs do not inherit the descriptors that the agent got from its shell or supervisor. None of ours is open yet.
    close_fds::set_fds_cloexec(3, &[]);
    let mut options = std::env::args_os().skip(2);
    let option = options.next();
    if option.as_deref().is_some_and(|option| option == launch::LAUNCH) {
        return launch::main(options);
    }
    if option.as_deref().is_some_and(|option| option == program::IS_FROM) {
        return if program::is_from(options.next().as_deref()) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let of_runs = option.as_deref().filter(|option| *option == CORE_LIMIT).and_then(|_| options.next());
    let of_runs = of_runs.and_then(|word| core_dumps::parse(word.to_str()?));
    if let Err(error) = core_dumps::forbid(of_runs) {
        print_stderr(&format!("cannot disable its core dumps: {error}"));
    }
    let cgroups = option.into_iter().chain(options).all(|option| option != NO_CGROUPS);
    match Server::new(cgroups).and_then(|mut server| server.serve()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_stderr(&format!("{error} (this command is not for people: the agent starts its guardian itself)"));
            ExitCode::from(2)
        }
    }
}

struct Server {
    agent: Agent,
    agent_process: AgentProcess,
    agent_end: AgentEnd,
    authority: Authority,
    runs: BTreeMap<RunKey, Run>,
    finished: BTreeMap<RunKey, Finished>,
    tracker: Tracker,
    notices: DeathNotices,
    relay: Relay,
    wakeups: Wakeups,
}

/// How far the agent has ended.
#[derive(Default)]
struct AgentEnd {
    /// The agent has said that it ends.
    announced: bool,
    gone: Option<Gone>,
}

/// The agent died or closed the connection.
struct Gone {
    since: Now,
    /// Number of runs that were stopped because of this.
    stopped: usize,
}

impl Server {
    fn new(cgroups: bool) -> io::Result<Self> {
        rustix::net::sockopt::socket_type(rustix::stdio::stdin())
            .map_err(|_| io::Error::other("standard input is not a socket"))?;
        // This fails for a group leader, for example when a person starts the guardian by hand.
        setsid().ok();
        set_child_subreaper(Some(getpid()))?;
        let heard = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGALRM, SIGUSR1, SIGUSR2] {
            signal_hook::flag::register(signal, Arc::clone(&heard))?;
        }
        let wakeups = Wakeups::new()?;
        let agent_process = AgentProcess::parent();
        let cgroups = if cgroups { Cgroups::probe() } else { None };
        let mut agent = Agent::on_stdin()?;
        agent.send(&FromGuardian::Ready { cgroups: cgroups.is_some() });
        Ok(Self {
            agent,
            agent_process,
            agent_end: AgentEnd::default(),
            authority: Authority::default(),
            runs: BTreeMap::new(),
            finished: BTreeMap::new(),
            tracker: Tracker::new(cgroups),
            notices: DeathNotices::default(),
            relay: Relay::default(),
            wakeups,
        })
    }

    fn serve(&mut self) -> io::Result<()> {
        loop {
            self.send_reports();
            let timeout = match self.poll_timeout(clock::now()) {
                Next::Exit => break,
                Next::In(timeout) => timeout,
            };
            self.wait_for_something(timeout)?;
            self.agent.fill();
            while let Some(message) = self.agent.poll_message() {
                self.handle_message(message, clock::now());
            }
            // After a pause of the machine, these runs are already executing again.
            self.runs.values_mut().for_each(|run| run.kill_if_overdue(clock::now()));
            self.runs.values_mut().for_each(Run::pump);
            self.report_starts();
            self.handle_time(clock::now());
        }
        for file in self.notices.success_files() {
            if let Err(error) = super::successes::leave(file) {
                print_stderr(&format!("cannot create {}, so a finished run may be repeated: {error}", file.display()));
            }
        }
        self.print_summary();
        Ok(())
    }

    /// Prints a summary for people. Nothing depends on this process any more, so it may block.
    fn print_summary(&self) {
        let Some(Gone { stopped, .. }) = self.agent_end.gone else { return };
        if stopped > 0 || self.notices.has_release() {
            let end = if self.agent_process.is_dead() { "died" } else { "closed the connection" };
            let told = self.notices.released();
            print_stderr(&format!("the agent {end}; runs stopped completely: {stopped}; agents notified: {told}"));
        }
    }

    /// Waits until a descriptor is ready or the time has passed. The caller then tries all descriptors without waiting.
    fn wait_for_something(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        if let Some(timeout) = timeout {
            self.wakeups.set(timeout)?;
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
        let exit = self.agent_process.fd().map(|fd| (fds.len(), fd));
        fds.extend(exit.map(|(_, fd)| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
        match poll(&mut fds, None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let exited = exit.is_some_and(|(index, _)| fds[index].revents().contains(PollFlags::IN));
        drop(fds);
        self.agent_process.check(exited);
        self.wakeups.clear();
        Ok(())
    }

    fn handle_message(&mut self, message: ToGuardian, now: Now) {
        match message {
            ToGuardian::Spawn(order) => {
                let run = order.run.clone();
                if let Err(why) = self.spawn(order) {
                    self.agent.send(&FromGuardian::Refused { run, why });
                }
            }
            ToGuardian::Deadline { epoch, ends } => {
                self.authority.extend(epoch, ends);
                for run in self.runs.values_mut().filter(|run| run.epoch == epoch) {
                    run.ends = run.ends.max(ends);
                }
            }
            ToGuardian::Lend { run, epoch, ends } => {
                // This extends only this run. It allows nothing else to start or go on under that epoch.
                if let Some(run) = self.runs.get_mut(&run).filter(|run| run.phase == Phase::Running) {
                    run.lend(epoch, ends);
                }
            }
            ToGuardian::Stop { run, why, grace } => {
                if let Some(run) = self.runs.get_mut(&run) {
                    run.stop(Cause::Stop(why), grace, now);
                }
            }
            ToGuardian::StopAll { epoch, why, grace, except } => {
                self.authority.close(epoch);
                let others = self.runs.iter_mut().filter(|(key, _)| !except.contains(*key));
                others.for_each(|(_, run)| run.stop(Cause::Stop(why.clone()), grace, now));
            }
            ToGuardian::OnDeath(datagrams) => self.notices.prepare(datagrams),
            ToGuardian::OnSuccess(datagrams) => self.notices.prepare_successes(datagrams),
            ToGuardian::StateRelay(relay) => self.relay.prepare(relay),
            ToGuardian::StateSocket => {}
            ToGuardian::Bye => {
                self.agent_end.announced = true;
                self.authority.end();
                if self.runs.is_empty() {
                    // The agent sends these messages itself, or has none.
                    self.notices.prepare(OnDeath::default());
                }
                self.stop_all(&Cause::Stop("the agent ends".to_owned()), None, now);
            }
        }
    }

    fn stop_all(&mut self, cause: &Cause, grace: Option<Duration>, now: Now) {
        for run in self.runs.values_mut() {
            run.stop(cause.clone(), grace, now);
        }
    }

    /// Checks deadlines, waits for ended processes, and kills what is left of ended runs.
    fn handle_time(&mut self, now: Now) {
        if (!self.agent.is_open() || self.agent_process.is_dead()) && self.agent_end.gone.is_none() {
            self.agent_end.gone = Some(Gone { since: now, stopped: self.runs.len() });
            self.authority.end();
            self.stop_all(&Cause::AgentGone, None, now);
        }
        if self.runs.values().any(|run| self.agent_process.is_dead() || run.ends.left(now).is_zero()) {
            self.relay.start(self.agent.state_socket());
        }
        for run in self.runs.values_mut() {
            if run.phase == Phase::Running && run.ends.left(now).is_zero() {
                run.stop(Cause::Deadline, None, now);
            }
            run.interrupt_again(now);
        }
        self.reap();
        let scan_due = now.since(self.tracker.scanned) >= SCAN_INTERVAL
            && self.runs.values().any(|run| run.cgroups.tracking.is_none());
        if !scan_due && !self.runs.values().any(|run| run.phase.needs_scan(run.has_main(), now)) {
            return;
        }
        for _ in 0..KILL_ROUNDS {
            let Ok(members) = self.tracker.scan(&self.runs, self.relay.pid()) else { return };
            let is_proof = self.reap() != Reaped::Some;
            if !self.advance(&members, is_proof, clock::now()) {
                return;
            }
        }
    }

    /// Moves every run to its next phase by the processes that were seen. `is_proof`: a run without processes is over.
    /// Returns whether another check is needed at once.
    fn advance(&mut self, members: &Members, is_proof: bool, now: Now) -> bool {
        let mut again = false;
        let mut ended = Vec::new();
        for (key, run) in &mut self.runs {
            let of_run = members.get(key).map(Vec::as_slice).unwrap_or_default();
            let action = run.phase.advance(run.seen(of_run), now);
            match action {
                Action::Terminate => run.sweep(of_run, Signal::TERM),
                Action::Kill => run.sweep(of_run, Signal::KILL),
                Action::Finish if is_proof => ended.push(key.clone()),
                Action::Wait | Action::Finish => {}
            }
            again |= action == Action::Finish || action == Action::Kill && run.phase.is_urgent(now);
        }
        for key in ended {
            self.tracker.tree.end(&key);
            if let Some(run) = self.runs.remove(&key) {
                self.end(key, run);
            }
        }
        if self.runs.is_empty() {
            self.relay.stop();
        }
        again && !self.runs.is_empty()
    }

    /// Waits for every ended child. A process whose parent dies becomes a child of the guardian, so each run that is
    /// not over has at least one child here. If no child has ended since the wait before a check, this child existed
    /// during the whole check, and the check found it. So a check can miss a process that forks and exits while `/proc`
    /// is read only if this function then finds an ended child.
    fn reap(&mut self) -> Reaped {
        let mut reaped = Reaped::None;
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) => {
                    reaped = Reaped::Some;
                    let pid = pid.as_raw_nonzero().get();
                    if let Some(run) = self.runs.values_mut().find(|run| run.pid == pid && run.has_main()) {
                        run.exit = Some(exit(status));
                    }
                }
                Ok(None) => return reaped,
                Err(Errno::INTR) => {}
                Err(_) => return Reaped::Alone,
            }
        }
    }

    /// Sends output and results until there are none or the socket is full. A full socket wakes the guardian when it
    /// has room.
    fn send_reports(&mut self) {
        loop {
            self.queue_reports();
            self.agent.flush();
            let kept = self.runs.values().any(Run::has_output) || !self.finished.is_empty();
            if !kept || !self.agent.has_capacity() {
                return;
            }
        }
    }

    /// Queues output and results for the agent as far as there is room. The end of a run comes after all of its output.
    fn queue_reports(&mut self) {
        let open = self.runs.iter_mut().map(|(key, run)| (key, run.outputs()));
        let over = self.finished.iter_mut().map(|(key, run)| (key, run.outputs.as_mut_slice()));
        for (key, outputs) in open.chain(over) {
            for output in outputs {
                while let Some((bytes, lost)) = self.agent.has_capacity().then(|| output.poll_chunk()).flatten() {
                    let run = key.clone();
                    self.agent.send(&FromGuardian::Output { run, stream: output.stream, bytes, lost });
                }
            }
        }
        if self.agent.has_capacity() {
            for (run, ended) in std::mem::take(&mut self.finished) {
                if ended.outputs.iter().all(output::Output::is_empty) || !self.agent.is_open() {
                    let Finished { exit, by, swept, out_of_memory, at, .. } = ended;
                    self.agent.send(&FromGuardian::Exited { run, exit, by, swept, out_of_memory, at });
                } else {
                    self.finished.insert(run, ended);
                }
            }
        }
    }

    /// How long to wait for the next event, or that the guardian can exit.
    fn poll_timeout(&mut self, now: Now) -> Next {
        if !self.agent.is_open() && self.agent_end.gone.is_none() {
            // The last write found the connection closed. No other event may come, if the agent ended before its exit
            // could be watched.
            return Next::In(Some(Duration::ZERO));
        }
        let successes = self.notices.send_successes(self.agent_end.announced || self.agent_end.gone.is_some(), now);
        // After the release, the next leader repeats the runs of which it knows no success.
        let is_done = self.runs.is_empty() && successes.is_none();
        if is_done {
            if let Some(Gone { since, .. }) = self.agent_end.gone {
                return self.after_death(since, now);
            }
            if self.agent_end.announced && self.finished.is_empty() && !self.agent.wants_write() {
                return Next::Exit;
            }
        }
        let died_with_runs = self.agent_process.is_dead() && !is_done;
        let told = if died_with_runs { self.notices.send_lease_ended(now) } else { None };
        let phases = self.runs.values().filter_map(|run| run.phase.poll_timeout(run.has_main(), now));
        let phases = phases
            .chain(self.runs.values().filter_map(|run| Some((run.until_second_interrupt(now)?, "second SIGINT"))));
        // The deadline of a run that is ending already starts the relay.
        let deadlines = self.runs.values().filter(|run| run.phase == Phase::Running || !run.ends.left(now).is_zero());
        let deadlines = deadlines.map(|run| run.ends.left(now));
        let scan = self
            .runs
            .values()
            .any(|run| run.cgroups.tracking.is_none())
            .then(|| SCAN_INTERVAL.saturating_sub(now.since(self.tracker.scanned)));
        Next::In(phases.map(|(after, _why)| after).chain(deadlines).chain(scan).chain(told).chain(successes).min())
    }

    fn after_death(&mut self, since: Now, now: Now) -> Next {
        if !self.notices.has_release() {
            return Next::Exit;
        }
        if !self.agent_process.is_dead() {
            // The connection is closed, but the agent may be alive. Then the guardian must not send messages for it.
            let left = DEATH_WAIT.saturating_sub(now.since(since));
            return if left.is_zero() { Next::Exit } else { Next::In(Some(left)) };
        }
        self.notices.send_release(now).map_or(Next::Exit, |after| Next::In(Some(after)))
    }
}

/// The result of a wait for ended children.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reaped {
    /// No child had ended.
    None,
    /// One or more had ended, and others live.
    Some,
    /// There are no children any more, so nothing is left of any run.
    Alone,
}

enum Next {
    Exit,
    In(Option<Duration>),
}

fn exit(status: WaitStatus) -> Exit {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => Exit::Code(code),
        (None, Some(signal)) => Exit::Signal(signal),
        (None, None) => Exit::Signal(0),
    }
}
