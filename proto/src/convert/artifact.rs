//! Conversions of blobs, artifacts, lineages and job inputs.

use fleetune_shared::{Artifact, ArtifactFile, ArtifactKind, ByteSize, Input, InputRole, Lineage};

use super::{ConvertError, Field, convert_struct, enumeration, required};
use crate::v1;

super::convert_enum!(ArtifactKind, ArtifactKind, Checkpoint, Adapter, Model, Report);
super::convert_enum!(InputRole, InputRole, Model, Data, Adapter, Reward);

fn file_size(field: &str, bytes: u64) -> Result<ByteSize, ConvertError> {
    if bytes > 1 << 60 {
        return Err(ConvertError::new(format!("is {bytes}, above 2^60"))).field(field);
    }
    Ok(ByteSize(bytes))
}

convert_struct! { ArtifactFile, ArtifactFile: name, blob, bytes: file_size }

convert_struct! { Artifact, Artifact: kind, step, files }

convert_struct! { Lineage, Lineage: job, recipe, base, data, parents, removed_parents }

super::message_field!(Input, Input);

impl From<Input> for v1::Input {
    fn from(input: Input) -> Self {
        let is_reward_model = input.role == InputRole::Reward;
        let role = if is_reward_model { InputRole::Adapter } else { input.role };
        let file = Some(input.file.into());
        Self { role: v1::InputRole::from(role).into(), file, is_reward_model }
    }
}

impl TryFrom<v1::Input> for Input {
    type Error = ConvertError;
    fn try_from(input: v1::Input) -> Result<Self, ConvertError> {
        Ok(Self {
            role: match enumeration::<v1::InputRole, _>("role", input.role)? {
                InputRole::Adapter if input.is_reward_model => InputRole::Reward,
                role => role,
            },
            file: required("file", input.file)?,
        })
    }
}
