//! One agent, and a checkout from which an operator or a pipeline deploys to it.

use std::fs;
use std::process::Command;

use serde_json::Value;
use test_support::{Site, binary, stderr, stdout};

use crate::manual::Said;

pub(super) struct Checkout {
    pub(super) site: Site,
}

impl Checkout {
    /// Starts the agent with these blocks. `DIR` in them, and in all files, is the checkout.
    pub(super) fn found(blocks: &str) -> Self {
        let mut checkout = Self { site: Site::new(1, "calm", "1h", Vec::new()) };
        checkout.site.shape.more = checkout.expand(blocks);
        checkout.write("device", "");
        checkout.site.bootstrap();
        checkout.site.wait_all_succeeded(0);
        checkout
    }

    fn expand(&self, text: &str) -> String {
        text.replace("DIR", self.site.path().join("checkout").to_str().unwrap())
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        let path = self.site.path().join("checkout").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, self.expand(text)).unwrap();
    }

    /// Writes `tasks/NAME.hcl` with a task that runs this script, whose output goes to the file `device`.
    pub(super) fn write_command(&self, name: &str, script: &str, more: &str) {
        let command = format!("command = [\"sh\", \"-c\", \"exec >> DIR/device; {script}\"]");
        self.write(&format!("tasks/{name}.hcl"), &format!("task {{\n name = \"{name}\"\n {command}\n {more}\n}}\n"));
    }

    pub(super) fn lines(&self, name: &str) -> Vec<String> {
        fs::read_to_string(self.site.path().join("checkout").join(name))
            .unwrap_or_default()
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Runs a script in the checkout as the administrator, and checks its exit code.
    #[track_caller]
    pub(super) fn shell(&self, code: i32, script: &str) -> Said {
        let script = format!("quorate() {{ '{}' \"$@\"; }}\n{script}", binary().display());
        let mut command = Command::new("bash");
        command.args(["-ec", &script]).current_dir(self.site.path().join("checkout"));
        let socket = self.site[0].dir.join("data/admin.sock");
        let address = if socket.exists() {
            format!("unix://{}", socket.display())
        } else {
            format!("http://{}", self.site[0].addr)
        };
        let output = command.env("QUORATE_HTTP_ADDR", address).output().unwrap();
        let said = Said { code: output.status.code().unwrap(), out: stdout(&output), err: stderr(&output) };
        assert_eq!(said.code, code, "{script}\n{}\n{}", said.out, said.err);
        said
    }

    #[track_caller]
    pub(super) fn json(&self, code: i32, script: &str) -> Value {
        serde_json::from_str(&self.shell(code, script).out).unwrap()
    }
}

/// A resource that adds a line to the file `device` whenever this text changes.
pub(super) fn resource(text: &str) -> String {
    let provisioner = r#"provisioner "local-exec" { command = "echo ${self.triggers_replace} >> DIR/device" }"#;
    format!("resource \"terraform_data\" \"it\" {{\n triggers_replace = \"{text}\"\n {provisioner}\n}}\n")
}

/// The module of a task, with that resource.
pub(super) fn module(text: &str) -> String {
    format!("variable \"services\" {{}}\n{}", resource(text))
}
