//! Writes an error together with its causes, for a log, a status or a terminal.

use std::error::Error;

/// The error and all of its causes, as one line.
pub fn with_causes(error: &(impl Error + ?Sized)) -> String {
    let mut text = error.to_string();
    for cause in causes(error) {
        text.push_str(": ");
        text.push_str(&cause.to_string());
    }
    text
}

/// The error and only its last cause. This suits errors of the network, where each layer in between
/// repeats that cause in its own terms.
pub fn with_root_cause(error: &(impl Error + ?Sized)) -> String {
    match causes(error).last() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

/// The last cause of the error, or the error itself if it has none.
pub fn root_cause(error: &(impl Error + ?Sized)) -> String {
    match causes(error).last() {
        Some(cause) => cause.to_string(),
        None => error.to_string(),
    }
}

fn causes(error: &(impl Error + ?Sized)) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Layer(&'static str, #[source] Option<Box<Layer>>);

    #[test]
    fn an_error_is_written_with_all_causes_or_with_the_last() {
        let root = Layer("refused", None);
        assert_eq!(with_causes(&root), "refused");
        assert_eq!(with_root_cause(&root), "refused");
        assert_eq!(root_cause(&root), "refused");

        let transport = Layer("transport error", Some(Box::new(root)));
        let call = Layer("no status", Some(Box::new(transport)));
        assert_eq!(with_causes(&call), "no status: transport error: refused");
        assert_eq!(with_root_cause(&call), "no status: refused");
        assert_eq!(root_cause(&call), "refused");
    }
}
