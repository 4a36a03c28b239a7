//! A test matrix that breaks each agent dependency in each role. In every cell, the next change reaches the device
//! without operator action.
//!
//! By default each row runs in one role. `scripts/suites/failover` runs all cells.

mod cell;

use std::thread;

use self::cell::{Cell, Servers};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    Consul,
    Inventory,
    Vault,
    WorkingDir,
    Program,
    SecretFile,
    /// A value that the revision references and each agent supplies from its own configuration.
    SuppliedValue,
    Terraform,
    /// The downloaded providers. Their source still works.
    Providers,
    /// The downloaded providers, and their source.
    ProviderSource,
    /// The agent's local module directory, and then the files of the stored copy.
    ModuleFiles,
    /// A file that the module reads, and that the cluster does not store.
    PrivateFile,
}

/// The role of the broken agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Leader,
    /// The next leader. The current leader dies after the fault is injected.
    Standby,
    /// A follower that executed the task's last run.
    Executor,
    /// The leader, which executed the task's last run although delegation is enabled.
    LeadingExecutor,
}

const ROLES: [Role; 4] = [Role::Leader, Role::Standby, Role::Executor, Role::LeadingExecutor];

/// The rows, each with the role in which it runs by default.
const TABLE: [(Need, Role); 12] = [
    (Need::Consul, Role::Leader),
    (Need::Inventory, Role::Executor),
    (Need::Vault, Role::Executor),
    (Need::WorkingDir, Role::Leader),
    (Need::Program, Role::LeadingExecutor),
    (Need::SecretFile, Role::Executor),
    (Need::SuppliedValue, Role::Standby),
    (Need::Terraform, Role::Executor),
    (Need::Providers, Role::Standby),
    (Need::ProviderSource, Role::Leader),
    (Need::ModuleFiles, Role::Leader),
    (Need::PrivateFile, Role::Standby),
];

/// Cells mostly wait, so several run at a time.
const SIDE_BY_SIDE: usize = 4;

/// `TAKE_OVER_CELLS` selects the cells whose name, such as `Vault/Standby`, contains one of its words.
#[test]
fn the_next_change_is_applied_when_one_agent_is_missing_any_dependency() {
    let name = |(need, role): &(Need, Role)| format!("{need:?}/{role:?}");
    let all = TABLE.iter().flat_map(|(need, _)| ROLES.map(|role| (*need, role)));
    let cells: Vec<_> = match std::env::var("TAKE_OVER_CELLS") {
        Ok(words) => {
            let names = all.clone().map(|cell| name(&cell)).collect::<Vec<_>>().join(" ");
            for word in words.split_whitespace() {
                assert!(names.contains(word), "{word:?} matches no cell; choose from: {names}");
            }
            all.filter(|cell| words.split_whitespace().any(|word| name(cell).contains(word))).collect()
        }
        Err(_) => TABLE.to_vec(),
    };
    assert!(!cells.is_empty(), "TAKE_OVER_CELLS selects no cell");
    let servers = &Servers::start();
    let mut failed = Vec::new();
    for batch in cells.chunks(SIDE_BY_SIDE) {
        thread::scope(|scope| {
            let start = |cell @ &(need, role): &(Need, Role)| {
                thread::Builder::new().name(name(cell)).spawn_scoped(scope, move || check(servers, need, role)).unwrap()
            };
            let threads: Vec<_> = batch.iter().map(start).collect();
            for (cell, thread) in batch.iter().zip(threads) {
                let holds = thread.join().is_ok();
                eprintln!("{}: {}", name(cell), if holds { "applied" } else { "FAILED" });
                failed.extend((!holds).then(|| name(cell)));
            }
        });
    }
    assert!(failed.is_empty(), "{failed:?}");
}

fn check(servers: &Servers, need: Need, role: Role) {
    let mut cell = Cell::start(servers, need, role);
    cell.damage();
    if role == Role::Standby {
        cell.kill_leader();
    }
    let agent = cell.apply_change();
    match need {
        Need::Providers | Need::ModuleFiles => assert_eq!(agent, cell.victim_id(), "it repairs itself"),
        // Only the leader needs these.
        Need::Consul | Need::Inventory | Need::SuppliedValue if cell.delegates() => {}
        _ => assert_ne!(agent, cell.victim_id(), "the damage has an effect"),
    }
    cell.end();
}
