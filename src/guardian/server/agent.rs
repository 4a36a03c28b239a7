//! The guardian's handles to the agent's connection and process.
//!
//! The connection never blocks. Unread messages are queued, with a limit on queued output.

use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use quorate_proto::codec::Wire;
use rustix::io::{Errno, ioctl_fionbio, write};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Pid, PidfdFlags, getppid, pidfd_open};
use rustix::stdio;

use crate::frames::{FrameDecoder, frame};

/// Maximum backlog in bytes for queuing output. A slow agent loses output instead of increasing memory use.
const OUTPUT_BACKLOG_MAX: usize = 64 * 1024;
/// Backlog in bytes above which requests are no longer read, because the agent is not reading the responses.
const BACKLOG_MAX: usize = 1024 * 1024;
/// Read buffer size. Nearly all messages are shorter.
const READ_SIZE: usize = 4 * 1024;

/// The connection to the agent.
#[derive(Debug)]
pub(super) struct AgentConnection {
    open: bool,
    incoming: FrameDecoder,
    outgoing: Vec<u8>,
    state_socket: Option<OwnedFd>,
}

impl AgentConnection {
    /// Uses descriptor 0, which must be a socket.
    pub(super) fn on_stdin() -> io::Result<Self> {
        ioctl_fionbio(stdio::stdin(), true)?;
        Ok(Self { open: true, incoming: FrameDecoder::default(), outgoing: Vec::new(), state_socket: None })
    }

    /// Whether the connection is open.
    pub(super) fn is_open(&self) -> bool {
        self.open
    }

    /// Whether to read now.
    pub(super) fn wants_read(&self) -> bool {
        self.open && self.outgoing.len() < BACKLOG_MAX
    }

    /// Whether there is data to write.
    pub(super) fn wants_write(&self) -> bool {
        self.open && !self.outgoing.is_empty()
    }

    /// Whether output may be queued.
    pub(super) fn has_capacity(&self) -> bool {
        self.outgoing.len() < OUTPUT_BACKLOG_MAX
    }

    /// Queues a message. It is dropped if the connection is closed.
    pub(super) fn send<T: Wire>(&mut self, message: &T) {
        if let (true, Ok(bytes)) = (self.open, frame(message)) {
            self.outgoing.extend_from_slice(&bytes);
        }
    }

    /// Writes as much as possible without blocking.
    pub(super) fn flush(&mut self) {
        let mut written = 0;
        while self.open && written < self.outgoing.len() {
            match write(stdio::stdin().as_fd(), &self.outgoing[written..]) {
                Ok(count) => written += count,
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => break,
                Err(_) => self.close(),
            }
        }
        self.outgoing.drain(..written.min(self.outgoing.len()));
        if self.outgoing.is_empty() {
            self.outgoing = Vec::new();
        }
    }

    /// Reads the available bytes. Afterwards `is_open()` is false if the agent has closed the connection.
    pub(super) fn fill(&mut self) {
        let mut buffer = [0; READ_SIZE];
        while self.wants_read() {
            match self.receive(&mut buffer) {
                Ok(0) => self.close(),
                Ok(count) => self.incoming.push(&buffer[..count]),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => break,
                Err(_) => self.close(),
            }
        }
    }

    fn receive(&mut self, buffer: &mut [u8]) -> Result<usize, Errno> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received = recvmsg(stdio::stdin(), &mut [IoSliceMut::new(buffer)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(mut descriptors) = message {
                self.state_socket = descriptors.next();
            }
        }
        Ok(received.bytes)
    }

    /// The socket on which the agent listens for Terraform, if it has sent one.
    pub(super) fn state_socket(&self) -> Option<&OwnedFd> {
        self.state_socket.as_ref()
    }

    /// Returns the next message. Invalid data cannot come from our agent, so it closes the connection.
    pub(super) fn poll_message<T: Wire>(&mut self) -> Option<T> {
        self.incoming.poll_message().unwrap_or_else(|_| {
            self.close();
            self.incoming = FrameDecoder::default();
            None
        })
    }

    fn close(&mut self) {
        self.open = false;
        self.outgoing = Vec::new();
    }
}

/// Detects the death of the agent process.
#[derive(Debug)]
pub(super) struct AgentProcess {
    pid: Option<Pid>,
    /// A pidfd that becomes readable when the process exits, where supported.
    pidfd: Option<OwnedFd>,
    is_dead: bool,
}

impl AgentProcess {
    /// Watches the process that started the guardian.
    pub(super) fn parent() -> Self {
        let pid = getppid();
        Self { pid, pidfd: pid.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok()), is_dead: false }
    }

    /// Whether the agent has died, as of the last [`Self::check`].
    pub(super) fn is_dead(&self) -> bool {
        self.is_dead
    }

    /// Returns the descriptor to poll for reading while the agent is alive.
    pub(super) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.pidfd.as_ref().filter(|_| !self.is_dead).map(AsFd::as_fd)
    }

    /// Checks whether the agent has died. `exited` is whether its pidfd was readable.
    pub(super) fn check(&mut self, exited: bool) {
        // Without a pidfd, reparenting shows that the agent died. Moving to another agent thread does not change the
        // parent PID.
        self.is_dead |= exited || (self.pidfd.is_none() && getppid() != self.pid);
    }
}
