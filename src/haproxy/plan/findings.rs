//! What `haproxy -c` finds in drafts and in other files.
//!
//! The program's user may be unable to read a certificate, and a draft may need a section of `haproxy.cfg`. So only a
//! fault of syntax prevents a reload, which is the judge of all others. HAProxy 3.1 and later may report such a reload as
//! a success, or crash.

use std::collections::BTreeMap;

use serde::Serialize;

use super::service::Draft;
use super::template::PLACEHOLDER;
use super::words::statement;

/// Precedes the drafts in a check.
const DEFAULTS: &str = "defaults\n    mode http\n";
/// Follows each draft, because HAProxy checks `default-server` only with a server. Unlike the real servers, this one keeps
/// the findings the same when the pool changes.
const SERVER: &str = "    server any-instance 127.0.0.1:1\n";
/// HAProxy stops reading after this many faults.
const ALERTS_MAX: usize = 50;
/// Limits the checks for one template. A check may stop at the first bad draft.
const ROUNDS_MAX: usize = 32;
/// The length of the hints in a reason, in characters.
const HINTS_MAX: usize = 400;

/// Runs `haproxy -c` on a text. Returns no alerts if the text is valid, and `None` if HAProxy cannot run.
pub(crate) type Check<'a> = &'a dyn Fn(&str) -> Option<Vec<Alert>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Alert {
    /// The line of the file, counted from 1.
    pub(crate) line: Option<usize>,
    pub(crate) text: String,
}

/// The result for one draft.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) enum Findings {
    Clean,
    Unchecked,
    /// The messages have the line numbers of the template.
    Faults(Scope, Vec<String>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) enum Scope {
    /// HAProxy cannot split a line into words.
    Syntax,
    /// All faults are in lines that are the same for every service.
    Template,
    Backend,
}

/// Returns the alerts in HAProxy's messages. Only those about the file at `path` have a line.
pub(crate) fn alerts(messages: &str, path: &str) -> Vec<Alert> {
    let place = format!("[{path}:");
    let alert = |message: &str| {
        let text = message.strip_prefix("[ALERT]")?.split_once(": ")?.1.trim_prefix("config : ");
        let located = text.split_once(&place).and_then(|(_, rest)| rest.split_once(']'));
        let (line, text) = located.map_or((None, text), |(line, text)| (line.parse().ok(), text));
        let is_summary = text.contains("found in configuration") || text.starts_with("too many fatal errors");
        (!is_summary).then(|| Alert { line, text: text.trim_matches([' ', ':', '.']).to_owned() })
    };
    messages.lines().filter_map(alert).collect()
}

/// Returns the lines of a text that HAProxy cannot split into words. This needs no certificate, variable or other file.
pub(crate) fn syntax_faults(text: &str, check: Check<'_>) -> Option<Vec<Alert>> {
    let mut copy = String::new();
    let mut line_numbers = Vec::new();
    for (line, number) in text.split_inclusive('\n').zip(1..) {
        // A last line without an ending is a fault too.
        let is_kept = matches!(&*statement(line).0, ".if" | ".elif" | ".else" | ".endif") || !line.ends_with('\n');
        let lines = if is_kept { &[line][..] } else { &[".if 0\n", line, ".endif\n"] };
        copy.extend(lines.iter().copied());
        line_numbers.extend(lines.iter().map(|_| number));
    }
    let in_text = |alert: Alert| {
        let number = line_numbers.get(alert.line?.saturating_sub(1)).or(line_numbers.last());
        Some(Alert { line: number.copied(), ..alert })
    };
    Some(check(&copy)?.into_iter().filter_map(in_text).collect())
}

/// Returns the findings for each draft, with as few checks as possible.
pub(crate) fn of_drafts(drafts: &[&Draft<'_>], check: Check<'_>) -> Vec<Findings> {
    let mut findings = vec![Findings::Clean; drafts.len()];
    let mut by_template = BTreeMap::<&str, Vec<usize>>::new();
    for (index, draft) in drafts.iter().enumerate() {
        by_template.entry(&draft.template.name).or_default().push(index);
    }
    for mut group in by_template.into_values() {
        for stage in [Stage::Syntax, Stage::Meaning] {
            for (index, found) in stage.find(drafts, group.clone(), check) {
                findings[index] = found;
            }
            group.retain(|index| findings[*index] == Findings::Clean);
        }
    }
    findings
}

/// Joins the first messages for a reason.
pub(crate) fn hints(messages: impl IntoIterator<Item = impl ToString>) -> String {
    let first: Vec<_> = messages.into_iter().take(2).map(|message| message.to_string()).collect();
    first.join(". ").chars().take(HINTS_MAX).collect()
}

impl std::fmt::Display for Alert {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.line {
            Some(line) => write!(formatter, "line {line}: {}", self.text),
            None => formatter.write_str(&self.text),
        }
    }
}

impl Findings {
    pub(crate) fn scope(&self) -> Option<Scope> {
        if let Self::Faults(scope, _) = self { Some(*scope) } else { None }
    }

    /// Explains why a draft with these findings was rejected.
    pub(crate) fn explain_rejection(&self, draft: &Draft<'_>) -> String {
        let source = draft.template.path.display();
        let rejection = format!("HAProxy rejected the reload for {} with {source}", draft.backend.name);
        match self {
            Self::Faults(Scope::Syntax, faults) => {
                format!("HAProxy rejected the syntax of {source}: {}", hints(faults))
            }
            Self::Faults(_, faults) => {
                format!("{rejection}, where `haproxy -c` finds: {}. See HAProxy's log", hints(faults))
            }
            _ => format!("{rejection}. See HAProxy's log: the fault may also be in haproxy.cfg or in another backend"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Syntax,
    Meaning,
}

impl Stage {
    /// Returns the findings of the drafts in `group` that are not clean. They have one template, and so the same number of
    /// lines. One fault can hide others, so the drafts without one are checked again.
    fn find(self, drafts: &[&Draft<'_>], mut group: Vec<usize>, check: Check<'_>) -> BTreeMap<usize, Findings> {
        let mut all = BTreeMap::new();
        let mut of_rest = Findings::Unchecked;
        for _ in 0..ROUNDS_MAX {
            let Some(first) = group.first() else { break };
            let sections = group.iter().map(|index| drafts[*index].section().concat() + SERVER);
            let text = DEFAULTS.to_owned() + &sections.collect::<String>();
            let Some(alerts) = (if self == Self::Syntax { syntax_faults(&text, check) } else { check(&text) }) else {
                break;
            };
            if alerts.is_empty() {
                return all;
            }
            let mut blamed = blame(&alerts, drafts, &group, drafts[*first].section().len() + 1);
            let findings_of = |(index, alerts): (&usize, &Vec<Alert>)| (*index, self.findings(drafts[*index], alerts));
            if blamed.iter().all(|(index, alerts)| is_in_every_backend(drafts[*index], alerts)) {
                let unlocated =
                    || Findings::Faults(Scope::Backend, alerts.iter().map(|alert| alert.text.clone()).collect());
                of_rest = blamed.first_key_value().map_or_else(unlocated, |first| findings_of(first).1);
                break;
            }
            // HAProxy may have stopped in the middle of the last one.
            if alerts.len() >= ALERTS_MAX && blamed.len() > 1 {
                blamed.pop_last();
            }
            all.extend(blamed.iter().map(findings_of));
            group.retain(|index| !blamed.contains_key(index));
        }
        all.extend(group.into_iter().map(|index| (index, of_rest.clone())));
        all
    }

    fn findings(self, draft: &Draft<'_>, alerts: &[Alert]) -> Findings {
        let scope = match self {
            Self::Syntax => Scope::Syntax,
            Self::Meaning if is_in_every_backend(draft, alerts) => Scope::Template,
            Self::Meaning => Scope::Backend,
        };
        let message = |alert: &Alert| {
            let line = alert.line.filter(|line| (1..draft.section().len()).contains(line));
            // The findings of a template must not depend on which of its backends comes first.
            let text = match scope {
                Scope::Backend => alert.text.clone(),
                _ => alert.text.replace(&draft.backend.name, "svc.NAME"),
            };
            Alert { line, text }.to_string()
        };
        Findings::Faults(scope, alerts.iter().map(message).collect())
    }
}

/// Gives each alert to the draft whose line or name it has, with the line number of the template. Each draft in `group`
/// took `length` lines.
fn blame(alerts: &[Alert], drafts: &[&Draft<'_>], group: &[usize], length: usize) -> BTreeMap<usize, Vec<Alert>> {
    let mut blamed = BTreeMap::<usize, Vec<Alert>>::new();
    for alert in alerts {
        let offset = alert.line.and_then(|line| line.checked_sub(DEFAULTS.lines().count() + 1));
        let is_named =
            |index: &&usize| alert.text.split(['\'', ' ', '/']).any(|word| word == drafts[**index].backend.name);
        let index = offset.map_or_else(|| group.iter().find(is_named), |offset| group.get(offset / length));
        if let Some(index) = index {
            let line = offset.map(|offset| offset % length);
            blamed.entry(*index).or_default().push(Alert { line, text: alert.text.clone() });
        }
    }
    blamed
}

/// Whether these alerts blame only lines without `{{service}}`.
fn is_in_every_backend(draft: &Draft<'_>, alerts: &[Alert]) -> bool {
    let lines: Vec<_> = draft.template.text.as_deref().unwrap_or_default().split_inclusive('\n').collect();
    let names_service = |line: &&str| line.contains(PLACEHOLDER);
    alerts.iter().all(|alert| match alert.line {
        None | Some(0) => false,
        Some(line) if let Some(line) = lines.get(line - 1) => !names_service(line),
        // The server has the options of these lines.
        Some(_) => !lines.iter().filter(|line| statement(line).0 == "default-server").any(names_service),
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::plan::service::tests::{drafts, templates};

    /// Finds a stray quote in any line, and otherwise the lines outside `.if 0` that have `bad`. Returns the findings of
    /// the services `s0`, `s1` and so on, and the number of checks.
    fn find(template: &str, count: usize, bad: &[&str]) -> (Vec<Findings>, usize) {
        let checks = Cell::new(0);
        let check = |text: &str| {
            checks.set(checks.get() + 1);
            let is_bad = |line: &str| line.contains('\'') || !text.contains(".if 0") && bad.contains(&line);
            let lines = text.lines().zip(1..).filter(|(line, _)| is_bad(line)).take(ALERTS_MAX);
            Some(lines.map(|(text, line)| Alert { line: Some(line), text: text.trim().to_owned() }).collect())
        };
        let templates = templates(&[("default", Some(template))]);
        let drafts = drafts(&(0..count).map(|number| format!("s{number}")).collect::<Vec<_>>(), &templates);
        (of_drafts(&drafts.iter().collect::<Vec<_>>(), &check), checks.get())
    }

    fn faults(scope: Scope, message: &str) -> Findings {
        Findings::Faults(scope, vec![message.to_owned()])
    }

    #[test]
    fn valid_drafts_take_two_checks() {
        assert_eq!(find("ok {{service}}", 200, &[]), (vec![Findings::Clean; 200], 2));
    }

    #[test]
    fn a_fault_without_the_placeholder_concerns_every_draft() {
        assert_eq!(find("ok {{service}}\nbad", 200, &["bad"]), (vec![faults(Scope::Template, "line 2: bad"); 200], 2));
        assert_eq!(find("ok\n\nBob's", 200, &[]), (vec![faults(Scope::Syntax, "line 3: Bob's"); 200], 1));
    }

    #[test]
    fn a_fault_with_the_placeholder_concerns_only_its_draft() {
        let (findings, checks) = find("ok\nfile {{service}}", 3, &["file s1"]);
        assert_eq!(
            (findings, checks),
            (vec![Findings::Clean, faults(Scope::Backend, "line 2: file s1"), Findings::Clean], 3)
        );
    }

    #[test]
    fn faults_beyond_the_limit_of_one_check_are_found() {
        let lines: Vec<_> = (0..120).map(|number| format!("file s{number}")).collect();
        let (findings, _) = find("file {{service}}", 121, &lines.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(findings[119..], [faults(Scope::Backend, "line 1: file s119"), Findings::Clean]);
    }

    #[test]
    fn a_fault_of_the_server_concerns_every_draft_unless_its_options_have_the_placeholder() {
        for (template, scope) in
            [("default-server ssl", Scope::Template), ("default-server crt {{service}}", Scope::Backend)]
        {
            assert_eq!(find(template, 2, &[SERVER.trim_end()]).0[1].scope(), Some(scope));
        }
    }

    #[test]
    fn without_haproxy_nothing_is_checked() {
        let templates = templates(&[("default", Some("ok"))]);
        assert_eq!(of_drafts(&[&drafts(&["web".to_owned()], &templates)[0]], &|_| None), [Findings::Unchecked]);
    }

    #[test]
    fn the_copy_for_the_syntax_keeps_conditions_and_a_missing_line_ending() {
        let check = |copy: &str| {
            assert_eq!(copy, ".if a\n.if 0\nb\n.endif\n.endif\nc");
            Some([Some(3), None, Some(6), Some(7)].map(|line| Alert { line, text: String::new() }).into())
        };
        let faults = syntax_faults(".if a\nb\n.endif\nc", &check).unwrap();
        assert_eq!(faults.iter().map(|fault| fault.line.unwrap()).collect::<Vec<_>>(), [2, 4, 4]);
    }

    #[test]
    fn alerts_lose_their_prefix_and_summaries() {
        let messages = "[NOTICE]   (7) : haproxy version is 2.6\n\
                        [ALERT]    (7) : config : parsing [/a.cfg:2]: unmatched quote at position 17:\n  Bob's\n\
                        [ALERT]    (7) : Proxy 'svc.a': unable to find sync peers 'foo'.\n\
                        [ALERT]    (7) : config : Error(s) found in configuration file : /a.cfg\n\
                        [ALERT]    (7) : config : Fatal errors found in configuration.\n";
        let expected = "line 2: unmatched quote at position 17. Proxy 'svc.a': unable to find sync peers 'foo'";
        assert_eq!((alerts(messages, "/a.cfg").len(), hints(alerts(messages, "/a.cfg"))), (2, expected.to_owned()));
    }
}
