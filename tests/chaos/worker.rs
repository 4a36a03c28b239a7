//! The program that the tasks run: this test binary, called as `work SOCKET AGENT MILLISECONDS`. It tells the recorder
//! when it starts, its tick or resource, that it lives (every 20 ms) and when it ends. Task, epoch and run come from the environment, as in
//! any run. AGENT is the agent whose configuration defined the task; the working directory shows which agent executes
//! the run.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const BEAT: Duration = Duration::from_millis(20);

pub(crate) fn work(args: &[String]) -> ExitCode {
    let [socket, agent, milliseconds] = args else { return ExitCode::from(2) };
    let word = |name| std::env::var(name).unwrap_or_else(|_| "none".to_owned());
    let (task, epoch, run) = (word("QUORATE_TASK"), word("QUORATE_EPOCH"), word("QUORATE_RUN_ID"));
    let agent = &place().unwrap_or_else(|| agent.clone());
    let Ok(stream) = UnixStream::connect(socket) else { return ExitCode::from(3) };
    let Ok(mut say) = stream.try_clone() else { return ExitCode::from(3) };
    let mut answers = BufReader::new(stream);
    let mut print = |what: &str| {
        let mut answer = String::new();
        say.write_all(format!("{task} {epoch} {run} {agent} {what}\n").as_bytes()).is_ok()
            && answers.read_line(&mut answer).is_ok()
            && answer == "ok\n"
    };
    let until = Instant::now() + Duration::from_millis(milliseconds.parse().unwrap_or(0));
    let effect = |what: &str, variable| std::env::var(variable).ok().map(|value| format!("{what}={value}"));
    let effects = [effect("tick", "QUORATE_SCHEDULED_TIME"), effect("make", "INSTANCE")];
    if !print("start") || !effects.iter().flatten().all(|effect| print(effect)) {
        return ExitCode::from(4);
    }
    while Instant::now() < until {
        std::thread::sleep(BEAT);
        if !print("beat") {
            return ExitCode::from(4);
        }
    }
    if print("end") { ExitCode::SUCCESS } else { ExitCode::from(4) }
}

/// The agent in whose directory this runs.
fn place() -> Option<String> {
    let input = std::env::var_os("QUORATE_INPUT").map(PathBuf::from);
    let path = input.or_else(|| std::env::current_dir().ok())?;
    let (agent, _) = path.to_str()?.rsplit_once("/tasks/")?;
    Some(agent.rsplit_once('/')?.1.to_owned())
}
