//! One run in the guardian: its main process, its streams and its other processes.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::Child;
use std::time::Duration;

use quorate_cluster::Now;
use quorate_cluster::collections::Collect as _;
use quorate_proto::Epoch;
use rustix::io::{Errno, ioctl_fionbio, write};
use rustix::process::{Signal, getpgrp};

use super::output::Output;
use super::phase::{Phase, ScanSummary};
use super::startup::Startup;
use super::terminated::Terminated;
use crate::cgroup::Cgroup;
use crate::limits::LimitCgroups;
use crate::message::{EncodedSpawn, Exit, ExitCause, Expiry, Stream, TerminatedProcess};
use crate::signals;
use crate::tree::{self, Proc};

/// A run that is active or being stopped.
#[derive(Debug)]
pub(super) struct Run {
    /// The PID of the main process, which is also its process group ID.
    pub(super) pid: i32,
    /// The exit status of the main process, once reaped.
    pub(super) exit: Option<Exit>,
    pub(super) phase: Phase,
    pub(super) epoch: Epoch,
    pub(super) expiry: Expiry,
    pub(super) cgroups: RunCgroups,
    /// Tracks whether the program has started.
    pub(super) startup: Startup,
    grace: Duration,
    has_successor: bool,
    /// Whether a second SIGINT is still to follow the first.
    second_interrupt: bool,
    streams: Streams,
    terminated: Terminated,
}

/// The cgroups of a run.
#[derive(Debug)]
pub(super) struct RunCgroups {
    /// The cgroup that contains all of the run's processes.
    pub(super) tracking: Option<Cgroup>,
    /// The cgroups that enforce the run's limits.
    limits: Option<LimitCgroups>,
}

/// The standard streams of a run.
#[derive(Debug)]
struct Streams {
    /// The pipe, the whole input, and the number of written bytes.
    stdin: Option<(OwnedFd, Vec<u8>, usize)>,
    outputs: Vec<Output>,
}

/// An exited run whose output or result the agent has not fully read yet.
#[derive(Debug)]
pub(super) struct FinishedRun {
    pub(super) outputs: Vec<Output>,
    pub(super) exit: Exit,
    pub(super) cause: ExitCause,
    pub(super) terminated_count: u32,
    pub(super) terminated: Vec<TerminatedProcess>,
    /// Whether the kernel killed a process because the run exceeded its memory limit.
    pub(super) out_of_memory: bool,
    /// When the guardian found that no process was left.
    pub(super) exited_at: Expiry,
}

impl Run {
    /// Wraps a newly spawned process. On error, the caller must kill the process.
    pub(super) fn new(
        request: EncodedSpawn,
        child: &mut Child,
        startup: Startup,
        cgroup: Option<Cgroup>,
        limits: Option<LimitCgroups>,
    ) -> io::Result<(Self, Proc)> {
        let pid = i32::try_from(child.id()).map_err(io::Error::other)?;
        let main = tree::read_process(pid).ok_or_else(|| io::Error::other("cannot read /proc"))?;
        let missing = || io::Error::other("the process is missing a standard stream");
        let stdout = child.stdout.take().ok_or_else(missing)?;
        let stderr = child.stderr.take().ok_or_else(missing)?;
        let stdin = OwnedFd::from(child.stdin.take().ok_or_else(missing)?);
        ioctl_fionbio(&stdin, true)?;
        let run = Self {
            pid,
            exit: None,
            phase: Phase::Running,
            epoch: request.epoch,
            expiry: request.expiry,
            cgroups: RunCgroups { tracking: cgroup, limits },
            startup,
            grace: request.grace,
            has_successor: request.has_successor,
            second_interrupt: request.second_interrupt,
            streams: Streams {
                stdin: Some((stdin, request.stdin, 0)),
                outputs: vec![
                    Output::new(Stream::Stdout, stdout.into(), request.output_buffer_size)?.lossless(request.lossless),
                    Output::new(Stream::Stderr, stderr.into(), request.output_buffer_size)?,
                ],
            },
            terminated: Terminated::default(),
        };
        Ok((run, main))
    }

    /// Whether the main process has yet to be reaped. Until then, its PID cannot be reused for a process or group.
    pub(super) fn has_main(&self) -> bool {
        self.exit.is_none()
    }

    /// Extends the run under `epoch` until `expiry`. Ignores older epochs.
    pub(super) fn extend_delegated(&mut self, epoch: Epoch, expiry: Expiry) {
        if epoch >= self.epoch {
            self.expiry = if epoch == self.epoch { self.expiry.max(expiry) } else { expiry };
            self.epoch = epoch;
        }
    }

    /// Starts stopping the run. The first call sends SIGINT to its process group.
    pub(super) fn stop(&mut self, cause: ExitCause, grace: Option<Duration>, now: Now) {
        self.kill_if_overdue(now);
        let grace = grace.unwrap_or(self.grace).min(self.grace_left(now).unwrap_or(Duration::MAX));
        if self.phase.stop(cause, grace, now) && self.has_main() {
            signals::send_group(self.pid, Signal::INT);
            // A stopped process (SIGSTOP) would not react to SIGINT.
            signals::send_group(self.pid, Signal::CONT);
        }
    }

    /// Returns the remaining grace period as the next leader measures it, or `None` if no other agent can take over or
    /// the lease has not expired.
    fn grace_left(&self, now: Now) -> Option<Duration> {
        self.expiry.overdue(now).filter(|_| self.has_successor).map(|overdue| self.grace.saturating_sub(overdue))
    }

    /// Kills a run whose grace period has expired, for example while the machine was paused. No SIGINT is sent, because
    /// Terraform responds to that by writing its state, which would replace the successor's.
    pub(super) fn kill_if_overdue(&mut self, now: Now) {
        if self.grace_left(now) == Some(Duration::ZERO) && self.has_main() && self.phase.kill(now) {
            signals::send_group(self.pid, Signal::KILL);
        }
    }

    /// The time until [`Self::interrupt_again`] is due.
    pub(super) fn until_second_interrupt(&self, now: Now) -> Option<Duration> {
        self.phase.until_second_interrupt(now).filter(|_| self.second_interrupt && self.has_main())
    }

    /// Sends the second SIGINT if it is due.
    pub(super) fn interrupt_again(&mut self, now: Now) {
        if self.until_second_interrupt(now) == Some(Duration::ZERO) {
            self.second_interrupt = false;
            signals::send_group(self.pid, Signal::INT);
        }
    }

    /// Counts the run's live processes for the shutdown state machine.
    pub(super) fn summarize_scan(&self, members: &[Proc]) -> ScanSummary {
        let group_count = members.iter().filter(|process| process.group == self.pid).count();
        ScanSummary { has_main: self.has_main(), group_count, total_count: members.len() }
    }

    /// Sends `signal` to the run's remaining processes, which are listed in `members`.
    pub(super) fn signal_all(&mut self, members: &[Proc], signal: Signal) {
        let main = self.has_main().then_some(self.pid);
        let leftovers = members.iter().filter(|process| Some(process.pid) != main);
        // A run that is being stopped had no chance to close its ports, and SIGKILL must not be delayed.
        self.terminated.add(leftovers, signal == Signal::TERM && self.phase.cause() == ExitCause::Natural);
        if signal == Signal::KILL {
            if let Some(cgroup) = &self.cgroups.tracking {
                cgroup.kill();
            }
            // A group is killed in one step, including processes that fork meanwhile.
            let groups: BTreeSet<i32> = members.iter().map(|process| process.group).collect_set();
            let own_group = getpgrp().as_raw_nonzero().get();
            for group in groups.into_iter().filter(|group| *group != own_group) {
                signals::send_group(group, signal);
            }
        }
        for process in members {
            signals::send(process, signal);
        }
    }

    /// Reads and writes the run's streams without blocking.
    pub(super) fn pump(&mut self) {
        self.streams.outputs.iter_mut().for_each(Output::fill);
        // Output is read first, so a program that has printed anything is also seen as started.
        self.startup.read_available();
        self.streams.write_stdin();
    }

    /// Returns the output buffers.
    pub(super) fn outputs(&mut self) -> &mut [Output] {
        &mut self.streams.outputs
    }

    /// Whether any output has yet to be sent to the agent.
    pub(super) fn has_output(&self) -> bool {
        !self.streams.outputs.iter().all(Output::is_empty)
    }

    /// Returns the descriptors to poll for reading.
    pub(super) fn read_fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.streams.outputs.iter().filter_map(Output::fd).chain(self.startup.fd())
    }

    /// Returns the descriptor to poll for writing.
    pub(super) fn write_fd(&self) -> Option<BorrowedFd<'_>> {
        self.streams.stdin.as_ref().map(|(pipe, _, _)| pipe.as_fd())
    }

    /// Removes the run's cgroups and returns its result. Call this once no processes remain.
    pub(super) fn finish(mut self, now: Now) -> FinishedRun {
        self.streams.outputs.iter_mut().for_each(Output::finish);
        // This must be read before the cgroup is removed.
        let out_of_memory = self.cgroups.limits.as_ref().is_some_and(LimitCgroups::ran_out_of_memory);
        self.cgroups.remove();
        FinishedRun {
            out_of_memory,
            exited_at: Expiry { boot: now.boot, mono: now.mono },
            outputs: self.streams.outputs,
            // A run only finishes after its main process was reaped.
            exit: self.exit.unwrap_or(Exit::Signal(0)),
            cause: self.phase.cause(),
            terminated_count: self.terminated.count(),
            terminated: self.terminated.finish(),
        }
    }
}

impl RunCgroups {
    fn remove(&self) {
        if let Some(cgroup) = &self.tracking {
            cgroup.remove();
        }
        if let Some(limits) = &self.limits {
            limits.remove();
        }
    }
}

impl Streams {
    /// Writes as much input as the pipe accepts, and closes the pipe after the last byte.
    fn write_stdin(&mut self) {
        while let Some((pipe, bytes, offset)) = &mut self.stdin {
            if *offset >= bytes.len() {
                self.stdin = None;
                break;
            }
            match write(&*pipe, &bytes[*offset..]) {
                Ok(count) => *offset += count,
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => break,
                // The program has closed its input, which is allowed.
                Err(_) => self.stdin = None,
            }
        }
    }
}
