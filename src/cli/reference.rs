//! Generates the command reference at the end of `docs/commands.md` from the clap definitions.

use std::fmt::Write as _;

use clap::{Arg, Command, CommandFactory as _};

use super::{Cli, address, mark_name_required};

const PAGE: &str = "docs/commands.md";
/// Separates the handwritten part of the page from the generated part.
const MARKER: &str = "<!-- The rest of this page is generated. To update it, run: UPDATE_DOCS=1 cargo test --workspace --lib reference -->";

#[test]
fn the_command_reference_is_current() {
    let page = std::fs::read_to_string(format!("{}/{PAGE}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let handwritten = page.split(MARKER).next().unwrap().trim_end();
    let mut cli = Cli::command();
    cli.build();
    let mut page = format!("{handwritten}\n\n{MARKER}\n\n## Command reference\n");
    write_index(&mut page, &cli, "quorate");
    page.push_str("\n### Connection options\n\nCommands that connect to an agent accept these flags.\n");
    let status = cli.find_subcommand("status").unwrap();
    write_arguments(&mut page, &status.get_arguments().filter(|arg| is_shared(arg)).collect::<Vec<_>>());
    for command in subcommands(&cli) {
        write_command(&mut page, command, "quorate");
    }
    test_support::generated::check(PAGE, &page);
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

fn is_shared(arg: &Arg) -> bool {
    arg.get_help_heading() == Some(address::HEADING)
}

fn write_index(page: &mut String, group: &Command, path: &str) {
    page.push_str("\n| Command | Description |\n|---|---|\n");
    for command in subcommands(group) {
        let name = command.get_name();
        let about = escape(&command.get_about().unwrap().to_string());
        writeln!(page, "| [`{name}`](#{}-{name}) | {about} |", path.replace(' ', "-")).unwrap();
    }
}

fn write_command(page: &mut String, command: &Command, parent: &str) {
    let path = format!("{parent} {}", command.get_name());
    let about = escape(&command.get_long_about().or(command.get_about()).unwrap().to_string());
    let level = "#".repeat(path.split(' ').count() + 1);
    let section_start = page.len();
    let usage = command.clone().render_usage();
    writeln!(page, "\n{level} `{path}`\n\n{}.\n\n```text\n{usage}\n```", about.trim_end_matches('.')).unwrap();
    let (shared_args, command_args): (Vec<_>, Vec<_>) = command.get_arguments().partition(|arg| is_shared(arg));
    write_arguments(page, &command_args);
    let section = page.split_off(section_start);
    page.push_str(&mark_name_required(&section));
    if !shared_args.is_empty() {
        page.push_str("\nAccepts the [connection options](#connection-options).\n");
    }
    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        writeln!(page, "\n```text\n{notes}\n```").unwrap();
    }
    if command.has_subcommands() {
        write_index(page, command, &path);
    }
    for subcommand in subcommands(command) {
        write_command(page, subcommand, &path);
    }
}

fn write_arguments(page: &mut String, args: &[&Arg]) {
    let mut visible = args.iter().filter(|arg| !arg.is_hide_set() && arg.get_id() != "help").peekable();
    if visible.peek().is_some() {
        page.push_str("\n| Argument or flag | Description |\n|---|---|\n");
    }
    for arg in visible {
        let syntax = arg.to_string().replacen("--", "-", 1).replace('|', "\\|");
        writeln!(page, "| `{syntax}` | {} |", describe(arg)).unwrap();
    }
}

/// An argument's help text, followed by its values, default and aliases in the format of `-help`.
fn describe(arg: &Arg) -> String {
    let mut text = arg.get_long_help().or(arg.get_help()).expect("every argument has help").to_string();
    let mut add = |label: &str, values: Vec<String>| {
        if !values.is_empty() {
            write!(text, " [{label}: `{}`]", values.join("`, `")).unwrap();
        }
    };
    if arg.get_action().takes_values() {
        add("values", arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect());
        add("default", arg.get_default_values().iter().map(|value| value.display().to_string()).collect());
    }
    let aliases = arg.get_visible_aliases().into_iter().flatten().map(|alias| format!("-{alias}"));
    add("alias", aliases.chain(arg.get_short().map(|short| format!("-{short}"))).collect());
    escape(&text)
}

/// Escapes help text for a Markdown table cell, and preserves its code spans.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in text.chars() {
        is_code ^= character == '`';
        if character == '|' || !is_code && "<>[]*\\".contains(character) {
            escaped.push('\\');
        }
        escaped.push(if character == '\n' { ' ' } else { character });
    }
    escaped
}
