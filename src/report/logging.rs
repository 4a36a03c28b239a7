//! Sets up the log: one line per event on standard error. A separate thread writes it, so that a slow pipe never delays
//! the gossip thread. Lines that the pipe does not accept are dropped and counted. Another thread can copy the log to
//! syslog. If standard error is the systemd journal, each line starts with its priority.

use std::io::{self, Write};

use quorate_base::clock;
use quorate_base::journal::{self, Priority};
use quorate_base::plain_text;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, fmt, registry};

use super::syslog::{Message, Socket, Syslog};

/// Maximum number of lines that wait for a slow reader.
const QUEUED_LINES_MAX: usize = 8_192;

/// The logging settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSettings {
    /// The lowest level that is logged.
    pub level: LogLevel,
    /// The format of the lines.
    pub format: LogFormat,
    /// The settings for also logging to the local syslog.
    pub syslog: Option<Syslog>,
}

/// The log levels of CTS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Everything.
    Trace,
    /// Details for debugging.
    Debug,
    /// Normal events.
    Info,
    /// Problems that can wait.
    Warn,
    /// Problems that need attention now.
    Error,
}

impl LogLevel {
    /// Libraries log only warnings and errors, except with the level `trace`.
    fn filter(self) -> Targets {
        let (quorate_level, library_level) = match self {
            Self::Trace => (LevelFilter::TRACE, LevelFilter::TRACE),
            Self::Debug => (LevelFilter::DEBUG, LevelFilter::WARN),
            Self::Info => (LevelFilter::INFO, LevelFilter::WARN),
            Self::Warn => (LevelFilter::WARN, LevelFilter::WARN),
            Self::Error => (LevelFilter::ERROR, LevelFilter::WARN),
        };
        // A target matches by prefix, so this covers all of our crates.
        let targets = Targets::new().with_target("quorate", quorate_level).with_default(library_level);
        // It logs each malformed request as an error, such as the TLS handshake that the CLI tries first.
        if self == Self::Trace { targets } else { targets.with_target("actix_http::h1::dispatcher", LevelFilter::OFF) }
    }

    /// Returns the name of the level in `tracing`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Trace => "trace",
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }
}

/// Form of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// Machine-readable JSON.
    Json,
}

/// Starts logging. Hold the guards until exit, because dropping them flushes the last lines.
pub fn start(settings: &LogSettings) -> Vec<WorkerGuard> {
    let (writer, guard) = non_blocking_writer("log", io::stderr());
    let mut guards = vec![guard];
    let timer: fn(&mut fmt::format::Writer<'_>) -> std::fmt::Result =
        |out| write!(out, "{}", clock::local().strftime("%Y-%m-%dT%H:%M:%S%.3f%z"));
    let base = fmt::layer().with_writer(Stderr { queue: writer, priority: Priority::Info }).with_timer(timer);
    let stderr_layer = match settings.format {
        LogFormat::Json => base.json().flatten_event(true).boxed(),
        LogFormat::Text => {
            let use_color = io::IsTerminal::is_terminal(&io::stderr());
            base.fmt_fields(OneLine).with_target(false).with_ansi(use_color).boxed()
        }
    };
    let mut connect_error = None;
    let syslog_layer = settings.syslog.as_ref().map(|syslog| {
        let mut socket = Socket::new(syslog.path.clone());
        connect_error = socket.connect().err();
        let (writer, guard) = non_blocking_writer("syslog", socket);
        guards.push(guard);
        fmt::layer().fmt_fields(OneLine).event_format(Message::new(syslog)).with_writer(writer)
    });
    // This fails only in tests that start two agents in one process. Both then use the first one's log.
    drop(registry().with(settings.level.filter()).with(stderr_layer).with(syslog_layer).try_init());
    if let Some(error) = connect_error {
        tracing::warn!(%error, "syslog is unreachable: logs are not sent to it until it recovers");
    }
    guards
}

/// Queues whole events for standard error, with the priority that the systemd journal gives them.
#[derive(Clone)]
struct Stderr {
    queue: NonBlocking,
    priority: Priority,
}

impl MakeWriter<'_> for Stderr {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }

    fn make_writer_for(&self, event: &tracing::Metadata<'_>) -> Self {
        Self { queue: self.queue.clone(), priority: (*event.level()).into() }
    }
}

impl Write for Stderr {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.queue.write_all(&journal::with_priority(self.priority, event)).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.queue.flush()
    }
}

/// Escapes newlines and other control characters in an event's message and fields, so that untrusted text cannot forge
/// a log line or control a terminal.
struct OneLine;

impl<'writer> FormatFields<'writer> for OneLine {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&plain_text::escape_line(&text))
    }
}

fn non_blocking_writer(name: &str, writer: impl Write + Send + 'static) -> (NonBlocking, WorkerGuard) {
    NonBlockingBuilder::default().lossy(true).buffered_lines_limit(QUEUED_LINES_MAX).thread_name(name).finish(writer)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::LogLevel;

    #[test]
    fn the_level_applies_to_all_of_our_crates_and_not_to_libraries() {
        for target in ["quorate::cli", "quorate_agent::driver", "quorate_core"] {
            assert!(LogLevel::Debug.filter().would_enable(target, &Level::DEBUG), "{target}");
            assert!(!LogLevel::Error.filter().would_enable(target, &Level::WARN), "{target}");
        }
        assert!(!LogLevel::Debug.filter().would_enable("hyper", &Level::INFO));
        assert!(LogLevel::Trace.filter().would_enable("hyper", &Level::TRACE));
    }
}
