//! Reads Kubernetes quantities, such as `100m`, `1`, `1.5`, `512Mi`, `10Gi` or `1e3`.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};

const NANOS_PER_UNIT: u128 = 1_000_000_000;

/// A quantity as text, which may have been written as a number. Every number is read, and checked
/// only later, because one resource that cannot be read would end the operator's watch of them all.
struct QuantityText(String);

impl<'de> Deserialize<'de> for QuantityText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(QuantityVisitor).map(QuantityText)
    }
}

struct QuantityVisitor;

impl Visitor<'_> for QuantityVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<String, E> {
        Ok(number.to_string())
    }
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Ok(QuantityText::deserialize(from)?.0)
}

pub(super) fn deserialize_optional<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<String>, D::Error> {
    Ok(Option::<QuantityText>::deserialize(from)?.map(|it| it.0))
}

pub(super) fn deserialize_map<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let map = BTreeMap::<String, QuantityText>::deserialize(from)?;
    Ok(map.into_iter().map(|(name, it)| (name, it.0)).collect())
}

/// The quantity in billionths of its unit, rounded up. The unit is a CPU, a byte or whatever is
/// counted. `None` if the text is not a quantity, is negative, or is larger than Kubernetes can
/// store.
///
/// ```
/// # use quorate_cluster::spec::quantity_nanos;
/// assert_eq!(quantity_nanos("100m"), Some(100_000_000));
/// assert_eq!(quantity_nanos("-1"), None);
/// ```
pub fn quantity_nanos(text: &str) -> Option<u128> {
    let (number, suffix) = split_unit(text);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if number.is_empty() || number == "." || fraction.contains('.') {
        return None;
    }
    let unit_nanos = suffix_nanos(suffix)?;

    // The digits after the point are taken one at a time, because all together could overflow.
    let mut fraction_nanos = 0_u128;
    for digit in fraction.chars().rev() {
        let digit_nanos = unit_nanos.checked_mul(digit.to_digit(10)?.into())?;
        fraction_nanos = digit_nanos.checked_add(fraction_nanos)?.div_ceil(10);
    }
    let whole_units: u128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let nanos = whole_units.checked_mul(unit_nanos)?.checked_add(fraction_nanos)?;

    // Kubernetes stores quantities as signed 64-bit integers.
    (nanos <= u128::from(u64::MAX >> 1) * NANOS_PER_UNIT).then_some(nanos)
}

/// The digits and points with which a quantity begins, and the rest.
pub(in crate::spec) fn split_unit(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    text.split_at(end)
}

/// The quantity in whole units, such as bytes, rounded up as Kubernetes does.
///
/// ```
/// # use quorate_cluster::spec::quantity_bytes;
/// assert_eq!(quantity_bytes("1.5Gi"), Some(1_610_612_736));
/// assert_eq!(quantity_bytes("10 GB"), None);
/// ```
pub fn quantity_bytes(text: &str) -> Option<u128> {
    quantity_nanos(text).map(|nanos| nanos.div_ceil(NANOS_PER_UNIT))
}

/// The one spelling of all quantities with this value: a whole number of the largest unit that
/// divides it. `None` as for [`quantity_nanos`].
///
/// ```
/// # use quorate_cluster::spec::canonical_quantity;
/// assert_eq!(canonical_quantity("1024Mi").as_deref(), Some("1Gi"));
/// assert_eq!(canonical_quantity("0.5").as_deref(), Some("500m"));
/// ```
pub fn canonical_quantity(text: &str) -> Option<String> {
    const SUFFIXES: [&str; 16] =
        ["Ei", "E", "Pi", "P", "Ti", "T", "Gi", "G", "Mi", "M", "Ki", "k", "", "m", "u", "n"];
    let nanos = quantity_nanos(text)?;
    if nanos == 0 {
        return Some("0".to_owned());
    }
    SUFFIXES.into_iter().find_map(|suffix| {
        let unit = suffix_nanos(suffix)?;
        nanos.is_multiple_of(unit).then(|| format!("{}{suffix}", nanos / unit))
    })
}

/// The value of a suffix such as `Mi`, in billionths of a unit.
fn suffix_nanos(suffix: &str) -> Option<u128> {
    let decimal = |power: u32| 10_u128.checked_pow(power);
    let binary = |power: u32| Some((1_u128 << (10 * power)) * NANOS_PER_UNIT);
    match suffix {
        "n" => decimal(0),
        "u" => decimal(3),
        "m" => decimal(6),
        "" => decimal(9),
        "k" => decimal(12),
        "M" => decimal(15),
        "G" => decimal(18),
        "T" => decimal(21),
        "P" => decimal(24),
        "E" => decimal(27),
        "Ki" => binary(1),
        "Mi" => binary(2),
        "Gi" => binary(3),
        "Ti" => binary(4),
        "Pi" => binary(5),
        "Ei" => binary(6),
        _ => {
            let power = suffix.strip_prefix(['e', 'E'])?.parse::<i32>().ok()?;
            decimal(u32::try_from(power.checked_add(9)?).ok()?)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_read_as_kubernetes_reads_them() {
        for (text, bytes) in [
            ("0", 0),
            ("1", 1),
            ("100m", 1),
            ("1500m", 2),
            ("512Mi", 512 << 20),
            ("10Gi", 10 << 30),
            ("1G", 1_000_000_000),
            ("0.5Ki", 512),
            (".5Ki", 512),
            ("5.", 5),
            ("1e3", 1000),
            ("1E3", 1000),
            ("12e-1", 2),
            ("1E", 1_000_000_000_000_000_000),
            ("7Ei", 7 << 60),
            ("0.50000000000000000001Ei", (1 << 59) + 1),
        ] {
            assert_eq!(quantity_bytes(text), Some(bytes), "{text}");
        }
        assert_eq!(quantity_nanos("1u"), Some(1000));
        assert_eq!(quantity_nanos("0.1n"), Some(1));
    }

    #[test]
    fn a_text_that_is_not_a_quantity_is_refused() {
        for text in [
            "",
            ".",
            "-1",
            "+1",
            "1.2.3",
            "Gi",
            "1 Gi",
            "1GB",
            "1gi",
            "1e",
            "ten",
            "8Ei",
            "1e30",
            "1e-10",
            "1i",
            "0x10",
            "99999999999999999999999999999999999999999999",
        ] {
            assert_eq!(quantity_nanos(text), None, "{text}");
        }
    }
}
