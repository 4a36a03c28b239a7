//! Starts a run's program without blocking the guardian, because startup can take arbitrarily long (see `launch`).

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::process::{Child, Stdio};

use rustix::io::{Errno, FdFlags, fcntl_setfd, ioctl_fionbio, read};

use crate::message::EncodedSpawn;

/// Maximum error message length. The launcher's messages are shorter.
const ERROR_TEXT_MAX: usize = 16 * 1024;

/// A program's startup state.
#[derive(Debug)]
pub(super) struct Startup {
    /// The error pipe, which closes when the program starts or the launcher exits.
    error_pipe: Option<OwnedFd>,
    /// The error message, if the start failed.
    error_text: Vec<u8>,
    is_reported: bool,
}

/// Spawns the launcher for a run. The launcher starts immediately, but the program may start later or never.
pub(super) fn start(request: &EncodedSpawn, cgroups: &[PathBuf]) -> io::Result<(Child, Startup)> {
    let (error_pipe, writer) = io::pipe()?;
    ioctl_fionbio(&error_pipe, true)?;
    // The process has only one thread, so nothing else starts while the descriptor can be inherited.
    fcntl_setfd(&writer, FdFlags::empty())?;
    let mut command = request.command(cgroups, writer.as_raw_fd());
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    Ok((child, Startup { error_pipe: Some(error_pipe.into()), error_text: Vec::new(), is_reported: false }))
}

impl Startup {
    /// The descriptor to poll, until the result is known.
    pub(super) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.error_pipe.as_ref().map(AsFd::as_fd)
    }

    /// Reads the available bytes.
    pub(super) fn read_available(&mut self) {
        let mut buffer = [0; 1024];
        while let Some(error_pipe) = &self.error_pipe {
            match read(error_pipe, &mut buffer) {
                Ok(count) if count > 0 && self.error_text.len() < ERROR_TEXT_MAX => {
                    self.error_text.extend_from_slice(&buffer[..count]);
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => break,
                Ok(_) | Err(_) => self.error_pipe = None,
            }
        }
    }

    /// Returns `true` once, after the program has started. A launcher that was killed before the program started is
    /// also treated as started.
    pub(super) fn take_started(&mut self) -> bool {
        let has_started = self.error_pipe.is_none() && self.error_text.is_empty();
        has_started && !std::mem::replace(&mut self.is_reported, true)
    }

    /// The reason if the program could not start.
    pub(super) fn failure(&self) -> Option<String> {
        (!self.error_text.is_empty()).then(|| String::from_utf8_lossy(&self.error_text).into_owned())
    }
}
