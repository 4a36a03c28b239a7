//! A cluster without a key.

use test_support::{Site, Task, new_key};

use crate::support::keyring;

#[test]
fn keyring_commands_on_an_unencrypted_cluster_explain_how_to_enable_encryption() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::once("once")]);
    site.shape.key = None;
    site.bootstrap();
    let file = site.path().join("some.key");
    std::fs::write(&file, new_key()).unwrap();
    let file = file.to_str().unwrap().to_owned();
    let made = site.path().join("made.key");
    let made_name = made.to_str().unwrap().to_owned();
    for words in
        [&["list"][..], &["install", &file], &["install", "-generate", &made_name], &["use", "0123456789abcdef"]]
    {
        for number in [0, 2] {
            let why = keyring(&site, number, words).unwrap_err();
            assert!(why.contains("is not encrypted") && why.contains("quorate keygen"), "{why}");
        }
    }
    println!("{}", keyring(&site, 0, &["list"]).unwrap_err());
    assert!(!made.exists(), "no key was made");
    site.end();
}
