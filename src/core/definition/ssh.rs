//! Reads the arguments of a task whose program is `ssh`.

use std::path::Path;

/// The options of OpenSSH's client that take a value.
const OPTIONS_WITH_VALUE: &str = "BbcDEeFIiJLlmOoPpQRSWw";

/// The arguments of `ssh` before its remote command.
#[derive(Debug, Default)]
pub(crate) struct SshArguments<'a> {
    /// The letter and the value of each option that takes one.
    pub(crate) options: Vec<(&'a str, &'a str)>,
    destination: Option<&'a str>,
}

impl<'a> SshArguments<'a> {
    /// Parses a command. Another program has no such arguments.
    pub(crate) fn parse(argv: &'a [String]) -> Self {
        let mut arguments = Self::default();
        let mut words = argv.iter().map(String::as_str);
        if !words.next().is_some_and(|program| Path::new(program).ends_with("ssh")) {
            return arguments;
        }
        while let Some(word) = words.next() {
            if word == "--" {
                arguments.destination = arguments.destination.or(words.next());
                break;
            }
            let Some(letters) = word.strip_prefix('-').filter(|letters| !letters.is_empty()) else {
                // Options may follow the destination. The next other word starts the remote command.
                if arguments.destination.is_some() {
                    break;
                }
                arguments.destination = Some(word);
                continue;
            };
            // Options can be combined, and a value can be attached, as in `-4i/etc/key`.
            let Some(index) = letters.find(|letter| OPTIONS_WITH_VALUE.contains(letter)) else { continue };
            let (option, attached) = letters[index..].split_at(1);
            let value = if attached.is_empty() { words.next().unwrap_or_default() } else { attached };
            arguments.options.push((option, value));
        }
        arguments
    }

    /// Returns the destination in lower case, without its user and the other parts of an `ssh://` URI.
    pub(crate) fn host(&self) -> Option<String> {
        let destination = self.destination?;
        let address = destination.trim_start_matches("ssh://").rsplit('@').next()?;
        let host = match address.strip_prefix('[') {
            Some(bracketed) => bracketed.split(']').next()?,
            None if destination.starts_with("ssh://") => address.split([':', '/']).next()?,
            None => address,
        };
        Some(host.to_ascii_lowercase())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_is_the_destination_without_its_user() {
        for (line, host) in [
            ("ssh fw1 reload", Some("fw1")),
            ("/usr/bin/ssh -T -o BatchMode=yes -J me@jump -p22 sync@FW1 set-pool -x", Some("fw1")),
            ("ssh -l admin -- me@corp@fw1 reload", Some("fw1")),
            ("ssh fw1 -- reload", Some("fw1")),
            ("ssh ssh://sync@fw1:2222 reload", Some("fw1")),
            ("ssh ssh://[fd00::1]:2222", Some("fd00::1")),
            ("ssh sync@fd00::1", Some("fd00::1")),
            ("ssh -V", None),
            ("autossh fw1", None),
        ] {
            let argv: Vec<_> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(SshArguments::parse(&argv).host().as_deref(), host, "{line}");
        }
    }
}
