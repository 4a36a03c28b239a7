//! Connection, rate and open-file limits. Another agent would hit them too, so they do not simply move leadership.
//!
//! Each client classifies its own errors. The phrases here are those of the system, the HTTP client and other programs.

use serde::{Deserialize, Serialize};

/// How the HTTP client reports a connection that the server accepted and then closed, depending on timing.
const CLOSED_BY_SERVER: &[&str] = &[
    "connection reset",
    "connection closed",
    "closed connection",
    "connection was not ready",
    "channel closed",
    "unexpected message",
    "broken pipe",
    "handshake eof",
];

/// A limit that an agent can hit as the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Limit {
    /// The file descriptors of the process or the machine.
    OpenFiles,
    /// The connections that a server accepts from one address.
    Connections,
    /// The request rate that a server accepts.
    RequestRate,
}

impl Limit {
    /// Returns the limit that an error of the operating system points to. `error` may have other text around it.
    pub fn of_system_error(error: &str) -> Option<Self> {
        has_any(error, &["too many open files", "(os error 24)"]).then_some(Self::OpenFiles)
    }

    /// Returns the limit that the HTTP client's error points to, if the server closes the connections above its limit, as
    /// Consul and Nomad do.
    pub fn of_connection_error(error: &str) -> Option<Self> {
        Self::of_system_error(error).or_else(|| has_any(error, CLOSED_BY_SERVER).then_some(Self::Connections))
    }

    /// Returns the limit that a server's error response points to.
    pub fn of_response(status: u16, body: &str) -> Option<Self> {
        Self::of_output(body).or((status == 429).then_some(Self::RequestRate))
    }

    /// Returns the limit that the output of a program or server points to.
    pub fn of_output(output: &str) -> Option<Self> {
        const RATE: &[&str] = &["rate limit exceeded", "too many requests", "code: 429", "error: 429"];
        Self::of_system_error(output)
            .or_else(|| has_any(output, &["too many concurrent connections"]).then_some(Self::Connections))
            .or_else(|| has_any(output, RATE).then_some(Self::RequestRate))
    }

    /// Returns a short description.
    pub fn symptom(self) -> &'static str {
        match self {
            Self::OpenFiles => "too many open files",
            Self::Connections => "too many concurrent connections",
            Self::RequestRate => "rate limit exceeded",
        }
    }

    /// Returns which setting to raise.
    pub fn advice(self) -> &'static str {
        match self {
            Self::OpenFiles => {
                "The agent hit its open-file limit: raise it (LimitNOFILE, ulimit -n) and restart the agent"
            }
            Self::Connections => {
                "The likely cause is the server's connection limit per client: raise `limits.http_max_conns_per_client` \
                 there (by default 200 in Consul, 100 in Nomad)"
            }
            Self::RequestRate => {
                "The agent hit a rate limit: raise it on the server or its proxy (`limits.request_limits` or \
                 `limits.rpc_rate` in Consul, a quota in Vault), or poll less often"
            }
        }
    }
}

fn has_any(text: &str, phrases: &[&str]) -> bool {
    let text = text.to_lowercase();
    phrases.iter().any(|phrase| text.contains(phrase))
}

#[cfg(test)]
mod tests {
    use super::Limit::{Connections, OpenFiles, RequestRate};
    use super::*;

    #[test]
    fn a_closed_connection_is_a_limit_but_a_refused_one_is_an_outage() {
        for (error, limit) in [
            ("Connection reset by peer (os error 104)", Some(Connections)),
            ("connection closed before message completed", Some(Connections)),
            ("operation was canceled: connection was not ready", Some(Connections)),
            ("Too many open files (os error 24)", Some(OpenFiles)),
            ("No file descriptors available (os error 24)", Some(OpenFiles)),
            ("Connection refused (os error 111)", None),
        ] {
            assert_eq!(Limit::of_connection_error(error), limit, "{error}");
        }
    }

    #[test]
    fn the_body_of_a_response_says_which_limit_it_is() {
        for (status, body, limit) in [
            (429, "Your IP is issuing too many concurrent connections", Some(Connections)),
            (429, "slow down", Some(RequestRate)),
            (500, "RPC rate limit exceeded", Some(RequestRate)),
            (403, "ACL not found", None),
        ] {
            assert_eq!(Limit::of_response(status, body), limit, "{body}");
        }
    }
}
