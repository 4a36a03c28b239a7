//! Commands without flags on an agent host that was set up with `config init`. Requires root.

use std::fs;
use std::process::{Command, Output};

use tempfile::TempDir;
use test_support::net::{self, LoopbackNamespace};
use test_support::programs::{binary, isolated};
use test_support::{Running, eventually, quorate, wait_for};

use super::{code, stderr, stdout};

const ROOT: u32 = 0;
const SERVICE_USER: u32 = 64_101;
const OTHER_USER: u32 = 64_102;

/// Gives a command the host's own `/etc` and `/var/lib`, and a path to the binary that every user can reach.
const ENTER: &str =
    r#"mount --bind "$0" lib/cli && mount --rbind lib /var/lib && mount --bind etc /etc && cd / && exec "$@""#;

struct Host {
    dir: TempDir,
    network: LoopbackNamespace,
}

impl Host {
    fn new(address: &str) -> Self {
        let host = Self { dir: tempfile::tempdir().unwrap(), network: LoopbackNamespace::create() };
        net::run("ip", &["-n", host.network.name(), "addr", "add", "10.0.0.1/32", "dev", "lo"]);
        let mut init = quorate(&["config", "init", "-out", "edge", &format!("edge-1={address}")]);
        assert_eq!(code(&init.current_dir(&host.dir).output().unwrap()), 0);
        host.shell(&format!(
            "mkdir -p etc lib/quorate; touch lib/cli; cp -r edge/edge-1 etc/quorate; chmod 750 lib/quorate
             chown -R {SERVICE_USER} etc/quorate lib/quorate; printf '127.0.0.1 localhost\\n10.0.0.1 edge.test\\n' > etc/hosts"
        ));
        host
    }

    fn shell(&self, script: &str) {
        let script = format!("umask 022; {script}");
        assert!(isolated("sh").args(["-ec", &script]).current_dir(&self.dir).status().unwrap().success());
    }

    fn command(&self, user: u32, line: &str) -> Command {
        let mut command = isolated("ip");
        command.args(["netns", "exec", self.network.name(), "unshare", "--mount", "sh", "-c", ENTER]).arg(binary());
        command.args(format!("setpriv --reuid {user} --regid {user} --clear-groups /var/lib/cli {line}").split(' '));
        command.current_dir(&self.dir);
        command
    }

    fn spawn(&self, user: u32, line: &str) -> Running {
        Running::start(&mut self.command(user, line), None)
    }

    fn run(&self, user: u32, line: &str) -> Output {
        self.command(user, line).output().unwrap()
    }

    #[track_caller]
    fn succeeds(&self, user: u32, line: &str) -> String {
        let out = self.run(user, line);
        assert_eq!(code(&out), 0, "{line}: {out:?}");
        stdout(&out)
    }

    #[track_caller]
    fn fails(&self, user: u32, line: &str, why: &str) {
        let out = self.run(user, line);
        assert!(code(&out) == 11 && stderr(&out).contains(why), "{line}: {out:?}");
    }

    /// Starts a second agent, named `plain`, without TLS or access control.
    fn start_plain(&self, user: u32, address: &str) -> Running {
        self.shell(&format!(
            r#"install -d -o {user} lib/plain; echo '::1 localhost' >> etc/hosts
               echo 'id = "plain" http_addr = "{address}" data_dir = "/var/lib/plain/data"' > lib/plain.hcl
               echo 'working_dir = "/var/lib/plain/work"' >> lib/plain.hcl"#
        ));
        let agent = self.spawn(user, "start -config-file /var/lib/plain.hcl");
        self.succeeds(ROOT, &format!("ready -wait 1m -http-addr {address}"));
        agent
    }

    /// Starts the agent, after a command that waits for it.
    fn start(&self) -> Running {
        let ready = self.spawn(ROOT, "ready -wait 1m");
        self.fails(ROOT, "status", "check that the agent is running");
        let agent = self.spawn(SERVICE_USER, "start -config-dir /etc/quorate");
        assert!(wait_for("the agent is ready", || ready.ended()).success());
        agent
    }
}

#[test]
fn root_and_the_service_user_need_no_flags_and_a_token_keeps_its_role() {
    let host = Host::new("10.0.0.1");
    let _agent = host.start();
    for user in [ROOT, SERVICE_USER] {
        assert!(host.succeeds(user, "status").contains("edge-1"));
        host.succeeds(user, "reload");
    }
    assert!(host.succeeds(ROOT, "token bootstrap").starts_with("qrt_"));
    host.fails(ROOT, "leave -auto-approve", "409");
    host.fails(OTHER_USER, "status", "with sudo");
    host.fails(ROOT, "status -http-addr localhost:8558", "connection refused");
    host.fails(ROOT, "reload -client-cert c -client-key k", "cannot check a client certificate");

    fs::write(host.dir.path().join("lib/token"), host.succeeds(ROOT, "token create -role read")).unwrap();
    host.succeeds(ROOT, "status -token-file /var/lib/token");
    host.fails(ROOT, "reload -token-file /var/lib/token", "403");
    host.fails(ROOT, "token list -token-file /var/lib/token", "403");

    host.shell("echo '{' > etc/quorate/broken.hcl");
    host.fails(ROOT, "reload", "broken.hcl");

    host.shell(
        r#"printf 'id = "plain"\ndata_dir = "/var/lib/plain"\nworking_dir = "/var/lib/work"\n' > lib/plain.hcl"#,
    );
    let _plain = host.spawn(ROOT, "start -config-file /var/lib/plain.hcl");
    eventually("the agent on localhost gets the command", || host.succeeds(ROOT, "members").contains("plain"));
}

#[test]
fn an_agent_with_tls_on_localhost_and_its_own_data_directory_is_found() {
    let host = Host::new("edge.test");
    host.shell(r#"sed -i 's|"/var/lib/quorate"|"/var/lib/quorate/elsewhere"|' etc/quorate/quorate.hcl"#);
    let _agent = host.start();
    host.succeeds(SERVICE_USER, "reload");
    host.fails(OTHER_USER, "status", "with sudo");
}

#[test]
fn another_users_listener_on_the_default_port_is_skipped_even_while_the_agent_is_stopped() {
    for (agent_address, other_address) in [("10.0.0.1", "127.0.0.1:8558"), ("edge.test", "[::1]:8558")] {
        let host = Host::new(agent_address);
        let _other = host.start_plain(OTHER_USER, other_address);
        host.fails(ROOT, "ready", &OTHER_USER.to_string());
        let _agent = host.start();
        for (user, expected) in [(ROOT, "edge-1"), (SERVICE_USER, "edge-1"), (OTHER_USER, "plain")] {
            assert!(host.succeeds(user, "members").contains(expected), "user {user}, {other_address}");
        }
    }
}

#[test]
fn any_listener_is_used_only_if_the_configuration_is_known_to_have_no_admin_socket() {
    let host = Host::new("10.0.0.1");
    let _other = host.start_plain(OTHER_USER, "127.0.0.1:8558");
    for (config, expected) in [("access {", 11), ("access {} prt = 1", 11), ("access { enabled = false }", 0), ("", 0)]
    {
        host.shell(&format!("echo '{config}' > etc/quorate/cluster.hcl"));
        assert_eq!(code(&host.run(ROOT, "ready")), expected, "{config}");
    }
}

#[test]
fn every_user_reaches_the_service_users_listener() {
    let host = Host::new("10.0.0.1");
    let _agent = host.start_plain(SERVICE_USER, "127.0.0.1:8558");
    for user in [ROOT, OTHER_USER] {
        host.succeeds(user, "ready");
    }
}
