//! nginx with the example from docs/ui.md.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Child, Command};

use tempfile::TempDir;
use test_support::{free_port, until};

const MANUAL: &str = include_str!("../../docs/ui.md");

/// A proxy for one agent, which is terminated on drop.
#[derive(Debug)]
pub(crate) struct Nginx {
    process: Child,
    dir: TempDir,
    address: SocketAddr,
}

impl Nginx {
    pub(crate) fn start(agent: SocketAddr) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let example = MANUAL.split("```nginx").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
        let location = example.replace("127.0.0.1:8558", &agent.to_string());
        let paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|name| format!("{name}_temp_path {name};"));
        let config = format!(
            "daemon off; master_process off; pid pid; events {{}}
             http {{ access_log off; {} server {{ listen {address}; {location} }} }}",
            paths.concat()
        );
        fs::write(dir.path().join("nginx.conf"), config).unwrap();
        Self { process: spawn(&dir, address), dir, address }
    }

    /// The URL of the agent's root.
    pub(crate) fn base(&self) -> String {
        format!("http://{}/quorate/", self.address)
    }

    pub(crate) fn page(&self, route: &str) -> String {
        format!("{}ui/#/{route}", self.base())
    }

    pub(crate) fn stop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }

    pub(crate) fn restart(&mut self) {
        self.process = spawn(&self.dir, self.address);
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        self.stop();
    }
}

fn spawn(dir: &TempDir, address: SocketAddr) -> Child {
    let mut command = Command::new("nginx");
    command.args(["-c", "nginx.conf", "-e", "error.log", "-p"]).arg(dir.path());
    let process = command.spawn().unwrap_or_else(|error| panic!("nginx: {error} (package nginx)"));
    until("nginx listens", || TcpStream::connect(address).is_ok());
    process
}
