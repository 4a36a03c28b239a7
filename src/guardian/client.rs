//! The agent's guardian client, which requests runs, forwards lease deadlines and receives results.
//!
//! The client never blocks on an unresponsive guardian: requests are queued, and a new deadline replaces an older one.
//! Messages from the guardian are read immediately. If the event receiver is slow, output is dropped and counted. Exit
//! events are never dropped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, PipeWriter};
use std::net::TcpListener;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::{journal, runtime};
use quorate_cluster::Lease;
use quorate_cluster::Now;
use quorate_proto::Epoch;
use rustix::process::{getpid, set_child_subreaper};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::Child;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use super::core_dumps;
use super::frames::{FRAME_MAX, FrameDecoder, frame};
use super::leftovers::{Record, RecordedRun};
use super::message::{
    EncodedSpawn, Exit, ExitCause, Expiry, FromGuardian, OnDeath, OnSuccess, RunKey, SpawnRejection, StateRelay,
    Stream, TerminatedProcess, ToGuardian,
};
use super::orphans::{self, KnownRun};
use super::server::{CORE_LIMIT, NO_CGROUPS};
use super::spawn_request::Spawn;
use super::{program, reaper, tree};

/// Capacity of the event channel.
const EVENT_QUEUE: usize = 256;
/// Channel capacity that output never uses, so that exit events always fit. The guardian accepts 64 runs.
const RESERVED_EVENT_CAPACITY: usize = 128;
/// Maximum number of queued requests. The guardian reads continuously, so a longer queue means that it is stuck.
const REQUESTS_MAX: usize = 1024;

/// Whether runs get cgroups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Containment {
    /// Create a cgroup for each run where possible.
    #[default]
    BestAvailable,
    /// Never create cgroups.
    NoCgroups,
}

/// An event from the guardian. A run's events arrive in order, with `Exited` last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GuardianEvent {
    /// The guardian has started. Always the first event.
    Ready {
        /// Whether each run gets its own cgroup.
        cgroups: bool,
    },
    /// A chunk of output.
    Output {
        /// The run that produced the output.
        run: RunKey,
        /// The stream that the output was written to.
        stream: Stream,
        /// The raw output, which may end in the middle of a character.
        bytes: Vec<u8>,
        /// Number of bytes dropped before this chunk because the receiver was too slow.
        dropped_bytes: u64,
    },
    /// All processes of a run have exited.
    Exited {
        /// The run that exited.
        run: RunKey,
        /// Exit status of the main process.
        exit: Exit,
        /// Why the run exited.
        cause: ExitCause,
        /// Number of processes, other than the main process, that had to be terminated (SIGTERM or SIGKILL).
        terminated_count: u32,
        /// The first of the terminated processes.
        terminated: Vec<TerminatedProcess>,
        /// Whether the kernel killed a process because the run exceeded its memory limit.
        out_of_memory: bool,
        /// When the last process exited. An agent that was frozen gets this event much later.
        exited_at: Now,
    },
    /// The guardian was lost. Step down, then call [`Guardian::sweep_orphans`]. Always the last event, and never sent
    /// after [`Guardian::shutdown`].
    Lost {
        /// Human-readable reason.
        reason: String,
    },
}

/// Why a run was not started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GuardianError {
    /// The lease expires too soon. The run never started and needs a new lease.
    #[error("failed to start run: the lease of epoch {0} has expired or is about to expire")]
    NoLease(Epoch),
    /// The guardian rejected the request. The run never started.
    #[error("failed to start run: {0}")]
    Rejected(#[from] SpawnRejection),
    /// Standard input and environment together exceed the message size limit. The run never started.
    #[error("failed to start run: input and environment total {0} bytes, the limit is {FRAME_MAX}")]
    TooLarge(usize),
    /// The guardian has exited or no longer accepts requests. Whether the run started is unknown.
    #[error("failed to start run: the guardian is unavailable")]
    Lost,
}

/// A running guardian. Cheap to clone; when the last clone is dropped the guardian stops every run and exits.
#[derive(Debug, Clone)]
pub struct Guardian {
    shared: Arc<Shared>,
    _close_on_drop: Arc<CloseOnDrop>,
}

#[derive(Debug)]
struct Shared {
    pid: u32,
    /// Path of the agent binary.
    program: PathBuf,
    state: Mutex<State>,
    wake: Notify,
    exited: watch::Sender<bool>,
    recorder: Option<Recorder>,
}

/// The agent's connections to the reaper, the process that kills all runs if both the agent and the guardian die.
#[derive(Debug)]
struct Recorder {
    record: watch::Sender<Record>,
    /// The reaper acts once both the agent and the guardian have closed this pipe.
    _pipe: PipeWriter,
}

/// Where the reaper finds the list of runs.
#[derive(Clone, Copy)]
enum RecordLocation<'a> {
    DataDir(&'a Path),
    Memory,
}

impl Recorder {
    /// Starts the recorder for the guardian with this PID.
    fn start(location: RecordLocation<'_>, pid: u32, pipe: (io::PipeReader, PipeWriter)) -> io::Result<Self> {
        let guardian = i32::try_from(pid).ok().and_then(tree::read_process).ok_or(io::ErrorKind::NotFound)?;
        let record = Record { guardian: (guardian.pid, guardian.start_time), runs: Vec::new() };
        let file = match location {
            RecordLocation::DataDir(dir) => record.create(dir)?,
            RecordLocation::Memory => rustix::fs::memfd_create("record", rustix::fs::MemfdFlags::CLOEXEC)?.into(),
        };
        let (record, records) = watch::channel(record);
        runtime::spawn(reaper::write_records(records, file, pipe.0));
        Ok(Self { record, _pipe: pipe.1 })
    }
}

#[derive(Debug, Default)]
struct State {
    requests: VecDeque<ToGuardian>,
    starting: BTreeMap<RunKey, PendingSpawn>,
    runs: BTreeMap<RunKey, KnownRun>,
    /// The runs with [`Spawn::lossless`].
    lossless: BTreeSet<RunKey>,
    /// The latest deadline received while idle. Sent just before the next run, so an idle guardian never wakes up.
    deferred_deadline: Option<(Epoch, Expiry)>,
    /// The last handle was dropped, so there are no more requests.
    closed: bool,
    /// `shutdown` was called, so the guardian is expected to exit.
    is_shutting_down: bool,
    /// The connection to the guardian is closed.
    is_disconnected: bool,
}

/// A pending spawn request.
#[derive(Debug)]
struct PendingSpawn {
    grace: Duration,
    reply: oneshot::Sender<Result<u32, GuardianError>>,
}

/// Closes the connection when the last handle is dropped.
#[derive(Debug)]
struct CloseOnDrop {
    shared: Arc<Shared>,
    /// For [`Guardian::none`]: keeps the channel open, so that the receiver does not report a loss.
    _event_sender: Option<mpsc::Sender<GuardianEvent>>,
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.shared.state.lock().closed = true;
        self.shared.wake.notify_one();
    }
}

impl Shared {
    /// Updates the list of runs that the reaper kills if both the agent and the guardian die.
    fn update_reaper_record(&self) {
        let Some(recorder) = &self.recorder else { return };
        let state = self.state.lock();
        let starting = state.starting.keys().map(|run| RecordedRun { id: run.id(), main: None, cgroup: None });
        let runs = state.runs.iter().map(|(run, known_run)| known_run.to_record(run)).chain(starting).collect();
        recorder.record.send_modify(|record| record.runs = runs);
    }

    /// Queues a request. Returns `false` if the guardian has exited or is unresponsive.
    fn push(&self, request: ToGuardian) -> bool {
        let mut state = self.state.lock();
        if state.is_disconnected || state.requests.len() >= REQUESTS_MAX {
            return false;
        }
        match request {
            ToGuardian::Deadline { epoch, expiry } if state.runs.is_empty() && state.starting.is_empty() => {
                state.deferred_deadline =
                    state.deferred_deadline.filter(|(latest_epoch, _)| *latest_epoch > epoch).or(Some((epoch, expiry)));
                return true;
            }
            ToGuardian::Spawn(_) => {
                let deferred = state.deferred_deadline.take();
                state.requests.extend(deferred.map(|(epoch, expiry)| ToGuardian::Deadline { epoch, expiry }));
            }
            _ => {}
        }
        let is_replaceable =
            |request: &ToGuardian| matches!(request, ToGuardian::Deadline { .. } | ToGuardian::OnDeath(_));
        if is_replaceable(&request) {
            // Replace an older request of the same kind, unless another request was queued in between.
            let kind = std::mem::discriminant(&request);
            let tail = state.requests.iter().rposition(|earlier| !is_replaceable(earlier)).map_or(0, |last| last + 1);
            if let Some(old) = state.requests.iter_mut().skip(tail).find(|old| std::mem::discriminant(*old) == kind) {
                *old = request;
                return true;
            }
        }
        state.requests.push_back(request);
        drop(state);
        self.wake.notify_one();
        true
    }
}

impl Guardian {
    /// Starts the guardian for the agent binary `exe` (see `program`). Call this once, early, inside a tokio runtime.
    /// The agent becomes a child subreaper.
    ///
    /// # Errors
    /// Fails without side effects if the process cannot be started.
    pub fn start(exe: &Path) -> io::Result<(Self, mpsc::Receiver<GuardianEvent>)> {
        Self::start_with(exe, Containment::BestAvailable)
    }

    /// Like [`Guardian::start`], but records the runs in `data_dir` so that they are terminated even if both the agent
    /// and the guardian are killed. The caller must be the agent binary, because it is re-executed as the [`reaper`].
    /// The guardian passes `state_socket` to the relay (see [`Guardian::prepare_state_relay`]).
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn start_recorded(
        exe: &Path,
        data_dir: &Path,
        state_socket: Option<&TcpListener>,
    ) -> io::Result<(Self, mpsc::Receiver<GuardianEvent>)> {
        Self::launch(exe, Containment::BestAvailable, Some(RecordLocation::DataDir(data_dir)), state_socket)
    }

    /// Like [`Guardian::start_recorded`], but keeps the list of runs in memory instead of on disk.
    pub fn start_with_reaper(exe: &Path) -> io::Result<(Self, mpsc::Receiver<GuardianEvent>)> {
        Self::launch(exe, Containment::BestAvailable, Some(RecordLocation::Memory), None)
    }

    /// Like [`Guardian::start`], but with the specified containment.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn start_with(exe: &Path, containment: Containment) -> io::Result<(Self, mpsc::Receiver<GuardianEvent>)> {
        Self::launch(exe, containment, None, None)
    }

    fn launch(
        exe: &Path,
        containment: Containment,
        record: Option<RecordLocation<'_>>,
        state_socket: Option<&TcpListener>,
    ) -> io::Result<(Self, mpsc::Receiver<GuardianEvent>)> {
        set_child_subreaper(Some(getpid()))?;
        // The guardian only holds this pipe open and never writes to it.
        let pipe = io::pipe()?;
        let (agent_socket, guardian_socket) = std::os::unix::net::UnixStream::pair()?;
        if let Some(socket) = state_socket {
            super::frames::send_with_descriptor(&agent_socket, &ToGuardian::StateSocket, socket.as_fd())?;
        }
        agent_socket.set_nonblocking(true)?;
        let mut command = tokio::process::Command::new(program::choose(exe));
        command.arg0("quorate").arg("guardian");
        command.args(core_dumps::limit_arg().map(|limit| [CORE_LIMIT.to_owned(), limit]).into_iter().flatten());
        command.args((containment == Containment::NoCgroups).then_some(NO_CGROUPS));
        // The guardian needs no other environment, because each run has its own.
        command
            .env_clear()
            .envs(journal::variable())
            .stdin(Stdio::from(OwnedFd::from(guardian_socket)))
            .stdout(pipe.1.try_clone()?)
            .kill_on_drop(false);
        let child = command.spawn()?;
        drop(command);
        let pid = child.id().ok_or_else(|| io::Error::other("the guardian exited immediately"))?;
        // An agent with a full disk must still start.
        let recorder =
            record.and_then(|location| Recorder::start(location, pid, pipe).inspect_err(reaper::warn_unprotected).ok());
        let shared = Arc::new(Shared {
            program: exe.to_owned(),
            pid,
            recorder,
            state: Mutex::default(),
            wake: Notify::new(),
            exited: watch::Sender::new(false),
        });
        let (reader, writer) = UnixStream::from_std(agent_socket)?.into_split();
        let (event_sender, receiver) = mpsc::channel(EVENT_QUEUE);
        runtime::spawn(write_requests(writer, Arc::clone(&shared)));
        runtime::spawn(
            Listener { shared: Arc::clone(&shared), events: event_sender, dropped: BTreeMap::new() }
                .listen(reader, child),
        );
        let close_on_drop = CloseOnDrop { shared: Arc::clone(&shared), _event_sender: None };
        Ok((Self { _close_on_drop: Arc::new(close_on_drop), shared }, receiver))
    }

    /// Returns a stub with no process, for a witness. A witness never starts runs or becomes the leader, so its death
    /// needs no cleanup. Every request fails with [`GuardianError::Lost`], and no events are sent.
    pub fn none() -> (Self, mpsc::Receiver<GuardianEvent>) {
        let (event_sender, receiver) = mpsc::channel(1);
        let state = State { closed: true, is_shutting_down: true, is_disconnected: true, ..State::default() };
        let (state, wake, exited) = (Mutex::new(state), Notify::new(), watch::Sender::new(true));
        let shared = Arc::new(Shared { pid: 0, program: PathBuf::new(), state, wake, exited, recorder: None });
        let close_on_drop = CloseOnDrop { shared: Arc::clone(&shared), _event_sender: Some(event_sender) };
        (Self { _close_on_drop: Arc::new(close_on_drop), shared }, receiver)
    }

    /// Returns the guardian's PID, or 0 if there is no guardian process.
    pub fn pid(&self) -> u32 {
        self.shared.pid
    }

    /// Starts a run. Requires a live lease (R15) with more than `margin` remaining at `now`, which must be read
    /// immediately before the call. The guardian rechecks the clocks, and stops the run when the lease expires.
    ///
    /// Returns the PID once the program has started. On an unresponsive file system that may never happen, and
    /// [`Guardian::stop`] cancels the wait. Consecutive steps of a run may share a key, as long as each reports
    /// [`GuardianEvent::Exited`] before the next starts.
    ///
    /// # Errors
    /// See [`GuardianError`]. Except for `Lost`, an error guarantees that the run never started.
    pub async fn spawn(&self, spawn: Spawn, lease: &Lease, margin: Duration, now: Now) -> Result<u32, GuardianError> {
        if !lease.is_live(margin, now) {
            return Err(GuardianError::NoLease(lease.epoch()));
        }
        self.request_spawn(spawn.into_encoded(lease.epoch(), run_deadline(lease), lease_expiry(lease))).await
    }

    /// Starts a read-only program, which needs no lease, and stops it after `timeout`. A guardian that has ever had a
    /// lease rejects this.
    ///
    /// # Errors
    /// See [`Guardian::spawn`].
    pub async fn spawn_with_timeout(&self, spawn: Spawn, timeout: Duration, now: Now) -> Result<u32, GuardianError> {
        let expiry = Expiry { boot: now.boot.saturating_add(timeout), mono: now.mono.saturating_add(timeout) };
        self.request_spawn(spawn.into_encoded(Epoch(0), expiry, expiry)).await
    }

    async fn request_spawn(&self, spawn: EncodedSpawn) -> Result<u32, GuardianError> {
        let (run, grace, lossless) = (spawn.run.clone(), spawn.grace, spawn.lossless);
        let request = ToGuardian::Spawn(spawn);
        if let Err(error) = frame(&request) {
            return Err(match error {
                super::frames::FrameError::TooLong(bytes) => GuardianError::TooLarge(bytes),
                super::frames::FrameError::Codec(_) => GuardianError::TooLarge(FRAME_MAX),
            });
        }
        let (sender, response) = oneshot::channel();
        {
            let mut state = self.shared.state.lock();
            if state.starting.contains_key(&run) {
                return Err(SpawnRejection::Busy(run).into());
            }
            state.starting.insert(run.clone(), PendingSpawn { grace, reply: sender });
            state.lossless.extend(lossless.then(|| run.clone()));
        }
        self.shared.update_reaper_record();
        if !self.shared.push(request) {
            self.shared.state.lock().starting.remove(&run);
            return Err(GuardianError::Lost);
        }
        response.await.unwrap_or(Err(GuardianError::Lost))
    }

    /// Reports a lease renewal, so that runs of the lease's epoch can continue until the new expiry.
    pub fn extend_deadline(&self, lease: &Lease) {
        self.shared.push(ToGuardian::Deadline { epoch: lease.epoch(), expiry: run_deadline(lease) });
    }

    /// Extends a run under a lease delegated by another agent, with the same or a newer epoch. Has no effect on a run
    /// that is already stopping.
    pub fn extend_delegated(&self, run: &RunKey, lease: &Lease) {
        self.shared.push(ToGuardian::ExtendDelegated {
            run: run.clone(),
            epoch: lease.epoch(),
            expiry: run_deadline(lease),
        });
    }

    /// Stops a run with SIGINT, then SIGKILL after the run's grace period or `grace`, whichever is earlier.
    /// [`GuardianEvent::Exited`] follows.
    pub fn stop(&self, run: &RunKey, reason: impl Into<String>, grace: Option<Duration>) {
        self.shared.push(ToGuardian::Stop { run: run.clone(), reason: reason.into(), grace });
    }

    /// Stops every run and rejects new runs under this epoch or an earlier one. Used on lease expiry and before a
    /// leadership transfer.
    pub fn stop_all(&self, epoch: Epoch, reason: impl Into<String>, grace: Option<Duration>) {
        self.stop_all_except(Vec::new(), epoch, reason, grace);
    }

    /// Like `stop_all`, but skips the runs in `except`. Another agent controls those runs, possibly under a newer
    /// epoch.
    pub fn stop_all_except(
        &self,
        except: Vec<RunKey>,
        epoch: Epoch,
        reason: impl Into<String>,
        grace: Option<Duration>,
    ) {
        self.shared.push(ToGuardian::StopAll { epoch, reason: reason.into(), grace, except });
    }

    /// Sets the messages that the guardian sends if the agent dies.
    pub fn on_death(&self, messages: OnDeath) {
        self.shared.push(ToGuardian::OnDeath(messages));
    }

    /// Sets the messages that the guardian sends for successful runs.
    pub fn on_success(&self, messages: Vec<OnSuccess>) {
        self.shared.push(ToGuardian::OnSuccess(messages));
    }

    /// Sets the input for `quorate state-relay`, the process through which runs save their Terraform state if the agent
    /// dies.
    pub fn prepare_state_relay(&self, input: Vec<u8>) {
        let program = self.shared.program.as_os_str().as_bytes().to_vec();
        self.shared.push(ToGuardian::StateRelay(StateRelay { program, input }));
    }

    /// Shuts down the guardian, which rejects new runs and stops active ones. Returns when the guardian has exited.
    pub async fn shutdown(&self) {
        self.shared.state.lock().is_shutting_down = true;
        self.shared.push(ToGuardian::Shutdown);
        // The sender lives in `shared`: waiting cannot fail.
        drop(self.shared.exited.subscribe().wait_for(|exited| *exited).await);
    }

    /// Returns the requested runs that the guardian has neither rejected nor reported as exited.
    pub fn running(&self) -> Vec<RunKey> {
        let state = self.shared.state.lock();
        state.runs.keys().chain(state.starting.keys()).cloned().collect()
    }

    /// Terminates orphaned runs after [`GuardianEvent::Lost`]: sends SIGINT, waits for each run's grace period, then
    /// sends SIGKILL until no process remains. Returns the number of processes killed. Call this on a blocking thread.
    ///
    /// # Errors
    /// Fails if `/proc` cannot be read, or if a process survives SIGKILL for 10 s.
    pub fn sweep_orphans(&self) -> io::Result<usize> {
        let runs = self.shared.state.lock().runs.clone();
        let killed = orphans::sweep(&runs)?;
        self.shared.state.lock().runs.clear();
        Ok(killed)
    }
}

fn lease_expiry(lease: &Lease) -> Expiry {
    Expiry { boot: lease.expiry_boot(), mono: lease.expiry_mono() }
}

fn run_deadline(lease: &Lease) -> Expiry {
    let until = lease.run_deadline();
    Expiry { boot: until.boot, mono: until.mono }
}

async fn write_requests(mut writer: OwnedWriteHalf, shared: Arc<Shared>) {
    loop {
        let (request, closed) = {
            let mut state = shared.state.lock();
            (state.requests.pop_front(), state.closed || state.is_disconnected)
        };
        match request {
            // Encoding never fails: `spawn` has tried it before, and other requests are small.
            Some(request) => {
                let Ok(bytes) = frame(&request) else { continue };
                if writer.write_all(&bytes).await.is_err() {
                    return;
                }
            }
            None if closed => return,
            None => shared.wake.notified().await,
        }
    }
}

/// Reads messages from the guardian until the connection closes.
struct Listener {
    shared: Arc<Shared>,
    events: mpsc::Sender<GuardianEvent>,
    /// Bytes of output dropped by the agent and not yet reported.
    dropped: BTreeMap<(RunKey, Stream), u64>,
}

impl Listener {
    async fn listen(mut self, mut reader: OwnedReadHalf, mut child: Child) {
        let mut frames = FrameDecoder::default();
        let mut buffer = vec![0; 16 * 1024];
        let reason = 'connection: loop {
            match reader.read(&mut buffer).await {
                Ok(0) => break "it closed the connection".to_owned(),
                Ok(count) => frames.push(&buffer[..count]),
                Err(error) => break error.to_string(),
            }
            loop {
                match frames.poll_message() {
                    Ok(Some(message)) => self.handle_message(message).await,
                    Ok(None) => break,
                    Err(error) => break 'connection error.to_string(),
                }
            }
        };
        drop(reader);
        let (starting, is_expected) = {
            let mut state = self.shared.state.lock();
            state.is_disconnected = true;
            let starting = std::mem::take(&mut state.starting);
            // The guardian may have started these runs and died before it could report them.
            for (run, pending) in &starting {
                state.runs.entry(run.clone()).or_insert_with(|| KnownRun::unconfirmed(pending.grace));
            }
            (starting, state.is_shutting_down || state.closed)
        };
        self.shared.wake.notify_one();
        drop(starting);
        if !is_expected {
            // Send this before waiting for the process, which may be stuck.
            drop(self.events.send(GuardianEvent::Lost { reason }).await);
        }
        drop(child.wait().await);
        self.shared.exited.send_replace(true);
    }

    async fn handle_message(&mut self, message: FromGuardian) {
        let event = match message {
            FromGuardian::Ready { cgroups } => GuardianEvent::Ready { cgroups },
            FromGuardian::Started { run, pid, cgroup } => {
                let starting = {
                    let mut state = self.shared.state.lock();
                    let starting = state.starting.remove(&run);
                    let grace = starting.as_ref().map_or(Duration::ZERO, |pending| pending.grace);
                    state.runs.insert(run, KnownRun::new(pid, cgroup, grace));
                    starting
                };
                self.shared.update_reaper_record();
                // The caller may have stopped waiting. The run continues and is reported as usual.
                starting.map(|pending| pending.reply.send(Ok(pid)));
                return;
            }
            FromGuardian::Rejected { run, reason } => {
                let starting = {
                    let mut state = self.shared.state.lock();
                    if !state.runs.contains_key(&run) {
                        state.lossless.remove(&run);
                    }
                    state.starting.remove(&run)
                };
                self.shared.update_reaper_record();
                starting.map(|pending| pending.reply.send(Err(reason.into())));
                return;
            }
            FromGuardian::Output { run, stream, bytes, dropped_bytes } => {
                let is_lossless = stream == Stream::Stdout && self.shared.state.lock().lossless.contains(&run);
                if is_lossless {
                    drop(self.events.reserve_many(RESERVED_EVENT_CAPACITY + 1).await);
                }
                return self.forward_output(run, stream, bytes, dropped_bytes);
            }
            FromGuardian::Exited {
                run,
                exit,
                cause,
                terminated_count,
                terminated,
                out_of_memory,
                exited_at: Expiry { boot, mono },
            } => {
                self.shared.state.lock().runs.remove(&run);
                self.shared.state.lock().lossless.remove(&run);
                self.shared.update_reaper_record();
                for stream in [Stream::Stdout, Stream::Stderr] {
                    if let Some(dropped_bytes) = self.dropped.remove(&(run.clone(), stream)) {
                        let last = GuardianEvent::Output { run: run.clone(), stream, bytes: Vec::new(), dropped_bytes };
                        drop(self.events.send(last).await);
                    }
                }
                GuardianEvent::Exited {
                    run,
                    exit,
                    cause,
                    terminated_count,
                    terminated,
                    out_of_memory,
                    exited_at: Now { mono, boot },
                }
            }
        };
        // This fails when the receiver was dropped. The handle may still be used to stop runs.
        drop(self.events.send(event).await);
    }

    fn forward_output(&mut self, run: RunKey, stream: Stream, bytes: Vec<u8>, dropped_bytes: u64) {
        let key = (run, stream);
        let dropped_bytes = dropped_bytes + self.dropped.remove(&key).unwrap_or(0);
        if self.events.capacity() <= RESERVED_EVENT_CAPACITY {
            self.dropped.insert(key, dropped_bytes + bytes.len() as u64);
            return;
        }
        let (run, stream) = key;
        // There is room, because no other task sends.
        drop(self.events.try_send(GuardianEvent::Output { run, stream, bytes, dropped_bytes }));
    }
}
