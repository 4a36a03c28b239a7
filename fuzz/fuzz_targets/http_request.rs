//! A request to the API.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate::api::fuzz_request(bytes);
});
