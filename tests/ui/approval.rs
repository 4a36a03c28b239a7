//! Plan approval in the UI, with real Terraform. Requires `terraform` or `tofu` on the PATH.

use std::fmt::Write as _;
use std::path::Path;

use test_support::{stdout, until};

use crate::browser::Browser;
use crate::site::{fits, open_gate, page, site, task};

fn write(module: &Path, resources: &[&str]) {
    let mut text = "variable \"services\" {}\n".to_owned();
    for name in resources {
        writeln!(text, "resource \"terraform_data\" \"{name}\" {{ input = \"<b>text</b>\" }}").unwrap();
    }
    std::fs::write(module.join("main.tf"), text).unwrap();
}

#[test]
fn a_plan_is_read_and_approved_or_rejected() {
    let module = tempfile::tempdir().unwrap();
    write(module.path(), &["one", "old"]);
    let net = format!(
        "driver \"terraform\" {{}}\ntask {{\n  name = \"net\"\n  module = \"{}\"\n  approval = \"always\"\n}}\n",
        module.path().display()
    );
    let site = site(1, &net);
    open_gate(&site);
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks?show=plan"));
    browser.wait_for("+2 ~0 -0");
    browser.click("tbody a");
    browser.wait_for("Plan awaiting approval");
    browser.wait_for("Plan: 2 to add, 0 to change, 0 to destroy.");
    let first = "return document.querySelector('.resources li').textContent";
    assert_eq!(browser.run(first), "+create module.net.terraform_data.old");
    assert!(browser.run("return document.querySelectorAll('.plan .f-green').length").as_u64() > Some(1));
    browser.resize(360, 640);
    let overhang = |part: &str| {
        let script = format!("return document.querySelector('{part}').getBoundingClientRect().bottom - innerHeight");
        browser.run(&script).as_f64().unwrap()
    };
    assert!(overhang(".plan") > 0.0 && overhang(".decision button") < 0.0, "the buttons of a long plan are in view");
    fits(&browser, "a plan");
    // A plan is shown before its run finishes, and cannot be approved until then.
    until("the run is over", || task(&site, "net")["activity"]["state"] == "idle");
    browser.press("Approve");
    browser.wait_for("2 to add, 0 to change, 0 to destroy. Only this exact plan will be applied.");
    let shown = task(&site, "net")["plan"]["id"].clone();
    for args in [&["task", "reject", "-auto-approve", "net"][..], &["task", "run", "-wait", "net"]] {
        assert!(site.quorate(0, None, args).status.success(), "{args:?}");
    }
    browser.press("Apply plan");
    browser.wait_for_dialog_status("is not the latest");
    browser.press("Close");
    let latest = task(&site, "net")["plan"]["id"].clone();
    assert!(latest != shown && browser.errors().iter().all(|error| error.contains("409")));
    browser.wait_for_texts(".card dd a", &[&latest.as_str().unwrap()[..8]]);
    browser.press("Approve");
    browser.press("Apply plan");
    until("it is applied", || task(&site, "net")["events"][0]["outcome"] == "success");
    browser.wait("nothing waits", |page| !page.contains("Plan awaiting approval") && page.contains("success"));

    // Shows the changes of a run without running it.
    write(module.path(), &["two"]);
    let blocks = "moved {\n  from = terraform_data.one\n  to = terraform_data.two\n}\n\
                  removed {\n  from = terraform_data.old\n  lifecycle { destroy = false }\n}\n";
    std::fs::write(module.path().join("moved.tf"), blocks).unwrap();
    browser.press("Inspect");
    browser.press("Create plan");
    browser.wait_for("Planned changes for net");
    browser.wait_for("module.net.terraform_data.two from module.net.terraform_data.one");
    browser.press("Close");
    browser.press("Run now");
    browser.press("Start run");
    browser.wait("the next plan waits", |page| {
        page.contains("Plan awaiting approval") && page.contains("terraform_data.two")
    });
    assert!(browser.text().contains("1 moved, 1 forgotten"), "{}", browser.text());
    let shown = stdout(&site.quorate(0, None, &["task", "plan", "net"]));
    let listed =
        "Resources\n    . forget   module.net.terraform_data.old\n   -> move     module.net.terraform_data.two (from ";
    assert!(shown.starts_with(listed) && shown.contains("Changes  1 moved, 1 forgotten\n"), "{shown}");
    browser.wait_for_texts("dialog", &[]);
    browser.press("Reject");
    browser.press("Reject plan");
    browser.wait("it is rejected", |page| page.contains("Plan rejected") && !page.contains("Plan awaiting approval"));
    assert_eq!(task(&site, "net")["plan"]["decision"]["approved"], false);

    browser.go(&page(&site, 0, "tasks/net/revisions"));
    browser.wait_for("+ resource \"terraform_data\" \"two\"");

    // Of all runs, one has changed something.
    browser.run("location.hash = '#/runs?outcome=success'");
    browser.click("#changes");
    browser.wait("one run is left", |page| page.contains("1 run, reported") && page.contains("+2 ~0 -0"));
    assert!(browser.url().ends_with("#/runs?outcome=success&changes=true"), "{}", browser.url());
    browser.click("tbody a");
    browser.wait("it names them", |page| {
        page.contains("Changes: +2 ~0 -0") && page.contains("module.net.terraform_data.one")
    });
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
fn the_read_role_sees_change_counts_but_no_resource_addresses() {
    let module = tempfile::tempdir().unwrap();
    write(module.path(), &["one"]);
    let net = format!("task {{\n  name = \"net\"\n  module = \"{}\"\n}}\n", module.path().display());
    let site = site(1, &format!("access {{ default = \"read\" }}\ndriver \"terraform\" {{}}\n{net}"));
    open_gate(&site);
    until("it is applied", || task(&site, "net")["events"][0]["outcome"] == "success");
    let (_, runs) = site.call(0, "GET", "/v1/runs?changes=true", None);
    for changes in [&task(&site, "net")["events"][0]["changes"], &runs["runs"][0]["changes"]] {
        assert!(changes["summary"]["add"] == 1 && changes["more_resources"] == 1, "{changes}");
        assert_eq!(changes["resources"], serde_json::json!([]));
    }
    assert!(stdout(&site.admin(0, &["task", "show", "-json", "net"])).contains("module.net.terraform_data.one"));
    assert_eq!(site.call(0, "GET", "/v1/runs?outcome=good", None).0, 400);
}
