//! Suggests commands for a mistyped or misplaced one. clap suggests flags itself.

use clap::Command;

/// Verbs from other tools, and their equivalents here.
const SYNONYMS: [(&str, &str); 12] = [
    ("agent", "start"),
    ("apply", "deploy"),
    ("delete", "revoke"),
    ("describe", "show"),
    ("info", "show"),
    ("ls", "list"),
    ("remove", "delete"),
    ("rm", "delete"),
    ("show", "pull"),
    ("status", "show"),
    ("unpause", "resume"),
    ("validate", "check"),
];

/// Returns the commands that the user may have meant, such as `task list`. `words` excludes the binary's name.
pub(super) fn commands(cli: &Command, words: &[String]) -> Vec<String> {
    let word = |index: usize| words.get(index).map_or("", String::as_str);
    let (first, second) = (word(0).trim_start_matches('-'), word(1));
    let group = cli.find_subcommand(word(0));
    let unknown_word = if group.is_some() { second } else { first };
    // Each candidate has a rank: a match of both words beats a match of one, then the closer spelling wins.
    let mut candidates = Vec::new();
    // A command's name is no typo: `task runs` must not lead to `task run`, which changes a device.
    let verb_distance = |typed: &str, verb: &str| {
        let is_other_command = typed != verb && cli.find_subcommand(typed).is_some();
        if is_other_command && !SYNONYMS.contains(&(typed, verb)) { None } else { distance(typed, verb) }
    };
    for command in cli.get_subcommands() {
        let name = command.get_name();
        // After a valid group, only an exact match points to a top-level command.
        let edits = distance(unknown_word, name).filter(|edits| group.is_none() || *edits == 0);
        candidates.extend(edits.map(|edits| ((1, edits), name.to_owned())));
        for verb in command.get_subcommands().map(Command::get_name) {
            let rank_pair =
                |typed_group, typed_verb| Some((0, distance(typed_group, name)? + verb_distance(typed_verb, verb)?));
            let hyphenated =
                || first.split_once('-').and_then(|(typed_group, typed_verb)| rank_pair(typed_group, typed_verb));
            // Within a valid group, another group's verb would act on a different kind of object.
            let verb_only = || verb_distance(first, verb).filter(|_| group.is_none()).map(|edits| (1, edits));
            let rank =
                rank_pair(first, second).or_else(|| rank_pair(second, first)).or_else(hyphenated).or_else(verb_only);
            candidates.extend(rank.map(|rank| (rank, format!("{name} {verb}"))));
        }
    }
    let best_rank = candidates.iter().map(|(rank, _)| *rank).min();
    candidates.into_iter().filter(|(rank, _)| Some(*rank) == best_rank).map(|(_, command)| command).collect()
}

/// The number of edits from a typed word to a command name, or `None` if they are not similar.
fn distance(typed: &str, name: &str) -> Option<usize> {
    let typed = typed.to_lowercase();
    let edits = strsim::osa_distance(&typed, name);
    if SYNONYMS.contains(&(typed.as_str(), name)) || typed.len() >= 3 && name.starts_with(&typed) {
        return Some(edits.min(1));
    }
    let edits_max = if typed.len() > 5 { 2 } else { 1 };
    (edits <= edits_max).then_some(edits)
}
