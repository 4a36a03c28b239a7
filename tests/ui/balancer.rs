//! A task `lb` whose instances the test chooses, and whose device is a file.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;
use test_support::{ApiSite, until};

use crate::site::task;

#[derive(Debug)]
pub(crate) struct Balancer {
    pub(crate) site: ApiSite,
    dir: TempDir,
}

impl Balancer {
    /// Starts `agents` agents, and waits until `lb` has applied `web-1` to `web-COUNT`. `settings` are part of the task.
    pub(crate) fn start(agents: usize, count: u32, settings: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = format!(
            r#"buffer_period {{ enabled = false }}
            inventory "site" {{ command = ["cat", "DIR/instances"]  every = "1s" }}
            task {{
              name = "lb"  {settings}
              command = ["sh", "-c", "cd DIR; [ ! -e broken ] || {{ echo device refused >&2; exit 1; }}; cat > new; mv new device"]
              condition "services" {{ inventory = "site"  names = ["web"] }}
            }}"#
        );
        let site = ApiSite::new(agents, &config.replace("DIR", dir.path().to_str().unwrap()));
        let mut balancer = Self { site, dir };
        balancer.list(1..=count);
        balancer.site.bootstrap();
        balancer.wait_for_device(1..=count);
        until("lb is in sync", || task(&balancer.site, "lb")["sync"]["state"] == "in-sync");
        balancer
    }

    /// Gives the inventory the instances with these numbers.
    pub(crate) fn list(&self, numbers: impl IntoIterator<Item = u32>) {
        let instance =
            |n| json!({"id": format!("web-{n}"), "name": "web", "address": format!("10.0.0.{n}"), "port": 80});
        fs::write(self.dir.path().join("next"), numbers.into_iter().map(instance).collect::<Value>().to_string())
            .unwrap();
        fs::rename(self.dir.path().join("next"), self.dir.path().join("instances")).unwrap();
    }

    pub(crate) fn break_device(&self) {
        fs::write(self.dir.path().join("broken"), "").unwrap();
    }

    /// Returns the numbers of the instances on the device, sorted.
    pub(crate) fn device(&self) -> Vec<u32> {
        let input: Value =
            fs::read(self.dir.path().join("device")).map_or_default(|it| serde_json::from_slice(&it).unwrap());
        let instances = input["services"].as_object().into_iter().flat_map(serde_json::Map::values);
        let numbers = instances.map(|instance| instance["id"].as_str().unwrap()["web-".len()..].parse().unwrap());
        numbers.collect::<std::collections::BTreeSet<u32>>().into_iter().collect()
    }

    #[track_caller]
    pub(crate) fn wait_for_device(&self, numbers: impl IntoIterator<Item = u32>) {
        let numbers: Vec<u32> = numbers.into_iter().collect();
        until(&format!("the device has {numbers:?}"), || self.device() == numbers);
    }

    /// Waits until this agent reports that an override would remove `total` instances.
    #[track_caller]
    pub(crate) fn wait_for_removal(&self, agent: usize, total: u32) {
        until(&format!("{total} instances are missing"), || {
            let response = self.site.send(agent, "GET", "/v1/tasks/lb/removal", None, None);
            response.is_some_and(|(_, removal)| removal["total"] == total)
        });
    }

    #[track_caller]
    pub(crate) fn quorate(&self, args: &[&str]) {
        let output = self.site.quorate(0, None, args);
        assert!(output.status.success(), "{output:?}");
    }
}
