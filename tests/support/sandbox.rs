//! A directory with the files of a single agent, in which a test starts it and runs commands.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use tempfile::TempDir;

use crate::agent::Agent;
use crate::http::ApiClient;
use crate::programs::quorate;

/// A directory to start agents in.
#[derive(Debug)]
pub struct Sandbox(TempDir);

impl Default for Sandbox {
    fn default() -> Self {
        Self::new()
    }
}

impl Sandbox {
    pub fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Writes a file, making the directories above it.
    pub fn file(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// The sorted names of all files, to check that nothing has changed.
    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.0.path()).unwrap();
        let mut names: Vec<String> = entries.map(|e| e.unwrap().file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = quorate(args);
        command.current_dir(self.0.path());
        command
    }

    /// Runs a command that ends by itself.
    pub fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    /// An agent with this configuration on a free port; waits until its API listens.
    pub fn start(&self, config: &str) -> Agent {
        self.file("agent.hcl", format!("id = \"a1\"\nhttp_addr = \"127.0.0.1:0\"\n{config}"));
        self.start_with_args(&["start", "-config-file", "agent.hcl"])
    }

    /// Starts an agent with these arguments, and waits until its API is listening.
    pub fn start_with_args(&self, args: &[&str]) -> Agent {
        self.start_with_env(args, &[])
    }

    /// Starts an agent with extra environment variables, and waits until its API is listening.
    pub fn start_with_env(&self, args: &[&str], env: &[(&str, &str)]) -> Agent {
        let mut agent = Agent::single("a1", self.0.path().to_owned(), ApiClient::local(0));
        // The log of an earlier agent has another address.
        fs::write(agent.log_file(), "").unwrap();
        agent.start_as(self.command(args).envs(env.iter().copied()));
        agent.wait_listening();
        agent
    }
}
