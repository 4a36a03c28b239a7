//! The `syslog` block: copies the log to the local syslog.
//!
//! Each event is one message to the local socket, in syslog(3) format: `<PRI>Mmm dd hh:mm:ss NAME[PID]: [LEVEL] text`
//! (RFC 3164, section 4.1, without the host). No library is used, because the format is small and fixed, and logging
//! must survive a restart of the syslog daemon.
//!
//! Forwarding to remote receivers is left to the local syslog daemon.

use std::fmt;
use std::io::{self, Write};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_base::clock;
use quorate_base::journal::Priority;
use quorate_cluster::text::{Keep, truncate};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::{Format, FormatFields, Full, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent};
use tracing_subscriber::registry::LookupSpan;

/// The usual sockets of syslog, in the order in which they are tried.
const SOCKETS: [&str; 3] = ["/dev/log", "/var/run/syslog", "/var/run/log"];

/// Maximum message size. Receivers truncate at 8 KiB by default.
const MESSAGE_MAX: usize = 8 << 10;

/// Timeout of a write to a receiver that does not read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The settings of the `syslog` block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Syslog {
    /// The facility code (RFC 3164, section 4.1.1).
    pub facility: u8,
    /// The name of the sender.
    pub name: String,
    /// The absolute socket path, or `None` for the system default.
    pub path: Option<PathBuf>,
}

/// Formats an event as a syslog message.
pub(super) struct Message {
    facility: u8,
    name: String,
    text: Format<Full, ()>,
}

impl Message {
    pub(super) fn new(settings: &Syslog) -> Self {
        Self {
            facility: settings.facility,
            name: settings.name.clone(),
            text: Format::default().without_time().with_target(false).with_level(false).with_ansi(false),
        }
    }
}

impl<S, N> FormatEvent<S, N> for Message
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let level = *event.metadata().level();
        write!(out, "<{}>{}", priority(self.facility, level), clock::local().strftime("%b %e %H:%M:%S"))?;
        write!(out, " {}[{}]: [{level}] ", self.name, std::process::id())?;
        self.text.format_event(context, out, event)
    }
}

/// Facility and severity in one number (RFC 3164, section 4.1.1).
fn priority(facility: u8, level: Level) -> u32 {
    u32::from(facility) * 8 + Priority::from(level) as u32
}

/// The connection to syslog. A message that cannot be delivered is lost; the next message connects again.
pub struct Socket {
    path: Option<PathBuf>,
    connection: Option<Connection>,
}

enum Connection {
    Datagram(UnixDatagram),
    Stream(UnixStream),
}

impl Socket {
    /// Creates an unconnected socket for `path`, or for the system default.
    pub fn new(path: Option<PathBuf>) -> Self {
        Self { path, connection: None }
    }

    /// Connects now, so that an error is reported at the start.
    pub fn connect(&mut self) -> io::Result<()> {
        let paths: Vec<&Path> = match &self.path {
            Some(path) => vec![path],
            None => SOCKETS.iter().map(Path::new).collect(),
        };
        let mut outcome = Err(io::Error::other("no path"));
        for path in paths {
            match Connection::open(path) {
                Ok(connection) => {
                    self.connection = Some(connection);
                    return Ok(());
                }
                // The first path is the usual one, so its error is reported.
                Err(error) if outcome.as_ref().is_err_and(|first| first.raw_os_error().is_none()) => {
                    outcome = Err(error);
                }
                Err(_) => {}
            }
        }
        outcome
    }

    /// Sends one message, connecting first if need be.
    pub(super) fn send(&mut self, message: &[u8]) -> io::Result<()> {
        if self.connection.is_none() {
            self.connect()?;
        }
        let result = self.connection.as_mut().map_or(Ok(()), |connection| connection.send(message));
        if result.is_err() {
            self.connection = None;
        }
        result
    }
}

impl Connection {
    fn open(path: &Path) -> io::Result<Self> {
        let datagram = UnixDatagram::unbound()?;
        match datagram.connect(path) {
            Ok(()) => {
                datagram.set_write_timeout(Some(WRITE_TIMEOUT))?;
                Ok(Self::Datagram(datagram))
            }
            // Some receivers listen for streams.
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::PROTOTYPE.raw_os_error()) => {
                let stream = UnixStream::connect(path)?;
                stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
                Ok(Self::Stream(stream))
            }
            Err(error) => Err(error),
        }
    }

    fn send(&mut self, message: &[u8]) -> io::Result<()> {
        match self {
            Self::Datagram(socket) => socket.send(message).map(drop),
            // A stream has no message boundaries, so terminate each with a NUL byte, as syslog(3) does.
            Self::Stream(stream) => stream.write_all(message).and_then(|()| stream.write_all(&[0])),
        }
    }
}

impl Write for Socket {
    /// Sends a whole message. Never fails, because errors of the log cannot be logged.
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(message.strip_suffix(b"\n").unwrap_or(message));
        let line = truncate(&text, MESSAGE_MAX, Keep::Start).as_bytes();
        // The receiver may have restarted, so try again on a new connection.
        if self.send(line).is_err() {
            drop(self.send(line));
        }
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priorities_are_those_of_the_rfc() {
        assert_eq!(priority(16, Level::INFO), 134);
        assert_eq!(priority(0, Level::ERROR), 3);
        assert_eq!(priority(23, Level::TRACE), 191);
    }

    #[test]
    fn stream_sockets_are_supported() {
        use std::io::Read as _;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let mut socket = Socket::new(Some(path));
        socket.write_all(b"<134>one\n").unwrap();
        drop(socket);
        let mut received = Vec::new();
        listener.accept().unwrap().0.read_to_end(&mut received).unwrap();
        assert_eq!(received, b"<134>one\0");
    }

    #[test]
    fn the_socket_reconnects_after_the_receiver_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut socket = Socket::new(Some(path.clone()));
        assert!(socket.connect().is_err());
        socket.write_all(b"lost").unwrap();
        let mut read = [0; 16];
        for text in [b"first ", b"second"] {
            let receiver = UnixDatagram::bind(&path).unwrap();
            socket.write_all(text).unwrap();
            let length = receiver.recv(&mut read).unwrap();
            assert_eq!(&read[..length], text);
            drop(receiver);
            std::fs::remove_file(&path).unwrap();
        }
    }
}
