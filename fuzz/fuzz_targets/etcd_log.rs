//! Fuzz target: the write-ahead log of an upstream etcd, as an import reads it. An input is the index that the
//! database has applied, its number of members, and records, which are given correct checksums.
//!
//! - Damage is never reported as an error of the disk.
//! - There are no more changes than records.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_cluster::MemberId;
use quorate_engine::snapshot_file::Bookkeeping;
use quorate_fuzz::input::Input;
use quorate_home::wal::{WalError, read_records_as_log};

fuzz_target!(|data: &[u8]| {
    let mut input = Input(data);
    let applied_index = input.u8().into();
    let members = (1..=input.u8() % 4).map(|id| (MemberId(id.into()), Vec::new())).collect();
    let mut records = Vec::new();
    while !input.is_empty() {
        records.push((i64::from(input.u8() % 7), input.prefixed_bytes().to_vec()));
    }
    let database = Bookkeeping { applied_index, members, ..Bookkeeping::default() };
    match read_records_as_log(&records, &database) {
        Ok(Some((_, changes))) => assert!(changes.len() <= records.len()),
        Err(error @ WalError::Io { .. }) => panic!("{error}"),
        Ok(None) | Err(WalError::Damaged(_)) => {}
    }
});
