//! The name by which the program was called. Under `consul-terraform-sync` it prints help and version as CTS does, so
//! that scripts for CTS work.

use std::ffi::OsStr;
use std::path::Path;

use quorate_base::build_commit;

/// The name and version of CTS that this program is compatible with.
const CTS: &str = "consul-terraform-sync";
const CTS_VERSION: &str = "v0.9.0";

/// The name by which the program was called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    /// `quorate`, or any other name.
    Quorate,
    /// The name of CTS, by a link.
    Cts,
}

impl Program {
    /// `called` is the first argument.
    pub(super) fn of(called: &OsStr) -> Self {
        if Path::new(called).file_name().is_some_and(|name| name == CTS) { Self::Cts } else { Self::Quorate }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Quorate => "quorate",
            Self::Cts => CTS,
        }
    }

    /// Replaces `quorate` by this name in help and hints.
    pub(super) fn named(self, text: &str) -> String {
        match self {
            Self::Quorate => text.to_owned(),
            Self::Cts => text
                .replace("Usage: quorate <command>", &format!("Usage CLI: {CTS} <command>"))
                .replace("Usage: quorate", &format!("Usage: {CTS}"))
                .replace("'quorate ", &format!("'{CTS} ")),
        }
    }

    /// Two lines, as in CTS: the version of this program, then the supported versions of Terraform. A third has the commit.
    pub(super) fn version(self) -> String {
        let own = concat!("quorate v", env!("CARGO_PKG_VERSION"));
        let rest =
            format!("Compatible with Terraform >= 0.13.0\nCommit {}\n", build_commit::ours().unwrap_or("unknown"));
        match self {
            Self::Quorate => format!("{own}\n{rest}"),
            Self::Cts => format!("{CTS} {CTS_VERSION} ({own})\n{rest}"),
        }
    }

    /// A message about arguments that only CTS has, and whether the program ends.
    pub(super) fn old_form(self, given: &[std::ffi::OsString], normal: &[std::ffi::OsString]) -> Option<OldForm> {
        let wants = |flag: &str| normal.iter().skip(1).take_while(|arg| *arg != "--").any(|arg| arg == flag);
        if wants("--autocomplete-install") || wants("--autocomplete-uninstall") {
            return Some(OldForm::Refused(format!(
                "==> Error: completion is not installed by this program; it prints a script for your shell\n    write \
                 '{} completion bash', or zsh, or fish, where the shell reads it",
                self.name()
            )));
        }
        let bare = normal.get(1).is_some_and(|arg| arg == "start") && given.get(1).is_some_and(|arg| arg != "start");
        (self == Self::Cts && bare).then(|| {
            OldForm::Deprecated(format!(
                "==> Warning: flags without a command are deprecated: write '{CTS} start' before them"
            ))
        })
    }
}

/// The handling of arguments that only CTS has.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum OldForm {
    /// The arguments work, with this warning.
    Deprecated(String),
    /// The arguments are refused with this error.
    Refused(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_of_the_name_is_enough() {
        for (called, program) in [
            ("consul-terraform-sync", Program::Cts),
            ("/usr/bin/consul-terraform-sync", Program::Cts),
            ("./quorate", Program::Quorate),
            ("/opt/consul-terraform-sync/quorate", Program::Quorate),
            ("", Program::Quorate),
        ] {
            assert_eq!(Program::of(OsStr::new(called)), program, "{called}");
        }
    }

    #[test]
    fn only_help_and_hints_get_the_other_name() {
        let text = "Usage: quorate task run <task name>\nquorate.example says: try 'quorate task'";
        let named = Program::Cts.named(text);
        assert!(named.starts_with("Usage: consul-terraform-sync task run") && named.contains("quorate.example"));
        assert!(named.ends_with("try 'consul-terraform-sync task'"));
        assert_eq!(Program::Quorate.named(text), text);
    }
}
