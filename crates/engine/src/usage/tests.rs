//! Which rows a report has, and that they stay right with more keys than the tree holds.

use quorate_io::proto::quoratepb::UsageRow;

use super::*;

fn key_of(live_bytes: u64) -> Amounts {
    Amounts { keys: 1, live_bytes, ..Amounts::default() }
}

fn names(rows: &[UsageRow]) -> Vec<String> {
    rows.iter().map(|it| it.name.escape_ascii().to_string()).collect()
}

#[test]
fn a_prefix_is_split_only_while_one_of_its_parts_stays_the_first_row() {
    let rows = |prefix: &str, event_namespaces: usize| {
        let mut sums = PrefixSums::new(prefix.as_bytes());
        sums.add(b"compact_rev_key", key_of(10));
        sums.add(b"/registry/argoproj.io/workflows/a/x", key_of(300));
        sums.add(b"/registry/argoproj.io/workflows/b/x", key_of(200));
        sums.add(b"/registry/health", key_of(20));
        for n in 0..100 {
            let key = format!("/registry/events/{}/{n}", n % event_namespaces);
            sums.add(key.as_bytes(), key_of(100));
        }
        names(&sums.report(4).rows)
    };
    let workflows = "/registry/argoproj.io/workflows/";
    assert_eq!(
        rows("", 25),
        ["/registry/events/", workflows, "/registry/health", "compact_rev_key"]
    );
    assert_eq!(rows("", 1)[..2], ["/registry/events/0/", workflows]);
    assert_eq!(rows(workflows, 1), [format!("{workflows}a/"), format!("{workflows}b/")]);
    assert_eq!(rows("/registry/events/7", 70), ["/registry/events/7/7", "/registry/events/7/77"]);
    assert_eq!(rows("/nothing", 1), [""; 0]);
}

#[test]
fn keys_are_split_at_the_separators_that_are_given() {
    let rows = |separators: &[u8]| {
        let mut sums = PrefixSums::new(b"").with_separators(separators);
        for (key, bytes) in
            [("job:1", 30), ("job:2", 20), ("app.db.host", 40), ("a/b", 10), ("a/c", 1)]
        {
            sums.add(key.as_bytes(), key_of(bytes));
        }
        names(&sums.report(9).rows)
    };
    assert_eq!(rows(b""), ["app.db.host", "job:1", "job:2", "a/"]);
    assert_eq!(rows(b":."), ["job:", "app.db.", "a/b", "a/c"]);
}

#[test]
fn a_spread_prefix_and_a_hot_key_are_found_among_more_prefixes_than_are_kept() {
    let add_all = |sums: &mut PrefixSums| {
        for n in 0..60_000 {
            // The early prefixes are larger than what `leak/` gets between two prunings.
            let bytes = if n < 4000 { 10_000 } else { 100 };
            sums.add(format!("{n}/x").as_bytes(), Amounts { writes: 1, ..key_of(bytes) });
            if n >= 10_000 && n % 50 == 0 {
                sums.add(format!("leak/{n}").as_bytes(), key_of(100));
                sums.add(
                    b"small/hot",
                    Amounts { writes: 1, history_bytes: 1, ..Amounts::default() },
                );
            }
            assert!(sums.nodes.len() <= MAX_NODES);
        }
    };
    let mut sums = PrefixSums::new(b"");
    add_all(&mut sums);
    sums.recount(add_all);
    let report = sums.report(8);
    let (first, hot) = (&report.rows[0], &report.most_written[0]);
    assert_eq!((&first.name[..], first.amounts.unwrap().keys), (&b"leak/"[..], 1000));
    assert_eq!((&hot.name[..], hot.amounts.unwrap().writes), (&b"small/hot"[..], 1000));
    assert!(report.rows.len() == 8 && names(&report.rows).contains(&"small/".to_owned()));
    let mut sum = report.other.unwrap();
    report.rows.iter().for_each(|it| add_to(&mut sum, it.amounts.unwrap()));
    assert_eq!((Some(sum), sum.keys, sum.writes), (report.total, 61_000, 61_000));
}

#[test]
fn long_and_deep_keys_take_bounded_memory_and_are_counted_once() {
    let mut sums = PrefixSums::new(b"");
    let ends_in_slash = [&[b'a'; MAX_NAME_BYTES - 1][..], b"/more"].concat();
    for key in [vec![b'/'; 100_000], vec![0xff; 100_000], ends_in_slash, Vec::new()] {
        sums.add(&key, key_of(1));
    }
    assert_eq!(sums.nodes.len(), 1 + MAX_DEPTH + 4);
    assert!(sums.nodes.keys().all(|it| it.bytes.len() <= MAX_NAME_BYTES));
    let rows = sums.report(10).rows;
    assert_eq!(rows.iter().map(|it| it.amounts).collect::<Vec<_>>(), [Some(key_of(1)); 4]);
}
