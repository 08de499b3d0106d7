//! Builds the value of a document from what `serde_yaml` reads, within a limit on its size.

use std::cell::Cell;
use std::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use serde_yaml::value::{Tag, TaggedValue};
use serde_yaml::{Mapping, Value};

/// Why [`ValueBuilder`] has stopped the parser.
#[derive(PartialEq, Eq)]
pub(super) enum Refusal {
    DuplicateKey(String),
    TooLarge,
    BadMerge,
}

/// Builds a value, resolves merge keys, and limits the size of the value after every alias is
/// replaced by what it stands for.
#[derive(Clone, Copy)]
pub(super) struct ValueBuilder<'a> {
    /// How many more bytes all documents of the file together may have.
    pub(super) bytes_left: &'a Cell<usize>,
    /// The parser's errors hold only a text, so the reason is kept beside them.
    pub(super) refusal: &'a Cell<Option<Refusal>>,
}

impl ValueBuilder<'_> {
    fn refuse<E: Error>(self, why: Refusal) -> E {
        self.refusal.set(Some(why));
        E::custom("refused")
    }

    fn reserve_bytes<E: Error>(self, bytes: usize) -> Result<(), E> {
        // Every value counts as at least one byte. Otherwise aliases could repeat an empty value
        // without a limit.
        let Some(left) = self.bytes_left.get().checked_sub(bytes.max(1)) else {
            return Err(self.refuse(Refusal::TooLarge));
        };
        self.bytes_left.set(left);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for ValueBuilder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueBuilder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any YAML value")
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        self.reserve_bytes(1).map(|()| value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        self.reserve_bytes(1).map(|()| value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        self.reserve_bytes(1).map(|()| value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        self.reserve_bytes(1).map(|()| value.into())
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        self.reserve_bytes(value.len()).map(|()| value.into())
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        self.reserve_bytes(0).map(|()| Value::Null)
    }

    /// The parser calls this for an empty document.
    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        self.reserve_bytes(1)?;
        let mut values = Vec::new();
        while let Some(value) = list.next_element_seed(self)? {
            values.push(value);
        }
        Ok(Value::Sequence(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        self.reserve_bytes(1)?;

        let mut fields = Mapping::new();
        let mut merged = Vec::new();
        while let Some(key) = map.next_key_seed(self)? {
            if fields.contains_key(&key) {
                let key = key.as_str().map_or_else(|| format!("{key:?}"), str::to_owned);
                return Err(self.refuse(Refusal::DuplicateKey(key)));
            }

            let value = map.next_value_seed(self)?;
            match (key.as_str(), value) {
                (Some("<<"), Value::Sequence(values)) => merged.extend(values),
                (Some("<<"), value) => merged.push(value),
                (_, value) => drop(fields.insert(key, value)),
            }
        }

        // A field of the mapping itself takes precedence over a field that is merged into it with
        // `<<`, and an earlier merged mapping over a later one.
        for value in merged {
            let Value::Mapping(more) = value else {
                return Err(self.refuse(Refusal::BadMerge));
            };
            for (key, value) in more {
                fields.entry(key).or_insert(value);
            }
        }
        Ok(Value::Mapping(fields))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<Value, A::Error> {
        let (tag, content) = data.variant::<String>()?;
        let value = content.newtype_variant_seed(self)?;
        Ok(Value::Tagged(Box::new(TaggedValue { tag: Tag::new(tag), value })))
    }
}
