//! Sets up the log: one line per event on standard error. A separate thread writes it, so that a slow pipe never delays
//! the gossip thread. Lines that the pipe does not accept are dropped and counted. Another thread can copy the log to
//! syslog.

use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::fmt::time::ChronoLocal;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, fmt, registry};

use super::syslog::{Message, Socket};
use crate::config::{LogFormat, LogSettings};

/// Maximum number of lines that wait for a slow reader.
const QUEUED_LINES_MAX: usize = 8_192;

/// Starts logging. Keep the guards until the end, because they write the last lines.
pub(super) fn start(settings: &LogSettings) -> Vec<WorkerGuard> {
    let (writer, guard) = in_a_thread("log", std::io::stderr());
    let mut guards = vec![guard];
    let level = settings.level.as_str();
    // Libraries log only warnings and errors, except with the level `trace`.
    let filter = if level == "trace" { level.to_owned() } else { format!("warn,quorate={level}") };
    let timer = ChronoLocal::new("%Y-%m-%dT%H:%M:%S%.3f%z".to_owned());
    let base = fmt::layer().with_writer(writer).with_timer(timer);
    let own = match settings.format {
        LogFormat::Json => base.json().flatten_event(true).boxed(),
        LogFormat::Text => {
            let colour = std::io::IsTerminal::is_terminal(&std::io::stderr());
            base.with_target(false).with_ansi(colour).boxed()
        }
    };
    let mut silent = None;
    let copy = settings.syslog.as_ref().map(|syslog| {
        let mut socket = Socket::new(syslog.path.clone());
        silent = socket.connect().err();
        let (writer, guard) = in_a_thread("syslog", socket);
        guards.push(guard);
        fmt::layer().event_format(Message::new(syslog)).with_writer(writer)
    });
    // This fails only in tests that start two agents in one process. Both then use the first one's log.
    drop(registry().with(EnvFilter::new(filter)).with(own).with(copy).try_init());
    if let Some(error) = silent {
        tracing::warn!(%error, "syslog does not answer: the log is not copied until it does");
    }
    guards
}

fn in_a_thread(name: &str, writer: impl std::io::Write + Send + 'static) -> (NonBlocking, WorkerGuard) {
    NonBlockingBuilder::default().lossy(true).buffered_lines_limit(QUEUED_LINES_MAX).thread_name(name).finish(writer)
}
