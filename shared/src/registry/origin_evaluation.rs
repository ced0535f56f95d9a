//! The rule by which the evaluation of a job's result counts for the version that this result became.
//!
//! The two jobs never have equal inputs, since a version drops some files and withholds its prompts.

use std::collections::BTreeSet;

use fleetune_spec::model_spec::CONFIG;

use super::files::{WeightsKey, is_of_weights};
use super::version::PrivatePrompts;
use crate::model_files::FORMAT_FILES;
use crate::weights::ADAPTER_CONFIG;
use crate::{BlobHash, EvalSpec, Input, InputRole, JobSpec, Work};

/// Returns the evaluation `wanted` of a version with these `prompts`, as it would be for the result that an
/// earlier job has tested. The caller compares the two jobs.
///
/// Returns `None` unless that result answers as the version does, and leaves out the same trained rows.
#[must_use]
pub fn as_test_of_origin(
    (wanted, prompts): (&JobSpec, &[PrivatePrompts]),
    (done, inputs): (&EvalSpec, &[Input]),
) -> Option<JobSpec> {
    let own = *wanted.evaluation()?;
    // The test of a result states how its training stored the base. That of a version follows it by default.
    let quantization = own.quantization.or(done.quantization);
    let work = Work::Eval(EvalSpec { result_of: Some(done.result_of?), quantization, ..own });
    let inputs = with_weights_of(&wanted.inputs, prompts, inputs)?;
    Some(JobSpec { work, inputs, ..wanted.clone() })
}

/// Returns the `wanted` inputs with the model and the adapter of the `tested` ones, if that changes no score.
fn with_weights_of(
    wanted: &[Input],
    prompts: &[PrivatePrompts],
    tested: &[Input],
) -> Option<Vec<Input>> {
    // A result lacks most prompts of the versions that it continues.
    let is_known = |own: &PrivatePrompts| tested.iter().any(|it| it.file.blob == own.file.blob);
    let is_alike = WeightsKey::of_inputs(wanted) == WeightsKey::of_inputs(tested)
        && settings_of(wanted) == settings_of(tested)
        && prompts.iter().all(is_known);
    let weights = tested.iter().filter(|it| is_of_weights(it));
    let others = wanted.iter().filter(|it| !is_of_weights(it));
    is_alike.then(|| weights.chain(others).cloned().collect())
}

/// Returns the files besides the tensors that decide the answers of a model and its adapter.
fn settings_of(inputs: &[Input]) -> BTreeSet<(InputRole, &str, BlobHash)> {
    let decides =
        |name: &str| FORMAT_FILES.contains(&name) || name == ADAPTER_CONFIG || name == CONFIG;
    let files = inputs.iter().filter(|it| is_of_weights(it) && decides(it.file.name.as_str()));
    files.map(|it| (it.role, it.file.name.as_str(), it.file.blob)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model_files::{PROMPTING, TEMPLATE};
    use crate::result_files::TRAINED_PROMPTS_FILE;
    use crate::{ArtifactFile, ByteSize};

    const DECIDING: [&str; 4] = ["adapter_model.safetensors", ADAPTER_CONFIG, PROMPTING, TEMPLATE];

    fn input(name: &str, blob: u8) -> Input {
        let name = name.to_owned().try_into().unwrap();
        let file = ArtifactFile { name, blob: BlobHash([blob; 32]), bytes: ByteSize(1) };
        Input { role: InputRole::Adapter, file }
    }

    fn adapter(hashes: u8) -> Vec<Input> {
        let mut all = Vec::from_iter(DECIDING.map(|name| input(name, 0)));
        all.push(input(TRAINED_PROMPTS_FILE, hashes));
        all
    }

    #[test]
    fn the_test_of_a_result_counts_only_with_the_format_and_the_prompts_of_the_version() {
        let result = [adapter(1), vec![input("origin.json", 9)]].concat();
        let prompts = [1, 2].map(|blob| PrivatePrompts {
            user: "ann".into(),
            file: input(TRAINED_PROMPTS_FILE, blob).file,
        });
        assert_eq!(with_weights_of(&adapter(7), &prompts[..1], &result).as_ref(), Some(&result));
        assert_eq!(with_weights_of(&adapter(7), &prompts, &result), None);
        for (at, name) in DECIDING.into_iter().enumerate() {
            let mut version = adapter(7);
            version[at] = input(name, 8);
            assert_eq!(with_weights_of(&version, &[], &result), None, "another {name}");
            version.remove(at);
            assert_eq!(with_weights_of(&version, &[], &result), None, "no {name}");
        }
    }
}
