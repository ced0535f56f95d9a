//! Hashes of the prompts that weights were trained on, by which an evaluation finds leaked test rows.
//! From version 0.6.0, each image is among them as a prompt of its own.
//! From version 0.9.0, so is the [mark](PromptId::held_out) of each prompt that `test_split_size` has held out.
//!
//! ```text
//!   magic │ 1 if prompts are missing, or else 0 │ for each stage: salt, count (u32), sorted hashes
//! ```
//!
//! The file holds no text, but confirms a guessed prompt, so it is not published. The salt is a hash
//! of all prompts of a stage: a resumed run writes the same bytes, and nobody can compare two files.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_data::sets::later_split::EarlierPrompts;
use fleetune_data::sets::overlap::{Overlap, RowIds};
use fleetune_shared::recipe::HeldOut;
use fleetune_shared::recipe::defaults::EvalDefaults;
use fleetune_shared::registry::WITHHELD_PROMPTS;
use fleetune_shared::result_files::{TRAINED_PROMPTS_FILE, trained_prompts_file};
use fleetune_shared::{Notice, Recipe, TrainOrder};

use crate::{EngineError, Result};

/// Most prompts of all stages together. Of more, the file has a random part.
pub const PROMPTS_MAX: usize = 1_000_000;
const STAGES_MAX: usize = 64;
const MAGIC: &[u8; 8] = b"flprompt";
/// With these and [`PROMPTS_MAX`], one of 280 million other prompts is taken for a trained one.
const HASH_BYTES: usize = 6;
const FILE_BYTES_MAX: usize = MAGIC.len() + 1 + STAGES_MAX * (32 + 4) + PROMPTS_MAX * HASH_BYTES;

type ShortHash = [u8; HASH_BYTES];

/// Prompts of a training and of those before it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TrainedPrompts {
    /// The newest first.
    stages: Vec<Stage>,
    /// Whether a limit has left prompts out.
    is_partial: bool,
}

/// Prompts of one training.
#[derive(Debug, PartialEq, Eq)]
struct Stage {
    salt: [u8; 32],
    hashes: Vec<ShortHash>,
}

impl Stage {
    fn is_withheld(&self) -> bool {
        self.salt == [0; 32]
    }
}

fn salted(salt: &[u8; 32], prompt: PromptId) -> ShortHash {
    let hash = blake3::keyed_hash(salt, &prompt.0.to_le_bytes());
    std::array::from_fn(|i| hash.as_bytes()[i])
}

/// Returns whether a run holds out training rows, follows the splits of earlier stages and records its own.
pub(crate) fn shares_split(recipe: &Recipe) -> bool {
    matches!(recipe.data.held_out, HeldOut::Part(_) | HeldOut::Rows(_))
        && EvalDefaults::of(recipe.keys().edition()).leaves_out_trained_rows
}

impl EarlierPrompts for TrainedPrompts {
    fn contains(&self, prompt: PromptId) -> bool {
        self.has(prompt)
    }
}

impl TrainedPrompts {
    /// Reads those that a run keeps out of its validation rows, and that its split follows.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn before_validation(order: &TrainOrder, recipe: &Recipe) -> Result<Self> {
        let are_needed = recipe.data.held_out != HeldOut::None
            && EvalDefaults::of(recipe.keys().edition()).leaves_out_trained_rows;
        Ok(if are_needed { Self::before(order, recipe)?.0 } else { Self::default() })
    }

    /// Reads those of the weights that a run starts from, as [`Self::read_for`] does.
    pub(crate) fn before(order: &TrainOrder, recipe: &Recipe) -> Result<(Self, Option<Notice>)> {
        let weights = order.init_adapter.as_deref().into_iter().chain([order.model.as_path()]);
        Self::read_for(weights, EvalDefaults::of(recipe.keys().edition()))
    }

    /// Hashes the prompts of one training.
    pub(crate) fn of(prompts: impl Iterator<Item = PromptId>) -> Self {
        let mut prompts = Vec::from_iter(prompts);
        prompts.sort_unstable();
        prompts.dedup();
        let mut hasher = blake3::Hasher::new_derive_key("fleetune trained prompts");
        for prompt in &prompts {
            hasher.update(&prompt.0.to_le_bytes());
        }
        let salt = *hasher.finalize().as_bytes();
        let mut hashes =
            Vec::from_iter(prompts.iter().take(PROMPTS_MAX).map(|it| salted(&salt, *it)));
        hashes.sort_unstable();
        let mut own = Self { stages: Vec::new(), is_partial: prompts.len() > PROMPTS_MAX };
        own.add(Stage { salt, hashes });
        own
    }

    /// Reads those of models and adapters, the newest first. Other weights than our results have none.
    ///
    /// # Errors
    /// If a file cannot be read or is damaged.
    pub fn read<'a>(weights: impl IntoIterator<Item = &'a Path>) -> Result<Self> {
        let mut all = Self::default();
        for folder in weights.into_iter().filter(|path| path.is_dir()) {
            for index in 0.. {
                let part = Self::read_file(&folder.join(trained_prompts_file(index)))?;
                if part.stages.is_empty() {
                    break;
                }
                all.append(part);
            }
        }
        Ok(all)
    }

    /// Does the same for work with these `defaults`. Work that leaves no rows out can do without them, and
    /// gets a warning in place of an error.
    pub(crate) fn read_for<'a>(
        weights: impl IntoIterator<Item = &'a Path>,
        defaults: EvalDefaults,
    ) -> Result<(Self, Option<Notice>)> {
        match Self::read(weights) {
            Err(error) if !defaults.leaves_out_trained_rows => {
                let text =
                    format!("test rows are not compared with earlier training rows: {error}");
                Ok((Self { stages: Vec::new(), is_partial: true }, Some(Notice::warning(text))))
            }
            found => Ok((found?, None)),
        }
    }

    /// Adds those of earlier trainings, as far as the limits allow.
    pub(crate) fn append(&mut self, earlier: Self) {
        self.is_partial |= earlier.is_partial;
        earlier.stages.into_iter().for_each(|stage| self.add(stage));
    }

    /// Returns whether a registered version is among the trainings. A version keeps one stage without a salt in place
    /// of its prompts.
    pub(crate) fn are_withheld(&self) -> bool {
        self.stages.iter().any(Stage::is_withheld)
    }

    /// Returns whether a prompt or an image is among them.
    pub(crate) fn has(&self, prompt: PromptId) -> bool {
        self.stages.iter().any(|it| it.hashes.binary_search(&salted(&it.salt, prompt)).is_ok())
    }

    /// Returns those of them that are among `prompts`, without a trace of the others.
    pub(crate) fn among(self, prompts: impl Iterator<Item = PromptId>) -> Self {
        // A file needs a hash.
        let mut few = Self::of(prompts.filter(|it| self.has(*it)).chain([PromptId::default()]));
        let stages = self.stages.into_iter().filter(Stage::is_withheld).collect();
        few.append(Self { stages, is_partial: self.is_partial });
        few
    }

    /// Returns the file of a version for a training job with these `prompts`; `None` if it has learned none of them.
    /// The job's result inherits the file, so it says that further prompts are withheld.
    #[must_use]
    pub fn file_for_training(self, prompts: &[PromptId]) -> Option<Vec<u8>> {
        if !prompts.iter().any(|it| self.has(*it)) {
            return None;
        }
        let mut few = self.among(prompts.iter().copied());
        few.append(Self::from_bytes(WITHHELD_PROMPTS).unwrap_or_default());
        Some(few.to_bytes())
    }

    /// Counts the `rows` whose prompt or image is among them.
    pub(crate) fn overlap(&self, rows: &RowIds) -> Overlap {
        Overlap { is_partial: self.is_partial, ..Overlap::by(rows, |id| self.has(id)) }
    }

    /// Writes the file into `folder`, unless there is no prompt.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn write(&self, folder: &Path) -> Result<()> {
        if self.stages.is_empty() {
            return Ok(());
        }
        let path = folder.join(TRAINED_PROMPTS_FILE);
        fs::write(&path, self.to_bytes()).map_err(|error| EngineError::io(&path, error))
    }

    fn add(&mut self, mut stage: Stage) {
        if self.stages.iter().any(|it| it.salt == stage.salt) {
            return;
        }
        let used: usize = self.stages.iter().map(|it| it.hashes.len()).sum();
        let free = if self.stages.len() < STAGES_MAX { PROMPTS_MAX - used } else { 0 };
        self.is_partial |= stage.hashes.len() > free;
        stage.hashes.truncate(free);
        if !stage.hashes.is_empty() {
            self.stages.push(stage);
        }
    }

    fn read_file(path: &Path) -> Result<Self> {
        let failed = |error| EngineError::io(path, error);
        let meta = match path.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            meta => meta.map_err(failed)?,
        };
        if meta.is_file()
            && meta.len() <= FILE_BYTES_MAX as u64
            && let Some(found) = Self::from_bytes(&fs::read(path).map_err(failed)?)
        {
            return Ok(found);
        }
        Err(EngineError::input(format!(
            "{}: is damaged, or from a later version; delete it, the weights do not need it",
            path.display()
        )))
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.push(u8::from(self.is_partial));
        for Stage { salt, hashes } in &self.stages {
            bytes.extend_from_slice(salt);
            bytes.extend_from_slice(&(hashes.len() as u32).to_le_bytes());
            bytes.extend_from_slice(hashes.as_flattened());
        }
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (flag, mut rest) = bytes.strip_prefix(&MAGIC[..])?.split_first()?;
        let mut all = Self { stages: Vec::new(), is_partial: *flag != 0 };
        while !rest.is_empty() {
            let (salt, after_salt) = rest.split_first_chunk::<32>()?;
            let (count, after_count) = after_salt.split_first_chunk::<4>()?;
            let len = u32::from_le_bytes(*count) as usize * HASH_BYTES;
            let (own, after_hashes) = after_count.split_at_checked(len)?;
            let hashes = own.as_chunks::<HASH_BYTES>().0.to_vec();
            if !hashes.is_sorted() {
                return None;
            }
            all.add(Stage { salt: *salt, hashes });
            rest = after_hashes;
        }
        (!all.stages.is_empty()).then_some(all)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use fleetune_shared::recipe::defaults::Edition;

    use super::*;

    fn of(prompts: Range<u64>) -> TrainedPrompts {
        TrainedPrompts::of(prompts.map(PromptId))
    }

    fn rows_of(prompts: &[u64]) -> RowIds {
        let mut rows = RowIds::default();
        prompts.iter().for_each(|it| rows.push(PromptId(*it), []));
        rows
    }

    #[test]
    fn the_file_of_a_registered_version_says_that_its_prompts_are_missing() {
        let stages = vec![Stage { salt: [0; 32], hashes: vec![[0; HASH_BYTES]] }];
        let withheld = TrainedPrompts { stages, is_partial: true };
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(TRAINED_PROMPTS_FILE), WITHHELD_PROMPTS).unwrap();
        assert_eq!(TrainedPrompts::read([folder.path()]).unwrap(), withheld);
        let mut continued = of(0..3);
        assert!(!continued.are_withheld());
        continued.append(withheld);
        assert!(continued.are_withheld());
    }

    #[test]
    fn the_part_for_some_rows_does_not_depend_on_other_prompts() {
        let [few, same] = [1..5, 3..5].map(|it| of(it).among((3..9).map(PromptId)));
        assert_eq!([2, 3, 5].map(|it| few.has(PromptId(it))), [false, true, false]);
        assert_eq!(few, same);
    }

    #[test]
    fn a_result_knows_the_prompts_of_all_its_stages_once() {
        let [base, adapter] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        of(0..10).write(base.path()).unwrap();
        let mut second = of(5..20);
        second.append(TrainedPrompts::read([base.path()]).unwrap());
        second.write(adapter.path()).unwrap();
        let all = TrainedPrompts::read([adapter.path(), base.path()]).unwrap();
        assert_eq!(all, second);
        let rows = rows_of(&[0, 0, 7, 19, 20, 21]);
        assert_eq!(
            all.overlap(&rows),
            Overlap { found: 4, by_image: 0, rows: 6, is_partial: false }
        );
        let [new, old] = [&all.stages[0].hashes, &all.stages[1].hashes];
        assert!(!new.iter().any(|hash| old.contains(hash)), "each stage has its own salt");
    }

    #[test]
    fn the_file_is_bounded_and_the_newest_stage_goes_first() {
        let mut all = of(0..3);
        let hashes = vec![[0; HASH_BYTES]; PROMPTS_MAX];
        all.add(Stage { salt: [1; 32], hashes });
        all.append(of(3..6));
        assert!(all.to_bytes().len() <= FILE_BYTES_MAX);
        let rows = rows_of(&[2, 3]);
        assert_eq!(
            all.overlap(&rows),
            Overlap { found: 1, by_image: 0, rows: 2, is_partial: true }
        );
    }

    #[test]
    fn a_missing_file_is_silent_and_a_damaged_one_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let read = |edition| TrainedPrompts::read_for([folder.path()], EvalDefaults::of(edition));
        assert_eq!(read(Edition::NEWEST).unwrap(), (TrainedPrompts::default(), None));
        let valid = of(0..4).to_bytes();
        for at in 0..valid.len() {
            assert_eq!(TrainedPrompts::from_bytes(&valid[..at]), None, "cut at {at}");
            let mut changed = valid.clone();
            changed[at] ^= 0x80;
            assert_ne!(TrainedPrompts::from_bytes(&changed), Some(of(0..4)), "byte {at}");
        }
        fs::write(folder.path().join(TRAINED_PROMPTS_FILE), &valid[..20]).unwrap();
        assert!(read(Edition::NEWEST).unwrap_err().to_string().contains("is damaged"));
        assert!(read(Edition::FIRST).unwrap().1.unwrap().to_string().contains("is damaged"));
    }
}
