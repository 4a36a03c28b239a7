//! Reads configuration files from disk and checks the exact messages that an operator sees.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorate::config::{self, Overrides, Report, Settings};

mod files;
mod merge;
mod moving;
mod paths;
mod rollout;
mod syntax;

const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

/// Files in a fresh directory, loaded in this order.
fn load(files: &[(&str, &[u8])], overrides: &Overrides) -> Result<Settings, Report> {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, content) in files {
        std::fs::write(dir.path().join(name), content).expect("written");
    }
    let sources: Vec<PathBuf> = files.iter().map(|(name, _)| PathBuf::from(name)).collect();
    config::load(&sources, overrides, &BTreeMap::new(), "host", dir.path())
}

fn text(name: &str, text: &str) -> Result<Settings, Report> {
    load(&[(name, text.as_bytes())], &Overrides::default())
}

fn rendered(files: &[(&str, &str)]) -> String {
    let files: Vec<(&str, &[u8])> = files.iter().map(|(name, text)| (*name, text.as_bytes())).collect();
    load(&files, &Overrides::default()).expect_err("refused").render(false, 100)
}

#[track_caller]
fn check(files: &[(&str, &str)], expected: &str) {
    let found = rendered(files);
    // The renderer adds trailing whitespace, which is not part of the text.
    let found: Vec<&str> = found.lines().map(str::trim_end).collect();
    let found = found.join("\n");
    assert!(found.trim() == expected.trim(), "found:\n{found}\n\nexpected:\n{expected}");
}

#[test]
fn an_unknown_key_error_suggests_the_closest_match() {
    check(
        &[(
            "a.hcl",
            r#"working_dir = "tasks"
buffer_perod {
  min = "5s"
}
"#,
        )],
        r#"
  × unknown key `buffer_perod` at the top level
   ╭─[a.hcl:2:1]
 1 │ working_dir = "tasks"
 2 │ buffer_perod {
   · ──────┬─────
   ·       ╰── not valid here
 3 │   min = "5s"
   ╰────
  help: did you mean `buffer_period`?

1 error in the configuration
"#,
    );
}

#[test]
fn a_type_error_shows_the_expected_type() {
    check(
        &[(
            "a.hcl",
            r#"port = "http"
driver "terraform" {
  log = "maybe"
}
"#,
        )],
        r#"
  × `port` must be a whole number from 0 to 65535, found a string
   ╭─[a.hcl:1:8]
 1 │ port = "http"
   ·        ───┬──
   ·           ╰── expected a whole number from 0 to 65535
 2 │ driver "terraform" {
   ╰────

  × `log` must be true or false, found a string
   ╭─[a.hcl:3:9]
 2 │ driver "terraform" {
 3 │   log = "maybe"
   ·         ───┬───
   ·            ╰── expected true or false
 4 │ }
   ╰────

2 errors in the configuration
"#,
    );
}

#[test]
fn an_invalid_duration_error_shows_the_expected_format() {
    check(
        &[(
            "a.hcl",
            r#"buffer_period {
  min = "5 sec"
  max = "20"
}
"#,
        )],
        r#"
  × `min` is not a duration: "5 sec"
   ╭─[a.hcl:2:9]
 1 │ buffer_period {
 2 │   min = "5 sec"
   ·         ───┬───
   ·            ╰── expected a duration
 3 │   max = "20"
   ╰────
  help: durations look like "300ms", "5s" or "1h2m"; units are ns, us, ms, s, m, h, d and w

  × `max` has no unit: "20"
   ╭─[a.hcl:3:9]
 2 │   min = "5 sec"
 3 │   max = "20"
   ·         ──┬─
   ·           ╰── expected a duration
 4 │ }
   ╰────
  help: add a unit, such as "20s"

2 errors in the configuration
"#,
    );
}

#[test]
fn a_task_with_a_module_and_a_command_is_refused() {
    check(
        &[(
            "a.hcl",
            r#"task {
  name    = "edge"
  module  = "registry/edge"
  command = ["./edge"]
  condition "members" {}
}
"#,
        )],
        r#"
  × a task runs a `module` or a `command`, not both
   ╭─[a.hcl:3:3]
 2 │   name    = "edge"
 3 │   module  = "registry/edge"
   ·   ───┬──
   ·      ╰── a module here
 4 │   command = ["./edge"]
   ·   ───┬───
   ·      ╰── a command here
 5 │   condition "members" {}
   ╰────
  help: split it into two tasks

  ⚠ membership never changes for a single agent
   ╭─[a.hcl:5:13]
 4 │   command = ["./edge"]
 5 │   condition "members" {}
   ·             ────┬────
   ·                 ╰── runs when the agent starts
 6 │ }
   ╰────
  help: add `high_availability { cluster { gossip { .. } } }`

1 error in the configuration
"#,
    );
}

#[test]
fn a_duplicate_task_name_error_shows_both_locations() {
    check(
        &[
            (
                "a.hcl",
                r#"task {
  name = "edge"
  command = ["./a"]
}
"#,
            ),
            (
                "b.hcl",
                r#"# the other team
task {
  name = "Edge"
  command = ["./b"]
}
"#,
            ),
        ],
        r#"
  × duplicate task name: Edge
   ╭─[b.hcl:3:10]
 2 │ task {
 3 │   name = "Edge"
   ·          ───┬──
   ·             ╰── duplicate name
 4 │   command = ["./b"]
   ╰────
  help: names are case-insensitive; rename one of the two

Advice:
  ☞ first defined here
   ╭─[a.hcl:2:10]
 1 │ task {
 2 │   name = "edge"
   ·          ──────
 3 │   command = ["./a"]
   ╰────

  ⚠ task edge has no condition
   ╭─[a.hcl:2:10]
 1 │ task {
 2 │   name = "edge"
   ·          ───┬──
   ·             ╰── runs when an agent becomes leader
 3 │   command = ["./a"]
   ╰────
  help: add, for example: condition "schedule" { cron = "*/5 * * * *" }

  ⚠ task Edge has no condition
   ╭─[b.hcl:3:10]
 2 │ task {
 3 │   name = "Edge"
   ·          ───┬──
   ·             ╰── runs when an agent becomes leader
 4 │   command = ["./b"]
   ╰────
  help: add, for example: condition "schedule" { cron = "*/5 * * * *" }

1 error in the configuration
"#,
    );
}

#[test]
fn an_invalid_cron_error_lists_the_expected_fields() {
    check(
        &[(
            "a.hcl",
            r#"task {
  name = "nightly"
  command = ["./backup"]
  condition "schedule" {
    cron = "0 3 *"
  }
}
"#,
        )],
        r#"
  × `cron` "0 3 *" is not a schedule: missing field(s): a schedule has at least 5 (minute hour
  │ day-of-month month day-of-week), this one has 3
   ╭─[a.hcl:5:12]
 4 │   condition "schedule" {
 5 │     cron = "0 3 *"
   ·            ───┬───
   ·               ╰── expected 5, 6 or 7 fields
 6 │   }
   ╰────
  help: min hour dom month dow [year], or sec min hour dom month dow year; "*/5 * * * *" is every
        five minutes

1 error in the configuration
"#,
    );
}

#[test]
fn a_missing_expect_error_suggests_a_value() {
    check(
        &[(
            "a.hcl",
            r#"high_availability {
  cluster {
    gossip {
      join = ["127.0.0.1:8559", "127.0.0.1:8569", "127.0.0.1:8579"]
    }
  }
}
"#,
        )],
        r#"
  × `expect` is required when `join` lists another agent
   ╭─[a.hcl:3:5]
 2 │   cluster {
 3 │     gossip {
   ·     ───┬──
   ·        ╰── `expect` is missing here
 4 │       join = ["127.0.0.1:8559", "127.0.0.1:8569", "127.0.0.1:8579"]
   ·                                 ────────┬───────
   ·                                         ╰── 127.0.0.1:8569 is not this agent
 5 │     }
   ╰────
  help: set the number of agents that bootstrap the cluster, the same on each of them: expect = 3

1 error in the configuration
"#,
    );
}

#[test]
fn a_key_of_the_wrong_length_is_not_shown() {
    check(
        &[(
            "a.hcl",
            r#"high_availability {
  cluster {
    gossip {
      encrypt = "c2hvcnQ="
    }
  }
}
"#,
        )],
        r#"
  × the gossip encryption key must be 32 bytes in base64
   ╭─[a.hcl:4:17]
 3 │     gossip {
 4 │       encrypt = "********"
   ·                 ─────┬────
   ·                      ╰── it contains 5 bytes
 5 │     }
   ╰────
  help: generate one with `quorate keygen` and use it on every agent; "none" disables encryption

1 error in the configuration
"#,
    );
}

#[test]
fn a_non_loopback_bind_without_a_gossip_key_gets_an_error_with_the_fix() {
    check(
        &[(
            "a.hcl",
            r#"high_availability {
  cluster {
    gossip {
      bind = "0.0.0.0:8559"
    }
  }
}
"#,
        )],
        r#"
  × `bind` 0.0.0.0:8559 is reachable from other machines, but there is no gossip encryption key
   ╭─[a.hcl:3:5]
 2 │   cluster {
 3 │     gossip {
   ·     ───┬──
   ·        ╰── `encrypt` or `encrypt_file` is missing here
 4 │       bind = "0.0.0.0:8559"
   ·              ───────┬──────
   ·                     ╰── only a loopback address is allowed without `encrypt`
 5 │     }
   ╰────
  help: run `quorate keygen` once, and set the key as encrypt = ".." on every agent (or save it to
        a file and set encrypt_file); encrypt = "none" disables encryption, for networks where
        every machine is trusted

1 error in the configuration
"#,
    );
}

#[test]
fn timers_are_checked_together() {
    check(
        &[(
            "a.hcl",
            r#"high_availability {
  cluster {
    gossip {
      settle = "1s"
      timing {
        probe_period = "200ms"
        grant        = "2s"
        renew        = "1s"
      }
    }
  }
}
"#,
        )],
        r#"
  × the timers are inconsistent
   ╭─[a.hcl:4:16]
 3 │     gossip {
 4 │       settle = "1s"
   ·                ──┬─
   ·                  ╰── settle
 5 │       timing {
 6 │         probe_period = "200ms"
   ·                        ───┬───
   ·                           ╰── probe_period
 7 │         grant        = "2s"
   ·                        ──┬─
   ·                          ╰── grant
 8 │         renew        = "1s"
   ·                        ──┬─
   ·                          ╰── renew
 9 │       }
   ╰────
  help: violated constraints:
        - probe_period (200ms) must be at least 3 x probe_rtt (80ms): there must be time for an
        indirect probe
        - grant (2s) must be at most probe_period + suspect_to_down (1s): a failover must never
        wait for the lease
        - renew (1s) must be at most a quarter of grant (2s): the lease must survive two lost
        rounds in a row
        - settle (1s) must be at least 4s, the greater of 3 failure detection periods and 2
        leases: otherwise leadership would flap
        timers that are not set come from profile lan

1 error in the configuration
"#,
    );
}

#[test]
fn a_missing_block_label_error_shows_the_expected_syntax() {
    check(
        &[(
            "a.hcl",
            r#"task {
  name = "nightly"
  command = ["./backup"]
  condition {
    cron = "@daily"
  }
}
"#,
        )],
        r#"
  × `condition` needs a label
   ╭─[a.hcl:4:3]
 3 │   command = ["./backup"]
 4 │   condition {
   ·   ────┬────
   ·       ╰── no label here
 5 │     cron = "@daily"
   ╰────
  help: write `condition "schedule" { .. }`: the label is the condition type

1 error in the configuration
"#,
    );
}

#[test]
fn key_flag_errors_suggest_a_fix_and_do_not_print_the_key() {
    let key = test_support::programs::new_key();
    let sandbox = test_support::Sandbox::new();
    sandbox.file("a.hcl", "id = \"a1\"");
    for (flags, advice) in [
        (["-join", "10.0.0.1"], "-encrypt-file"),
        (["-gossip-addr", "10.0.0.1"], "-encrypt-file"),
        (["-encrypt-file", "gone"], "quorate keygen > gone"),
        (["-encrypt-file", &key], "write the key into a file"),
    ] {
        let output =
            sandbox.command(&["config", "check", "-config-file=a.hcl", "-expect=3"]).args(flags).output().unwrap();
        let said = format!("{output:?}");
        assert!(!output.status.success() && said.contains(advice) && !said.contains(&key), "{said}");
    }
}
