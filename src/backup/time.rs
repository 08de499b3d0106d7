//! Schedules, and times as text. Both are in UTC.

use std::str::FromStr;

use croner::Cron;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::clock::Clock;
use crate::cluster::Timestamp;

/// A schedule in the syntax of cron. A sixth field in front gives the seconds.
#[derive(Clone, Debug)]
pub struct Schedule(Box<Cron>);

impl Schedule {
    /// The first scheduled time after `time`; `None` if there is none.
    pub fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        let next = self.0.find_next_occurrence(&to_civil(time)?, false).ok()?;
        from_jiff(Offset::UTC.to_timestamp(next).ok()?)
    }
}

impl FromStr for Schedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Schedule, String> {
        let hint = "write minute, hour, day, month and weekday, such as \"0 3 * * *\"";
        let schedule = Schedule(Box::new(text.parse().map_err(|it| format!("{hint} ({it})"))?));
        schedule.next_after(Clock.now()).ok_or_else(|| format!("no day matches; {hint}"))?;
        Ok(schedule)
    }
}

/// A time as in RFC 3339, with milliseconds.
pub fn format_time(time: Timestamp) -> String {
    to_civil(time).map_or_else(|| time.0.to_string(), |it| format!("{it:.3}Z"))
}

/// Reads a time as in RFC 3339. It has to have an offset.
pub fn parse_time(text: &str) -> Option<Timestamp> {
    from_jiff(text.parse().ok()?)
}

fn to_civil(time: Timestamp) -> Option<DateTime> {
    Some(Offset::UTC.to_datetime(jiff::Timestamp::from_millisecond(time.0.try_into().ok()?).ok()?))
}

fn from_jiff(time: jiff::Timestamp) -> Option<Timestamp> {
    time.as_millisecond().try_into().ok().map(Timestamp)
}
