//! The forms of times and schedules, and a clock that was wrong.

use std::fs;

use quorate_backup::{Point, Schedule, format_time, parse_time};
use quorate_io::clock::Clock;
use quorate_testkit::disks::power::Power;
use quorate_testkit::member::{Engine, Member};

use super::support::{Backups, put};

#[tokio::test]
#[ignore = "slow, so the release check runs it"]
async fn fulls_and_drills_go_on_after_the_clock_was_a_year_ahead() {
    let (live, backups) = (Member::started(Engine::Embedded).await, Backups::new());
    let revision = put(&live, "a", "1").await;
    let job = backups.start(&live, &[]);
    let timeline = job.wait_until(|it| it.last_drill.is_some()).timeline.unwrap();
    job.stop();

    // A drill's member would not get the wrong clock, so the time of the drill is changed by hand.
    let (power, clocks) = (Power::new(), backups.path("clocks"));
    fs::create_dir(&clocks).unwrap();
    fs::write(clocks.join("up"), (365 * 86_400 * 1_000_000_000_i64).to_le_bytes()).unwrap();
    let variables = [("LD_PRELOAD", power.shim()), ("PL_CLOCKS", &clocks)];
    let job = backups.start_with(&live, &["--no-drill"], &variables);
    let ahead =
        job.wait_until(|it| it.last_full.is_some_and(|it| it.time.is_in_future(Clock.now())));
    job.stop();
    let path = backups.path(&format!("store/{timeline}/head.json"));
    let mut head: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    *head.pointer_mut("/lastDrill/time").unwrap() = ahead.last_full.unwrap().time.0.into();
    fs::write(&path, head.to_string()).unwrap();

    let set_right_at = Clock.now();
    let is_new = |time| (set_right_at..=Clock.now()).contains(&time);
    let job = backups.start(&live, &[]);
    let state = job.wait_until(|it| {
        it.ready && it.last_drill.as_ref().is_some_and(|drill| is_new(drill.time))
    });
    let full = state.last_full.unwrap();
    assert!(is_new(full.time) && full.revision == revision, "{}", job.log());
    job.stop();
    // The full from the future has the same revision, and must not count as the last one again.
    let job = backups.start(&live, &[]);
    assert_eq!(job.wait_for(1, revision).last_full.unwrap().time, full.time);
}

#[test]
fn times_are_read_as_people_and_programs_write_them() {
    let time = parse_time("2020-03-01T14:30:00Z").unwrap();
    for text in [
        "2020-03-01 14:30:00 UTC",
        "2020-03-01T14:30utc",
        "2020-03-01 14:30:00.000 +0000 UTC",
        "2020-03-01 15:30:00 +0100",
        "2020-03-01 09:30:00 -05:00",
        "Sun 2020-03-01 14:30:00 UTC",
        "Sun Mar  1 14:30:00 UTC 2020",
        "Sun, 01 Mar 2020 14:30:00 GMT",
    ] {
        assert_eq!(text.parse(), Ok(Point::Time(time)), "{text}");
    }
    for (text, minutes) in [("1.5h", 90), ("1d", 1440), ("2 hours", 120), ("1 week 5 min", 10_085)]
    {
        let (before, point) = (Clock.now().0, format!("{text} ago").parse());
        let Ok(Point::Time(time)) = point else { panic!("{text}: {point:?}") };
        assert!((before..=Clock.now().0).contains(&(time.0 + minutes * 60_000)), "{text}");
    }
    for text in [
        "2020-03-01 14:30:00",
        "2020-03-01 14:30:00 +0100 UTC",
        "Sun, 01 Mar 2020 14:30:00 CET",
        "1 month ago",
        "-1d ago",
        "1d",
    ] {
        assert!(text.parse::<Point>().is_err(), "{text}");
    }
}

#[test]
fn schedules_are_read_as_those_of_a_cron_job() {
    let last = parse_time("2020-03-01T14:30:00Z").unwrap();
    let cases = [
        ("0 1/6 * * *", "01T19:00"),
        ("0 3 ? * *", "02T03:00"),
        ("@daily", "02T00:00"),
        ("@every 6h", "01T20:30"),
        ("@every 1d", "02T14:30"),
    ];
    for (text, expected) in cases {
        let next = Schedule::parse(text, last).unwrap().next_after(last).unwrap();
        assert_eq!(format_time(next), format!("2020-03-{expected}:00.000Z"), "{text}");
    }
    for text in ["@every", "@every 0s", "@every -1h", "@every 6", "0 1/0 * * *", "0 3 30 2 *"] {
        assert!(Schedule::parse(text, last).is_err(), "{text}");
    }
}
