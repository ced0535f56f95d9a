//! Text encoders among the inputs of a job.
//!
//! An encoder fills the slot of a reward model, in a subfolder. The names of the inputs thus show
//! that a job has one, also where its scorers are in a file, as those of an evaluation are.

use crate::{ByteSize, Input, InputRole, RewardModelName};

/// Bytes of the activations of one batch. Encoders compute one after the other.
const BATCH_BYTES: u64 = 256 << 20;

/// Returns the folder of the encoder that a recipe calls `name`, among the inputs of rewards.
#[must_use]
pub fn encoder_folder(name: &str) -> String {
    RewardModelName(name).input_name(RewardModelName::ENCODER)
}

pub(super) fn is_encoder_file(input: &Input) -> bool {
    input.role == InputRole::Reward
        && input.file.name.as_str().split('/').nth(1) == Some(RewardModelName::ENCODER)
}

/// Returns the host memory that the encoders among `inputs` take; 0 without any.
#[must_use]
pub fn encoder_memory(inputs: &[Input]) -> ByteSize {
    memory_of_encoder_files(
        inputs.iter().filter(|it| is_encoder_file(it)).map(|it| it.file.bytes.0),
    )
}

/// Returns the host memory of encoders whose files have these sizes in bytes; 0 without any.
///
/// The files count twice: f32 weights are copied as they load, and 16-bit ones become f32.
pub fn memory_of_encoder_files(sizes: impl IntoIterator<Item = u64>) -> ByteSize {
    let bytes = sizes.into_iter().reduce(u64::saturating_add);
    ByteSize(bytes.map_or(0, |bytes| bytes.saturating_mul(2).saturating_add(BATCH_BYTES)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ArtifactFile, BlobHash, InputSlot, Recipe};

    #[test]
    fn an_encoder_fills_its_slot_and_takes_host_memory() {
        let input = |folder: String| {
            let name = format!("{folder}/config.json").try_into().unwrap();
            let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(10 << 20) };
            Input { role: InputRole::Reward, file }
        };
        let name = RewardModelName("a");
        let inputs = [input(name.folder()), input(encoder_folder("a"))];
        assert_eq!(encoder_memory(&inputs[..1]), ByteSize(0));
        assert_eq!(encoder_memory(&inputs), ByteSize(276 << 20));

        let keys = "model_name_or_path: m\ndataset_name: d\ntest_split_size: 2";
        let recipe = Recipe::read(&format!("{keys}\nscorers: [{{similarity: a}}]")).unwrap();
        let slot = InputSlot::RewardModel("a".into());
        assert!(recipe.input_slots().contains(&slot) && inputs[1].fills(&slot));
        assert!(name.is_ready(&recipe, &inputs) && !name.is_ready(&recipe, &inputs[..1]));
    }
}
