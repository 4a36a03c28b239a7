//! The UI when all access requires a token.

use test_support::{ApiSite, stdout, until};

use crate::browser::{Browser, ENTER};
use crate::site::{fits, open_gate, page, site};

fn first(site: &ApiSite) -> String {
    let output = site.admin(0, &["token", "create", "-role", "admin", "-json"]);
    assert!(output.status.success(), "{output:?}");
    let made: serde_json::Value = serde_json::from_str(&stdout(&output)).unwrap();
    test_support::api_site::text(&made["secret"])
}

#[test]
fn the_ui_prompts_for_a_token_stores_it_per_tab_and_shows_missing_roles() {
    let site = site(1, "access { default = \"deny\" }");
    open_gate(&site);
    let root = first(&site);
    let (reader, _) = site.create(0, &root, &["-role", "read"]);
    let (operator, _) = site.create(0, &root, &["-role", "operate", "-tasks", "idle"]);
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/idle"));
    browser.wait_for("Sign in with a token");
    browser.fill("#secret", &format!("{reader}{ENTER}"));
    browser.wait_for("Run now");
    // Buttons for actions that the agent would deny are disabled and show why.
    browser.wait_for("requires the operate role; you (token ");
    let barred =
        "return [...document.querySelectorAll('main .buttons button')].every(one => one.disabled && one.title)";
    assert_eq!(browser.run(barred), true);
    browser.click(".tabs a[href$='/inputs']");
    browser.wait_for("Viewing inputs requires the operate role");
    // If such a button is pressed anyway, the agent denies the request. This is one step, because a redraw disables the
    // button again.
    browser.run(
        "const one = [...document.querySelectorAll('main .buttons button')].find(it => it.textContent === 'Run now'); \
         one.disabled = false; one.click()",
    );
    browser.press("Start run");
    browser.wait("the missing role is reported", |page| {
        page.contains("Permission denied: this request requires the operate role for task idle; token ")
    });
    let kept = "return [Object.values(sessionStorage).join(), Object.values(localStorage).join(), document.cookie, location.href]";
    let kept = browser.run(kept);
    assert_eq!(kept[0], reader.as_str());
    assert!(!kept.as_array().unwrap()[1..].iter().any(|place| place.to_string().contains(&reader)), "{kept}");
    assert_eq!(browser.run("return document.documentElement.outerHTML.includes('qrt_')"), false);

    // This token may do it.
    browser.press("Close");
    browser.click("#token");
    browser.fill("#secret", &format!("{operator}{ENTER}"));
    browser.wait("the other token is used", |page| {
        page.contains("Run now") && !page.contains("Permission denied") && !page.contains("requires the operate role")
    });
    let runs = || site.call(0, "GET", "/v1/runs?task=idle", Some(&root)).1["runs"].as_array().unwrap().len();
    let before = runs();
    browser.press("Run now");
    browser.press("Start run");
    until("idle has run", || runs() > before);
    browser.run("location.hash = '#/tasks'");
    browser.wait_for("1 of 1 tasks");

    // Events and logs use the token as well.
    let hears = "return document.getElementById('live').textContent";
    until("the event stream is connected", || browser.run(hears) == "live");
    browser.click("#token");
    browser.press("Sign out");
    browser.wait_for("Sign in with a token");
    assert_eq!(browser.run("return sessionStorage.length"), 0);
}

#[test]
fn the_sign_in_dialog_explains_a_missing_wrong_or_revoked_token() {
    let site = site(1, "access { default = \"deny\" }");
    let root = first(&site);
    let (token, accessor) = site.create(0, &root, &["-role", "read"]);
    let browser = Browser::start();
    let expect_reason = |reason| browser.wait_for_texts("dialog div > p:first-child", &[reason]);
    let rejected = "The token was not accepted. It may be mistyped, expired or revoked.";
    browser.go(&page(&site, 0, "tasks/idle"));
    expect_reason("This agent requires a token.");
    browser.wait_for("quorate token create -role operate");
    fits(&browser, "the sign-in dialog");
    browser.fill("#secret", &format!("wrong{ENTER}"));
    expect_reason(rejected);
    browser.fill("#secret", &format!("{token}{ENTER}"));
    browser.wait_for("Run now");
    browser.wait_for_texts("#role, #token", &["read", "Signed in"]);
    browser.click("#token");
    browser.fill("#secret", &format!("mistyped{ENTER}"));
    expect_reason(rejected);
    browser.press("Go back");
    assert_eq!(browser.run("return Object.values(sessionStorage).join()"), token.as_str());
    assert_eq!(site.call(0, "POST", "/v1/cluster/pause", Some(&root)).0, 200);
    browser.wait_for("The cluster is paused");
    assert_eq!(site.call(0, "DELETE", &format!("/v1/tokens/{accessor}"), Some(&root)).0, 200);
    expect_reason(rejected);
    browser.wait("the revoked token's data is gone", |page| !page.contains("Run now") && !page.contains("is paused"));
}

#[test]
fn a_late_401_for_the_previous_token_does_not_prompt_again() {
    let site = site(1, "access { default = \"deny\" }");
    let root = first(&site);
    let browser = Browser::start();
    browser.go(&page(&site, 0, "tasks/idle"));
    browser.wait_for("Sign in with a token");
    browser.fill("#secret", &format!("{root}{ENTER}"));
    browser.wait_for("Run now");
    let refused = "return import('./api.js').then(api => {
        const good = api.token();
        api.setToken('');
        const answer = api.get('v1/runs');
        api.setToken(good);
        return answer.catch(error => error.status);
    })";
    assert_eq!(browser.run(refused), 401);
    assert!(!browser.text().contains("Sign in with a token"));
}

#[test]
fn the_contents_of_a_state_depend_on_the_role() {
    let site = site(1, "access { default = \"deny\" }");
    let root = first(&site);
    let instances = serde_json::json!([{"index_key": 0, "attributes": {"id": "swordfish"}}, {"index_key": 1}]);
    let state = serde_json::json!({
        "version": 4, "serial": 1, "lineage": "3f1c",
        "outputs": {"door": {"value": "swordfish", "sensitive": true}, "size": {"value": "x".repeat(5000)}},
        "resources": [{"mode": "managed", "type": "wall", "name": "north", "instances": instances}],
    });
    until("the state is stored", || {
        let answer = site.send(0, "PUT", "/v1/cluster/state/old", Some(&root), Some(&state.to_string()));
        answer.is_some_and(|(status, _)| status == 200)
    });
    let get =
        |token: &str, query: &str| site.call(0, "GET", &format!("/v1/cluster/state/old/resources{query}"), Some(token));
    let token = |words: &[&str]| site.create(0, &root, words).0;
    assert_eq!(get(&token(&["-role", "read"]), "").0, 403);
    assert_eq!(get(&token(&["-role", "admin", "-tasks", "idle"]), "").0, 403);
    let (_, names) = get(&token(&["-role", "operate"]), "?search=NORTH&limit=1");
    assert_eq!(names["resources"], serde_json::json!([{"address": "wall.north[0]", "type": "wall"}]));
    assert!(
        names["matching"] == 2 && names["outputs"][1] == serde_json::json!({"name": "size", "sensitive": false}),
        "{names}"
    );
    let (_, all) = get(&root, "");
    assert!(all["outputs"][1]["truncated"] == true && !all.to_string().contains("swordfish"), "{all}");
    assert_eq!([get(&root, "?limit=x").0, get(&root, "?version=9").0], [400, 404]);
    open_gate(&site);
}
