//! Tells damage of a log from what only looks like it, because its member writes while it is read.
//!
//! The reader may find an end with later records behind it, miss a segment that is begun meanwhile, or list one that is
//! then deleted. None of these happens twice at the same place, as damage does.

use std::io::ErrorKind;

use crate::wal::{WalError, WalReport};

type Checked = Result<Option<WalReport>, WalError>;

const MAX_FURTHER_READS: usize = 2;

/// Whether a running member can have caused this result.
pub(crate) fn is_doubtful(checked: &Checked) -> bool {
    match checked {
        Ok(report) => report.as_ref().is_some_and(|report| report.damage.is_some()),
        Err(WalError::Io { source, .. }) => source.kind() == ErrorKind::NotFound,
        Err(WalError::Damaged(_)) => true,
    }
}

/// Reads the log of a running member again after a doubtful result. If each read gets further than the one before, and
/// finds its defect at another place, only the end of the log is moving.
pub(crate) fn confirm(mut checked: Checked, mut check_again: impl FnMut() -> Checked) -> Checked {
    let report = |checked: &Checked| checked.as_ref().ok().cloned().flatten();
    let last_index = |checked: &Checked| Some(report(checked)?.last_index);
    let place =
        |checked: &Checked| report(checked)?.damage.map(|defect| (defect.file, defect.offset));

    for _ in 0..MAX_FURTHER_READS {
        let former = std::mem::replace(&mut checked, check_again());
        let has_moved =
            last_index(&checked) > last_index(&former) && place(&checked) != place(&former);
        if !is_doubtful(&checked) || !has_moved {
            return checked;
        }
    }
    Ok(checked?.map(|report| WalReport { damage: None, ..report }))
}

#[cfg(test)]
mod tests {
    use quorate_cluster::LogDefect;

    use super::*;

    fn intact(last_index: u64) -> WalReport {
        WalReport { last_index, ..WalReport::default() }
    }

    fn damaged(last_index: u64) -> WalReport {
        let defect = LogDefect { file: "log".into(), offset: last_index, what: String::new() };
        WalReport { damage: Some(defect), ..intact(last_index) }
    }

    #[test]
    fn only_damage_that_stays_is_reported() {
        // A missing first segment does not keep the reader from the growing end.
        let damaged_before = |last_index| WalReport { last_index, ..damaged(0) };

        for (reads, verdict) in [
            (vec![damaged_before(5), damaged_before(6)], damaged_before(6)),
            (vec![damaged(5), damaged_before(6), damaged_before(7)], damaged_before(7)),
            (vec![damaged(5), intact(5)], intact(5)),
            (vec![damaged(5), damaged(6), damaged(7)], intact(7)),
            (vec![damaged(5), damaged(5)], damaged(5)),
            (vec![damaged(5), damaged(4)], damaged(4)),
            (vec![damaged(5), damaged(6), damaged(6)], damaged(6)),
        ] {
            let mut reads = reads.into_iter().map(|report| Ok(Some(report)));
            let first = reads.next().unwrap();

            assert_eq!(confirm(first, || reads.next().unwrap()).unwrap(), Some(verdict));
            assert_eq!(reads.count(), 0);
        }
    }

    #[test]
    fn a_deleted_segment_is_doubted_but_a_failing_disk_is_not() {
        let failed =
            |kind: ErrorKind| Err(WalError::Io { path: "log".into(), source: kind.into() });
        assert!(is_doubtful(&failed(ErrorKind::NotFound)));
        assert!(!is_doubtful(&failed(ErrorKind::Other)));

        let confirmed = confirm(failed(ErrorKind::NotFound), || Ok(Some(intact(5))));
        assert_eq!(confirmed.unwrap(), Some(intact(5)));
        assert!(confirm(failed(ErrorKind::NotFound), || failed(ErrorKind::NotFound)).is_err());
    }
}
