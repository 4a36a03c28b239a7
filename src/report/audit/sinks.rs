//! Audit sinks: a file and the local syslog.

use std::io;
use std::sync::Arc;

use quorate_base::clock;

use super::{AuditTrail, LogFile, Settings, Sink, WriteOutcome};
use crate::metrics::text::MetricsText;
use crate::syslog::{Socket, Syslog};

/// Facility without a `syslog` block: `AUTHPRIV`, for messages that not all users may read.
const DEFAULT_FACILITY: u8 = 10;
/// The program name in messages when there is no `syslog` block.
const DEFAULT_NAME: &str = "quorate-audit";
/// Severity `notice` (RFC 3164, section 4.1.1).
const NOTICE: u32 = 5;

/// Opens the sinks and starts the writer thread.
pub fn start(settings: &Settings, syslog: Option<&Syslog>, metrics: Arc<dyn MetricsText>) -> io::Result<AuditTrail> {
    let mut sinks: Vec<Box<dyn Sink>> = Vec::new();
    if let Some(file) = &settings.file {
        sinks.push(Box::new(LogFile::open(file.clone())?));
    }
    if settings.syslog {
        sinks.push(Box::new(SyslogSink {
            socket: Socket::new(syslog.and_then(|syslog| syslog.path.clone())),
            facility: syslog.map_or(DEFAULT_FACILITY, |syslog| syslog.facility),
            name: syslog.map_or_else(|| DEFAULT_NAME.to_owned(), |syslog| syslog.name.clone()),
        }));
    }
    AuditTrail::start(sinks, settings.required, move |outcome| match outcome {
        WriteOutcome::Written => metrics.audit_written(),
        WriteOutcome::SinkFailed(sink) => metrics.audit_failed(sink),
        WriteOutcome::Lost => metrics.audit_lost(),
        WriteOutcome::Suppressed => metrics.audit_suppressed(),
    })
}

/// A sink that sends lines in the [`crate::syslog`] format.
struct SyslogSink {
    socket: Socket,
    facility: u8,
    name: String,
}

impl Sink for SyslogSink {
    fn name(&self) -> &'static str {
        "syslog"
    }

    fn write(&mut self, line: &str) -> io::Result<()> {
        let priority = u32::from(self.facility) * 8 + NOTICE;
        let time = clock::local().strftime("%b %e %H:%M:%S");
        let message = format!("<{priority}>{time} {}[{}]: {line}", self.name, std::process::id());
        // The receiver may have restarted, so try again on a new connection.
        self.socket.send(message.as_bytes()).or_else(|_| self.socket.send(message.as_bytes()))
    }

    fn reopen(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::*;

    #[test]
    fn a_line_is_one_message_and_a_missing_receiver_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let receiver = UnixDatagram::bind(&path).unwrap();
        let mut sink = SyslogSink { socket: Socket::new(Some(path)), facility: 10, name: "quorate-audit".to_owned() };
        sink.write("{\"stage\":\"done\"}").unwrap();
        let mut message = [0; 256];
        let length = receiver.recv(&mut message).unwrap();
        let text = std::str::from_utf8(&message[..length]).unwrap();
        assert!(text.starts_with("<85>") && text.contains(" quorate-audit["), "{text}");
        assert!(text.ends_with("]: {\"stage\":\"done\"}"), "{text}");
        drop(receiver);
        assert!(sink.write("{}").is_err());
    }
}
