//! What made a model, and the search for the runs of a data file or of a base.
//!
//! `fleetune_card` derives a [`Provenance`] from a model card, which a registered version keeps. The
//! comments of its fields are text of `docs/reference/json.md`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::public_name::Source;
use crate::{BlobHash, Input, InputRole, InputSlot};

/// Hexadecimal digits of a digest that tables show, and that a search needs.
pub const DIGEST_DIGITS_MIN: usize = 12;
/// Fewest characters that stand for a longer commit.
const COMMIT_CHARS_MIN: usize = 7;

/// Returns the digest of the file with this hash. The hash lets a job read the file, and the digest
/// does not disclose it. Cards store digests, so this function must never change.
#[must_use]
pub fn file_digest(hash: BlobHash) -> BlobHash {
    BlobHash(blake3::derive_key("fleetune data", &hash.0))
}

/// `job show` and each version of `model show` have this object as `provenance`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Provenance {
    /// Facts of the run that made the weights.
    #[serde(flatten)]
    pub own: RunProvenance,
    /// The runs whose weights or rows it has used, oldest first, each with [the keys above](#provenance).
    pub earlier_stages: Vec<RunProvenance>,
}

/// What one run has read, and which program it was.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct RunProvenance {
    /// Name of the run.
    pub name: String,
    /// Its job, which may have been removed; `null` if it had none, or if that is unknown.
    pub job: Option<u64>,
    /// Its base, or all models of a merge.
    pub bases: Vec<BaseRevision>,
    /// Results whose weights it has continued or merged, such as `job:7` or `model:NAME@2`.
    pub parents: Vec<String>,
    /// Version of the Fleetune that trained; `null` before the run has ended, and up to 0.8.0.
    pub fleetune_version: Option<String>,
    /// Its data files. A version that 0.8.0 or earlier has registered lists none.
    pub data: Vec<DataFileDigest>,
}

/// Base model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct BaseRevision {
    /// Repository on the hub, or the last part of a path.
    pub name: String,
    /// Commit on the hub, or `null`.
    pub revision: Option<String>,
}

/// Data file of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct DataFileDigest {
    /// `training` or `validation`.
    pub role: String,
    /// Name without folders.
    pub name: String,
    /// [Digest](../train/provenance.md#digests) of its content.
    pub digest: String,
    /// Rows that the run has read from it, before any were held out or dropped; `null` if unknown.
    pub rows: Option<u64>,
}

/// Search for runs. The default matches all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProvenanceFilter {
    /// Digest of a data file in lower case, or its beginning.
    pub data: Option<String>,
    /// Name of a base or its last part, with an optional `@REVISION`.
    pub base: Option<String>,
}

impl ProvenanceFilter {
    /// Returns whether it has no condition.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.data.is_none() && self.base.is_none()
    }

    /// Returns whether a job with these inputs passes. `model` is the name of the base in its recipe.
    #[must_use]
    pub fn passes_job(&self, model: Option<&str>, inputs: &[Input]) -> bool {
        let files = inputs.iter().filter(|input| input.role == InputRole::Data);
        let base = model.map(|name| Source::of_slot(&InputSlot::Model, name, inputs));
        // The commit has replaced a branch or a tag that the recipe names.
        let is_of_hub = base.as_ref().is_some_and(|it| it.repo.is_some());
        let written = model.filter(|_| is_of_hub).map(Source::model);
        self.passes(
            files.map(|input| file_digest(input.file.blob).to_string()),
            base.iter().chain(&written).map(Source::name_and_revision),
        )
    }

    /// Returns whether a run passes of which only the public name of the base and the hashes of the
    /// data files are known.
    #[must_use]
    pub fn passes_lineage(&self, base: Option<&str>, data: &[BlobHash]) -> bool {
        self.passes(
            data.iter().map(|hash| file_digest(*hash).to_string()),
            base.into_iter().map(|name| (name, None)),
        )
    }

    /// Returns whether a model passes. What its earlier stages have read counts too.
    #[must_use]
    pub fn passes_model(&self, provenance: &Provenance) -> bool {
        let runs = || provenance.earlier_stages.iter().chain([&provenance.own]);
        let bases = runs().flat_map(|run| &run.bases);
        self.passes(
            runs().flat_map(|run| &run.data).map(|file| file.digest.clone()),
            bases.map(|base| (base.name.as_str(), base.revision.as_deref())),
        )
    }

    fn passes<'a>(
        &self,
        mut digests: impl Iterator<Item = String>,
        mut bases: impl Iterator<Item = (&'a str, Option<&'a str>)>,
    ) -> bool {
        let (data, base) = (self.data.as_deref(), self.base.as_deref());
        data.is_none_or(|wanted| digests.any(|digest| digest.starts_with(wanted)))
            && base.is_none_or(|wanted| bases.any(|(name, commit)| is_base(wanted, name, commit)))
    }
}

/// Returns whether `wanted` means the base of this name, which stood for `commit`.
fn is_base(wanted: &str, name: &str, commit: Option<&str>) -> bool {
    fn split(text: &str) -> (&str, Option<&str>) {
        let text = text.trim_end_matches('/');
        let parts = text.rsplit_once('@').filter(|(_, revision)| !revision.contains('/'));
        parts.map_or((text, None), |(name, revision)| (name, Some(revision)))
    }
    let ((wanted, revision), (name, written)) = (split(wanted), split(name));
    let has_revision = |wanted: &str| {
        let is_meant =
            |it: &str| it == wanted || (wanted.len() >= COMMIT_CHARS_MIN && it.starts_with(wanted));
        commit.into_iter().chain(written).any(is_meant)
    };
    (name == wanted || name.rsplit('/').next() == Some(wanted)) && revision.is_none_or(has_revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inputs::JobInputs;
    use crate::{ArtifactFile, ByteSize};

    fn of_base(base: &str) -> ProvenanceFilter {
        ProvenanceFilter { data: None, base: Some(base.into()) }
    }

    #[test]
    fn a_path_in_the_cache_of_the_hub_is_found_by_its_repository() {
        let path = "/home/ann/hub/models--lab--tiny/snapshots/12fd34ab56";
        let wanted = ["lab/tiny", "tiny", "lab/tiny@12fd34a", "lab/tiny@v1", "other/tiny"];
        let found = wanted.map(|it| of_base(it).passes_job(Some(path), &[]));
        assert_eq!(found, [true, true, true, false, false]);
    }

    #[test]
    fn a_job_is_found_by_its_tag_and_commit_and_a_folder_is_no_repository() {
        let name = "model.safetensors".to_owned().try_into().unwrap();
        let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
        let files = [Input { role: InputRole::Model, file }];
        let found = |model: &str, commit: Option<&str>| {
            let inputs = JobInputs(&files).with_commit(&InputSlot::Model, model, commit);
            ["tiny", "lab/tiny", "lab/tiny@v1", "lab/tiny@12fd34a"]
                .map(|it| of_base(it).passes_job(Some(model), &inputs))
        };
        assert_eq!(found("lab/tiny@v1", Some("12fd34ab56")), [true; 4]);
        assert_eq!(found("lab/tiny", None), [true, false, false, false]);
    }

    #[test]
    fn a_base_is_found_by_its_name_and_by_its_revision() {
        let finds = |wanted: &str| is_base(wanted, "lab/tiny@v1", Some("12fd34ab56"));
        for wanted in ["lab/tiny", "tiny", "lab/tiny@v1", "lab/tiny@12fd34a", "tiny@12fd34ab56"] {
            assert!(finds(wanted), "{wanted}");
        }
        for wanted in ["lab", "other/tiny", "lab/tin", "lab/tiny@v2", "lab/tiny@12", ""] {
            assert!(!finds(wanted), "{wanted}");
        }
        assert!(of_base("tiny").passes_job(Some("/home/a@b/tiny/"), &[]));
        assert!(!is_base("model:tone@2", "model:tone@21", None));
    }
}
