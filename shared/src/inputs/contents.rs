//! Comparison of the inputs of two jobs by their contents, whatever their files were called.

use std::collections::BTreeMap;

use super::job_inputs::JobInputs;
use super::kind::InputKind;
use crate::{BlobHash, Input, InputRole, InputSlot};

/// Everything about an input that can change a result.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Content<'a> {
    role: InputRole,
    /// Data set of rows, with their position in it.
    place: Option<(InputSlot, usize)>,
    /// Part of the name that a trainer looks at.
    name: &'a str,
    blob: BlobHash,
}

impl<'a> JobInputs<'a> {
    /// Returns an input that only one of two jobs reads, or that they read in different places. It is one
    /// of `later` if possible.
    #[must_use]
    pub fn difference(self, later: Self) -> Option<&'a Input> {
        let (before, now) = (self.contents(), later.contents());
        let added = now.iter().find(|(content, _)| !before.contains_key(content));
        let (_, input) = added.or_else(|| before.iter().find(|it| !now.contains_key(it.0)))?;
        Some(input)
    }

    /// Returns whether the same work on these inputs gives what it gives on the `wanted` ones.
    #[must_use]
    pub fn counts_for(self, wanted: Self) -> bool {
        // Most jobs have other rows, which shows without a look at their names.
        let is_read = |rows: &Input| self.0.iter().any(|it| it.file.blob == rows.file.blob);
        wanted.of_kind(InputKind::Rows).all(is_read) && self.difference(wanted).is_none()
    }

    fn contents(self) -> BTreeMap<Content<'a>, &'a Input> {
        let (mut contents, mut rows_by_slot) = (BTreeMap::new(), BTreeMap::new());
        for input in self.0 {
            let whole = input.file.name.as_str();
            let extension = whole.rsplit('.').next().unwrap_or(whole);
            let (place, name) = match InputKind::of(input) {
                InputKind::Record => continue,
                InputKind::Eval(file) => (None, file.name()),
                InputKind::Rows | InputKind::ImagePack => {
                    let count: &mut usize = rows_by_slot.entry(input.slot()).or_default();
                    *count += 1;
                    (Some((input.slot(), *count)), extension)
                }
                // The folder of a reward model is a hash of its name in the recipe.
                InputKind::ModelFile if input.role == InputRole::Reward => {
                    (None, whole.split_once('/').map_or(whole, |(_, name)| name))
                }
                InputKind::ModelFile if extension == "gguf" => (None, extension),
                _ => (None, whole),
            };
            contents
                .insert(Content { role: input.role, place, name, blob: input.file.blob }, input);
        }
        contents
    }
}

#[cfg(test)]
mod tests {
    use fleetune_spec::input_names::EvalFile;

    use super::*;
    use crate::InputRole::{Data, Model};
    use crate::{ArtifactFile, ByteSize};

    fn inputs(files: &[(InputRole, &str, u8)]) -> Vec<Input> {
        let input = |&(role, name, content): &(InputRole, &str, u8)| {
            let (name, blob) = (name.to_owned().try_into().unwrap(), BlobHash([content; 32]));
            Input { role, file: ArtifactFile { name, blob, bytes: ByteSize(1) } }
        };
        files.iter().map(input).collect()
    }

    #[test]
    fn rows_count_by_content_format_and_order() {
        let earlier =
            inputs(&[(Model, "config.json", 9), (Data, "0/0/a.csv", 1), (Data, "0/1/b.csv", 2)]);
        for (rows, is_same) in [
            ([("0/0/x.csv", 1), ("0/1/y.csv", 2)], true),
            ([("0/0/a.csv", 1), ("0/1/b.csv", 3)], false),
            ([("0/0/a.csv", 2), ("0/1/b.csv", 1)], false),
            ([("0/0/a.txt", 1), ("0/1/b.csv", 2)], false),
            ([("0/0/a.csv", 1), ("1/0/b.csv", 2)], false),
            ([("0/0/a.csv", 1), ("eval/0/b.csv", 2)], false),
        ] {
            let [first, second] = rows.map(|(name, content)| (Data, name, content));
            let later = inputs(&[first, second, (Model, "config.json", 9)]);
            assert_eq!(JobInputs(&earlier).counts_for(JobInputs(&later)), is_same, "{rows:?}");
        }
    }

    #[test]
    fn a_stored_evaluation_counts_despite_its_name_for_options_and_its_empty_scorers() {
        let rows = (Data, "test.csv", 1);
        let wanted = inputs(&[(Data, EvalFile::Options.name(), 2), rows]);
        let scorers = (Data, EvalFile::Scorers.name(), 3);
        let mut stored = inputs(&[scorers, (Data, "eval_options_0.8.json", 2), rows]);
        for (bytes, counts) in [(2, true), (9, false)] {
            stored[0].file.bytes = ByteSize(bytes);
            assert_eq!(JobInputs(&stored).counts_for(JobInputs(&wanted)), counts);
        }
    }
}
