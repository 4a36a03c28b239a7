//! Builds the `add server` command that gives a server the options that a reload would give it.

use std::collections::BTreeSet;

use super::backend::{Backend, ServerLine};
use super::input::number;
use super::words::{is_space, split, statement, unquote};

/// HAProxy 2.6 ignores any further words of a command.
const WORDS_MAX: usize = 64;
/// The defaults of a server in a file. In HAProxy releases before March 2024, `add server` sets them to 0 instead.
const FILE_DEFAULTS: [(&str, &str); 4] =
    [("pool-max-conn", "-1"), ("pool-purge-delay", "5s"), ("on-error", "fail-check"), ("error-limit", "10")];
/// The value of these options is free text, so it can look like another option.
const TEXT_OPTIONS: [&str; 9] =
    ["agent-send", "ca-file", "check-sni", "crl-file", "crt", "healthcheck", "interface", "track", "verifyhost"];
/// `add server` rejects these options. Each takes one value, and has no effect on a server with an IP address.
const DNS_OPTIONS: [&str; 5] = ["init-addr", "resolvers", "resolve-net", "resolve-opts", "resolve-prefer"];

/// What a backend's `default-server` lines give each server. `add server` ignores those lines.
#[derive(Debug)]
pub(crate) struct DefaultServer {
    /// The escaped words of all lines, and what they imply.
    arguments: Vec<String>,
    /// Pairs of words that a server works without.
    optional: Vec<String>,
}

/// One word of a `default-server` line.
struct Word<'a> {
    text: &'a str,
    /// Whether the word is the free text of the option before it.
    is_text: bool,
    /// Whether the line is inside `.if`.
    is_conditional: bool,
    line_number: usize,
}

impl DefaultServer {
    /// Fails if the running HAProxy cannot get these options.
    pub(crate) fn of(backend: &Backend) -> Result<Self, String> {
        let path = backend.path.display();
        let words = words_of(backend);
        if let Some(Word { text, line_number, .. }) = words.iter().find(|word| !word.can_be_passed()) {
            return Err(format!(
                "cannot pass {text} in {path}:{line_number} to the running HAProxy. Write `default-server` without \
                 `.if`, variables, empty values and escape sequences"
            ));
        }
        let options = options_in(&words);
        if options.contains("check") && has_external_check(backend) {
            return Err(format!(
                "cannot add a server at runtime, because `option external-check` would crash HAProxy. The server is in \
                 {path}, so reload HAProxy"
            ));
        }
        let mut arguments = Vec::new();
        // In a file, a check uses the server's protocols, unless it has its own address.
        if !options.contains("addr") && !options.contains("port") {
            if options.iter().any(|option| option.starts_with("send-proxy") || option.starts_with("proxy-v2-options")) {
                arguments.push("check-send-proxy".to_owned());
            }
            if options.contains("ssl") {
                arguments.push("check-ssl".to_owned());
            }
        }
        arguments.extend(words.iter().map(|word| escape(&unquote(word.text))));
        let defaults = FILE_DEFAULTS.into_iter().filter(|(option, _)| !options.contains(*option));
        let mut optional = implied_limit(&arguments);
        optional.extend(defaults.flat_map(|(option, value)| [option.to_owned(), value.to_owned()]));
        Ok(Self { arguments, optional })
    }

    /// Returns the command that creates a disabled server.
    pub(crate) fn add_command(&self, backend: &str, name: &str, server: ServerLine) -> Result<String, String> {
        let option = |option: &str, value: Option<u64>| value.map(|value| [option.to_owned(), value.to_string()]);
        let mut words = vec!["add".to_owned(), "server".to_owned(), format!("{backend}/{name}"), name.to_owned()];
        words.extend_from_slice(&self.arguments);
        // The last of two weights wins.
        words.extend(option("weight", server.weight).into_iter().flatten());
        let Some(room) = WORDS_MAX.checked_sub(words.len()) else {
            return Err(format!(
                "`default-server` has {} more words than `add server` can take",
                words.len() - WORDS_MAX
            ));
        };
        // A server works without its ID and the defaults, so they get the remaining room.
        let optional = option("id", server.id).into_iter().flatten().chain(self.optional.iter().cloned());
        words.extend(optional.take(room - room % 2));
        Ok(words.join(" "))
    }
}

impl Word<'_> {
    fn can_be_passed(&self) -> bool {
        let mut following = self.text.split('\\').skip(1).filter_map(|rest| rest.chars().next());
        let has_escape_sequence = following.any(|character| !" #'\"".contains(character));
        !self.is_conditional && !unquote(self.text).is_empty() && !self.text.contains('$') && !has_escape_sequence
    }
}

/// Whether the backend's `default-server` lines give its servers a health check.
pub(crate) fn has_check(backend: &Backend) -> bool {
    options_in(&words_of(backend)).contains("check")
}

/// Returns the words of all `default-server` lines, without the DNS options.
fn words_of(backend: &Backend) -> Vec<Word<'_>> {
    let mut all = Vec::new();
    for ((line, is_conditional), line_number) in with_conditions(backend).zip(1..) {
        let mut words = split(line);
        if words.next().is_none_or(|keyword| unquote(keyword) != "default-server") {
            continue;
        }
        while let Some(text) = words.next() {
            let option = unquote(text);
            if DNS_OPTIONS.contains(&&*option) {
                words.next();
                continue;
            }
            all.push(Word { text, is_text: false, is_conditional, line_number });
            if TEXT_OPTIONS.contains(&&*option) {
                all.extend(words.next().map(|text| Word { text, is_text: true, is_conditional, line_number }));
            }
        }
    }
    all
}

/// Returns the options that are in effect at the end. `no-check` undoes `check`.
fn options_in(words: &[Word<'_>]) -> BTreeSet<String> {
    let mut options = BTreeSet::new();
    for option in words.iter().filter(|word| !word.is_text).map(|word| unquote(word.text)) {
        options.remove(option.trim_prefix("no-"));
        options.insert(option.into_owned());
    }
    options
}

/// Returns each of the operator's lines, and whether it is inside `.if`.
fn with_conditions(backend: &Backend) -> impl Iterator<Item = (&str, bool)> {
    backend.lines.iter().scan(0, |depth, line| {
        *depth += match &*statement(line).0 {
            ".if" => 1,
            ".endif" => -1,
            _ => 0,
        };
        Some((line.as_str(), *depth != 0))
    })
}

/// A backend uses only its last type of check, such as `httpchk` or `tcp-check`.
fn has_external_check(backend: &Backend) -> bool {
    with_conditions(backend).fold(false, |may_have, (line, is_conditional)| match statement(line) {
        (keyword, name) if keyword == "option" && (name.ends_with("chk") || name.ends_with("-check")) => {
            name == "external-check" || may_have && is_conditional
        }
        _ => may_have,
    })
}

/// In a file, `minconn` and `maxconn` complete each other. In releases before February 2023, `add server` omits that, so a
/// server with only `maxconn` gets no connections.
fn implied_limit(arguments: &[String]) -> Vec<String> {
    let limit = |name: &str| {
        let mut pairs = arguments.array_windows().rev();
        pairs.find_map(|[option, value]| if option == name { number::<u64>(value) } else { None }).unwrap_or(0)
    };
    match (limit("minconn"), limit("maxconn")) {
        (minimum, maximum) if minimum > maximum => vec!["maxconn".to_owned(), minimum.to_string()],
        (0, maximum @ 1..) => vec!["minconn".to_owned(), maximum.to_string()],
        _ => Vec::new(),
    }
}

/// Escapes the characters that have a meaning in a command.
fn escape(word: &str) -> String {
    let needs_escape = |character: char| is_space(character) || ";<\\".contains(character);
    word.chars().flat_map(|character| needs_escape(character).then_some('\\').into_iter().chain([character])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::backend::tests::web;

    const DEFAULTS: &str = " pool-max-conn -1 pool-purge-delay 5s on-error fail-check error-limit 10";

    /// Returns what follows the server's address, without the defaults.
    fn added(lines: &str) -> Result<String, String> {
        let command = DefaultServer::of(&web(lines))?.add_command(
            "web",
            "::1:1",
            ServerLine { id: Some(7), ..ServerLine::default() },
        )?;
        Ok(command.strip_prefix("add server web/::1:1 ::1:1 ").unwrap().replace(DEFAULTS, ""))
    }

    #[test]
    fn all_lines_are_passed_without_quotes_and_dns_options() {
        let lines = "default-server weight 3 init-addr last,none # weight 9, it's a comment\n\
                     default-server \"inter\" '5' agent-send \"a;b #c\"\\ d check";
        assert_eq!(added(lines).unwrap(), r"weight 3 inter 5 agent-send a\;b\ #c\ d check id 7");
    }

    #[test]
    fn a_check_gets_the_protocols_of_its_server_unless_it_has_its_own_port() {
        for (options, implied) in [
            ("ssl send-proxy-v2", "check-send-proxy check-ssl "),
            ("ssl port 81", ""),
            ("ssl no-ssl", ""),
            ("agent-send ssl", ""),
        ] {
            assert_eq!(added(&format!("default-server {options}")).unwrap(), format!("{implied}{options} id 7"));
        }
    }

    #[test]
    fn each_connection_limit_implies_the_other() {
        for (options, implied) in [
            ("maxconn 9 inter 1s maxconn 7", " minconn 7"),
            ("minconn 0 maxconn 7", " minconn 7"),
            ("minconn 2 maxconn 7", ""),
            ("minconn 9 maxconn 7", " maxconn 9"),
            ("minconn 9", " maxconn 9"),
            ("maxconn 0", ""),
        ] {
            assert_eq!(added(&format!("default-server {options}")).unwrap(), format!("{options} id 7{implied}"));
        }
    }

    #[test]
    fn words_that_only_haproxy_can_evaluate_are_rejected() {
        for (lines, place) in [
            ("default-server inter \"${INTERVAL-2s}\"", "web.cfg:2"),
            (".if defined(FAST)\ndefault-server inter 1s\n.endif", "web.cfg:3"),
            ("default-server agent-send \"\"", "web.cfg:2"),
            ("default-server agent-send \"up\\n\"", "web.cfg:2"),
        ] {
            assert!(added(lines).unwrap_err().contains(place), "{lines}");
        }
    }

    #[test]
    fn an_external_check_prevents_an_addition_unless_it_is_replaced_or_unused() {
        for (lines, is_added) in [
            ("default-server check", false),
            (".if defined(HTTP)\noption httpchk\n.endif\ndefault-server check", false),
            ("option httpchk\ndefault-server check", true),
            ("default-server check no-check", true),
        ] {
            assert_eq!(added(&format!("option external-check\n{lines}")).is_ok(), is_added, "{lines}");
        }
    }

    #[test]
    fn the_id_and_the_defaults_get_the_words_that_are_left() {
        let with_pairs = |count: usize, last: &str| added(&format!("default-server{}{last}", " rise 9".repeat(count)));
        assert!(with_pairs(29, "").unwrap().ends_with(" rise 9 id 7"));
        assert!(with_pairs(29, " check").unwrap().ends_with(" rise 9 check"));
        assert!(with_pairs(30, " check").unwrap_err().contains("has 1 more words than"));
    }
}
