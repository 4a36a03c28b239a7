//! Translates CTS-style arguments for clap: `-config-file x` becomes `--config-file x`, flags without a command imply
//! `start`, and `help x` becomes `x --help`.

use std::ffi::OsString;

/// Commands that have subcommands.
const GROUPS: [&str; 8] = ["config", "instance", "inventory", "keyring", "snapshot", "state", "task", "token"];

/// Converts `args`, which starts with the binary name, to the form that clap expects.
pub(super) fn normalize(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut is_after_separator = false;
    let mut is_free_text = false;
    let mut args: Vec<OsString> = args
        .into_iter()
        .enumerate()
        .map(|(position, arg)| {
            // A revision message often comes from a commit and may start with a dash.
            if std::mem::take(&mut is_free_text) {
                return arg;
            }
            is_after_separator |= arg == "--";
            is_free_text = arg == "-message" || arg == "--message";
            if is_after_separator || position == 0 { arg } else { to_double_dash(arg) }
        })
        .collect();
    if let Some(position) = args.iter().skip(1).take(2).position(|arg| arg == "help").map(|index| index + 1) {
        // `help x y` and `x help` become `x y --help`. A task can be named help, so only the first arguments are
        // checked.
        let is_group = args.get(1).is_some_and(|arg| GROUPS.iter().any(|is_group| arg == is_group));
        if position == 1 || is_group {
            args.remove(position);
            args.push("--help".into());
        }
    }
    let first = args.get(1).and_then(|arg| arg.to_str()).unwrap_or_default();
    match first {
        "-v" | "--version" => args[1] = "version".into(),
        "-h" | "--help" => {}
        flag if flag.starts_with("--") => args.insert(1, "start".into()),
        _ => {}
    }
    args
}

/// `-word` becomes `--word`. `-h`, `-`, `-1` and `--x` stay as they are.
fn to_double_dash(arg: OsString) -> OsString {
    let Some(text) = arg.to_str() else { return arg };
    let is_long_flag = text.strip_prefix('-').is_some_and(|name| {
        let mut letters = name.bytes();
        letters.next().is_some_and(|b| b.is_ascii_alphabetic()) && letters.next().is_some_and(|b| b != b'=')
    });
    if is_long_flag { format!("-{text}").into() } else { arg }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(given: &[&str], expected: &[&str]) {
        let given = std::iter::once(&"quorate").chain(given).map(OsString::from);
        let normal = normalize(given);
        let expected: Vec<OsString> = std::iter::once(&"quorate").chain(expected).map(OsString::from).collect();
        assert_eq!(normal, expected);
    }

    #[test]
    fn long_flags_accept_one_or_two_dashes() {
        check(&["start", "-config-file", "x"], &["start", "--config-file", "x"]);
        check(&["start", "-config-file=x", "--id", "a"], &["start", "--config-file=x", "--id", "a"]);
        check(&["task", "deploy", "-message", "-force"], &["task", "deploy", "--message", "-force"]);
        check(&["status", "-h"], &["status", "-h"]);
        check(&["task", "-1", "-"], &["task", "-1", "-"]);
        check(&["task", "enable", "--", "-odd-name"], &["task", "enable", "--", "-odd-name"]);
    }

    #[test]
    fn help_works_as_a_subcommand() {
        check(&["help"], &["--help"]);
        check(&["help", "start"], &["start", "--help"]);
        check(&["help", "task", "list"], &["task", "list", "--help"]);
        check(&["task", "help"], &["task", "--help"]);
        check(&["task", "show", "help"], &["task", "show", "help"]);
        check(&["-id", "help"], &["start", "--id", "help"]);
    }

    #[test]
    fn every_group_takes_help_as_a_word() {
        use clap::CommandFactory as _;
        let cli = super::super::Cli::command();
        let groups = cli.get_subcommands().filter(|command| command.has_subcommands());
        assert_eq!(groups.map(|command| command.get_name().to_owned()).collect::<std::collections::BTreeSet<_>>(), {
            GROUPS.iter().map(|group| (*group).to_owned()).collect()
        });
        for group in GROUPS {
            check(&[group, "help"], &[group, "--help"]);
        }
    }

    #[test]
    fn flags_without_a_subcommand_default_to_start() {
        check(&["-config-file", "x"], &["start", "--config-file", "x"]);
        check(&["-help"], &["--help"]);
        check(&["-version"], &["version"]);
        check(&["-v"], &["version"]);
        check(&[], &[]);
    }
}
