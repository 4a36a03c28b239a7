//! The task page draws the task's chain and shows its outputs.

use test_support::{ApiSite, until};

use crate::browser::Browser;
use crate::site::{assert_quiet, page};

const MODULE: &str = r#"
variable "services" {}
output "zone" { value = "<b>dmz</b>" }
output "password" {
  value     = "hunter2-hunter2"
  sensitive = true
}
"#;

const TASKS: &str = r#"
task { name = "fw"  module = "MODULE"  outputs = true }
task { name = "commit"  command = ["false"]  after = ["fw"]  policy { retries = 0 } }
task { name = "lb"  command = ["true"]  after = ["commit"] }
"#;

#[test]
fn the_ui_shows_where_a_task_chain_is_blocked_and_hides_sensitive_outputs() {
    let module = tempfile::tempdir().unwrap();
    std::fs::write(module.path().join("main.tf"), MODULE).unwrap();
    let mut site = ApiSite::new(1, &TASKS.replace("MODULE", module.path().to_str().unwrap()));
    site.bootstrap();
    until("the outputs are stored", || site.call(0, "GET", "/v1/tasks/fw/outputs", None).0 == 200);
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/fw"));
    for text in ["→ → lb", "the last run failed", "the first success of task 'commit'", "<b>dmz</b>"] {
        browser.wait_for(text);
    }
    browser.wait("the hidden output", |page| page.contains("password") && !page.contains("hunter2"));
    assert_quiet(&browser, &[format!("http://{}/", site[0].addr)]);
}
