//! Fuzz target: the records and the index of a segment of the store.
//!
//! - Any value is read as it was written.
//! - Invalid bytes are refused without a panic or a large allocation, even if their checksum is correct.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_engine::checkpoint::fuzz_segment(data));
