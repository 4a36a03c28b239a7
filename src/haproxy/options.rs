//! The command line, and the few options that an SSH client may add to it.

use std::path::PathBuf;

use crate::plan::text::quoted;

/// Takes the place of a backend's name in a call for all backends.
pub(crate) const ALL: &str = "@all";

/// Makes the service instances on standard input the servers of an HAProxy backend.
///
/// The servers are saved in DIRECTORY/BACKEND.cfg, and applied to the running HAProxy without a reload. It changes only
/// the servers that are named ADDRESS:PORT. It needs HAProxy 2.6 or later. For the setup, see docs/haproxy.md.
///
/// With @all in place of BACKEND, each service gets the backend svc.NAME. It generates their files from templates, and
/// reloads HAProxy for a new backend, or a changed template or map. See docs/haproxy-catalog.md.
#[derive(Debug, clap::Parser)]
#[command(name = "quorate-haproxy", infer_long_args = true, args_override_self = true)]
pub(crate) struct Arguments {
    /// A name, or @all. Default: the first word of $SSH_ORIGINAL_COMMAND, which --service and --weights may follow
    backend: Option<String>,
    /// Accept this service from any task, and reject other services. Can be repeated
    #[arg(long, value_name = "NAME")]
    service: Vec<String>,
    /// Apply meta.weight even without `weights = true`
    #[arg(long)]
    weights: bool,
    /// The directory with the backends' files
    #[arg(long, default_value = "/etc/haproxy/backends")]
    directory: PathBuf,
    /// The directory with the templates and maps for @all
    #[arg(long, default_value = "/etc/haproxy/templates")]
    templates: PathBuf,
    /// The master socket
    #[arg(long, alias = "s", default_value = "/run/haproxy-master.sock")]
    socket: PathBuf,
    /// Seconds for the whole call
    #[arg(long, alias = "t", default_value_t = 40)]
    pub(crate) timeout: u32,
}

/// The backends that a call updates.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Target {
    All,
    Backend(String),
}

/// The arguments, together with the SSH command.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) target: Target,
    /// The `--service` names of the command line and of the SSH command, for each that has some. Both lists apply, so
    /// that the client cannot extend that of a forced command.
    pub(crate) service_lists: Vec<Vec<String>>,
    pub(crate) has_weights: bool,
    pub(crate) directory: PathBuf,
    pub(crate) templates: PathBuf,
    pub(crate) socket: PathBuf,
    pub(crate) timeout: u32,
}

impl Options {
    pub(crate) fn resolve(arguments: Arguments, ssh_command: &str) -> Result<Self, String> {
        let Arguments { backend, service, weights, directory, templates, socket, timeout } = arguments;
        let first_word = ssh_command.split(' ').next().unwrap_or_default();
        let named = if first_word.starts_with("--") { "" } else { first_word };
        let client = ClientOptions::parse(&ssh_command[named.len()..]);
        let is_all = named == ALL || backend.as_deref() == Some(ALL);
        // A backend on the command line overrides the SSH command's. That would defeat --service, or mix the kinds of call.
        if let Some(backend) = &backend
            && !named.is_empty()
            && named != backend
            && (!client.services.is_empty() || is_all)
        {
            let (named, backend) = (quoted(named), quoted(backend));
            return Err(format!("the SSH command names {named}, but its key is for {backend}. Correct either"));
        }
        if is_all && (!service.is_empty() || !client.services.is_empty() || client.has_other_words) {
            return Err(format!("only `--weights` can follow {ALL}. Select the services with a `filter` in the task"));
        }
        if backend.is_none() && client.has_other_words {
            return Err(format!(
                "the SSH command {} is not a backend name with valid options. Pass the name, and then only \
                 `--service NAME` and `--weights`",
                quoted(ssh_command)
            ));
        }
        Ok(Self {
            target: Target::parse(backend.as_deref().unwrap_or(first_word))?,
            service_lists: [service, client.services].into_iter().filter(|names| !names.is_empty()).collect(),
            has_weights: weights || client.has_weights,
            directory,
            templates,
            socket,
            timeout,
        })
    }
}

impl Target {
    /// The SSH client chooses this name, which becomes part of a path and of HAProxy commands.
    fn parse(name: &str) -> Result<Self, String> {
        let is_word_character = |character: char| character.is_ascii_alphanumeric() || character == '_';
        let is_valid = name.starts_with(is_word_character)
            && name.chars().all(|character| is_word_character(character) || ".:-".contains(character));
        match name {
            ALL => Ok(Self::All),
            _ if is_valid => Ok(Self::Backend(name.to_owned())),
            _ => Err(format!("{} is not a backend name. Start the arguments or SSH command with it", quoted(name))),
        }
    }
}

/// What follows the backend's name in the SSH command.
#[derive(Debug, Default)]
struct ClientOptions {
    services: Vec<String>,
    has_weights: bool,
    has_other_words: bool,
}

impl ClientOptions {
    fn parse(text: &str) -> Self {
        let mut options = Self::default();
        let is_value = |word: &&str| !word.is_empty() && !word.starts_with("--");
        let mut words = text.split(' ').filter(|word| !word.is_empty()).peekable();
        while let Some(word) = words.next() {
            let service = match word {
                "--service" => words.next_if(is_value),
                _ => word.strip_prefix("--service=").filter(is_value),
            };
            match service {
                Some(name) => options.services.push(name.to_owned()),
                None if word == "--weights" => options.has_weights = true,
                None => options.has_other_words = true,
            }
        }
        options
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    fn resolve(arguments: &str, ssh_command: &str) -> Result<Options, String> {
        let words = ["quorate-haproxy"].into_iter().chain(arguments.split_whitespace());
        Options::resolve(Arguments::try_parse_from(words).unwrap(), ssh_command)
    }

    #[test]
    fn the_client_can_pass_only_services_and_weights() {
        let others = ["--directory /tmp", "--socket=master", "--timeout=1", "--help", "-h", "--weight", "--serv web"];
        let incomplete =
            ["--service", "--service=", "--service --weights", "--weights=1", "--weights web", "--weights\n"];
        for words in others.into_iter().chain(incomplete) {
            let error = resolve("", &format!("web {words}")).unwrap_err();
            assert!(error.contains("only `--service NAME` and `--weights`"), "{words}: {error}");
        }
        let options = resolve("--service api", "web --service=web  --weights --service shop ").unwrap();
        assert_eq!(options.service_lists, [vec!["api"], vec!["web", "shop"]]);
        assert!(options.has_weights);
    }

    #[test]
    fn a_backend_name_cannot_leave_the_directory_or_add_a_command() {
        for name in ["", "../main", "/etc/web", "--help", "web;show info", "web\n", "web web", "wéb", "@ALL", ".web"] {
            assert!(resolve("", name).unwrap_err().contains("not a backend name"), "{name:?}");
        }
        assert_eq!(resolve("", "_a.b:c-9").unwrap().target, Target::Backend("_a.b:c-9".to_owned()));
    }

    #[test]
    fn the_command_line_overrides_the_backend_unless_that_changes_the_meaning_of_the_ssh_command() {
        for command in ["other", "any command; at all", "web --timeout 5", "--weights"] {
            assert_eq!(resolve("web", command).unwrap().target, Target::Backend("web".to_owned()), "{command}");
        }
        for (arguments, command) in [("web", "shop --service web"), ("web", "@all"), ("@all", "web")] {
            assert!(resolve(arguments, command).unwrap_err().contains("its key is for"), "{command}");
        }
    }

    #[test]
    fn only_weights_can_follow_all() {
        for words in ["--service web", "--service=web", "--templates /tmp", "--weights=1", "web", "--weights @all"] {
            assert!(resolve("", &format!("@all {words}")).unwrap_err().contains("only `--weights`"), "{words}");
        }
        assert!(resolve("--service web", "@all").is_err());
        for command in ["", "@all", "--weights", "@all --weights"] {
            assert_eq!(resolve("@all", command).unwrap().target, Target::All);
        }
    }

    #[test]
    fn options_can_be_abbreviated_and_repeated() {
        let options = resolve("web --t 1 --t=2 --s=master --dir backends", "").unwrap();
        assert_eq!((options.timeout, options.socket, options.directory), (2, "master".into(), "backends".into()));
    }
}
