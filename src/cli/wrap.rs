//! Wraps text for a terminal without losing any of it.

use textwrap::core::Word;
pub(super) use textwrap::core::display_width as width;
use textwrap::{Options, WordSeparator, WordSplitter, WrapAlgorithm};

/// Wraps a sanitized line. A `quorate` command in backticks stays on one line, so that it can be copied.
pub(super) fn prose(text: &str, columns: usize) -> Vec<String> {
    let mut words = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let command_end = rest.trim_start_matches('(').strip_prefix("`quorate ").and_then(|it| it.split_once('`'));
        let start = command_end.map_or(0, |(_, after)| rest.len() - after.len());
        let (word, tail) = rest.split_at(rest[start..].find(' ').map_or(rest.len(), |space| start + space + 1));
        if command_end.is_some() {
            words.push(Word::from(word));
        } else {
            words.extend(Word::from(word).break_apart(columns));
        }
        rest = tail;
    }
    let join = |line: &&[Word<'_>]| {
        line.iter().flat_map(|it| [it.word, it.whitespace]).collect::<String>().trim_end().to_owned()
    };
    WrapAlgorithm::FirstFit.wrap(&words, &[columns]).iter().map(join).filter(|line| !line.is_empty()).collect()
}

/// Wraps a program's sanitized output, keeping its line breaks and spacing.
pub(super) fn output(text: &str, columns: usize) -> Vec<String> {
    let options = Options::new(columns)
        .subsequent_indent("    ")
        .word_separator(WordSeparator::AsciiSpace)
        .word_splitter(WordSplitter::NoHyphenation)
        .wrap_algorithm(WrapAlgorithm::FirstFit);
    text.lines().flat_map(|line| textwrap::wrap(line, &options)).map(Into::into).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_stay_whole_and_wide_characters_count_twice() {
        assert_eq!(prose("run `quorate task run lb`, or not", 9), ["run", "`quorate task run lb`,", "or not"]);
        assert_eq!(prose("東京東京 a", 6), ["東京東", "京 a"]);
        assert!(prose("", 6).is_empty());
    }
}
