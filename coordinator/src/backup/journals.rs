//! Choice between a job's journal in the previous backup and the one that the leader has sent. No IO.

use std::collections::{BTreeMap, HashSet};

use fleetune_shared::JobId;

use super::format::NamedFile;
use crate::copies::CopiedFile;

/// Returns the files of a new backup. A journal of one of `jobs` stays as it was in `earlier` if the
/// leader has lost it or a part of it: journals only grow, and sample answers are only replaced.
pub(super) fn with_lost_journals(
    sent: Vec<NamedFile>,
    earlier: impl IntoIterator<Item = NamedFile>,
    jobs: &HashSet<JobId>,
) -> Vec<NamedFile> {
    let mut files: BTreeMap<_, _> = sent.into_iter().map(|it| (it.name.clone(), it)).collect();
    for old in earlier {
        let Some(file @ CopiedFile::Job(job, _)) = CopiedFile::parse(&old.name) else { continue };
        let bytes = files.get(&old.name).map_or(0, |new| new.bytes);
        if jobs.contains(&job) && bytes < old.bytes && (file.has_lines() || bytes == 0) {
            files.insert(old.name.clone(), old);
        }
    }
    files.into_values().collect()
}

#[cfg(test)]
mod tests {
    use fleetune_shared::BlobHash;

    use super::*;

    #[test]
    fn only_lost_journals_of_existing_jobs_stay() {
        for (name, sent, expected) in [
            ("jobs/1.log.jsonl", None, Some(5)),
            ("jobs/1.metrics.jsonl", Some(4), Some(5)),
            ("jobs/1.metrics.jsonl", Some(6), Some(6)),
            ("jobs/1.samples.json", Some(0), Some(5)),
            ("jobs/1.samples.json", Some(4), Some(4)),
            ("jobs/2.log.jsonl", None, None),
            ("state", Some(4), Some(4)),
        ] {
            let file =
                |bytes| NamedFile { name: name.into(), hash: BlobHash([0; 32]), bytes, stamp: 0 };
            let sent = sent.map(file).into_iter().collect();
            let files = with_lost_journals(sent, [file(5)], &[JobId(1)].into());
            assert_eq!(files.first().map(|it| it.bytes), expected, "{name}");
        }
    }
}
