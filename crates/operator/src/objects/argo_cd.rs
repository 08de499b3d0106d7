//! The annotations that keep Argo CD from deleting an object.

use std::collections::BTreeMap;

use crate::names::{COMPARE_OPTIONS_ANNOTATION, SYNC_OPTIONS_ANNOTATION};

/// The options for Argo CD that are `present`, followed by those that protect a volume and are
/// missing; `None` if none is missing. Options that a person has set are kept as they are.
pub(crate) fn complete_sync_options(present: &str) -> Option<String> {
    let key = |option: &str| option.split('=').next().unwrap_or_default().trim().to_owned();
    let mut options: Vec<&str> =
        present.split(',').map(str::trim).filter(|option| !option.is_empty()).collect();
    let known = options.len();

    for option in ["Prune=false", "Delete=false"] {
        if options.iter().all(|other| key(other) != key(option)) {
            options.push(option);
        }
    }
    (options.len() > known).then(|| options.join(","))
}

/// The annotations for Argo CD that have to be set on a claim with these annotations. An object that
/// Argo CD may not prune keeps its Application out of sync, unless it is ignored in the comparison.
pub(crate) fn missing_argo_cd_annotations(
    present: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut missing = BTreeMap::new();
    let options = present.get(SYNC_OPTIONS_ANNOTATION).map_or("", String::as_str);
    if let Some(options) = complete_sync_options(options) {
        missing.insert(SYNC_OPTIONS_ANNOTATION.to_owned(), options);
    }

    if !present.contains_key(COMPARE_OPTIONS_ANNOTATION) {
        missing.insert(COMPARE_OPTIONS_ANNOTATION.to_owned(), "IgnoreExtraneous".to_owned());
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_for_argo_cd_are_added_to_those_that_are_there() {
        for (has, then) in [
            ("", Some("Prune=false,Delete=false")),
            ("Prune=false,Delete=false", None),
            (
                "ServerSideApply=true, Prune=false",
                Some("ServerSideApply=true,Prune=false,Delete=false"),
            ),
            ("Prune=true,Delete=false", None),
        ] {
            assert_eq!(complete_sync_options(has).as_deref(), then, "{has}");
        }
    }
}
