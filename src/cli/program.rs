//! The name under which the binary was invoked. As `consul-terraform-sync`, it prints help and version in CTS's format,
//! so that existing scripts work.

use std::ffi::OsStr;
use std::path::Path;

use quorate_base::build_commit;

/// The CTS binary name and version that Quorate is compatible with.
const CTS: &str = "consul-terraform-sync";
const CTS_VERSION: &str = "v0.9.0";

/// The name under which the binary was invoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    /// `quorate`, or any other name.
    Quorate,
    /// `consul-terraform-sync`, through a symlink.
    Cts,
}

impl Program {
    /// Detects the name from the first argument.
    pub(super) fn from_argv0(argv0: &OsStr) -> Self {
        if Path::new(argv0).file_name().is_some_and(|name| name == CTS) { Self::Cts } else { Self::Quorate }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Quorate => "quorate",
            Self::Cts => CTS,
        }
    }

    /// Replaces `quorate` by this name in help and hints.
    pub(super) fn substitute_name(self, text: &str) -> String {
        match self {
            Self::Quorate => text.to_owned(),
            Self::Cts => text
                .replace("Usage: quorate <command>", &format!("Usage CLI: {CTS} <command>"))
                .replace("Usage: quorate", &format!("Usage: {CTS}"))
                .replace("'quorate ", &format!("'{CTS} ")),
        }
    }

    /// Returns the version output: the version and the supported Terraform versions, as in CTS, then the commit.
    pub(super) fn version(self) -> String {
        let version_line = concat!("quorate v", env!("CARGO_PKG_VERSION"));
        let details =
            format!("Compatible with Terraform >= 0.13.0\nCommit {}\n", build_commit::current().unwrap_or("unknown"));
        match self {
            Self::Quorate => format!("{version_line}\n{details}"),
            Self::Cts => format!("{CTS} {CTS_VERSION} ({version_line})\n{details}"),
        }
    }

    /// Returns a warning or an error for legacy CTS arguments.
    pub(super) fn legacy_usage(
        self,
        raw_args: &[std::ffi::OsString],
        normalized_args: &[std::ffi::OsString],
    ) -> Option<LegacyUsage> {
        let has_flag =
            |flag: &str| normalized_args.iter().skip(1).take_while(|arg| *arg != "--").any(|arg| arg == flag);
        if has_flag("--autocomplete-install") || has_flag("--autocomplete-uninstall") {
            return Some(LegacyUsage::Rejected(format!(
                "==> Error: automatic installation of shell completion is not supported\n    save the output of '{} completion bash' (or zsh, or fish) in your shell's completion directory",
                self.name()
            )));
        }
        let is_implicit_start = normalized_args.get(1).is_some_and(|arg| arg == "start")
            && raw_args.get(1).is_some_and(|arg| arg != "start");
        (self == Self::Cts && is_implicit_start).then(|| {
            LegacyUsage::Deprecated(format!(
                "==> Warning: flags without a command are deprecated: use '{CTS} start' instead"
            ))
        })
    }
}

/// How legacy CTS arguments are handled.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LegacyUsage {
    /// The arguments work, with this warning.
    Deprecated(String),
    /// The arguments are rejected with this error.
    Rejected(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_binary_name_selects_cts_compatibility_mode() {
        for (argv0, program) in [
            ("consul-terraform-sync", Program::Cts),
            ("/usr/bin/consul-terraform-sync", Program::Cts),
            ("./quorate", Program::Quorate),
            ("/opt/consul-terraform-sync/quorate", Program::Quorate),
            ("", Program::Quorate),
        ] {
            assert_eq!(Program::from_argv0(OsStr::new(argv0)), program, "{argv0}");
        }
    }

    #[test]
    fn the_binary_name_is_substituted_only_in_usage_and_hints() {
        let text = "Usage: quorate task run <task name>\nquorate.example says: try 'quorate task'";
        let named = Program::Cts.substitute_name(text);
        assert!(named.starts_with("Usage: consul-terraform-sync task run") && named.contains("quorate.example"));
        assert!(named.ends_with("try 'consul-terraform-sync task'"));
        assert_eq!(Program::Quorate.substitute_name(text), text);
    }
}
