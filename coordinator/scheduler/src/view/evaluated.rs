//! Subject of an evaluation job.

use std::fmt;

use fleetune_shared::internal::is_image_pack;
use fleetune_shared::{InputRole, InputSlot, JobId, JobSpec, Work};
use serde::{Deserialize, Serialize};

/// Weights and data that an evaluation job measures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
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
        let data = spec.inputs.iter().filter(|input| input.role == InputRole::Data);
        let rows = data.filter(|input| input.slot() != InputSlot::EvalOptions);
        let rows = rows.filter(|input| !is_image_pack(input.file.name.as_str()));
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
