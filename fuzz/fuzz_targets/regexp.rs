//! A regular expression in Go's syntax.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate::source::regexp::fuzz(bytes);
});
