//! Delivers event notifications by webhook or command.
//!
//! Only [`Sender::deliver`] does I/O. `agent/notifications.rs` decides what to send, and handles retries and deduplication.

mod body;
mod command;
mod webhook;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use quorate_base::credential::Credential;
use quorate_base::http_client::{RenewingClient, SetupError};

pub use self::body::{Notification, Subject};
pub use self::webhook::SIGNATURE_HEADER;

/// The kinds of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A run failed, or took longer than its `timeout`.
    Failure,
    /// The first successful run after a failure.
    Recovery,
    /// A plan needs approval.
    Approval,
    /// Drift was found.
    Drift,
    /// A task has a hold or a warning.
    Hold,
    /// An out-of-sync task needs attention or has exceeded `warn_behind`.
    OutOfSync,
    /// A task that was reported out of sync is in sync again.
    InSync,
    /// The leader changed.
    Leader,
    /// A member is down or has another lasting problem, or has recovered.
    Member,
}

impl Kind {
    /// All kinds that can be configured.
    pub const ALL: [Self; 9] = [
        Self::Failure,
        Self::Recovery,
        Self::Approval,
        Self::Drift,
        Self::Hold,
        Self::Leader,
        Self::Member,
        Self::OutOfSync,
        Self::InSync,
    ];

    /// Returns the name used in the configuration and in notifications.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failure => "failure",
            Self::Recovery => "recovery",
            Self::Approval => "approval",
            Self::Drift => "drift",
            Self::Hold => "hold",
            Self::OutOfSync => "behind",
            Self::InSync => "in-sync",
            Self::Leader => "leader",
            Self::Member => "member",
        }
    }
}

/// One `notify` block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The block's label.
    pub name: String,
    /// The events to send.
    pub events: BTreeSet<Kind>,
    /// The delivery method.
    pub transport: Transport,
    /// Timeout of one delivery.
    pub timeout: Duration,
}

/// How a notification is delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transport {
    /// An HTTP `POST` request.
    Webhook {
        /// The URL, which is often a secret itself.
        url: Credential,
        /// The key that signs the body, if there is one.
        secret: Option<Credential>,
        /// The format of the body.
        format: Format,
        /// CA certificates to trust in addition to the system's.
        ca_cert: Option<PathBuf>,
    },
    /// A program with its arguments, which gets the notification on standard input.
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

/// Why a notification was not delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveryError {
    /// A human-readable reason that omits the URL.
    pub reason: String,
    /// The receiver will never accept this notification.
    pub is_permanent: bool,
}

impl From<String> for DeliveryError {
    /// Creates a retryable error.
    fn from(reason: String) -> Self {
        Self { reason, is_permanent: false }
    }
}

/// Delivers the notifications of one block.
#[derive(Debug, Clone)]
pub struct Sender {
    settings: Settings,
    client: Option<RenewingClient>,
    environment: Vec<(std::ffi::OsString, std::ffi::OsString)>,
}

impl Sender {
    /// Creates a sender. Commands run with `environment`. Fails if the CA certificates cannot be read.
    pub fn new(
        settings: Settings,
        environment: Vec<(std::ffi::OsString, std::ffi::OsString)>,
    ) -> Result<Self, SetupError> {
        let client = match &settings.transport {
            Transport::Webhook { ca_cert, .. } => Some(webhook::client(ca_cert.clone(), settings.timeout)?),
            Transport::Command(_) => None,
        };
        Ok(Self { settings, client, environment })
    }

    /// Returns the block's settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Makes one delivery attempt. `now` is in Unix seconds.
    pub async fn deliver(&self, notification: &Notification, now: i64) -> Result<(), DeliveryError> {
        let delivery = async {
            match (&self.settings.transport, &self.client) {
                (Transport::Webhook { url, secret, format, .. }, Some(client)) => {
                    let secret = secret.as_ref().map(Credential::current).filter(|secret| !secret.is_empty());
                    webhook::post(&client.current(), &url.current(), secret.as_ref(), *format, notification, now).await
                }
                (Transport::Command(argv), _) => Ok(command::run(argv, &self.environment, notification).await?),
                (Transport::Webhook { .. }, None) => Err("there is no client".to_owned().into()),
            }
        };
        match tokio::time::timeout(self.settings.timeout, delivery).await {
            Ok(outcome) => outcome,
            Err(_) => Err(format!("timed out after {} s", self.settings.timeout.as_secs()).into()),
        }
    }
}
