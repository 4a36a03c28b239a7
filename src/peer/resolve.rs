//! Resolves the names of the configured seeds, again and again, because the answers can change. This runs beside the
//! gossip thread, because the resolver blocks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::mpsc;
use tracing::{debug, info};

use super::gossip::command::Command;

/// The first pause after a name did not resolve. It doubles up to [`REFRESH_INTERVAL`].
const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The pause when all names resolve.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Resolves the seeds regularly, for ever, and tells the core.
pub(crate) async fn run(seeds: Vec<String>, commands: mpsc::Sender<Command>) {
    let mut last: BTreeMap<String, Vec<SocketAddr>> = BTreeMap::new();
    let mut wait = FIRST_RETRY_PAUSE;
    loop {
        let mut found = BTreeMap::new();
        let mut answered = true;
        for seed in &seeds {
            let mut addrs = look_up(seed).await;
            if addrs.is_empty() {
                debug!(seed, "seed does not resolve now");
                answered = false;
                // If the name server fails, the last known addresses stay valid.
                addrs = last.get(seed).cloned().unwrap_or_default();
            }
            found.insert(seed.clone(), addrs);
        }
        if found != last {
            let known = found.values().filter(|addrs| !addrs.is_empty()).count();
            info!(known, seeds = seeds.len(), "seeds looked up");
            if commands.send(Command::Seeds(found.clone())).await.is_err() {
                return;
            }
            last = found;
            wait = FIRST_RETRY_PAUSE;
        }
        wait = if answered { REFRESH_INTERVAL } else { (wait * 2).min(REFRESH_INTERVAL) };
        tokio::time::sleep(wait).await;
    }
}

async fn look_up(seed: &str) -> Vec<SocketAddr> {
    if let Ok(addr) = seed.parse() {
        return vec![addr];
    }
    let mut addrs: Vec<SocketAddr> = tokio::net::lookup_host(seed).await.map_or(Vec::new(), Iterator::collect);
    addrs.sort();
    addrs.dedup();
    addrs
}
