//! The form in which the reason of an exit is stored and sent, for `#[serde(flatten, with)]`.
//!
//! A release fails to read a whole report if it does not know the reason in it. So a reason that is
//! newer than the oldest supported release is written as an older one, with a flag. At present there is
//! no such reason, and the flags are only read.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ExitKind;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct FlaggedKind {
    kind: ExitKind,
    /// 0.3 and 0.4 have written [`ExitKind::DiskFailed`] as `Unknown` with this flag.
    #[serde(default, skip_serializing)]
    is_disk_failure: bool,
    /// 0.5 writes [`ExitKind::AddressMissing`] as `AddressInUse` with this flag.
    #[serde(default, skip_serializing)]
    is_address_missing: bool,
}

/// Writes the field `kind`.
///
/// # Errors
///
/// Those of the serializer.
pub fn serialize<S: Serializer>(kind: &ExitKind, to: S) -> Result<S::Ok, S::Error> {
    FlaggedKind { kind: *kind, is_disk_failure: false, is_address_missing: false }.serialize(to)
}

/// Reads what [`serialize`] or an earlier release has written.
///
/// # Errors
///
/// Those of the deserializer.
pub fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<ExitKind, D::Error> {
    let flagged = FlaggedKind::deserialize(from)?;

    if flagged.is_disk_failure {
        Ok(ExitKind::DiskFailed)
    } else if flagged.is_address_missing {
        Ok(ExitKind::AddressMissing)
    } else {
        Ok(flagged.kind)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::{Exit, ExitKind, Timestamp};

    #[test]
    fn a_reason_that_an_earlier_release_has_written_with_a_flag_is_read() {
        for (written, flag, kind) in [
            ("Unknown", "isDiskFailure", ExitKind::DiskFailed),
            ("AddressInUse", "isAddressMissing", ExitKind::AddressMissing),
        ] {
            let mut stored = json!({"kind": written, "member": "ab", "at": 1, "detail": "why"});
            stored[flag] = json!(true);

            let exit: Exit = serde_json::from_value(stored).unwrap();
            assert_eq!((exit.kind, exit.detail.as_str()), (kind, "why"));
        }
    }

    #[test]
    fn every_reason_is_written_under_its_own_name_and_read_back() {
        for kind in ExitKind::ALL {
            let exit = Exit { kind, member: None, at: Timestamp(1), detail: String::new() };
            let stored = serde_json::to_value(&exit).unwrap();

            assert_eq!(stored["kind"], kind.to_string());
            assert_eq!(serde_json::from_value::<Exit>(stored).unwrap(), exit);
        }
    }
}
