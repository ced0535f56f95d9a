//! Checks of results. Each reads a job's steps and answers once, since `top` asks every second.

use std::collections::BTreeMap;

use fleetune_blobs::BlobStore;
use fleetune_scheduler::state::{Job, Phase};
use fleetune_shared::result_check::{ResultCheck, RunRecords};
use fleetune_shared::result_files::{TRAINING_ANSWERS_FILE, VALIDATION_ROWS_FILE};
use fleetune_shared::{Artifact, ByteSize, JobId};
use parking_lot::Mutex;

use crate::evaluation_files::beginning_of;
use crate::journal::Journal;

/// Most bytes that are checked of a file of answers.
const ANSWERS_BYTES_MAX: ByteSize = ByteSize(64 << 20);
/// Most checks that are kept. A list of more jobs than this reads their files each time.
const CHECKS_MAX: usize = 32_768;

/// Checks by their jobs, and by whether these still had their files.
#[derive(Default)]
pub(crate) struct CheckCache(Mutex<BTreeMap<(JobId, bool), ResultCheck>>);

impl CheckCache {
    /// Returns the check of a training that has succeeded. Blocks on the disk.
    pub(crate) fn of(
        &self,
        job: &Job,
        blobs: &BlobStore,
        journal: &Journal,
    ) -> Option<ResultCheck> {
        let Phase::Succeeded { artifact, .. } = &job.phase else { return None };
        let (result, has_files) = (job.result_scores()?, job.has_result());
        if let Some(known) = self.0.lock().get(&(job.id, has_files)) {
            return Some(known.clone());
        }
        let names = [
            Artifact::EVAL_ANSWERS,
            Artifact::BASE_ANSWERS,
            TRAINING_ANSWERS_FILE,
            VALIDATION_ROWS_FILE,
        ];
        let files = names.map(|name| {
            let file = artifact.file(name).filter(|_| has_files);
            file.map_or(Some(Vec::new()), |file| beginning_of(blobs, file.blob, ANSWERS_BYTES_MAX))
        });
        let [answers, base_answers, training_answers, validation_rows] =
            files.each_ref().map(|it| it.as_deref().unwrap_or_default());
        let steps = journal.steps(job.id);
        let mut check = ResultCheck::of(RunRecords {
            recipe: &job.spec.to_recipe()?,
            result: &result,
            steps: &steps,
            answers,
            base_answers,
            training_answers,
            validation_rows,
        });
        if files.iter().any(Option::is_none) {
            // Its copy may still arrive from another member.
            check
                .warnings
                .push("this coordinator cannot read the job's answers to check them".into());
            return Some(check);
        }
        // So may its last steps.
        if steps.last().is_none_or(|last| last.step < result.step) {
            return Some(check);
        }
        let mut checks = self.0.lock();
        if checks.len() >= CHECKS_MAX {
            checks.pop_first();
        }
        checks.insert((job.id, has_files), check.clone());
        Some(check)
    }
}
