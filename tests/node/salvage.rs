//! `quorate snapshot extract --salvage` on a damaged store, and how a node ends whose disk fails.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::slice::from_ref;

use quorate_cluster::ExitKind;
use quorate_testkit::disks::failing_disk::FailingDisk;
use quorate_testkit::files::flip_stored_text;
use quorate_testkit::member::{Engine, Member, succeeded};
use quorate_testkit::process::Ran;
use quorate_testkit::{quorate_binary, wire};
use serde_json::{Value, json};

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

fn extract(member: &Member, options: &[&str], env: &[(&str, &str)]) -> Ran {
    let [data, file] = [member.data(), saved(member)].map(|it| it.display().to_string());
    let arguments = [&["snapshot", "extract", &data, &file], options].concat();
    Ran::with_env(quorate_binary(), &arguments, env)
}

fn saved(member: &Member) -> PathBuf {
    member.dir().join("saved.db")
}

/// A member that is restored from what was extracted from another one, and does not run.
fn restored_from(other: &Member) -> Member {
    let member = Member::new(Engine::Embedded, "only");
    succeeded(member.restore(&saved(other), &[]));
    member
}

/// A stopped member that has these writes only in its store, because it was restored.
fn member_with(writes: &[(String, String)]) -> Member {
    let first = Member::new(Engine::Embedded, "only");
    first.start(&[]).serves();
    for (key, value) in writes {
        wire::put(from_ref(&first.client), key, value.as_bytes()).unwrap();
    }
    first.stop();
    extract(&first, &[], &[]).ok();
    restored_from(&first)
}

fn pairs_saved_of(member: &Member) -> Pairs {
    let restored = restored_from(member);
    restored.start(&[]).serves();
    wire::local_keys(&restored.client, "k").unwrap()
}

pub(crate) fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|it| contents(&it.unwrap().path())).collect(),
        Err(_) => BTreeMap::from([(path.to_owned(), fs::read(path).unwrap())]),
    }
}

fn with_env(member: Member, env: &[(&str, String)]) -> Member {
    env.iter().fold(member, |member, (name, value)| member.with_env(name, value))
}

#[test]
fn flipped_bits_lock_away_only_their_keys_and_the_data_stays_as_it_is() {
    let odd = "k\n\"é";
    let writes = [("k0", "old-0"), ("k0", "new-0"), (odd, "old-1"), (odd, "new-1"), ("k2", "2")];
    let member = member_with(&writes.map(|(key, value)| (key.to_owned(), value.to_owned())));
    flip_stored_text(&member.data(), "old-0");
    flip_stored_text(&member.data(), "new-1");
    member.start(&[]).ended().is(ExitKind::DataDamaged);
    let refused = extract(&member, &[], &[]);
    assert!(refused.code == Some(1) && refused.stderr.contains("--salvage"), "{refused:#?}");

    let before = contents(&member.data());
    let text = extract(&member, &["--salvage"], &[]).ok();
    assert!(text.contains("Keys saved: 2. Left out: 1 lost, 0 uncertain."), "{text}");
    assert!(text.contains("\nlost      \"k\\n\\\"\\xc3\\xa9\"\nhistory   \"k0\"\n"), "{text}");
    let report = extract(&member, &["--salvage", "-o", "json"], &[]).ok();
    let report: Value = serde_json::from_str(&report).unwrap();
    let lost = json!({"key": "k\\n\\\"\\xc3\\xa9", "keyBase64": "awoiw6k=", "loss": "lost", "lease": null});
    assert_eq!((&report["affectedKeys"][0], &report["hasUnknownKeys"]), (&lost, &json!(false)));
    assert!(contents(&member.data()) == before, "the data was changed");
    let expected = [("k0", "new-0"), ("k2", "2")].map(|(key, value)| (key.into(), value.into()));
    assert_eq!(pairs_saved_of(&member), Pairs::from(expected));
}

#[test]
fn a_salvage_that_would_save_no_key_fails_unless_the_uncertain_ones_are_asked_for() {
    let writes = [("k0", "value-0"), ("k1", "value-1")];
    let member = member_with(&writes.map(|(key, value)| (key.to_owned(), value.to_owned())));
    flip_stored_text(&member.data(), "value-1");
    for path in contents(&member.data()).into_keys() {
        if path.extension().is_some_and(|it| it == "index") {
            fs::remove_file(path).unwrap();
        }
    }
    let refused = extract(&member, &["--salvage"], &[]);
    assert!(refused.code == Some(1) && refused.stderr.contains("--with-uncertain"), "{refused:#?}");
    assert!(!saved(&member).exists());

    let doubtful = member.dir().join("doubtful.db").display().to_string();
    let text = extract(&member, &["--salvage", "--with-uncertain", &doubtful], &[]).ok();
    assert!(text.contains("Keys saved: 0. Left out: 0 lost, 1 uncertain"), "{text}");
}

#[test]
fn an_unreadable_sector_ends_the_node_with_a_remedy_and_costs_only_its_keys() {
    // Values of this length are not compressed, so the records fill three pages.
    let writes: Vec<_> = (0..80).map(|it| (format!("k{it:02}"), format!("{it:0100}"))).collect();
    let disk = FailingDisk::new();
    let env = disk.env(".records");
    let member = with_env(member_with(&writes), &env);
    disk.fail();
    member.start(&[]).ended().is(ExitKind::DiskFailed).says(".records").says("quorate replace");

    let env: Vec<_> = env.iter().map(|(name, value)| (*name, value.as_str())).collect();
    assert!(extract(&member, &[], &env).stderr.contains("--salvage"));
    let report = extract(&member, &["--salvage", "-o", "json"], &env).ok();
    let report: Value = serde_json::from_str(&report).unwrap();
    let lost = report["affectedKeys"].as_array().unwrap();
    assert!((25..35).contains(&lost.len()), "{report:#}");
    let intact = writes.into_iter().filter(|(key, _)| lost.iter().all(|it| it["key"] != *key));
    let intact: Pairs = intact.map(|(key, value)| (key.into(), value.into())).collect();
    assert_eq!(pairs_saved_of(&member), intact);
}

#[test]
fn a_log_that_cannot_be_synced_ends_the_node_with_a_remedy() {
    let disk = FailingDisk::new();
    let member = with_env(Member::new(Engine::Embedded, "only"), &disk.env("/data/log/"));
    member.start(&[]).serves();
    disk.fail();
    assert!(wire::put(from_ref(&member.client), "k", b"v").is_err());
    member.ended().is(ExitKind::DiskFailed).says("data/log/").says("quorate replace");
}
