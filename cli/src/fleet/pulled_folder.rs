//! Folder that receives the weights of a job, and the record of their origin in it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use fleetune_data::FORMAT_FILES;
use fleetune_shared::job_evaluation::FIXED_LIMIT_FILE;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::registry::VersionId;
use fleetune_shared::result_files::{
    RESULTS_FILE, TRAINED_PROMPTS_FILE, TRAINING_ANSWERS_FILE, VALIDATION_ROWS_FILE,
};
use fleetune_shared::score_marks::ScoreMarks;
use fleetune_shared::score_rules::ScoreRules;
use fleetune_shared::trained_rows::TrainedRows;
use fleetune_shared::{Artifact, ArtifactFile, ArtifactKind, BlobHash, JobId};
use serde::{Deserialize, Serialize};

use crate::Failure;

/// File with the [`PullRecord`].
pub(crate) const PULL_RECORD: &str = ".fleetune.json";
/// File with the facts of the model card.
pub(crate) const CARD_RECORD: &str = ".fleetune-card.json";
/// Subfolder of a download, so that a failed one leaves the earlier result whole.
const STAGING: &str = ".fleetune-pull";
const WEIGHTS: [&str; 2] = ["adapter_model.safetensors", "model.safetensors"];
/// Files of results besides the weights and their format.
const COMPANIONS: [&str; 16] = [
    "adapter_config.json",
    Artifact::ANSWERS,
    Artifact::BASE_ANSWERS,
    Artifact::BASE_RESULTS,
    Artifact::EVAL_ANSWERS,
    "completions.jsonl",
    "config.json",
    FIXED_LIMIT_FILE,
    "origin.json",
    RESULTS_FILE,
    ScoreMarks::FILE,
    ScoreRules::FILE,
    TRAINED_PROMPTS_FILE,
    TrainedRows::FILE,
    TRAINING_ANSWERS_FILE,
    VALIDATION_ROWS_FILE,
];

/// Returns the names that the files of a result can have, besides those of its weights.
pub(crate) fn companion_files() -> impl Iterator<Item = &'static str> {
    COMPANIONS.into_iter().chain(FORMAT_FILES.iter().copied()).chain(PulledFolder::RUN_FILES)
}

/// Origin of the files in a folder.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct PullRecord {
    /// `None` for a registered version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) job: Option<JobId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<VersionId>,
    pub(crate) result: Artifact,
    /// Files of the model that the job started from.
    pub(crate) base: Vec<ArtifactFile>,
    /// Main score of the job. Records before 0.6.0 lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) main_score: Option<MainScore>,
}

impl PullRecord {
    /// Names the job or the version that the files came from.
    pub(crate) fn origin(&self) -> String {
        match (&self.version, self.job) {
            (Some(version), _) => version.to_string(),
            (None, Some(job)) => format!("job {job}"),
            (None, None) => "the fleet".into(),
        }
    }

    /// Reads the record in `folder`, if it has one.
    fn read(folder: &Path) -> Result<Option<Self>, Failure> {
        let path = folder.join(PULL_RECORD);
        let Some(text) = if_present(&path, fs::read(&path))? else { return Ok(None) };
        serde_json::from_slice(&text).map(Some).map_err(|error| {
            Failure::new("input", format!("{}: {error}", path.display()))
                .hint("remove this file; it only records which job the folder came from")
        })
    }

    /// Returns whether `folder` has a file of this name that is not as the last pull wrote it.
    pub(crate) fn is_users(folder: &Path, name: &str) -> Result<bool, Failure> {
        let Some(found) = hash_of(&folder.join(name))? else { return Ok(false) };
        let pulled = Self::read(folder)?.and_then(|record| Some(record.result.file(name)?.blob));
        Ok(pulled != Some(found))
    }

    /// Returns the main score of the job that `file` was pulled from, unless the file has changed.
    pub(crate) fn main_score_of(file: &Path) -> Result<Option<MainScore>, Failure> {
        let Some(folder) = file.parent() else { return Ok(None) };
        let Some(record) = Self::read(folder)? else { return Ok(None) };
        let found = hash_of(file)?;
        let is_pulled = record.result.files.iter().any(|it| Some(it.blob) == found);
        Ok(record.main_score.filter(|_| is_pulled))
    }

    /// Reads the record in `folder`, if it has one and the adapter there is the recorded one.
    pub(crate) fn of_adapter(folder: &Path) -> Result<Option<Self>, Failure> {
        let Some(record) = Self::read(folder)? else { return Ok(None) };
        let Some(found) = hash_of(&folder.join(WEIGHTS[0]))? else { return Ok(None) };
        Ok(record.result.files.iter().any(|file| file.blob == found).then_some(record))
    }
}

/// Changes that new weights make to a folder.
#[derive(Debug)]
pub(crate) struct PulledFolder {
    folder: PathBuf,
    /// Record of the earlier pull.
    pub(crate) earlier: Option<PullRecord>,
    /// Files that get another content.
    pub(crate) replaced: Vec<String>,
    /// Files of the earlier pull that the new weights lack.
    pub(crate) removed: Vec<String>,
}

impl PulledFolder {
    /// Files that describe a run, and differ between runs with equal results.
    pub(crate) const RUN_FILES: [&str; 5] =
        [PULL_RECORD, CARD_RECORD, fleetune_card::README, "metrics.jsonl", "report.json"];

    /// Compares `folder` with the files of `result`. Changes nothing.
    ///
    /// # Errors
    /// If files of another result would stay. Only those that a pull wrote, and that are unchanged,
    /// may be deleted.
    pub(crate) fn plan(folder: &Path, result: &Artifact) -> Result<Self, Failure> {
        let mut replaced = Vec::new();
        for file in &result.files {
            if hash_of(&folder.join(file.name.as_str()))?.is_some_and(|found| found != file.blob) {
                replaced.push(file.name.to_string());
            }
        }
        let is_new = |name: &str| result.files.iter().any(|file| file.name.as_str() == name);
        let stays = |name: &&str| !is_new(name) && folder.join(name).exists();
        let earlier = PullRecord::read(folder)?;
        let (mut removed, mut left) = (Vec::new(), Vec::new());
        if let Some(earlier) = &earlier {
            for file in earlier.result.files.iter().filter(|file| stays(&file.name.as_str())) {
                let is_unchanged = hash_of(&folder.join(file.name.as_str()))? == Some(file.blob);
                // Scores that the user has changed beside weights are the user's own.
                let is_users = earlier.result.kind != ArtifactKind::Report
                    && [RESULTS_FILE, Artifact::ANSWERS].contains(&file.name.as_str());
                if is_unchanged {
                    removed.push(file.name.to_string());
                } else if !is_users {
                    left.push(file.name.to_string());
                }
            }
        } else if !replaced.is_empty()
            || (folder.join("report.json").exists() && WEIGHTS.iter().any(stays))
        {
            let known = WEIGHTS.into_iter().chain(COMPANIONS).chain(FORMAT_FILES.iter().copied());
            left.extend(known.filter(stays).map(str::to_owned));
        }
        if !left.is_empty() {
            let (folder, names) = (folder.display(), left.join(", "));
            let message = format!(
                "{folder} holds another result, whose {names} would mix with the new files"
            );
            return Err(Failure::new("refused", message)
                .hint("choose another folder with --out, or move these files away"));
        }
        Ok(Self { folder: folder.to_owned(), earlier, replaced, removed })
    }

    /// Returns the folder to download into.
    pub(crate) fn staging(&self) -> PathBuf {
        self.folder.join(STAGING)
    }

    /// Replaces the earlier result by the downloaded files, and records their origin.
    pub(crate) fn install(&self, record: &PullRecord) -> Result<(), Failure> {
        let (folder, staging) = (&self.folder, self.staging());
        let install = || -> io::Result<()> {
            self.removed.iter().try_for_each(|name| fs::remove_file(folder.join(name)))?;
            fs::write(staging.join(PULL_RECORD), serde_json::to_vec_pretty(record)?)?;
            for name in
                record.result.files.iter().map(|file| file.name.as_str()).chain([PULL_RECORD])
            {
                let path = folder.join(name);
                fs::create_dir_all(path.parent().unwrap_or(folder))?;
                fs::rename(staging.join(name), path)?;
            }
            fs::remove_dir_all(&staging)
        };
        install().map_err(|error| Failure::io(folder, &error))
    }

    /// Writes a file that describes the run, or removes that of an earlier result if there is none.
    pub(crate) fn describe(&self, name: &str, content: Option<Vec<u8>>) -> Result<(), Failure> {
        let path = self.folder.join(name);
        match content {
            Some(content) => fs::write(&path, content).map_err(|error| Failure::io(&path, &error)),
            None if self.earlier.is_none() && self.replaced.is_empty() => Ok(()),
            None => if_present(&path, fs::remove_file(&path)).map(drop),
        }
    }
}

/// Returns the hash of a file, if it exists.
pub(crate) fn hash_of(path: &Path) -> Result<Option<BlobHash>, Failure> {
    let hash = |file| Ok(BlobHash(blake3::Hasher::new().update_reader(file)?.finalize().into()));
    if_present(path, File::open(path).and_then(hash))
}

/// Returns `None` for a file that does not exist.
pub(crate) fn if_present<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, Failure> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(|error| Failure::io(path, &error)),
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::{ArtifactKind, ByteSize};

    use super::*;

    /// Pulls a result whose files all have the same content. Returns the names in the folder.
    fn pull(folder: &Path, names: &str, content: &str) -> Result<String, Failure> {
        let file = |name: &str| ArtifactFile {
            name: name.to_owned().try_into().unwrap(),
            blob: BlobHash(blake3::hash(content.as_bytes()).into()),
            bytes: ByteSize(content.len() as u64),
        };
        let files = names.split(' ').map(file).collect();
        let result = Artifact { kind: ArtifactKind::Adapter, step: 1, files };
        let plan = PulledFolder::plan(folder, &result)?;
        fs::create_dir_all(plan.staging()).unwrap();
        names.split(' ').for_each(|name| fs::write(plan.staging().join(name), content).unwrap());
        let main_score = Some(MainScore::of_training("macro_f1"));
        plan.install(&PullRecord {
            job: Some(JobId(1)),
            version: None,
            result,
            base: Vec::new(),
            main_score,
        })?;
        let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
        let mut found: Vec<_> = entries.map(|name| name.into_string().unwrap()).collect();
        found.sort();
        Ok(found.join(" "))
    }

    #[test]
    fn pulled_answers_have_the_main_score_of_their_job_until_they_change() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("answers.jsonl");
        pull(folder.path(), "answers.jsonl", "one").unwrap();
        assert_eq!(PullRecord::main_score_of(&file).unwrap().unwrap().name(), "macro_f1");
        fs::write(&file, "two").unwrap();
        assert_eq!(PullRecord::main_score_of(&file).unwrap(), None);
    }

    #[test]
    fn a_pull_removes_the_rest_of_an_earlier_one_and_nothing_else() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("config.json"), "the user's").unwrap();
        pull(folder.path(), "adapter_model.safetensors chat_template.jinja", "one").unwrap();
        let found = pull(folder.path(), "adapter_model.safetensors", "two").unwrap();
        assert_eq!(found, ".fleetune.json adapter_model.safetensors config.json");
        assert!(PullRecord::of_adapter(folder.path()).unwrap().is_some());
        fs::write(folder.path().join(WEIGHTS[0]), "trained here").unwrap();
        assert_eq!(PullRecord::of_adapter(folder.path()).unwrap(), None);
    }

    #[test]
    fn files_that_were_edited_or_never_pulled_are_neither_deleted_nor_mixed() {
        for has_record in [true, false] {
            let folder = tempfile::tempdir().unwrap();
            pull(folder.path(), "adapter_model.safetensors chat_template.jinja", "one").unwrap();
            match has_record {
                true => fs::write(folder.path().join("chat_template.jinja"), "edited").unwrap(),
                false => fs::remove_file(folder.path().join(PULL_RECORD)).unwrap(),
            }
            let refused = pull(folder.path(), "adapter_model.safetensors", "two");
            let Err(Failure::Error(report)) = refused else { panic!("{refused:?}") };
            assert!(report.message.contains("whose chat_template.jinja would mix"));
            assert_eq!(fs::read(folder.path().join(WEIGHTS[0])).unwrap(), b"one");
        }
    }
}
