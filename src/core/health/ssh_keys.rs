//! Decides whether an agent is missing the key of an `ssh -i PATH` command.
//!
//! Without that file, `ssh` tries its other keys, and the command may work. So an unreadable key counts against an agent
//! only if another agent reports that it reads the file.

use std::collections::BTreeSet;

use crate::definition::ssh::SshArguments;
use crate::revision::Digest;

/// The user that runs `ssh`, which ignores a key that its own user shares with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyUser {
    /// The agent's user.
    Agent,
    /// The user in the task's `run_as`.
    RunAs,
}

impl KeyUser {
    /// Identifies a key in an agent's reports. One file can work with `run_as` and be ignored without it.
    fn key(self, path: &str) -> Digest {
        match self {
            Self::Agent => Digest::of(&path),
            Self::RunAs => Digest::of(&(path, "run_as")),
        }
    }
}

/// One pass over the keys of an agent's tasks.
#[derive(Debug, Default)]
pub struct KeyChecks {
    /// The keys that other agents read. `None` while their reports are unknown.
    of_peers: Option<BTreeSet<Digest>>,
    pub(super) readable: BTreeSet<Digest>,
    is_inconclusive: bool,
}

impl KeyChecks {
    /// Starts a pass. `of_peers` has the keys that other agents read, or is `None` while their reports are unknown.
    pub fn new(of_peers: Option<BTreeSet<Digest>>) -> Self {
        Self { of_peers, ..Self::default() }
    }

    /// Returns the key that a command is missing, with the error from `open`. One readable key is enough.
    pub fn missing_key<'a, E>(
        &mut self,
        argv: &'a [String],
        user: KeyUser,
        mut open: impl FnMut(&str) -> Result<(), E>,
    ) -> Option<(&'a str, E)> {
        let paths = key_paths(argv);
        let mut errors = Vec::new();
        for &path in &paths {
            let key = user.key(path);
            if !self.readable.contains(&key) {
                match open(path) {
                    Ok(()) => drop(self.readable.insert(key)),
                    Err(error) => errors.push((path, error)),
                }
            }
        }
        if errors.is_empty() || errors.len() < paths.len() {
            return None;
        }
        self.is_inconclusive |= self.of_peers.is_none();
        let of_peers = self.of_peers.as_ref()?;
        // A key that works without `run_as` also passes the check with it.
        errors
            .into_iter()
            .find(|(path, _)| [user, KeyUser::Agent].iter().any(|user| of_peers.contains(&user.key(path))))
    }

    /// Whether a key is unreadable, and it is not known yet whether another agent reads it.
    pub fn is_inconclusive(&self) -> bool {
        self.is_inconclusive
    }
}

/// Returns the `-i` paths before the remote command of `ssh`. Returns none if the command also names a key in
/// a way that is not checked, because that key may be enough.
fn key_paths(argv: &[String]) -> Vec<&str> {
    let mut paths = Vec::new();
    for (option, value) in SshArguments::parse(argv).options {
        match option {
            "i" if value.starts_with('/') => paths.push(value),
            "i" => return Vec::new(),
            "o" if value.trim_start().to_ascii_lowercase().starts_with("identityfile") => return Vec::new(),
            _ => {}
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    fn keys(paths: &[&str]) -> BTreeSet<Digest> {
        paths.iter().map(Digest::of).collect()
    }

    /// Checks a command on a machine that has only the file `/here`.
    fn missing(checks: &mut KeyChecks, line: &str) -> Option<String> {
        let open = |path: &str| if path == "/here" { Ok(()) } else { Err(()) };
        checks.missing_key(&words(line), KeyUser::Agent, open).map(|(path, ())| path.to_owned())
    }

    #[test]
    fn only_absolute_keys_before_the_remote_command_are_checked() {
        for (line, expected) in [
            ("ssh -i /a host", vec!["/a"]),
            ("/usr/bin/ssh -T -o BatchMode=yes -p22 -i/a -4i /b -vi/c host", vec!["/a", "/b", "/c"]),
            ("ssh -l admin -oPort=22 -Llimit -i /a -- -i /b", vec!["/a"]),
            ("ssh -i /a host sed -i /b", vec!["/a"]),
            ("ssh host -i /a", vec!["/a"]),
            ("ssh -i /a host -l admin -i/b sed -i /c", vec!["/a", "/b"]),
            ("ssh -i /a host -o IdentityFile=/b", vec![]),
            ("ssh -- host -i /a", vec![]),
            ("ssh host -- -i /a", vec![]),
            ("ssh host - -i /a", vec![]),
            ("ssh -E -i /a", vec![]),
            ("ssh -F /config -E /log -S /socket host", vec![]),
            ("ssh -i /a -i ~/.ssh/key host", vec![]),
            ("ssh -i key host", vec![]),
            ("ssh -i /a -o IdentityFile=/b host", vec![]),
            ("ssh -ü -i", vec![]),
            ("autossh -i /a host", vec![]),
            ("sed -i /a", vec![]),
        ] {
            assert_eq!(key_paths(&words(line)), expected, "{line}");
        }
    }

    #[test]
    fn a_key_is_missing_only_if_another_agent_reads_it_and_no_other_key_is_readable() {
        let mut checks = KeyChecks::new(Some(keys(&["/there"])));
        assert_eq!(missing(&mut checks, "ssh -i /there host").as_deref(), Some("/there"));
        assert_eq!(missing(&mut checks, "ssh -i /nowhere -i /there host").as_deref(), Some("/there"));
        for line in ["ssh -i /nowhere host", "ssh -i /there -i /here host", "ssh -i /here -i /there host", "ssh host"] {
            assert_eq!(missing(&mut checks, line), None, "{line}");
        }
        assert!(!checks.is_inconclusive());
        assert_eq!(checks.readable, keys(&["/here"]));
    }

    #[test]
    fn a_key_that_works_only_with_run_as_is_reported_separately() {
        let argv = words("ssh -i /shared host");
        let mut peer = KeyChecks::default();
        peer.missing_key(&argv, KeyUser::RunAs, |_| Ok::<_, ()>(()));
        let mut checks = KeyChecks::new(Some(peer.readable));
        assert_eq!(checks.missing_key(&argv, KeyUser::Agent, |_| Err(())), None, "no agent can use it that way");
        assert!(checks.missing_key(&argv, KeyUser::RunAs, |_| Err(())).is_some());

        let mut checks = KeyChecks::new(Some(keys(&["/shared"])));
        assert!(checks.missing_key(&argv, KeyUser::RunAs, |_| Err(())).is_some());
        assert_eq!(checks.missing_key(&argv, KeyUser::RunAs, |_| Ok::<_, ()>(())), None);
        assert!(checks.missing_key(&argv, KeyUser::Agent, |_| Err(())).is_some());
    }

    #[test]
    fn an_unreadable_key_is_inconclusive_until_the_other_agents_have_reported() {
        let mut checks = KeyChecks::new(None);
        for (line, is_inconclusive) in [("ssh host", false), ("ssh -i /here host", false), ("ssh -i /there host", true)]
        {
            assert_eq!((missing(&mut checks, line), checks.is_inconclusive()), (None, is_inconclusive), "{line}");
        }
    }
}
