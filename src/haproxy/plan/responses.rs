//! Reads what HAProxy's master and its worker respond.

use std::collections::BTreeMap;

use super::input::is_managed;

// The bits of `srv_admin_state`, and those of `srv_check_state` and `srv_agent_state`.
const MAINTENANCE: u64 = 0x01;
/// Maintenance for any reason: by command, by tracking, by configuration, or for lack of an address.
const ANY_MAINTENANCE: u64 = 0x67;
const CHECK_CONFIGURED: u64 = 0x02;
const CHECK_ENABLED: u64 = 0x04;

/// The servers of a running backend, by name.
pub(crate) type Servers = BTreeMap<String, ServerState>;

/// A row of `show servers state`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ServerState {
    pub(crate) backend_id: u64,
    pub(crate) id: u64,
    pub(crate) weight: u64,
    pub(crate) is_disabled: bool,
    pub(crate) health: Check,
    pub(crate) agent: Check,
}

/// Whether a server has a health check or an agent check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    None,
    Stopped,
    Running,
}

/// The master's row of `show proc`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ReloadCounts {
    process: u64,
    reloads: u64,
    /// The rejected reloads since the last accepted one.
    pub(crate) failed: u64,
}

/// The result of a reload.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reload {
    Accepted,
    /// With HAProxy's messages, if it sent them.
    Rejected(String),
    /// Another reload is in progress, so HAProxy has not read the files.
    Refused,
}

/// Groups the rows of `show servers state` by backend. An empty backend is missing. Returns `None` for a malformed row.
pub(crate) fn servers(rows: &str) -> Option<BTreeMap<String, Servers>> {
    let mut backends = BTreeMap::<&str, Servers>::new();
    let mut columns = Vec::new();
    for row in rows.lines().filter(|row| !row.is_empty()) {
        columns.clear();
        columns.extend(row.split_ascii_whitespace().take(15));
        let number = |column: usize| columns.get(column)?.parse::<u64>().ok();
        let state = ServerState {
            backend_id: number(0)?,
            id: number(2)?,
            weight: number(7)?,
            is_disabled: number(6)? & MAINTENANCE != 0,
            health: Check::from_bits(number(13)?),
            agent: Check::from_bits(number(14)?),
        };
        backends.entry(columns[1]).or_default().insert(columns[3].to_owned(), state);
    }
    Some(backends.into_iter().map(|(name, servers)| (name.to_owned(), servers)).collect())
}

/// Returns the state file that keeps the servers of these backends down during a reload, from the rows of
/// `show servers state`. It has only the first 20 columns: the others would override a corrected port of a check.
pub(crate) fn down_servers(rows: &str, is_included: impl Fn(&str) -> bool) -> String {
    let down = rows.lines().map(|row| row.split_ascii_whitespace().take(20).collect::<Vec<_>>()).filter(|columns| {
        let [_, backend, _, server, _, "0", admin, ..] = columns[..] else { return false };
        is_included(backend) && is_managed(server) && admin.parse::<u64>().is_ok_and(|bits| bits & ANY_MAINTENANCE == 0)
    });
    down.fold("1\n".to_owned(), |text, columns| text + &columns.join(" ") + "\n")
}

/// Returns the process ID of the newest worker in `show proc`, which has seen the fewest reloads. After a failed reload,
/// HAProxy 3.2 lists it among the old workers.
pub(crate) fn newest_worker(processes: &str) -> Option<u64> {
    let workers = processes.lines().filter_map(|row| match row.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        [process, "worker", reloads, ..] => Some((process.parse().ok()?, reloads.parse::<u64>().ok()?)),
        _ => None,
    });
    workers.min_by_key(|(_, reloads)| *reloads).map(|(process, _)| process)
}

pub(crate) fn reload_counts(processes: &str) -> Option<ReloadCounts> {
    processes.lines().find_map(|row| match row.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        [process, "master", reloads, "[failed:", failed, ..] => Some(ReloadCounts {
            process: process.parse().ok()?,
            reloads: reloads.parse().ok()?,
            failed: failed.split_once(']')?.0.parse().ok()?,
        }),
        _ => None,
    })
}

impl Reload {
    /// Returns what the response to `reload` says. HAProxy 2.6 gives none.
    pub(crate) fn parse(response: &str) -> Option<Self> {
        match response.split_once('\n')? {
            ("Success=1", _) => Some(Self::Accepted),
            ("Success=0", log) if log.contains("Another reload is still in progress") => Some(Self::Refused),
            ("Success=0", log) => Some(Self::Rejected(log.to_owned())),
            _ => None,
        }
    }
}

impl Check {
    fn from_bits(bits: u64) -> Self {
        match (bits & CHECK_CONFIGURED, bits & CHECK_ENABLED) {
            (0, _) => Self::None,
            (_, 0) => Self::Stopped,
            _ => Self::Running,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_worker_is_found_among_the_old_ones() {
        let processes = "#<PID>   <type>   <reloads>   <uptime>   <version>\n\
                         70       master   12 [failed: 1] 0d00h02m07s 3.2.0\n\
                         # workers\n# old workers\n\
                         75       worker   10          0d00h01m00s 3.2.0\n\
                         90       worker   2           0d00h00m09s 3.2.0\n";
        assert_eq!(newest_worker(processes), Some(90));
        assert_eq!(reload_counts(processes), Some(ReloadCounts { process: 70, reloads: 12, failed: 1 }));
    }

    #[test]
    fn the_state_file_has_only_managed_servers_that_are_down_and_not_in_maintenance() {
        let row = |backend: &str, server: &str, state: &str| {
            format!("3 {backend} 7 {server} 10.0.0.1 {state} 1 1 9 8 2 0 6 0 0 0 0 - 80 - 0 81 - - 0\n")
        };
        let rows = [
            row("svc.web", "10.0.0.1:80", "0 0"),
            row("svc.web", "10.0.0.2:80", "2 0"),
            row("svc.web", "10.0.0.3:80", "0 1"),
            row("svc.web", "sorry", "0 0"),
            row("own", "10.0.0.1:80", "0 0"),
        ];
        let state = down_servers(&rows.concat(), |backend| backend == "svc.web");
        assert_eq!(state, "1\n3 svc.web 7 10.0.0.1:80 10.0.0.1 0 0 1 1 9 8 2 0 6 0 0 0 0 - 80\n");
    }

    #[test]
    fn a_reload_during_another_is_not_a_rejection() {
        let busy = "Success=0\n--\nAnother reload is still in progress.\n\n";
        let responses = ["Success=1\n--\n", "Success=0\n--\n", busy, "\n"].map(Reload::parse);
        let rejected = Reload::Rejected("--\n".to_owned());
        assert_eq!(responses, [Some(Reload::Accepted), Some(rejected), Some(Reload::Refused), None]);
    }

    #[test]
    fn a_row_has_the_current_weight_and_the_state_of_both_checks() {
        let row = "3 web 70247 10.0.0.1:80 10.0.0.1 0 1 5 1 9 1 0 0 10 0 0 1 1 - 80 - 0 0 - - 0\n\n";
        let state = servers(row).unwrap()["web"]["10.0.0.1:80"];
        assert_eq!((state.id, state.weight, state.is_disabled), (70247, 5, true));
        assert_eq!((state.health, state.agent), (Check::Stopped, Check::None));
        assert!(servers("3 web 70247\n").is_none());
    }
}
