//! Checks the prerequisites of simulated hosts: root, iproute2 and nftables.

use std::process::{Command, Stdio};

/// The missing prerequisites of simulated hosts, in one line, or `None`.
pub(crate) fn missing_prerequisites() -> Option<String> {
    if !is_root() {
        return Some("network namespaces need root: run it as root".to_owned());
    }
    let tools = [("ip", "iproute2"), ("nft", "nftables")];
    let missing: Vec<_> = tools.iter().filter(|(program, _)| !is_installed(program)).collect();
    let names = |pick: fn(&(&'static str, &'static str)) -> &'static str| {
        missing.iter().map(|tool| pick(tool)).collect::<Vec<_>>()
    };
    (!missing.is_empty()).then(|| {
        format!("{} not found: apt-get install {}", names(|tool| tool.0).join(" and "), names(|tool| tool.1).join(" "))
    })
}

/// Whether a program is on the PATH.
fn is_installed(program: &str) -> bool {
    Command::new(program).arg("--version").stdin(Stdio::null()).output().is_ok()
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
