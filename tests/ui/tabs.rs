//! The task page's tabs and their links.

use crate::browser::{Browser, ENTER, TAB};
use crate::site::{fits, open_gate, page, push_state, site};

const SELECTED: &str = ".tabs [aria-current]";

#[test]
fn each_tab_has_a_link_that_survives_a_reload_and_the_back_button() {
    let site = site(1, "");
    open_gate(&site);
    push_state(&site, 1, "small", "swordfish");
    let tabs = [
        ("tasks/idle", "Overview", "Last run"),
        ("tasks/idle/runs", "Runs", "Epoch"),
        ("tasks/idle/revisions", "Revisions", "Current definition"),
        ("tasks/idle/inputs", "Inputs", "has no inputs"),
        ("tasks/idle/state", "State", "wall.north"),
    ];
    let browser = Browser::start();
    let expect_tab = |title: &str| {
        browser.wait_for_texts(SELECTED, &[title]);
        browser.wait(title, |page| tabs.iter().all(|(_, tab, content)| page.contains(content) == (*tab == title)));
    };
    browser.go(&page(&site, 0, "tasks/idle/no-such-tab"));
    expect_tab("Overview");
    for (route, title, _) in tabs {
        browser.click(&format!(".tabs a[href='#/{route}']"));
        expect_tab(title);
        browser.reload();
        expect_tab(title);
        fits(&browser, route);
    }
    for (_, title, _) in tabs.iter().rev().skip(1) {
        browser.back();
        expect_tab(title);
    }
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
fn a_live_update_keeps_the_tab_and_the_keyboard_focus() {
    let site = site(1, "");
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/talk"));
    browser.wait_for_texts("h1 .status", &["running"]);
    browser.run("document.querySelector('.tabs a').focus()");
    browser.keys(&[TAB, ENTER]);
    browser.wait_for_texts("#tab tbody .badge", &["running"]);
    open_gate(&site);
    browser.wait_for_texts("#tab tbody .badge", &["success"]);
    browser.wait_for_texts("h1 .status", &["in sync"]);
    browser.keys(&[TAB, ENTER]);
    browser.wait_for_texts(SELECTED, &["Revisions"]);
    assert_eq!(browser.errors(), Vec::<String>::new());
}
