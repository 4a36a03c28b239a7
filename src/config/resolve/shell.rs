//! Recognizes shell syntax in a `command`, which runs without a shell.

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::span::Span;

/// The programs that give their arguments to a shell, or have their own meaning for the same characters.
const INTERPRETERS: [&str; 20] = [
    "sh", "ash", "bash", "dash", "ksh", "zsh", "ssh", "su", "tmux", "watch", "parallel", "awk", "envsubst", "expr",
    "find", "grep", "jq", "perl", "sed", "test",
];
/// The commands that exist only in a shell.
const BUILTINS: [&str; 7] = [".", "cd", "eval", "exec", "exit", "export", "source"];

/// Returns the list that does what a command line does in a shell.
pub(super) fn as_list(line: &str) -> String {
    let arguments = if needs_shell(line) { vec!["sh", "-c", line] } else { line.split_whitespace().collect() };
    let quoted: Vec<String> = arguments.into_iter().map(|it| serde_json::Value::from(it).to_string()).collect();
    format!("[{}]", quoted.join(", "))
}

/// Warns if a list has shell syntax that its program would receive as text.
pub(super) fn warn_if_literal(argv: &[String], span: &Span, problems: &mut Diagnostics) {
    let is_command_line = argv.first().is_some_and(|program| program.contains(' ') && needs_shell(program));
    let mut arguments = argv.iter().take_while(|it| !INTERPRETERS.contains(&it.rsplit('/').next().unwrap_or_default()));
    if is_command_line || arguments.any(|argument| is_operator(argument) || has_variable(argument)) {
        // The arguments may have secrets, so the message does not repeat them.
        let warning = Diagnostic::warning("`command` has shell syntax, but runs without a shell");
        let help = r#"for &&, pipes, redirections and variables, write command = ["sh", "-c", "COMMAND LINE"]"#;
        problems.add(warning.at(span, "the program gets each item as it is written").help(help));
    }
}

/// Whether a shell would do more with a line than split it into words.
fn needs_shell(line: &str) -> bool {
    let program = line.split_whitespace().next().unwrap_or_default();
    program.contains('=') || BUILTINS.contains(&program) || !is_plain(&line.trim().replace([' ', '\t'], ""))
}

fn is_plain(word: &str) -> bool {
    word.chars().all(|c| c.is_alphanumeric() || "-_./:=,@%+".contains(c))
}

/// Whether an argument is an operator such as `&&`, or a redirection such as `2>&1` and `>/tmp/log`.
fn is_operator(argument: &str) -> bool {
    let target =
        argument.trim_start_matches(['1', '2', '&']).strip_prefix(['>', '<']).map(|it| it.trim_start_matches('>'));
    ["&&", "||", "|", ";", "&"].contains(&argument)
        || target.is_some_and(|target| target.is_empty() || target.starts_with(['/', '&']) || target.starts_with("./"))
}

/// Whether an argument is one word with an environment variable, such as `@$QUORATE_INPUT` or `${HOME}/pool`.
fn has_variable(argument: &str) -> bool {
    let is_name = |text: &str| text.trim_start_matches('{').starts_with(|c: char| c.is_ascii_uppercase());
    argument.split('$').skip(1).any(is_name) && is_plain(&argument.replace(['$', '{', '}'], ""))
}
