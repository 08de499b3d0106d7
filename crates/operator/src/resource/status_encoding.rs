//! How fields of the status are written and declared where the derived forms do not suffice.

use quorate_cluster::Timestamp;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::ser::Error as _;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::status::to_kubernetes_time;

/// Adds `time`, a date that people can read, to each object with the field `at`, which counts
/// milliseconds.
pub(super) fn serialize_with_dates<T: Serialize, S: Serializer>(
    value: &T,
    to: S,
) -> Result<S::Ok, S::Error> {
    fn add_dates(value: &mut Value) {
        match value {
            Value::Array(all) => all.iter_mut().for_each(add_dates),
            Value::Object(all) => match all.get("at").and_then(Value::as_u64) {
                Some(at) => {
                    drop(all.insert("time".to_owned(), json!(to_kubernetes_time(Timestamp(at)))));
                }
                None => all.values_mut().for_each(add_dates),
            },
            _ => {}
        }
    }

    let mut value = serde_json::to_value(value).map_err(S::Error::custom)?;
    add_dates(&mut value);
    value.serialize(to)
}

/// Serializes points in time, by name, as Kubernetes writes them.
pub(super) mod kubernetes_times {
    use std::collections::BTreeMap;

    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use quorate_cluster::Timestamp;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::resource::status::{from_kubernetes_time, to_kubernetes_time};

    type Times = BTreeMap<String, Timestamp>;

    pub(crate) fn serialize<S: Serializer>(times: &Times, to: S) -> Result<S::Ok, S::Error> {
        let times: BTreeMap<_, _> =
            times.iter().map(|(name, at)| (name, to_kubernetes_time(*at))).collect();
        times.serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Times, D::Error> {
        let times = BTreeMap::<String, Time>::deserialize(from)?;
        Ok(times.into_iter().map(|(name, at)| (name, from_kubernetes_time(&at))).collect())
    }
}

pub(super) fn any_object_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

pub(super) fn any_objects_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array",
        "items": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}
    })
}

pub(super) fn time_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "format": "date-time"})
}

pub(super) fn conditions_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array",
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["type"],
        "items": {
            "type": "object",
            "required": ["type", "status", "lastTransitionTime", "reason", "message"],
            "properties": {
                "type": {"type": "string"},
                "status": {"type": "string", "enum": ["True", "False", "Unknown"]},
                "observedGeneration": {"type": "integer", "format": "int64"},
                "lastTransitionTime": {"type": "string", "format": "date-time"},
                "reason": {"type": "string"},
                "message": {"type": "string"}
            }
        }
    })
}

/// The words are not declared as enums, because a later release may add some.
pub(super) fn problems_schema(_: &mut SchemaGenerator) -> Schema {
    let text = |description: &str| json!({"type": "string", "description": description});
    json_schema!({
        "type": "array",
        "items": {
            "type": "object",
            "required": ["reason", "severity", "title", "cause", "runbook"],
            "properties": {
                "reason": text("The kind of the problem in one word."),
                "severity": text(
                    "`critical` if clients fail, `error` if a person is needed, or `warning`."
                ),
                "title": text("A heading."),
                "node": text("The node that it is about, if there is exactly one."),
                "cause": text("What was observed."),
                "causedBy": text("The reason of an earlier problem, of which this one is a consequence."),
                "runbook": text("The section of the manual that says what to do."),
                "remedies": {
                    "type": "array",
                    "description": "What a person can do, in the order in which to try it.",
                    "items": {
                        "type": "object",
                        "required": ["text"],
                        "properties": {
                            "text": text("What to do."),
                            "command": text("A whole command for it.")
                        }
                    }
                }
            }
        }
    })
}
