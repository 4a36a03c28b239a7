//! Parses Terraform's state lock errors for a configured backend, and tells the operator how to release the lock.

use jiff::Timestamp;
use jiff::fmt::strtime::BrokenDownTime;
use quorate_core::state::shell_quote;
use quorate_core::workspace::usage::LockAdvice;

use super::{Backend, events};

/// The maximum length of a lock ID or holder. Any client that can lock the state controls these strings.
const FIELD_MAX: usize = 300;

/// A state lock error reported by a failed Terraform process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockError {
    /// Terraform did nothing, because this lock is held on the state.
    Held(Lock),
    /// Terraform did nothing, because a PostgreSQL connection holds the lock. That backend records no holder or ID.
    HeldByConnection,
    /// Terraform did nothing, because a Consul session holds this lock. That backend acquires the lock whenever it
    /// opens a workspace, so `force-unlock` fails with the same error.
    HeldBySession(Lock),
    /// Terraform failed to release its own lock.
    NotReleased,
}

/// A lock in a backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    /// The lock ID to pass to `force-unlock`.
    pub id: String,
    /// The holder (`user@host`) and the lock's creation time, if Terraform reports them.
    pub holder: Option<(String, Timestamp)>,
}

impl LockError {
    /// Reads the output of a failed process that used this kind of backend.
    pub fn read(kind: &str, stdout: &str, stderr: &str) -> Option<Self> {
        let output = events::errors(stdout) + stderr;
        let message = output.split_whitespace().collect::<Vec<_>>().join(" ");
        if message.contains("Error releasing the state lock") {
            return Some(Self::NotReleased);
        }
        // A provisioner may run another Terraform, with another state.
        if events::has_started_applying(stdout) {
            return None;
        }
        if kind == "pg" {
            return message.contains("Workspace is already locked").then_some(Self::HeldByConnection);
        }
        let (_, info) = output.split_once("Lock Info:")?;
        let field = |name: &str| info.lines().find_map(|line| line.trim().strip_prefix(name)).and_then(valid_field);
        // With `http`, some versions print the lock that they requested, and only the ID of the existing lock.
        let id = match kind {
            "http" => valid_field(message.split_once("already locked: ID=")?.1.split(' ').next()?)?,
            _ => field("ID:")?,
        };
        // Go prints the zone's name after the offset.
        let parse = |text: &str| BrokenDownTime::parse_prefix("%F %T%.f %z", text).ok()?.0.to_timestamp().ok();
        let created_at = field("Created:").and_then(parse);
        let holder = match (field("Who:"), created_at) {
            (Some(owner), Some(created_at)) if field("ID:") == Some(id) => Some((owner.to_owned(), created_at)),
            _ => None,
        };
        let lock = Lock { id: id.to_owned(), holder };
        Some(if kind == "consul" { Self::HeldBySession(lock) } else { Self::Held(lock) })
    }
}

fn valid_field(field: &str) -> Option<&str> {
    Some(field.trim()).filter(|it| (1..=FIELD_MAX).contains(&it.len()) && !it.contains(char::is_control))
}

impl Lock {
    /// Returns advice that identifies the holder and the command that releases the lock.
    pub fn advice(&self, task: &str) -> LockAdvice {
        // Terraform writes `user@host`, which is how a lock left by a killed run is recognized.
        let caveat = match &self.holder {
            Some((owner, _)) if owner.contains('@') => "",
            Some(_) => {
                " The server replaced the lock's owner with an account name, as GitLab does, so the lock is never released \
                 automatically, even if a lost run left it."
            }
            None => " Such a lock is never released automatically, even if a lost run left it.",
        };
        let text = format!("{}.{caveat} Release the lock only if that Terraform process has exited", self.describe());
        let command = format!("quorate task terraform {task} -- force-unlock -force {}", shell_quote(&self.id));
        LockAdvice::new(task, text, Some(&command))
    }

    /// Returns advice for a Consul lock. The session has a 15 s TTL, which Consul may double, and a 5 s lock delay.
    pub fn advice_for_consul(&self, task: &str) -> LockAdvice {
        let text = format!(
            "{}. A Consul lock expires by itself, within about 35 seconds after that Terraform process \
             exits or its machine dies. Then wait for the next retry, or start one",
            self.describe()
        );
        LockAdvice::new(task, text, None)
    }

    fn describe(&self) -> String {
        let holder = match &self.holder {
            Some((owner, created_at)) => {
                format!("{owner} since {created_at:.0}")
            }
            None => "an unknown holder".to_owned(),
        };
        format!("the state is locked by {holder}")
    }
}

/// Returns advice on releasing a task's state lock in the `pg` backend, and on preventing stale locks.
pub fn advice_for_pg(task: &str, backend: &Backend, env: &[(String, String)]) -> LockAdvice {
    let identifier = |argument: &str, variable: &str, default: &str| {
        let env_value = env.iter().find(|(name, _)| name == variable).map(|(_, value)| value.as_str());
        let name = backend.body.get(argument).and_then(|name| name.as_str()).or(env_value).unwrap_or(default);
        format!("\"{}\"", name.replace('"', "\"\""))
    };
    let schema = identifier("schema_name", "PG_SCHEMA_NAME", "terraform_remote_state");
    let table = identifier("table_name", "PG_TABLE_NAME", "states");
    let query = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_database d ON d.oid = database JOIN {schema}.{table} s ON \
         s.id = objid::bigint WHERE locktype = $$advisory$$ AND classid = 0 AND objsubid = 1 AND datname = \
         current_database() AND s.name = $${task}$$"
    );
    let text = "a connection to PostgreSQL holds the state lock, and `force-unlock` does not release it. A dead \
                machine's connection lasts about two hours, unless the server has a short `tcp_keepalives_idle` \
                (docs/terraform-state.md). If no Terraform process is using the state, terminate the connection, \
                with PG_CONN_STR set to the backend's `conn_str`";
    LockAdvice::new(task, text.to_owned(), Some(&format!("psql \"$PG_CONN_STR\" -c {}", shell_quote(&query))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(message: &str, id: &str) -> String {
        format!(
            "Error: Error acquiring the state lock\n\nError message: {message}\nLock Info:\n  ID:        {id}\n  Who:       \
             cts@a1\n  Created:   2026-01-02 03:04:05.678 +0000 UTC\n"
        )
    }

    fn lock(kind: &str, stderr: &str) -> Lock {
        let Some(LockError::Held(lock)) = LockError::read(kind, "", stderr) else { panic!("{stderr}") };
        lock
    }

    #[test]
    fn lock_advice_shows_the_holder_and_shell_quotes_the_id() {
        let advice = lock("s3", &error("412", "a; b")).advice("web");
        assert!(advice.text.contains("cts@a1 since 2026-01-02T03:04:05Z"), "{advice:?}");
        assert!(advice.command.contains("force-unlock -force 'a; b' &&"), "{advice:?}");
    }

    #[test]
    fn the_requested_lock_is_not_mistaken_for_the_existing_lock() {
        let output = error("HTTP remote state already locked:\nID=theirs", "ours");
        assert_eq!(lock("http", &output), Lock { id: "theirs".to_owned(), holder: None });
        let output = error("Workspace is already locked: web", "ours");
        assert_eq!(LockError::read("pg", "", &output), Some(LockError::HeldByConnection));
        assert_eq!(LockError::read("pg", "", &error("connection refused", "ours")), None);
    }

    #[test]
    fn a_lock_without_a_holder_host_is_reported_as_needing_manual_release() {
        let output = error("HTTP remote state already locked: ID=a", "a");
        let is_manual = |output: &str| lock("http", output).advice("web").text.contains("never released automatically");
        assert!(!is_manual(&output));
        assert!(is_manual(&output.replace("cts@a1", "project_7_bot")), "GitLab");
        assert!(is_manual(&output.replace("ID=a", "ID=b")), "Terraform does not show the holder");
    }

    #[test]
    fn a_lock_error_from_a_provisioner_is_ignored() {
        assert_eq!(LockError::read("s3", "x.a: Creating...\n", &error("412", "a")), None);
    }
}
