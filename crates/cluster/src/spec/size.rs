//! Sizes in a spec, a flag or a variable: a number of bytes, or a number with a unit of Kubernetes, such
//! as `8Gi`.
//!
//! A size is a number as soon as it is read. So two spellings of it are the same spec, and all that
//! Quorate stores of a spec can be read by releases that know no units.

use std::fmt;

use schemars::{Schema, SchemaGenerator, json_schema};
use serde::de::{Deserializer, Error, Visitor};

use super::kubernetes::split_unit;
use super::quantity_bytes;

/// How a size is written.
pub(super) const HINT: &str =
    "write a whole number of bytes, or a number with Ki, Mi, Gi, Ti, k, M, G or T, such as 8Gi";

/// Kubernetes' units but those below one, because `500m` is a typo here and not half a byte.
const UNITS: [&str; 12] = ["k", "M", "G", "T", "P", "E", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
const MAX_LENGTH: usize = 24;

/// Reads an optional size. A fraction of a byte is rounded up, as Kubernetes does.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    from.deserialize_any(SizeVisitor)
}

/// The schema of a size from `MIN` to `MAX` bytes. The API server has to refuse every text that
/// [`deserialize`] does, because one resource that cannot be read would end the operator's watch.
pub(super) fn schema<const MIN: u64, const MAX: u64>(_: &mut SchemaGenerator) -> Schema {
    let compare = |bound| format!("quantity(self).compareTo(quantity('{bound}'))");
    json_schema!({
        "x-kubernetes-int-or-string": true,
        "minimum": MIN,
        "maximum": MAX,
        "maxLength": MAX_LENGTH,
        "pattern": pattern(),
        "x-kubernetes-validations": [{
            "rule": format!(
                "type(self) == int || isQuantity(self) && {} >= 0 && {} <= 0",
                compare(MIN),
                compare(MAX)
            ),
            "message": format!("write a size from {MIN} to {MAX} bytes, with or without a unit")
        }]
    })
}

fn pattern() -> String {
    format!(r"^[0-9]+((\.[0-9]+)?({}))?$", UNITS.join("|"))
}

/// Whether this is a result of [`schema`].
pub(super) fn is_schema(schema: &serde_json::Value) -> bool {
    schema["pattern"] == pattern()
}

/// What is wrong with a size that is written as this text, if anything is.
pub(super) fn find_problem(text: &str) -> Option<String> {
    parse(text).err().map(|what| format!("{text:?} {what}"))
}

/// The bytes of a size in a flag or an environment variable. Besides all that a spec takes, this may be
/// written as Quorate prints sizes and as Go's `GOMEMLIMIT` has them.
///
/// ```
/// # use quorate_cluster::spec::parse_size;
/// assert_eq!(["4096", "4Ki", "4KiB", "4 KiB", "4096B"].map(parse_size), [Some(4096); 5]);
/// assert_eq!(parse_size("4k"), Some(4000));
/// assert_eq!(parse_size("4GB"), None);
/// ```
pub fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text);
    let unit = unit.trim_start();

    // People mean either a power of 1000 or one of 1024 by GB, so that stays unknown.
    let unit = match unit.strip_suffix('B') {
        Some(prefix) if prefix.is_empty() || prefix.ends_with('i') => prefix,
        _ => unit,
    };
    parse(&format!("{number}{unit}")).ok()
}

/// The bytes of a size as a spec has it, or what is wrong with it. This is a quantity of Kubernetes
/// that matches [`pattern`].
fn parse(text: &str) -> Result<u64, &'static str> {
    let (number, unit) = split_unit(text);
    let parts: Vec<_> = number.split('.').collect();
    let max_parts = if unit.is_empty() { 1 } else { 2 };
    if parts.contains(&"") || parts.len() > max_parts || unit.contains(|c: char| c.is_ascii_digit())
    {
        return Err("is not a size");
    }
    if !unit.is_empty() && !UNITS.contains(&unit) {
        return Err("has an unknown unit");
    }
    if text.len() > MAX_LENGTH {
        return Err("has too many digits");
    }

    let bytes = quantity_bytes(text).and_then(|bytes| u64::try_from(bytes).ok());
    bytes.ok_or("is too large")
}

struct SizeVisitor;

impl Visitor<'_> for SizeVisitor {
    type Value = Option<u64>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a size; {HINT}")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_u64<E: Error>(self, bytes: u64) -> Result<Self::Value, E> {
        Ok(Some(bytes))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        parse(text).map(Some).map_err(|what| E::custom(format!("{text:?} {what}; {HINT}")))
    }
}
