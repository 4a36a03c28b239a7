//! Shared code of the keyring tests.

use std::path::PathBuf;

use quorate::api::bodies::Keyring;
use rustix::process::Signal;
use test_support::{Site, Task, eventually};

/// Three agents with one key and a task that ticks.
pub(crate) fn founded() -> Site {
    founded_with("calm", "5400ms")
}

pub(crate) fn founded_with(profile: &'static str, settle: &'static str) -> Site {
    let mut site = Site::new(3, profile, settle, vec![Task::ticking("tick")]);
    site.bootstrap();
    site
}

/// `quorate keyring WORDS..` at an agent: what it printed, on success.
pub(crate) fn keyring(site: &Site, number: usize, words: &[&str]) -> Result<String, String> {
    let all: Vec<&str> = std::iter::once("keyring").chain(words.iter().copied()).collect();
    let output = site.command(number, &all);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

pub(crate) fn list(site: &Site, number: usize) -> Keyring {
    site[number].get("/v1/keyring").expect("an answer").json()
}

/// Returns the fingerprint of the key that every agent encrypts with.
pub(crate) fn primary(site: &Site, number: usize) -> String {
    let first = list(site, number).keys.swap_remove(0);
    assert_eq!(first.primary_on.len(), 3, "{first:?}");
    first.fingerprint
}

/// Generates a key, installs it on all members, and makes it the primary key. Returns its file and fingerprint.
/// `through` lists the agents that receive the requests.
pub(crate) fn install_and_use(site: &Site, through: [usize; 2]) -> (PathBuf, String) {
    let file = site.path().join("new.key");
    let told = keyring(site, through[0], &["install", "-generate", file.to_str().unwrap()]).unwrap();
    println!("{told}");
    assert!(told.contains("Every connected member can decrypt with the key"), "{told}");
    let print = told.split_whitespace().find(|word| word.len() == 16).expect("a fingerprint").to_owned();
    let told = keyring(site, through[1], &["use", &print]).unwrap();
    println!("{told}");
    assert!(told.contains("Every connected member encrypts with the key"), "{told}");
    (file, print)
}

/// A counter of an agent.
pub(crate) fn metric(site: &Site, number: usize, name: &str) -> u64 {
    let text = site[number].get("/metrics").expect("an answer").body;
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {name} in\n{text}")).parse().expect("a number")
}

pub(crate) fn stop(site: &mut Site, number: usize) {
    site[number].signal(Signal::TERM);
    site[number].wait_end();
}

/// Every agent sees three healthy members and the same leader as at the beginning.
pub(crate) fn all_is_well(site: &Site) {
    for number in 0..3 {
        site.wait_view(number, "three members are well and a1 leads", |view| {
            view.leader.as_deref() == Some("a1") && view.members.len() == 3 && view.members.iter().all(|m| m.healthy)
        });
    }
}

/// Asserts that there has been no election since bootstrap.
pub(crate) fn no_election(site: &Site) {
    all_is_well(site);
    for number in 0..3 {
        assert_eq!(site.view(number).unwrap().epoch, 1, "nobody had to be elected again");
    }
}

/// Asserts that there has been no election or suspected member since bootstrap.
pub(crate) fn undisturbed(site: &Site) {
    no_election(site);
    for number in 0..3 {
        assert_eq!(metric(site, number, "quorate_suspicions_total"), 0, "nobody was suspected by {}", site[number].id);
    }
}

/// Waits until the key list of an agent satisfies a condition.
pub(crate) fn wait_list(site: &Site, number: usize, what: &str, condition: impl Fn(&Keyring) -> bool) {
    eventually(&format!("{} lists {what}", site[number].id), || condition(&list(site, number)));
}
