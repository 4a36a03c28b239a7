//! HAProxy's master socket, and through it the current worker.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};

use super::clock::Deadline;
use super::files::{decode, encode};
use crate::error::Error;
use crate::plan::readiness::{self, Results};
use crate::plan::responses::{self, Reload, ReloadCounts, Servers};

/// How long HAProxy may be unavailable, as it is during a reload.
const UNAVAILABLE_LIMIT: Duration = Duration::from_secs(10);
/// Shorter, to leave time for another attempt: HAProxy 3.2 can lose a command for a worker that has just started.
const RESPONSE_LIMIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct Master<'a> {
    socket: &'a Path,
    deadline: Deadline,
    /// When to give up, unless the worker responds again.
    patience: Cell<Deadline>,
}

/// One worker process. A reload replaces it.
#[derive(Debug)]
pub(crate) struct Worker<'a> {
    master: &'a Master<'a>,
    pub(crate) process: u64,
}

impl<'a> Master<'a> {
    pub(crate) fn new(socket: &'a Path, deadline: Deadline) -> Self {
        Self { socket, deadline, patience: Cell::new(deadline) }
    }

    /// Repeats the action until no reload overlaps it, because the new worker may have read the previous files.
    pub(crate) fn on_worker<T>(&'a self, mut action: impl FnMut(&Worker<'a>) -> Result<T, Error>) -> Result<T, Error> {
        self.patience.set(Deadline::within(UNAVAILABLE_LIMIT));
        let mut attempt = || {
            let process = self.current_worker()?;
            let result = action(&Worker { master: self, process })?;
            Ok((self.current_worker()? == process).then_some(result))
        };
        loop {
            match attempt() {
                Ok(Some(result)) => return Ok(result),
                Ok(None) => {}
                Err(Error::Unavailable(error))
                    if error.kind() != io::ErrorKind::PermissionDenied && !self.patience.get().has_passed() =>
                {
                    self.deadline.sleep(POLL_INTERVAL)?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns HAProxy's messages if it rejected its files. A reload can be slow, so only the call's timeout ends the wait.
    pub(crate) fn reload(&self) -> Result<Option<String>, Error> {
        let before = loop {
            let before = self.reload_counts()?;
            match self.send("reload", Duration::MAX).ok().as_deref().and_then(Reload::parse) {
                Some(Reload::Accepted) => return Ok(None),
                Some(Reload::Rejected(messages)) => return Ok(Some(messages)),
                Some(Reload::Refused) => self.deadline.sleep(POLL_INTERVAL)?,
                // HAProxy 2.6 closes the connection.
                None => break before,
            }
        };
        loop {
            let after = self.reload_counts()?;
            if after != before {
                return Ok((after.failed > 0).then(String::new));
            }
            self.deadline.sleep(POLL_INTERVAL)?;
        }
    }

    /// Waits until the master responds.
    fn reload_counts(&self) -> Result<ReloadCounts, Error> {
        loop {
            if let Some(counts) =
                self.send("show proc", RESPONSE_LIMIT).ok().as_deref().and_then(responses::reload_counts)
            {
                return Ok(counts);
            }
            self.deadline.sleep(POLL_INTERVAL)?;
        }
    }

    /// A reloading master lists its new worker, or responds only afterward. So a later worker reads a later file.
    fn current_worker(&self) -> Result<u64, Error> {
        responses::newest_worker(&self.send("show proc", RESPONSE_LIMIT)?)
            .ok_or_else(|| unavailable("it has no worker"))
    }

    fn send(&self, command: &str, limit: Duration) -> Result<String, Error> {
        let limit = Some(limit.min(self.deadline.remaining()?));
        let exchange = || {
            let mut connection = Socket::new(Domain::UNIX, Type::STREAM, None)?;
            // This one also limits `connect`.
            connection.set_write_timeout(limit)?;
            connection.set_read_timeout(limit)?;
            connection.connect(&SockAddr::unix(self.socket)?)?;
            connection.write_all(&encode(&format!("{command}\n")))?;
            connection.shutdown(Shutdown::Write)?;
            let mut response = Vec::new();
            connection.read_to_end(&mut response).map(|_| decode(&response))
        };
        match exchange() {
            Ok(response) if response.ends_with('\n') => Ok(response),
            Ok(_) => Err(unavailable("it closed the connection")),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(unavailable("timed out")),
            Err(error) => Err(Error::Unavailable(error)),
        }
    }
}

impl Worker<'_> {
    /// Sends a command that succeeds with an empty line.
    pub(crate) fn send(&self, command: &str) -> Result<(), Error> {
        self.ask(command, |response| response.trim().is_empty()).map(drop)
    }

    /// Sends a command, and returns the response if it is that of a success.
    pub(crate) fn ask(&self, command: &str, is_success: impl Fn(&str) -> bool) -> Result<String, Error> {
        let response = self.master.send(&format!("@!{} {command}", self.process), RESPONSE_LIMIT)?;
        if response.starts_with("Can't find the target") {
            return Err(unavailable(&format!("its worker {} is not ready", self.process)));
        }
        self.master.patience.set(Deadline::within(UNAVAILABLE_LIMIT));
        if is_success(&response) {
            return Ok(response);
        }
        let reason = response.split_whitespace().collect::<Vec<_>>().join(" ");
        Err(Error::Rejected(format!("HAProxy rejected `{command}`: {}", reason.trim_end_matches('.'))))
    }

    pub(crate) fn backends(&self) -> Result<BTreeSet<String>, Error> {
        Ok(self.rows("show backend", "# name")?.split_ascii_whitespace().map(str::to_owned).collect())
    }

    /// Returns the servers of one backend, or of all if the name is empty.
    pub(crate) fn servers(&self, backend: &str) -> Result<BTreeMap<String, Servers>, Error> {
        responses::servers(&self.state_rows(backend)?).ok_or_else(|| unavailable("its list of servers is malformed"))
    }

    /// Like [`Self::servers`], as HAProxy prints them.
    pub(crate) fn state_rows(&self, backend: &str) -> Result<String, Error> {
        self.rows(format!("show servers state {backend}").trim_end(), "# be_id")
    }

    pub(crate) fn readiness(&self, backend: &str) -> Result<Results, Error> {
        // By its name, `show stat` would find a frontend of that name instead.
        let servers = self.servers(backend)?.remove(backend).unwrap_or_default();
        let Some(server) = servers.values().next() else { return Ok(Results::new()) };
        let table = self.table(&format!("show stat {} 4 -1", server.backend_id), "# pxname")?;
        readiness::parse(&table).map_err(|error| unavailable(&format!("its statistics are malformed: {error}")))
    }

    /// Returns the absolute paths among the configuration files. HAProxy names none if the list exceeds its buffer, as it
    /// does with some hundred backends.
    pub(crate) fn configuration_files(&self) -> Result<Vec<PathBuf>, Error> {
        let response = self.ask("show env HAPROXY_CFGFILES", |_| true)?;
        let list = response.strip_circumfix("HAPROXY_CFGFILES=", "\n\n").unwrap_or_default();
        let paths = list.split(';').map(|path| PathBuf::from(OsString::from_vec(encode(path))));
        Ok(paths.filter(|path| path.is_absolute()).collect())
    }

    /// Returns the lines of a table below its heading.
    fn rows(&self, command: &str, heading: &str) -> Result<String, Error> {
        let mut listing = self.table(command, heading)?;
        let start = listing.find(heading).unwrap_or_default();
        listing.drain(..=start + listing[start..].find('\n').unwrap_or_default());
        Ok(listing)
    }

    fn table(&self, command: &str, heading: &str) -> Result<String, Error> {
        let listing = self.ask(command, |response| response.contains(heading))?;
        if listing.ends_with("\n\n") { Ok(listing) } else { Err(unavailable("it closed the connection")) }
    }
}

fn unavailable(reason: &str) -> Error {
    Error::Unavailable(io::Error::other(reason))
}
