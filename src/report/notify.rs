//! Notices inform a person or another program about events, by a webhook or a command.
//!
//! Only [`Sender::deliver`] does I/O. `agent/notices.rs` decides what to send, when to repeat it, and that nothing is
//! sent twice.

mod body;
mod command;
mod webhook;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use quorate_base::secret::SecretString;

pub use self::body::{Notice, Subject};
pub use self::webhook::SIGNATURE;
pub use self::webhook::WebhookSetupError;

/// The kinds of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A run failed, or took longer than its `timeout`.
    Failure,
    /// The first run that went well after one that failed.
    Recovery,
    /// A plan waits for a person.
    Approval,
    /// Drift was found.
    Drift,
    /// A task is held or marked.
    Hold,
    /// A task is behind, and needs a person or has waited for `warn_behind`.
    Behind,
    /// Such a task is in sync again.
    InSync,
    /// Another agent leads.
    Leader,
    /// A member is down, or back.
    Member,
}

impl Kind {
    /// The words of the configuration.
    pub const ALL: [Self; 9] = [
        Self::Failure,
        Self::Recovery,
        Self::Approval,
        Self::Drift,
        Self::Hold,
        Self::Leader,
        Self::Member,
        Self::Behind,
        Self::InSync,
    ];

    /// The word of the configuration and of the notice.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failure => "failure",
            Self::Recovery => "recovery",
            Self::Approval => "approval",
            Self::Drift => "drift",
            Self::Hold => "hold",
            Self::Behind => "behind",
            Self::InSync => "in-sync",
            Self::Leader => "leader",
            Self::Member => "member",
        }
    }
}

/// One `notify` block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Its label.
    pub name: String,
    /// The events to send.
    pub on: BTreeSet<Kind>,
    /// The way of delivery.
    pub transport: Transport,
    /// Timeout of one delivery.
    pub timeout: Duration,
}

/// How a notice is delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transport {
    /// `POST` to this address.
    Webhook {
        /// Often a secret itself.
        url: SecretString,
        /// The key that signs the body, if there is one.
        secret: Option<SecretString>,
        /// The format of the body.
        format: Format,
        /// Authorities that are trusted besides the system's.
        ca_cert: Option<PathBuf>,
    },
    /// A program with its arguments, which gets the notice on standard input.
    Command(Vec<String>),
}

/// The body of a webhook.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Format {
    /// Quorate's own format.
    #[default]
    Json,
    /// `{"text": ..}`, for Slack and compatible services.
    Slack,
}

/// Why a notice was not delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Undelivered {
    /// The reason for people, without the address.
    pub why: String,
    /// The receiver will never accept this notice.
    pub is_final: bool,
}

impl From<String> for Undelivered {
    /// The receiver may accept it next time.
    fn from(why: String) -> Self {
        Self { why, is_final: false }
    }
}

/// Delivers the notices of one block.
#[derive(Debug, Clone)]
pub struct Sender {
    settings: Settings,
    client: Option<reqwest::Client>,
    environment: Vec<(std::ffi::OsString, std::ffi::OsString)>,
}

impl Sender {
    /// `environment`: what a command sees. `Err`: the authorities cannot be read.
    pub fn new(
        settings: Settings,
        environment: Vec<(std::ffi::OsString, std::ffi::OsString)>,
    ) -> Result<Self, WebhookSetupError> {
        let client = match &settings.transport {
            Transport::Webhook { ca_cert, .. } => Some(webhook::client(ca_cert.clone(), settings.timeout)?),
            Transport::Command(_) => None,
        };
        Ok(Self { settings, client, environment })
    }

    /// Its settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Delivers a notice once; `now`: seconds since 1970.
    pub async fn deliver(&self, notice: &Notice, now: i64) -> Result<(), Undelivered> {
        let delivery = async {
            match (&self.settings.transport, &self.client) {
                (Transport::Webhook { url, secret, format, .. }, Some(client)) => {
                    webhook::post(client, url, secret.as_ref(), *format, notice, now).await
                }
                (Transport::Command(argv), _) => Ok(command::run(argv, &self.environment, notice).await?),
                (Transport::Webhook { .. }, None) => Err("there is no client".to_owned().into()),
            }
        };
        match tokio::time::timeout(self.settings.timeout, delivery).await {
            Ok(outcome) => outcome,
            Err(_) => Err(format!("it took longer than {} s", self.settings.timeout.as_secs()).into()),
        }
    }
}
