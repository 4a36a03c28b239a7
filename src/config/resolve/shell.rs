//! Recognizes shell syntax in a `command`, which runs without a shell.

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::span::Span;

/// The programs that give their arguments to a shell, or have their own meaning for the same characters.
const INTERPRETERS: [&str; 20] = [
    "sh", "ash", "bash", "dash", "ksh", "zsh", "ssh", "su", "tmux", "watch", "parallel", "awk", "envsubst", "expr",
    "find", "grep", "jq", "perl", "sed", "test",
];
/// The flags after which other programs expect a script.
const SCRIPT_FLAGS: [&str; 2] = ["-c", "-Command"];
/// The start of the environment variables that every run has.
const VARIABLES: [&str; 3] = ["QUORATE_", "HOME", "PATH"];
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
    let program_words = argv.first().into_iter().flat_map(|program| program.split(' '));
    let words: Vec<&str> = program_words.chain(argv.iter().skip(1).map(String::as_str)).collect();
    let is_interpreter = |word: &str| INTERPRETERS.contains(&word.rsplit('/').next().unwrap_or_default());
    let mut pairs = words.windows(2).take_while(|pair| !is_interpreter(pair[0]) && !SCRIPT_FLAGS.contains(&pair[0]));
    // The value of a flag may be a separator such as `|`.
    let is_syntax = |previous: &str, word: &str| {
        has_variable(word) || is_operator(word) && (word.len() > 1 || !previous.starts_with('-'))
    };
    if pairs.any(|pair| is_syntax(pair[0], pair[1])) {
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

/// Whether an argument is one word with a variable that every run has, such as `@$QUORATE_INPUT` or `${HOME}/pool`. Other
/// names after a `$` may be part of a password or a topic.
fn has_variable(argument: &str) -> bool {
    let is_name = |text: &str| VARIABLES.iter().any(|name| text.trim_start_matches('{').starts_with(name));
    argument.split('$').skip(1).any(is_name) && is_plain(&argument.replace(['$', '{', '}'], ""))
}
