//! The task command: this test binary, called as `work SOCKET MILLISECONDS`. It reports its start, its tick or
//! resource, a heartbeat (every 20 ms) and its exit to the recorder. The task, epoch and run come from the environment,
//! as in any run.

use std::io::{BufRead, BufReader, Write};
use std::net::UdpSocket;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::workload::CONSUL_IP;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn work(args: &[String]) -> ExitCode {
    let ([socket, milliseconds], Some(agent)) = (args, local_agent_id()) else { return ExitCode::from(2) };
    let env_var = |name| std::env::var(name).unwrap_or_else(|_| "none".to_owned());
    let (task, epoch, run) = (env_var("QUORATE_TASK"), env_var("QUORATE_EPOCH"), env_var("QUORATE_RUN_ID"));
    let report = |event: &str| {
        let Ok(mut stream) = UnixStream::connect(socket) else { return false };
        let mut response = String::new();
        stream.write_all(format!("{task} {epoch} {run} {agent} {event}\n").as_bytes()).is_ok()
            && BufReader::new(stream).read_line(&mut response).is_ok()
            && response == "ok\n"
    };
    let until = Instant::now() + Duration::from_millis(milliseconds.parse().unwrap_or(0));
    let effect = |event: &str, variable| std::env::var(variable).ok().map(|value| format!("{event}={value}"));
    let effects = [effect("tick", "QUORATE_SCHEDULED_TIME"), effect("make", "INSTANCE")];
    if !report("start") || !effects.iter().flatten().all(|effect| report(effect)) {
        return ExitCode::from(4);
    }
    while Instant::now() < until {
        std::thread::sleep(HEARTBEAT_INTERVAL);
        if !report("beat") {
            return ExitCode::from(4);
        }
    }
    if report("end") { ExitCode::SUCCESS } else { ExitCode::from(4) }
}

/// The agent on whose host this runs: `a1` has the address that ends with 1. Nothing is sent.
fn local_agent_id() -> Option<String> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect((CONSUL_IP, 1)).ok()?;
    Some(format!("a{}", socket.local_addr().ok()?.ip().to_string().rsplit('.').next()?))
}
