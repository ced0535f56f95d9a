//! Kinds of a job's inputs, by their roles and names.

use fleetune_spec::input_names::{EvalFile, is_image_pack};
use fleetune_spec::python_part::PythonPart;

use super::encoder::is_encoder_file;
use super::record::Record;
use super::slot::python_part;
use super::{commit, stored};
use crate::{Input, InputRole, InputSlot};

/// Kind of an input. Its [slot](Input::slot) says which key of the recipe it serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InputKind {
    /// File in the folder of a model, an adapter or a reward model.
    ModelFile,
    /// File of a text encoder that scores completions.
    EncoderFile,
    /// File of the recipe's `chat_template_path`, as an upload or beside an adapter.
    Template,
    /// Rows of data.
    Rows,
    /// Images of the rows beside it.
    ImagePack,
    /// Settings of an evaluation.
    Eval(EvalFile),
    /// File with a Python function.
    PythonFile,
    /// Module or data file in the working folder of a Python function.
    PythonPart(PythonPart),
    /// Entry whose name records a fact. No trainer reads it.
    Record,
}

impl InputKind {
    /// Returns the kind of an input of any release.
    #[must_use]
    pub fn of(input: &Input) -> Self {
        if let Some(kind) = Self::of_data(input) {
            return kind;
        }
        if Record::of(input).is_some() || commit::key(input).is_some() {
            return Self::Record;
        }
        match input.slot() {
            InputSlot::Template => Self::Template,
            InputSlot::RewardFile(_) => {
                python_part(input).map_or(Self::PythonFile, Self::PythonPart)
            }
            _ if is_encoder_file(input) => Self::EncoderFile,
            _ => Self::ModelFile,
        }
    }

    /// Returns the kind of rows and of the files that go with them.
    fn of_data(input: &Input) -> Option<Self> {
        let name = input.file.name.as_str();
        Some(match input.role {
            _ if stored::is_marker(input) => Self::Record,
            InputRole::Data if is_image_pack(name) => Self::ImagePack,
            InputRole::Data => EvalFile::of_data(name).map_or(Self::Rows, Self::Eval),
            _ => return None,
        })
    }

    /// Returns whether an input is of this kind. Each plan asks for images, so that parses no names.
    pub(super) fn includes(&self, input: &Input) -> bool {
        match self {
            Self::Rows | Self::ImagePack | Self::Eval(_) => {
                Self::of_data(input).as_ref() == Some(self)
            }
            Self::EncoderFile => is_encoder_file(input),
            _ => Self::of(input) == *self,
        }
    }

    /// Returns the path of a [`Self::PythonPart`] within its working folder.
    #[must_use]
    pub fn python_place(self) -> Option<String> {
        if let Self::PythonPart(part) = self { Some(part.place) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::InputRole::{Adapter, Data, Model, Reward};
    use crate::{ArtifactFile, BlobHash, ByteSize};

    #[test]
    fn the_names_of_releases_have_their_kinds() {
        let part = PythonPart { place: "db/a".into(), is_main: false };
        for (role, name, kind) in [
            (Model, "chat_template.jinja", InputKind::ModelFile),
            (Model, "a.imagepack", InputKind::ModelFile),
            (Adapter, "recipe_template.jinja", InputKind::Template),
            (Adapter, "eval_no_base.json", InputKind::Record),
            (Data, "eval_layer_offloading.json", InputKind::Record),
            (Data, "eval_no_base.json", InputKind::Rows),
            (Data, "0/0/eval_options.json", InputKind::Rows),
            (Data, "eval/0/a.0.imagepack", InputKind::ImagePack),
            (Data, "eval_options.json", InputKind::Eval(EvalFile::Options)),
            (Data, "eval_scorers.json", InputKind::Eval(EvalFile::Scorers)),
            (Data, "eval_template.jinja", InputKind::Eval(EvalFile::Template)),
            (Reward, "0a/adapter_config.json", InputKind::ModelFile),
            (Reward, "python/0a.py", InputKind::PythonFile),
            (Reward, "python/0a/file/db%2Fa", InputKind::PythonPart(part)),
            (Reward, "template-added/=t.jinja", InputKind::Record),
            (Adapter, "commit-of/dataset_name/0a/local", InputKind::Record),
        ] {
            let name = name.to_owned().try_into().unwrap();
            let file = ArtifactFile { name, blob: BlobHash([0; 32]), bytes: ByteSize(1) };
            let input = Input { role, file };
            assert_eq!(InputKind::of(&input), kind, "{input:?}");
            assert!(kind.includes(&input), "{input:?}");
        }
    }
}
