//! Syntax errors and incomplete blocks.

use quorate::config::Overrides;

use super::{check, load};

#[test]
fn a_condition_without_its_query_is_refused() {
    check(
        &[(
            "a.json",
            r#"{"task": [{
  "name": "edge",
  "module": "registry/edge",
  "condition": {"catalog-services": {"datacenter": "dc1"}}
}]}
"#,
        )],
        r#"
  × catalog-services 'regexp' field must be set
   ╭─[a.json:4:17]
 3 │   "module": "registry/edge",
 4 │   "condition": {"catalog-services": {"datacenter": "dc1"}}
   ·                 ─────────┬────────
   ·                          ╰── no `regexp` here
 5 │ }]}
   ╰────
  help: regexp = "" matches every service

1 error in the configuration
"#,
    );
}

#[test]
fn a_string_command_error_suggests_the_list_syntax() {
    check(
        &[(
            "a.hcl",
            r#"task {
  name = "edge"
  command = "./render --out /etc/x"
  condition "members" {}
}
"#,
        )],
        r#"
  × `command` must be a list: the program, then its arguments
   ╭─[a.hcl:3:13]
 2 │   name = "edge"
 3 │   command = "./render --out /etc/x"
   ·             ───────────┬───────────
   ·                        ╰── this is one string, and no shell splits it
 4 │   condition "members" {}
   ╰────
  help: write command = ["./render", "--out", "/etc/x"]

  ⚠ membership never changes for a single agent
   ╭─[a.hcl:4:13]
 3 │   command = "./render --out /etc/x"
 4 │   condition "members" {}
   ·             ────┬────
   ·                 ╰── runs when the agent starts
 5 │ }
   ╰────
  help: add `high_availability { cluster { gossip { .. } } }`

1 error in the configuration
"#,
    );
}

#[test]
fn a_syntax_error_is_reported_with_its_location() {
    check(
        &[(
            "a.hcl",
            r"port = 8558
http_addr 127.0.0.1
",
        )],
        r#"
  × `127.0.0.1` is not a number
   ╭─[a.hcl:2:11]
 1 │ port = 8558
 2 │ http_addr 127.0.0.1
   ·           ────┬────
   ·               ╰── not a number
   ╰────
  help: strings, durations and addresses must be quoted: "127.0.0.1"

1 error in the configuration
"#,
    );
}

#[test]
fn high_availability_without_gossip_gets_an_error_with_the_fix() {
    check(
        &[(
            "a.hcl",
            r#"high_availability {
  cluster {
    name = "edge"
    storage "consul" {}
  }
}
"#,
        )],
        r#"
  × `high_availability` without `gossip`: this agent cannot discover the others
   ╭─[a.hcl:2:3]
 1 │ high_availability {
 2 │   cluster {
   ·   ───┬───
   ·      ╰── `gossip` is missing in `cluster`
 3 │     name = "edge"
   ╰────
  help: without it every agent would be a leader; add to `cluster`:
        gossip { join = ["10.0.0.1:8559", ..] expect = 3 encrypt_file = ".." }

  ⚠ `storage "consul"` has no effect: state is replicated by the agents
   ╭─[a.hcl:4:13]
 3 │     name = "edge"
 4 │     storage "consul" {}
   ·             ────┬───
   ·                 ╰── not used
 5 │   }
   ╰────
  help: the block can be removed

1 error in the configuration
"#,
    );
}

#[test]
fn a_binary_file_is_reported_as_binary() {
    let report = load(&[("a.hcl", b"id = \"\xff\xfe\"")], &Overrides::default()).expect_err("refused");
    assert_eq!(
        report.diagnostics[0].to_string(),
        "error: a.hcl is not UTF-8 text, or contains a NUL character: save it as UTF-8, or as UTF-16 with a byte order mark"
    );
}
