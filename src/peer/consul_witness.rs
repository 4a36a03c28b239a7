//! Sends the core's requests to the Consul witness, the key that acts as the third vote for two agents
//! (`witness "consul"`).
//!
//! Only one request is in flight at a time. A new request cancels the previous one, whose result is no longer needed.

use std::time::Duration;

use quorate_cluster::consul_witness::{Record, Request, WitnessContents, WitnessResponse};
use quorate_proto::message::Voter;
use quorate_proto::{BootNonce, ClusterId, Epoch, Instance, MemberId, Seq, WriteVersion, from_hex, hex};
use quorate_source::consul::{self, Client, ConsulError};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tracing::debug;

use super::gossip::command::Command;

/// The request timeout, which is longer than the cluster state machine's own.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The location of the witness key in Consul.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The Consul client settings.
    pub consul: consul::Settings,
    /// The key.
    pub path: String,
}

/// A request from the cluster state machine to the Consul witness.
#[derive(Debug)]
pub struct WitnessRequest {
    /// The request ID.
    pub id: u64,
    /// The request.
    pub request: Request,
}

/// Handles requests until the channel closes.
pub async fn run(
    settings: Settings,
    mut requests: mpsc::UnboundedReceiver<WitnessRequest>,
    commands: mpsc::Sender<Command>,
) {
    let mut client = None;
    let mut next = requests.recv().await;
    while let Some(WitnessRequest { id, request }) = next.take() {
        tokio::select! {
            biased;
            newer_request = requests.recv() => next = newer_request,
            response = send(&mut client, &settings, request) => {
                debug!(id, answer = ?response, "Consul witness request finished");
                drop(commands.send(Command::WitnessResponse { id, response }).await);
                next = requests.recv().await;
            }
        }
    }
}

async fn send(client: &mut Option<Client>, settings: &Settings, request: Request) -> WitnessResponse {
    match try_send(client, settings, request).await {
        Ok(response) => response,
        Err(error) => WitnessResponse::Failed(error.to_string()),
    }
}

async fn try_send(
    client: &mut Option<Client>,
    settings: &Settings,
    request: Request,
) -> Result<WitnessResponse, ConsulError> {
    let client = match client {
        Some(client) => client,
        None => client.insert(Client::new(&settings.consul).await?),
    };
    let path = &settings.path;
    Ok(match request {
        Request::Read => match client.read_key(path, REQUEST_TIMEOUT).await? {
            None => WitnessResponse::Read { index: 0, contents: WitnessContents::Missing },
            Some(entry) => {
                let contents =
                    WitnessJson::decode(&entry.value).map_or_else(WitnessContents::Unreadable, WitnessContents::Record);
                WitnessResponse::Read { index: entry.index, contents }
            }
        },
        Request::Swap { index, record } => WitnessResponse::Swapped(
            client.cas_key(path, index, WitnessJson::encode(&record).into_bytes(), REQUEST_TIMEOUT).await?,
        ),
    })
}

/// The witness record as human-readable JSON.
#[derive(Debug, Serialize, Deserialize)]
struct WitnessJson {
    /// The agents that can continue without the other one.
    members: Vec<Member>,
    cluster: String,
    generation: String,
    epoch: u64,
    writer: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Member {
    id: String,
    instance: String,
}

impl WitnessJson {
    fn encode(record: &Record) -> String {
        let member = |voter: &Voter| Member { id: voter.id.to_string(), instance: hex(&voter.instance.0) };
        let json = Self {
            members: record.members.iter().map(member).collect(),
            cluster: hex(&record.cluster.0),
            generation: record.generation.to_string(),
            epoch: record.epoch.0,
            writer: format!("{}.{}", hex(&record.writer.0.0), record.writer.1),
        };
        serde_json::to_string_pretty(&json).unwrap_or_default()
    }

    fn decode(bytes: &[u8]) -> Result<Record, String> {
        let json: Self = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        let voter = |member: Member| {
            let id = MemberId::new(member.id).map_err(|error| error.to_string())?;
            Ok(Voter { id, instance: Instance(unhex(&member.instance)?) })
        };
        let (epoch, seq) = json.generation.split_once('.').ok_or("`generation` is not a valid version")?;
        let parse_number = |text: &str| text.parse::<u64>().map_err(|error| error.to_string());
        let (boot, request) = json.writer.split_once('.').ok_or("`writer` does not identify a process")?;
        Ok(Record {
            cluster: ClusterId(unhex(&json.cluster)?),
            generation: WriteVersion { epoch: Epoch(parse_number(epoch)?), seq: Seq(parse_number(seq)?) },
            members: json.members.into_iter().map(voter).collect::<Result<_, String>>()?,
            epoch: Epoch(json.epoch),
            writer: (BootNonce(unhex(boot)?), parse_number(request)?),
        })
    }
}

fn unhex(text: &str) -> Result<[u8; 16], String> {
    from_hex(text).ok_or_else(|| format!("{text:?} is not 32 hex digits"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> Record {
        let voter = |name: &str, number| Voter { id: MemberId::new(name).unwrap(), instance: Instance([number; 16]) };
        Record {
            cluster: ClusterId([0x0a; 16]),
            generation: WriteVersion { epoch: Epoch(3), seq: Seq(4) },
            members: vec![voter("a1", 1), voter("a2", 0xff)],
            epoch: Epoch(7),
            writer: (BootNonce([2; 16]), 12),
        }
    }

    #[test]
    fn written_values_are_read_back_and_others_are_refused() {
        let text = WitnessJson::encode(&record());
        assert!(text.contains("\"a1\"") && text.contains("0a0a"), "{text}");
        assert_eq!(WitnessJson::decode(text.as_bytes()), Ok(record()));
        assert!(
            WitnessJson::decode(b"").is_err()
                && WitnessJson::decode(b"hello").is_err()
                && WitnessJson::decode(b"{}").is_err()
        );
        assert!(WitnessJson::decode(text.replace("3.4", "3").as_bytes()).is_err());
        assert!(WitnessJson::decode(text.replace("0a0a", "0a").as_bytes()).unwrap_err().contains("32 hex digits"));
    }
}
