//! The UI behind nginx, which adds a path prefix.

use crate::browser::Browser;
use crate::nginx::Nginx;
use crate::site::{assert_quiet, open_gate, run_of, site};

#[test]
fn the_nginx_example_serves_pages_logs_and_actions() {
    let site = site(1, "");
    let run = run_of(&site, None, "talk");
    let nginx = Nginx::start(site[0].addr);
    let browser = Browser::start();
    browser.go(&nginx.base());
    browser.wait_for("Standalone");
    browser.wait_for_texts("#live", &["live"]);
    assert!(browser.url().starts_with(&format!("{}ui/", nginx.base())), "{}", browser.url());
    browser.go(&nginx.page(&format!("runs/{run}")));
    browser.wait_for("first green line");
    browser.press("Cancel run");
    browser.press("Yes, cancel run");
    browser.wait_for("canceled by ");
    assert_quiet(&browser, &[nginx.base()]);
    open_gate(&site);
}
