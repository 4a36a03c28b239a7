//! Authenticates a run's state requests with a secret known only to the run and the agent that started it. The agent
//! stores the secret's hash.
//!
//! In basic authentication, the username is the hex run ID and the password is the secret. The fencing token is never
//! taken from the request.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::hex;

use super::token::Token;
use crate::ids::{RunId, TaskName};

/// The credential that a run gets in its environment.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// The run ID, as 32 hex digits.
    pub username: String,
    /// 128 random bits, 32 hex digits.
    pub password: String,
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credential({}, ..)", self.username)
    }
}

/// The access that a credential grants.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct StateAccess {
    /// The task whose state the run may use.
    pub task: TaskName,
    /// The run's fencing token.
    pub token: Token,
    /// How long the run's requests are retried while there is no leader. The time to terminate the run is enough (W in
    /// docs/internals/protocol.md, "Runs and fencing").
    pub retry_window: Duration,
}

/// Why a state request was denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StateAuthError {
    /// The run is unknown to this agent, or the password is wrong.
    #[error("the username and password do not match any run on this agent")]
    InvalidCredentials,
    /// The run belongs to another task.
    #[error("this run may not access another task's state")]
    WrongTask,
}

/// The credentials of this agent's active runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct StateCredentials {
    /// The password hash and granted access, by username.
    runs: BTreeMap<String, ([u8; 32], StateAccess)>,
}

impl StateCredentials {
    /// Creates a run's credential. `secret` must be 128 random bits, generated per run.
    pub fn issue(&mut self, access: StateAccess, secret: [u8; 16]) -> Credential {
        let credential = Credential { username: hex(&access.token.run.into_bytes()), password: hex(&secret) };
        self.runs
            .insert(credential.username.clone(), (*blake3::hash(credential.password.as_bytes()).as_bytes(), access));
        credential
    }

    /// Revokes a run's credential after all its processes have exited.
    pub fn revoke(&mut self, run: RunId) {
        self.runs.remove(&hex(&run.into_bytes()));
    }

    /// Authenticates the run that sent a request. Password hashes are compared in constant time (`blake3::Hash`).
    pub fn check(&self, username: &str, password: &str, task: &str) -> Result<StateAccess, StateAuthError> {
        let password_hash = blake3::hash(password.as_bytes());
        match self.runs.get(username) {
            Some((hash, access)) if blake3::Hash::from_bytes(*hash) == password_hash => {
                if access.task == task {
                    Ok(access.clone())
                } else {
                    Err(StateAuthError::WrongTask)
                }
            }
            _ => Err(StateAuthError::InvalidCredentials),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::Epoch;

    use super::*;

    #[test]
    fn credentials_are_valid_only_for_their_task_and_until_revoked() {
        let mut credentials = StateCredentials::default();
        let access = StateAccess {
            task: "fw".into(),
            token: Token { epoch: Epoch(6), run: RunId::from_bytes([7; 16]) },
            retry_window: Duration::from_secs(1),
        };
        let mine = credentials.issue(access.clone(), [9; 16]);
        assert_eq!(mine.password.len(), 32);
        assert!(!format!("{mine:?} {credentials:?}").contains(&mine.password));
        assert_eq!(credentials.check(&mine.username, &mine.password, "fw"), Ok(access));
        assert_eq!(credentials.check(&mine.username, &mine.password, "db"), Err(StateAuthError::WrongTask));
        for (user, password) in [(mine.username.as_str(), ""), (&mine.username, "09"), ("", &mine.password)] {
            assert_eq!(credentials.check(user, password, "fw"), Err(StateAuthError::InvalidCredentials), "{user}");
        }
        credentials.revoke(RunId::from_bytes([7; 16]));
        assert_eq!(credentials.check(&mine.username, &mine.password, "fw"), Err(StateAuthError::InvalidCredentials));
    }
}
