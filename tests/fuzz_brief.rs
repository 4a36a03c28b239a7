//! A few seconds of fuzzing on the stable toolchain: the checked-in corpus of each fuzz target, changed at random.
//!
//! The functions are those that the targets in `fuzz/` call. The randomness has a fixed seed, so a failure repeats.
//! Only the first twentieth of the mutations is tried, unless `FUZZ_FULL` is set, as in `scripts/suites/all fuzz-fixed`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use quorate_proto::fuzzing;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt, SeedableRng};

/// A fuzz target: its name, the function behind it, and the number of inputs, which is lower for slow functions.
type Target = (&'static str, fn(&[u8]) -> bool, u32);

/// One line for each file in `fuzz/fuzz_targets/`.
const TARGETS: &[Target] = &[
    ("control_message", fuzzing::control_message, 500_000),
    ("control_stream", fuzzing::control_stream, 20_000),
    ("datagram", fuzzing::datagram, 300_000),
    ("stored_record", quorate::store::check_record, 500_000),
    ("swim_packet", quorate::cluster::membership::fuzz_datagram, 2_000),
    ("configuration", quorate::config::fuzzing::configuration, 5_000),
    ("http_request", quorate::api::fuzz_request, 200_000),
    ("task_object", quorate::config::fuzzing::task_object, 10_000),
    ("token", quorate::access::fuzz_token, 100_000),
    ("variable_file", quorate::terraform::fuzzing::variable_file, 50_000),
    ("template", quorate::terraform::fuzzing::template, 50_000),
    ("regexp", quorate::source::regexp::fuzz, 3_000),
];

#[test]
fn control_message_parsing_survives_fuzzing() {
    run("control_message");
}

#[test]
fn control_connection_handling_survives_fuzzing() {
    run("control_stream");
}

#[test]
fn datagram_parsing_survives_fuzzing() {
    run("datagram");
}

#[test]
fn stored_record_parsing_survives_fuzzing() {
    run("stored_record");
}

#[test]
fn swim_packet_handling_survives_fuzzing() {
    run("swim_packet");
}

#[test]
fn configuration_parsing_survives_fuzzing() {
    run("configuration");
}

#[test]
fn http_request_handling_survives_fuzzing() {
    run("http_request");
}

#[test]
fn api_task_parsing_survives_fuzzing() {
    run("task_object");
}

#[test]
fn token_parsing_survives_fuzzing() {
    run("token");
}

#[test]
fn variable_file_parsing_survives_fuzzing() {
    run("variable_file");
}

#[test]
fn template_parsing_survives_fuzzing() {
    run("template");
}

#[test]
fn regexp_parsing_survives_fuzzing() {
    run("regexp");
}

#[test]
fn every_fuzz_target_is_listed_and_has_a_corpus_and_a_binary() {
    let names = |path: &str| -> BTreeSet<String> {
        let stem = |path: PathBuf| path.file_stem().unwrap().to_str().unwrap().to_owned();
        home(path).read_dir().unwrap().map(|entry| stem(entry.unwrap().path())).collect()
    };
    let listed: BTreeSet<String> = TARGETS.iter().map(|(name, ..)| (*name).to_owned()).collect();
    assert_eq!(names("fuzz_targets"), listed);
    assert_eq!(names("corpus"), listed);
    let manifest = std::fs::read_to_string(home("Cargo.toml")).unwrap();
    for name in listed {
        assert!(manifest.contains(&format!("name = \"{name}\"")), "{name} is not in fuzz/Cargo.toml");
    }
}

/// Runs a target on the corpus, then on random mutations of it.
fn run(name: &str) {
    let (_, target, count) = TARGETS.iter().find(|target| target.0 == name).expect("a line in TARGETS");
    let mut paths: Vec<PathBuf> =
        home("corpus").join(name).read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let corpus: Vec<Vec<u8>> = paths.iter().map(|path| std::fs::read(path).unwrap()).collect();
    let accepted = corpus.iter().filter(|bytes| target(bytes)).count();
    assert!(
        accepted * 10 >= corpus.len() * 6,
        "only {accepted} of {} files are accepted: the corpus is old",
        corpus.len()
    );

    let mut rng = SmallRng::seed_from_u64(8_559);
    let rounds = if std::env::var_os("FUZZ_FULL").is_some() { *count } else { count / 20 };
    for round in 0..rounds {
        let mut bytes = corpus.choose(&mut rng).expect("a corpus").clone();
        for _ in 0..rng.random_range(1..6) {
            change(&mut bytes, &corpus, &mut rng);
        }
        let outcome = std::panic::catch_unwind(|| target(&bytes));
        assert!(outcome.is_ok(), "{name} panics in round {round} on {bytes:02x?}");
    }
}

/// Applies one random mutation, without coverage guidance.
fn change(bytes: &mut Vec<u8>, corpus: &[Vec<u8>], rng: &mut impl Rng) {
    /// Encoding edge cases: range boundaries, long-integer markers, zero and one.
    const EDGES: [u8; 10] = [0, 1, 2, 127, 128, 250, 251, 252, 253, 255];
    let at = rng.random_range(0..=bytes.len());
    let edge = *EDGES.choose(rng).expect("edges");
    match rng.random_range(0..7) {
        0 if at < bytes.len() => bytes[at] ^= 1 << rng.random_range(0..8),
        1 if at < bytes.len() => bytes[at] = edge,
        2 if at < bytes.len() => {
            bytes.remove(at);
        }
        3 => bytes.insert(at, edge),
        4 => bytes.truncate(at),
        5 => bytes.splice(at..at, std::iter::repeat_n(edge, rng.random_range(0..40))).for_each(drop),
        _ => {
            let other = corpus.choose(rng).expect("a corpus");
            let from = rng.random_range(0..=other.len());
            bytes.truncate(at);
            bytes.extend_from_slice(&other[from..]);
        }
    }
}

fn home(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz").join(path)
}
