//! Delivers a notification to a program: as JSON on standard input, with the most important values in variables.

use std::ffi::OsString;
use std::process::Stdio;

use quorate_base::{process, runtime, script};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::{Format, Notification, Subject};

/// Maximum bytes of trailing output included in an error.
const OUTPUT_MAX: usize = 512;

/// Runs the command until it exits, and leaves its children running. It is killed if the future is dropped.
pub(super) async fn run(
    argv: &[String],
    environment: &[(OsString, OsString)],
    notification: &Notification,
) -> Result<(), String> {
    let Err(error) = execute(argv, environment, notification).await else { return Ok(()) };
    let (argv, path) = (argv.to_vec(), environment.iter().rfind(|(name, _)| name == "PATH").cloned());
    let has_crlf = runtime::spawn_blocking(move || script::has_crlf(&argv, &path.unwrap_or_default().1)).await;
    Err(if has_crlf { format!("{error} ({})", script::CRLF_ADVICE) } else { error })
}

async fn execute(
    argv: &[String],
    environment: &[(OsString, OsString)],
    notification: &Notification,
) -> Result<(), String> {
    let Some((program, arguments)) = argv.split_first() else { return Err("no program is configured".to_owned()) };
    let task = match &notification.subject {
        Subject::Task { task, .. } => task.as_str(),
        Subject::Member(_) => "",
    };
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .envs(environment.iter().map(|(name, value)| (name, value)))
        .envs([
            ("QUORATE_NOTICE", notification.kind.as_str()),
            ("QUORATE_TASK", task),
            ("QUORATE_TEXT", &notification.text),
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| format!("{program}: {error}"))?;
    let stdin = child.stdin.take();
    let body = notification.body(Format::Json);
    let write = async move {
        if let Some(mut stdin) = stdin {
            // A program need not read its input.
            drop(stdin.write_all(&body).await);
        }
        std::future::pending().await
    };
    let output = tokio::select! {
        output = process::output_at_exit(child) => output.map_err(|error| format!("{program}: {error}"))?,
        never = write => never,
    };
    if output.status.success() {
        return Ok(());
    }
    let stderr = output.stderr.trim_ascii();
    let stderr = String::from_utf8_lossy(&stderr[stderr.len().saturating_sub(OUTPUT_MAX)..]).into_owned();
    Err(format!("{program} failed with {}{}{stderr}", output.status, if stderr.is_empty() { "" } else { ": " }))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::super::body::sample;
    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    fn shell(script: &str) -> Vec<String> {
        ["/bin/sh", "-c", script].map(str::to_owned).to_vec()
    }

    #[tokio::test]
    async fn a_command_receives_the_notification_and_its_failure_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("told");
        let script = format!("cat > {0}; echo \"$QUORATE_NOTICE $QUORATE_TASK $GIVEN\" >> {0}", file.display());
        let environment = [("GIVEN".into(), "x".into())];
        assert_eq!(run(&shell(&script), &environment, &sample()).await, Ok(()));
        let on_written = std::fs::read_to_string(file).unwrap();
        assert!(
            on_written.starts_with("{\"id\":\"run-8f0c\"") && on_written.ends_with("failure web x\n"),
            "{on_written}"
        );
        // This program reads its input, because a write to a pipe without a reader would end the test's process.
        let refused = run(&shell("cat >/dev/null; echo no pager >&2; exit 3"), &[], &sample()).await.unwrap_err();
        assert!(refused.contains("exit status: 3: no pager"), "{refused}");
        assert!(run(&["/nowhere".to_owned()], &[], &sample()).await.unwrap_err().starts_with("/nowhere: "));
    }

    #[tokio::test]
    async fn the_exit_of_a_command_ends_the_delivery_and_its_child_keeps_running() {
        // The child holds both pipes, and reads none of a notification that is larger than a pipe's buffer.
        let notification = Notification { detail: "x".repeat(200_000), ..sample() };
        for exit_code in [0, 3] {
            let dir = tempfile::tempdir().unwrap();
            let child = "while [ -d $PWD -a ! -e go ]; do sleep 0.05; done; seq 50000 >&2 && touch done";
            let script = format!(
                "cd {}; exec 3<&0; ({child}) & seq 50000 >&2; echo no pager >&2; exit {exit_code}",
                dir.path().display()
            );
            let result = timeout(LIMIT, run(&shell(&script), &[], &notification)).await.expect("the delivery ends");
            assert_eq!(result.err().map(|error| error.ends_with("50000\nno pager")), (exit_code != 0).then_some(true));
            std::fs::write(dir.path().join("go"), "").unwrap();
            let child_finishes = async {
                while !dir.path().join("done").exists() {
                    sleep(Duration::from_millis(20)).await;
                }
            };
            timeout(LIMIT, child_finishes).await.expect("the child can still write to standard error");
        }
    }

    #[tokio::test]
    async fn the_error_of_a_script_with_crlf_line_endings_says_so() {
        let script = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&script, "cat >/dev/null;\r\n").unwrap();
        let argv = ["/bin/sh".to_owned(), script.path().display().to_string()];
        let error = run(&argv, &[], &sample()).await.unwrap_err();
        assert!(error.contains("CRLF line endings"), "{error}");
    }
}
