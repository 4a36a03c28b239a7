//! Recognizes errors caused by a connection, rate or open-file limit, and suggests the setting to raise.
//!
//! Errors are classified by their text, because they also come from inventory programs and other agents. The Consul,
//! Nomad and Vault clients must therefore keep the phrases that are matched here.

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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// The file descriptors of the process or the machine.
    OpenFiles,
    /// The connections that a server accepts from one address.
    Connections,
    /// The request rate that a server accepts.
    RequestRate,
}

impl Limit {
    /// Returns the limit that an error message points to.
    pub fn from_error(error: &str) -> Option<Self> {
        let error = error.to_lowercase();
        let has_any = |phrases: &[&str]| phrases.iter().any(|phrase| error.contains(phrase));
        // Above their connection limit, Consul and Nomad close a new connection, sometimes after a 429.
        let is_closed = has_any(CLOSED_BY_SERVER);
        let is_429 = has_any(&["too many requests", "code: 429", "answered 429", "error: 429"]);
        if has_any(&[Self::OpenFiles.symptom(), "(os error 24)"]) {
            Some(Self::OpenFiles)
        } else if has_any(&[Self::Connections.symptom()])
            || is_closed && has_any(&["consul at ", "nomad at "])
            || is_429 && has_any(&["nomad at "])
        {
            Some(Self::Connections)
        } else {
            (is_429 || has_any(&[Self::RequestRate.symptom()])).then_some(Self::RequestRate)
        }
    }

    /// A short description that [`Self::from_error`] recognizes.
    pub fn symptom(self) -> &'static str {
        match self {
            Self::OpenFiles => "too many open files",
            Self::Connections => "too many concurrent connections",
            Self::RequestRate => "rate limit exceeded",
        }
    }

    fn advice(self) -> &'static str {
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

/// Returns an error message, followed by advice if it points to a limit.
pub fn with_advice(error: &str) -> String {
    Limit::from_error(error).map_or_else(|| error.to_owned(), |limit| format!("{error}. {}", limit.advice()))
}

#[cfg(test)]
mod tests {
    use super::Limit::{Connections, OpenFiles, RequestRate};
    use super::*;

    #[test]
    fn limit_errors_are_classified_and_distinguished_from_outages() {
        for (error, limit) in [
            ("cannot reach Consul at c: Connection reset by peer (os error 104)", Some(Connections)),
            ("cannot reach Consul at c: connection closed before message completed", Some(Connections)),
            ("Unexpected response code: 429 (Your IP is issuing too many concurrent connections)", Some(Connections)),
            ("cannot reach Consul at c: operation was canceled: connection was not ready", Some(Connections)),
            ("Nomad at http://n answers 429 Too Many Requests for /v1/services", Some(Connections)),
            ("Nomad at http://n returned 429 Too Many Requests for /v1/services", Some(Connections)),
            ("Unexpected response code: 429 (slow down)", Some(RequestRate)),
            ("Unexpected response code: 500 (RPC rate limit exceeded)", Some(RequestRate)),
            ("Kubernetes at https://k answers 429 Too Many Requests", Some(RequestRate)),
            ("Kubernetes at https://k returned 429 Too Many Requests", Some(RequestRate)),
            ("Vault answered 429 for \"sys/capabilities-self\": quota", Some(RequestRate)),
            ("cannot reach Consul at c: Too many open files (os error 24)", Some(OpenFiles)),
            ("cannot reach Consul at c: No file descriptors available (os error 24)", Some(OpenFiles)),
            ("cannot reach Consul at c:4290: Connection refused (os error 111)", None),
            ("cannot reach Vault at v: Connection reset by peer (os error 104)", None),
            ("Unexpected response code: 403 (ACL not found)", None),
        ] {
            assert_eq!(Limit::from_error(error), limit, "{error}");
            assert_eq!(with_advice(error) != error, limit.is_some(), "{error}");
        }
    }
}
