//! Files of a repository that no job stores: its model card, and `.gitignore`.
//!
//! They are no part of a commit's hash, so commits that users have pinned stay valid. Clients cache
//! by that hash, and so this card leaves out the evaluations that a job gets later.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleetune_card::{GITIGNORE, IGNORED, README};
use fleetune_scheduler::repos::{Commit, Source};
use fleetune_scheduler::state::Refusal;
use fleetune_shared::registry::ModelVersion;
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::{Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::{Caller, model_card, views};

/// Files of a registered version.
pub(super) struct VersionFiles {
    commit: Commit,
    card: Option<ArtifactFile>,
    /// File that stands for the hashes of its trained prompts, and says that they are withheld.
    trained_prompts: Option<ArtifactFile>,
}

impl VersionFiles {
    pub(super) fn new(commit: Commit, version: &ModelVersion) -> Self {
        let mut own = version.weights.own_files().iter();
        let trained_prompts = own.find(|it| it.name.as_str() == TRAINED_PROMPTS_FILE).cloned();
        let trained_prompts = trained_prompts.filter(|_| commit.source != Source::Base);
        Self { commit, card: version.card.clone(), trained_prompts }
    }
}

/// Commit with those files.
pub(super) struct Described {
    pub(super) commit: Commit,
    /// Their contents by name.
    pub(super) texts: BTreeMap<&'static str, String>,
    /// Hashes of the trained prompts, which no commit has. The hashes of a job are sought only with the card.
    pub(super) trained_prompts: Option<ArtifactFile>,
}

impl Described {
    fn bare(commit: Commit) -> Self {
        Self { commit, texts: BTreeMap::new(), trained_prompts: None }
    }

    /// Adds the files that a request for `path` needs; all for an empty one.
    pub(super) async fn new(
        coordinator: &Arc<Coordinator>,
        caller: &Caller,
        commit: &Commit,
        path: &str,
    ) -> Result<Self, Error> {
        let mut described = Self::bare(commit.clone());
        if !needs_card(commit, path) {
            return Ok(described);
        }
        let id = commit.job;
        let job = views::read_again(coordinator, caller, move |views| views.job(id)).await?;
        let job = job.ok_or(Refusal::UnknownJob(id))?;
        let is_adapter = commit.file("adapter_config.json").is_some();
        let kind = if is_adapter { ArtifactKind::Adapter } else { ArtifactKind::Model };
        let mut weights = Artifact { kind, step: 0, files: commit.files.clone() };
        // No commit has this file, which tells the card how to read the prompt format.
        let mut saved = job.artifact.iter().chain(&job.checkpoint);
        described.trained_prompts = saved.find_map(|it| it.file(TRAINED_PROMPTS_FILE)).cloned();
        weights.files.extend(described.trained_prompts.clone());
        let scores = model_card::TestScores::LeftOut;
        let readme = model_card::readme(coordinator, caller, &job, &weights, scores).await?;
        described.add(README, readme);
        described.add(GITIGNORE, IGNORED.into());
        Ok(described)
    }

    /// Does the same for the files of a version.
    pub(super) async fn of_version(
        coordinator: &Arc<Coordinator>,
        VersionFiles { commit, card, trained_prompts }: VersionFiles,
        path: &str,
    ) -> Result<Self, Error> {
        let card = card.filter(|_| needs_card(&commit, path));
        let mut described = Self { trained_prompts, ..Self::bare(commit) };
        if let Some(card) = model_card::card_of_version(coordinator, card.as_ref()).await? {
            described.add(README, card.markdown());
        }
        Ok(described)
    }

    fn add(&mut self, name: &'static str, text: String) {
        let files = &mut self.commit.files;
        let Err(at) = files.binary_search_by(|file| file.name.as_str().cmp(name)) else { return };
        let file = ArtifactFile {
            name: name.to_owned().try_into().expect("both names are valid"),
            blob: BlobHash(blake3::hash(text.as_bytes()).into()),
            bytes: ByteSize(text.len() as u64),
        };
        files.insert(at, file);
        self.texts.insert(name, text);
    }
}

fn needs_card(commit: &Commit, path: &str) -> bool {
    commit.source != Source::Base && ["", README, GITIGNORE].contains(&path)
}
