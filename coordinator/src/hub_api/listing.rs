//! Descriptions of repositories and their files, in the JSON of the hub.

use axum::http::Uri;
use fleetune_scheduler::repos::{Commit, Entry, Listing};
use fleetune_scheduler::state::Job;
use fleetune_shared::registry::{ModelVersion, VersionId};
use fleetune_shared::{ArtifactFile, JobId};
use serde_json::{Value, json};

use crate::error::Error;

/// Parameters of a list that change nothing here: it has one order and one set of fields.
const IGNORED: [&str; 6] = ["cardData", "config", "direction", "expand", "full", "sort"];

/// Job or version that the files of a repository come from.
pub(super) struct Origin {
    author: String,
    created_ms: u64,
    /// `None` for a version that no job made.
    job: Option<JobId>,
    /// Name of the job, or the reference of the version.
    name: String,
}

impl Origin {
    pub(super) fn of_job(job: &Job) -> Self {
        let (author, name) = (job.spec.user.clone(), job.spec.name.clone());
        Self { author, created_ms: job.submitted_ms, job: Some(job.id), name }
    }

    pub(super) fn of_version(id: &VersionId, version: &ModelVersion) -> Self {
        let (author, name) = (version.author.clone(), id.to_string());
        Self { author, created_ms: version.created_ms, job: version.origin.job, name }
    }
}

/// Describes a repository without its files.
pub(super) fn summary(id: &str, origin: &Origin, commit: &Commit) -> Value {
    let created = i64::try_from(origin.created_ms).ok();
    let created = created.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    let is_adapter = commit.file("adapter_config.json").is_some();
    json!({
        "id": id,
        "sha": commit.sha.to_string(),
        "author": origin.author,
        "private": true,
        "createdAt": created.map(|time| time.to_string()),
        "library_name": if is_adapter { "peft" } else { "transformers" },
        "job": origin.job,
        "job_name": origin.name,
    })
}

/// Describes a repository with its files.
pub(super) fn info(id: &str, origin: &Origin, commit: &Commit) -> Value {
    let sibling = |file: &ArtifactFile| json!({"rfilename": file.name, "size": file.bytes.0, "blobId": file.blob.to_string()});
    let mut info = summary(id, origin, commit);
    info["siblings"] = commit.files.iter().map(sibling).collect();
    info
}

/// Describes an entry of a tree.
pub(super) fn entry(entry: &Entry<'_>) -> Value {
    let (kind, path, size, oid) = match entry {
        Entry::File(file) => ("file", file.name.as_str(), file.bytes.0, file.blob.to_string()),
        Entry::Folder(path, sha) => ("directory", *path, 0, sha.to_string()),
    };
    json!({"type": kind, "path": path, "size": size, "oid": oid})
}

/// Reads the query of a list. Returns an error for a filter that would not be applied.
pub(super) fn read_query(query: Vec<(String, String)>) -> Result<Listing, Error> {
    let mut listing = Listing::default();
    for (key, value) in query {
        let invalid = |_| Error::Invalid(format!("`{key}` is `{value}`, expected a whole number"));
        match key.as_str() {
            "author" => listing.author = Some(value).filter(|it| !it.is_empty()),
            "search" => listing.search = Some(value),
            "limit" => listing.limit = Some(value.parse().map_err(invalid)?),
            "cursor" => listing.cursor = Some(JobId(value.parse().map_err(invalid)?)),
            key if IGNORED.contains(&key.trim_end_matches("[]")) => {}
            _ => {
                return Err(Error::Invalid(format!(
                    "a fleet cannot list models by `{key}`, expected author, search or limit"
                )));
            }
        }
    }
    Ok(listing)
}

/// Returns the header `Link` for the page after `cursor`. Clients need an absolute address.
pub(super) fn next_link(origin: &str, uri: &Uri, cursor: JobId) -> String {
    let pairs = uri.query().unwrap_or_default().split('&');
    let kept = pairs.filter(|pair| !pair.is_empty() && !pair.starts_with("cursor="));
    let query: String = kept.flat_map(|pair| [pair, "&"]).collect();
    format!("<{origin}{}?{query}cursor={cursor}>; rel=\"next\"", uri.path())
}
