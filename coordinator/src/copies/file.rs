//! Names of the files besides blobs that every member has a copy of.

use std::fmt;

use fleetune_hub::Digest;
use fleetune_proto::members::MemberId;
use fleetune_shared::JobId;

/// File of a job's journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JobFile {
    Log,
    Metrics,
    Samples,
}

impl JobFile {
    pub(crate) const ALL: [Self; 3] = [Self::Log, Self::Metrics, Self::Samples];

    /// Returns the part of the file's name after the job's number and a dot.
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Self::Log => "log.jsonl",
            Self::Metrics => "metrics.jsonl",
            Self::Samples => "samples.json",
        }
    }
}

/// File that is shown as its path in the data folder. Greater ones are copied first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CopiedFile {
    Job(JobId, JobFile),
    /// Blob of the hub's file with this digest.
    Hub(String),
    /// Audit log of a member, from its line at `began_ms` until it begins a new file.
    Audit {
        member: MemberId,
        began_ms: u64,
    },
    Notified,
}

impl CopiedFile {
    /// Folders in the data folder that have such files.
    pub(crate) const FOLDERS: [&str; 3] = ["jobs", "hub", "audit"];

    /// Reads a path. Returns `None` for any other file.
    pub(crate) fn parse(path: &str) -> Option<Self> {
        let file = match path.split_once('/') {
            None => Self::Notified,
            Some(("hub", digest)) => Self::Hub(Digest::parse(digest)?.as_str().to_owned()),
            Some(("jobs", name)) => {
                let (job, suffix) = name.split_once('.')?;
                let kind = JobFile::ALL.into_iter().find(|kind| kind.suffix() == suffix)?;
                Self::Job(job.parse().ok()?, kind)
            }
            Some(("audit", name)) => {
                let (member, began_ms) = name.strip_suffix(".jsonl")?.split_once('.')?;
                Self::Audit { member: member.parse().ok()?, began_ms: began_ms.parse().ok()? }
            }
            Some(_) => return None,
        };
        (file.to_string() == path).then_some(file)
    }

    /// Returns whether its writer appends lines. Otherwise, it replaces the whole file.
    pub(crate) fn has_lines(&self) -> bool {
        !matches!(self, Self::Job(_, JobFile::Samples) | Self::Hub(_))
    }
}

impl fmt::Display for CopiedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Job(job, kind) => write!(f, "jobs/{job}.{}", kind.suffix()),
            Self::Hub(digest) => write!(f, "hub/{digest}"),
            Self::Audit { member, began_ms } => write!(f, "audit/{member}.{began_ms}.jsonl"),
            Self::Notified => f.write_str("notified"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_paths_of_copied_files_are_read() {
        let audit = CopiedFile::Audit { member: MemberId(10), began_ms: 7 };
        let others = [audit, CopiedFile::Notified, CopiedFile::Hub("ab".repeat(20))];
        let of_jobs = JobFile::ALL.map(|kind| CopiedFile::Job(JobId(3), kind));
        for file in others.into_iter().chain(of_jobs) {
            let path = file.to_string();
            assert_eq!(CopiedFile::parse(&path), Some(file));
            for at in 0..=path.len() {
                for inserted in ["/", "../", ".", "+", "\0", "é"] {
                    let changed = [&path[..at], inserted, &path[at..]].concat();
                    assert_eq!(CopiedFile::parse(&changed), None, "{changed}");
                }
            }
        }
        for other in ["", "login.json", "raft/db", "jobs/3.result.json", "jobs/03.log.jsonl"] {
            assert_eq!(CopiedFile::parse(other), None, "{other}");
        }
    }
}
