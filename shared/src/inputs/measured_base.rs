//! The base that the evaluation of an adapter measures beside it. Of the tests of a sweep, one for each base does.

use fleetune_spec::vision::ImageProcessor;

use super::job_inputs::JobInputs;
use crate::recipe::Quantization;
use crate::{InputRole, model_files};

impl JobInputs<'_> {
    /// Returns a hash of all but the adapter's own weights and records.
    fn digest_of_base(self) -> Option<String> {
        self.digest_of(|input| {
            let name = input.file.name.as_str();
            let shapes_prompts = [model_files::PROMPTING, model_files::VOCABULARY].contains(&name)
                || ImageProcessor::FILES.contains(&name)
                || name.ends_with(".jinja");
            input.role != InputRole::Adapter || shapes_prompts
        })
    }
}

/// Bases that some evaluations measure. A base counts again if it is stored or asked in another way.
#[derive(Debug, Default)]
pub struct MeasuredBases(Vec<(Option<String>, Option<Quantization>)>);

impl MeasuredBases {
    /// Adds the base of an evaluation, with its `storage` in the training. Returns whether the base is new.
    pub fn insert(&mut self, inputs: JobInputs<'_>, storage: Option<Quantization>) -> bool {
        let base = (inputs.digest_of_base(), storage);
        let is_new = !self.0.contains(&base);
        if is_new {
            self.0.push(base);
        }
        is_new
    }
}
