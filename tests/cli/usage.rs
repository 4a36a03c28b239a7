//! Help, versions, exit codes, and commands that need no agent.

use std::process::{Command, Stdio};

use base64::Engine as _;

use super::{FakeApi, answers, code, quorate, stderr, stdout};

#[test]
fn exit_codes_match_cts() {
    let check = |args: &[&str], expected: i32, on_stderr: &str| {
        let out = quorate(args).output().unwrap();
        assert_eq!(code(&out), expected, "{args:?}: {out:?}");
        assert!(stderr(&out).contains(on_stderr), "{args:?}: {out:?}");
    };
    check(&[], 13, "Usage: quorate <command> [-help] [options]");
    check(&["nope"], 127, "Usage: quorate <command>");
    check(&["-help"], 0, "");
    check(&["status", "-help"], 0, "");
    check(&["-version"], 0, "");
    check(&["status", "-nope"], 14, "Error: unsupported arguments in flags");
    check(&["start", "-expect", "many"], 14, "Error: unsupported arguments in flags");
    check(&["task", "enable"], 13, "Error: this command requires one argument");
    check(&["task", "enable", "a", "b"], 13, "All flags are required to appear before positional arguments");
    check(&["config", "check"], 13, "no config file provided");
    check(&["start"], 13, "no config file provided");
    check(&["task", "create"], 13, "no task file provided\n    For additional help try 'quorate task create --help'");
    check(&["task", "create", "-task-file", "/none.hcl"], 15, "unable to read task file");
    check(&["members", "-ssl-verify=maybe", "-http-addr=https://localhost:1"], 11, "must be true or false");
    check(&["members", "-client-cert=x", "-http-addr=https://localhost:1"], 11, "without -client-key");
    check(&["members", "-ca-cert=/none", "-http-addr=https://localhost:1"], 11, "/none: No such file");
    check(&["-autocomplete-install"], 14, "quorate completion bash");
}

#[test]
fn every_form_of_help_works() {
    let help = |args: &[&str]| {
        let out = quorate(args).output().unwrap();
        assert_eq!(code(&out), 0, "{args:?}");
        stdout(&out)
    };
    for args in [&["help"][..], &["-h"], &["-help"], &["--help"]] {
        assert!(help(args).contains("step-down"), "{args:?}");
    }
    assert_eq!(help(&["help", "start"]), help(&["start", "-help"]));
    assert_eq!(help(&["task", "help"]), help(&["task", "-h"]));
}

#[test]
fn an_unknown_subcommand_lists_the_valid_subcommands() {
    let out = quorate(&["task", "nope"]).output().unwrap();
    assert_eq!(code(&out), 127);
    assert!(stderr(&out).contains("'nope'") && stderr(&out).contains("disable"), "{out:?}");
    assert!(!stderr(&out).contains("step-down"), "{out:?}");
}

#[test]
fn a_mistyped_command_or_flag_gets_a_suggestion() {
    for (line, exit, hint) in [
        ("stauts", 127, "mean 'quorate status'?"),
        ("help stauts", 127, "mean 'quorate status'?"),
        ("unpause", 127, "mean 'quorate resume'?"),
        ("task status web", 127, "mean 'quorate task show'?"),
        ("token delete ci", 127, "mean 'quorate token revoke'?"),
        ("task lst", 127, "mean 'quorate task list'?"),
        ("task rm web", 127, "mean 'quorate task delete'?"),
        ("tasks list", 127, "mean 'quorate task list'?"),
        ("list tasks", 127, "mean 'quorate task list'?"),
        ("task-list", 127, "mean 'quorate task list'?"),
        ("deploy -task-file x", 127, "mean 'quorate task deploy'?"),
        ("list", 127, "mean 'quorate task list' or 'quorate state list'"),
        ("config reload", 127, "mean 'quorate reload'?"),
        ("-json task list", 14, "after the command: 'quorate task list [options]'"),
        ("-config-dir status -onse", 14, "'--once'"),
        ("-verison", 14, "mean 'quorate version'?"),
        ("status -jsno", 14, "'--json'"),
        ("task run --auto-aprove web", 14, "'--auto-approve'"),
        ("-confg-file=x", 14, "'--config-file'"),
    ] {
        let out = quorate(&line.split(' ').collect::<Vec<_>>()).output().unwrap();
        assert!(code(&out) == exit && stderr(&out).contains(hint), "{line}: {out:?}");
    }
}

#[test]
fn a_startup_error_is_printed_once() {
    let dir = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("cli-no-dir-{}", std::process::id()));
    std::fs::write(&dir, "not a directory").unwrap();
    let out = quorate(&["start", "-id", "a", "-http-addr", "127.0.0.1:0", "-data-dir", dir.to_str().unwrap()]);
    let out = { out }.output().unwrap();
    std::fs::remove_file(&dir).unwrap();
    assert_eq!(code(&out), 15);
    assert_eq!(stderr(&out).matches("os error").count(), 1, "{out:?}");
}

#[test]
fn version_output_starts_with_the_two_cts_style_lines() {
    let out = quorate(&["version"]).output().unwrap();
    let text = stdout(&out);
    let mut lines = text.lines();
    assert_eq!(lines.next(), Some(concat!("quorate v", env!("CARGO_PKG_VERSION"))));
    assert!(lines.next().unwrap().starts_with("Compatible with Terraform"));
    let commit = lines.next().unwrap().strip_prefix("Commit ").unwrap();
    let is_id = commit.len() == 8 && commit.bytes().all(|digit| digit.is_ascii_hexdigit());
    let is_in_git = Command::new("git").args(["--git-dir=.git", "rev-parse", "HEAD"]).output();
    assert!(is_id || commit == "unknown" && !is_in_git.is_ok_and(|git| git.status.success()), "{text}");
}

#[test]
fn running_under_the_cts_binary_name_prints_cts_style_output() {
    let dir = tempfile::tempdir().unwrap();
    let link = dir.path().join("consul-terraform-sync");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_quorate"), &link).unwrap();
    let cts = |args: &[&str]| Command::new(&link).args(args).env_clear().stdin(Stdio::null()).output().unwrap();
    for args in [&["-help"][..], &["--help"], &["-h"]] {
        let out = cts(args);
        let text = stdout(&out);
        assert_eq!(code(&out), 0);
        let usage = "Usage CLI: consul-terraform-sync <command> [-help] [options]";
        assert!([usage, "Commands:", "Options:"].iter().all(|part| text.contains(part)), "{text}");
    }
    for args in [&["-version"][..], &["--version"], &["-v"], &["version"]] {
        let out = cts(args);
        let text = stdout(&out);
        let first = concat!("consul-terraform-sync v0.9.0 (quorate v", env!("CARGO_PKG_VERSION"), ")");
        assert_eq!((code(&out), text.lines().next()), (0, Some(first)));
        assert!(text.contains("\nCompatible with Terraform >= 0.13.0"), "{text}");
    }
    let nothing = cts(&[]);
    assert!(code(&nothing) == 13 && stderr(&nothing).contains("Usage CLI: consul-terraform-sync <command>"));
    let unknown = cts(&["nope"]);
    assert!(code(&unknown) == 127 && stderr(&unknown).contains("Usage CLI: consul-terraform-sync <command>"));
    for command in ["enable", "disable", "delete"] {
        let usage = format!("Usage: consul-terraform-sync task {command} [-help] [options] <task name>");
        assert!(stdout(&cts(&["task", command, "-help"])).contains(&usage));
        let hint = format!("For additional help try 'consul-terraform-sync task {command} --help'");
        assert!(stderr(&cts(&["task", command])).contains(&hint));
    }
    let create = stdout(&cts(&["task", "create", "-help"]));
    for text in [&create, &stdout(&cts(&["task", "enable", "-help"])), &stdout(&cts(&["help", "task", "delete"]))] {
        for default in [
            "auto-approve [Default: false]",
            "http-addr [Default: http://localhost:8558]",
            "ssl-verify [Default: true]",
        ] {
            assert!(text.contains(default), "{default}: {text}");
        }
        assert!(!text.contains("[default:"), "{text}");
    }
    assert!(create.contains("Usage: consul-terraform-sync task create [-help] [options] -task-file=<task config>"));
    let hint = "no task file provided\n    For additional help try 'consul-terraform-sync task create --help'";
    assert!(stderr(&cts(&["task", "create"])).contains(hint));
    let completion = stdout(&cts(&["completion", "bash"]));
    assert!(completion.contains(" -o default consul-terraform-sync\n"), "{completion}");

    // Flags without a command start an agent and print a deprecation message. With the command there is no message.
    let (old, new) = (cts(&["-config-file", "/none.hcl"]), cts(&["start", "-config-file", "/none.hcl"]));
    assert_eq!((code(&old), code(&new)), (15, 15));
    let banner = "flags without a command are deprecated";
    assert!(stderr(&old).contains(banner) && !stderr(&new).contains(banner), "{old:?}");
    let own = quorate(&["-config-file", "/none.hcl"]).output().unwrap();
    assert!(!stderr(&own).contains(banner), "{own:?}");
}

#[test]
fn the_deprecated_port_flag_is_accepted_with_a_warning() {
    let agent = FakeApi::start(answers);
    let port = agent.url.rsplit_once(':').unwrap().1.to_owned();
    let out = quorate(&["members", "-http-addr", "http://127.0.0.1:1", "-port", &port]).output().unwrap();
    assert_eq!(code(&out), 0, "{out:?}");
    assert!(stderr(&out).contains("the -port option is deprecated, use -http-addr instead"), "{out:?}");
}

#[test]
fn keys_have_32_bytes_and_differ() {
    let key = || stdout(&quorate(&["keygen"]).output().unwrap());
    let (one, two) = (key(), key());
    assert_eq!(base64::engine::general_purpose::STANDARD.decode(one.trim_end()).unwrap().len(), 32);
    assert_ne!(one, two);
}

#[test]
fn completion_scripts_are_generated_for_each_shell() {
    for shell in ["bash", "zsh", "fish"] {
        let out = quorate(&["completion", shell]).output().unwrap();
        assert_eq!(code(&out), 0);
        assert!(stdout(&out).contains("step-down"), "{shell}");
    }
}

#[test]
fn a_closed_pipe_does_not_cause_a_panic() {
    let mut child = quorate(&["completion", "bash"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let out = child.wait_with_output().unwrap();
    assert!(out.status.code().is_some());
    assert!(!stderr(&out).contains("panicked"), "{out:?}");
}
