//! Names by which the released list of a job's inputs tells other files from rows and weights.
//!
//! Code that has an input asks for its `InputKind` instead.

mod stored;

use crate::BlobHash;

const IMAGE_PACK_ENDING: &str = "imagepack";
const IMAGE_FOLDER_PREFIX: &str = "imagefolder-";

/// File that carries settings of an evaluation job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EvalFile {
    /// Data file with the options, if any differs from its default.
    Options,
    /// Data file with the chat template of those options.
    Template,
    /// Data file with a list of scorers.
    Scorers,
}

impl EvalFile {
    /// Returns its name among the inputs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Options => "eval_options.json",
            Self::Template => "eval_template.jinja",
            Self::Scorers => "eval_scorers.json",
        }
    }

    /// Returns the data file of this name.
    #[must_use]
    pub fn of_data(name: &str) -> Option<Self> {
        [Self::Options, Self::Template, Self::Scorers]
            .into_iter()
            .find(|it| it.name() == name)
            .or_else(|| (name == stored::EVAL_OPTIONS_FILE).then_some(Self::Options))
    }
}

/// Returns the name of a file of rows in lower case, without its folder and any `.gz` or `.zst`.
#[must_use]
pub fn bare_file_name(name: &str) -> String {
    let name = name.rsplit('/').next().unwrap_or(name).to_ascii_lowercase();
    name.strip_suffix(".gz").or_else(|| name.strip_suffix(".zst")).unwrap_or(&name).to_owned()
}

/// Returns the extension of the [`bare_file_name`], which tells the format of the rows.
#[must_use]
pub fn extension_of_rows(name: &str) -> String {
    bare_file_name(name).rsplit_once('.').map_or("", |(_, extension)| extension).to_owned()
}

/// Returns whether the name of a file is one of plain text, which can also be a table or JSON.
#[must_use]
pub fn may_name_plain_text(name: &str) -> bool {
    matches!(extension_of_rows(name).as_str(), "txt" | "md")
}

/// Returns whether a data file is a pack with the images of the rows beside it. A pack belongs to the
/// files of its folder whose names begin with its own up to the first dot, and has their slot.
#[must_use]
pub fn is_image_pack(name: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, ending)| ending == IMAGE_PACK_ENDING)
}

/// Returns the extension that makes the name of a file with rows that of its pack `index`.
#[must_use]
pub fn image_pack_extension(index: usize) -> String {
    format!("{index}.{IMAGE_PACK_ENDING}")
}

/// Returns the name that a pack of a generation's inputs has beside the rows that it wrote, which refer
/// to the same images.
#[must_use]
pub fn pack_beside_generated_rows(blob: BlobHash) -> String {
    format!("rows.{blob}.{IMAGE_PACK_ENDING}")
}

/// Returns the name of the rows that Fleetune writes for a folder of images.
#[must_use]
pub fn image_folder_rows(hash: &str) -> String {
    format!("{IMAGE_FOLDER_PREFIX}{hash}.jsonl")
}

/// Returns whether a file has [`image_folder_rows`], or a copy of them.
#[must_use]
pub fn is_image_folder_rows(name: &str) -> bool {
    name.starts_with(IMAGE_FOLDER_PREFIX)
}
