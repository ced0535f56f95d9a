//! Subject of an evaluation job.

use std::fmt;

use fleetune_shared::inputs::{InputKind, JobInputs};
use fleetune_shared::job::quantization_name;
use fleetune_shared::job_evaluation::has_only_likelihoods;
use fleetune_shared::{JobId, JobSpec, Work};
use serde::{Deserialize, Serialize};

use crate::state::{Job, Phase};

/// Weights and data that an evaluation job measures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evaluated {
    /// Job that made the weights, if known.
    pub job: Option<JobId>,
    /// Names of the files with the rows.
    pub data: Vec<String>,
}

impl Evaluated {
    /// Returns the subject of a job; `None` if it is no evaluation.
    #[must_use]
    pub fn of(spec: &JobSpec) -> Option<Self> {
        let Work::Eval(eval) = &spec.work else { return None };
        let rows = JobInputs(&spec.inputs).of_kind(InputKind::Rows);
        let data = rows.map(|input| input.file.name.as_str().to_owned()).collect();
        Some(Self { job: eval.result_of, data })
    }
}

impl fmt::Display for Evaluated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let weights = self.job.map_or_else(|| "a model".to_owned(), |id| format!("job {id}"));
        write!(f, "{weights} on {}", self.data.join(", "))
    }
}

/// Returns the format in which an evaluation job quantises its base; `None` if it does not.
#[must_use]
pub fn evaluated_quantization(job: &Job) -> Option<&'static str> {
    let Work::Eval(eval) = job.spec.other_work()? else { return None };
    quantization_name(eval.quantization?)
}

/// Returns the token limit of an evaluation job, unless its scores show that it generated nothing.
#[must_use]
pub fn max_new_tokens(job: &Job) -> Option<u32> {
    let Work::Eval(eval) = job.spec.other_work()? else { return None };
    let Phase::Succeeded { summary, .. } = &job.phase else { return Some(eval.max_new_tokens) };
    (!has_only_likelihoods(summary)).then_some(eval.max_new_tokens)
}

/// Returns the token limit of an evaluation job whose scores show that it generated nothing.
#[must_use]
pub fn unused_max_new_tokens(job: &Job) -> Option<u32> {
    let Work::Eval(eval) = job.spec.other_work()? else { return None };
    max_new_tokens(job).is_none().then_some(eval.max_new_tokens)
}
