//! Parses the timeout that a gRPC client sends with a call.

use std::time::Duration;

/// Parses the value of the header `grpc-timeout`: up to eight digits and a unit (`Timeout` in the
/// specification of gRPC over HTTP/2). `None` if the text has another form.
pub(in crate::api) fn parse_grpc_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let number = digits.parse::<u64>().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number * 3600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_parsed_in_each_unit_and_other_text_is_refused() {
        for (text, wanted) in [
            ("1H", Some(Duration::from_secs(3600))),
            ("2M", Some(Duration::from_secs(120))),
            ("99999999S", Some(Duration::from_secs(99_999_999))),
            ("5m", Some(Duration::from_millis(5))),
            ("7000u", Some(Duration::from_millis(7))),
            ("1n", Some(Duration::from_nanos(1))),
            ("", None),
            ("S", None),
            ("-1S", None),
            ("1s", None),
            ("123456789S", None),
            ("1\u{b5}", None),
        ] {
            assert_eq!(parse_grpc_timeout(text), wanted, "{text}");
        }
    }
}
