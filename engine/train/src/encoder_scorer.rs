//! Rewards and scorers that ask a text encoder. [`Panel`](crate::scoring::Panel) holds them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use fleetune_compute::internal::HostBytes;
use fleetune_model::internal::{Encoder, EncoderOutput};
use fleetune_rewards::internal::{References, ScorerInput, references_of, text_of};
use fleetune_shared::internal::{EncoderMeasure, EncoderScore, Scorer};
use fleetune_shared::{Notice, RewardInput, Scores};
use serde_json::Value;

use crate::encoder_folders::EncoderFolders;
use crate::step_source::Halt;
use crate::{EngineError, Observer, Result};

/// Most texts between two checks for a stop.
const TEXTS_AT_ONCE: usize = 64;

#[derive(Debug)]
struct Loaded {
    encoder: Encoder,
    /// Its weights, and the caches and buffers that its batches leave.
    bytes: HostBytes,
}

/// Folder of an encoder, and the key of the entries that use it.
type Identity = (PathBuf, &'static str);

/// Encoders in use. Rewards and scorers share them, since a job's host memory counts each once.
static IN_USE: Mutex<BTreeMap<Identity, Weak<Loaded>>> = Mutex::new(BTreeMap::new());

/// Entry with a checked encoder, whose weights load when it first scores.
#[derive(Debug)]
pub(crate) struct EncoderScorer {
    title: String,
    score: EncoderScore,
    folder: PathBuf,
    loaded: OnceLock<Arc<Loaded>>,
    has_warned: AtomicBool,
}

impl EncoderScorer {
    /// Checks the encoders among `scorers`, and returns them by the names of their entries.
    pub(crate) fn all<'a>(
        scorers: impl IntoIterator<Item = &'a Scorer>,
        folders: &EncoderFolders,
    ) -> Result<BTreeMap<String, Self>> {
        let mut all = BTreeMap::new();
        for scorer in scorers {
            let Some(score) = scorer.encoder().cloned() else { continue };
            let title = scorer.title();
            let Some(folder) = folders.get(&score.model).cloned() else {
                let why = format!("{title}: the order lacks the folder of `{}`", score.model);
                return Err(EngineError::input(why));
            };
            let checked = HostBytes::default().during(|| Encoder::check(&folder, &score.measure));
            checked.map_err(|it| it.at(&title))?;
            let (loaded, has_warned) = (OnceLock::new(), AtomicBool::new(false));
            all.insert(scorer.name.clone(), Self { title, score, folder, loaded, has_warned });
        }
        Ok(all)
    }

    /// Scores each answer, with the references of its own row.
    pub(crate) fn scores(
        &self,
        input: &ScorerInput<'_>,
        observer: &mut dyn Observer,
    ) -> Result<Scores, Halt> {
        let answers = &input.request.answers;
        match &self.score.measure {
            EncoderMeasure::Label { label, with_prompt } => {
                let index = self.load()?.encoder.label_index(label)?;
                let texts = Vec::from_iter(answers.iter().map(|it| classified(it, *with_prompt)));
                let outputs = self.outputs(texts.iter().map(String::as_str).collect(), observer)?;
                let score = |text: &String| Some(f64::from(outputs[text.as_str()].values[index]));
                Ok(texts.iter().map(score).collect())
            }
            EncoderMeasure::Similarity(score) => {
                let references = references_of(&self.title, score, input)
                    .map_err(|error| Halt::Reward(error.into()))?;
                self.similarities(answers, &references, observer)
            }
        }
    }

    /// Returns the cosine of each reply and the nearest of its `references`.
    pub(crate) fn similarities(
        &self,
        answers: &[RewardInput],
        references: &[Option<References>],
        observer: &mut dyn Observer,
    ) -> Result<Scores, Halt> {
        let mut texts = BTreeSet::new();
        for (answer, references) in answers.iter().zip(references) {
            if let Some(references) = references {
                texts.insert(answer.reply().trim());
                texts.extend(references.texts().into_iter().map(str::trim));
            }
        }
        let outputs = self.outputs(texts, observer)?;
        let nearest = |(answer, references): (&RewardInput, &Option<References>)| {
            let texts = references.as_ref()?.texts();
            let reply = &outputs[answer.reply().trim()];
            texts.into_iter().map(|text| reply.cosine(&outputs[text.trim()])).reduce(f64::max)
        };
        Ok(answers.iter().zip(references).map(nearest).collect())
    }

    /// Computes each text once, so that equal completions tie whatever their batches.
    fn outputs<'a>(
        &self,
        texts: BTreeSet<&'a str>,
        observer: &mut dyn Observer,
    ) -> Result<BTreeMap<&'a str, EncoderOutput>, Halt> {
        let Loaded { encoder, bytes } = self.load()?;
        let mut outputs = BTreeMap::new();
        for texts in Vec::from_iter(texts).chunks(TEXTS_AT_ONCE) {
            Halt::if_requested(observer)?;
            let found = bytes.during(|| encoder.outputs(texts)).map_err(|it| self.failure(it))?;
            if found.iter().any(|it| it.is_cut) && !self.has_warned.swap(true, Ordering::Relaxed) {
                observer.notice(Notice::warning(format!(
                    "{}: texts are cut to the first {} tokens, which its model reads; shorten \
                     them if their ends matter",
                    self.title,
                    encoder.context()
                )));
            }
            // The run frees the outputs, so it gets copies that count as its own memory.
            outputs.extend(texts.iter().copied().zip(found.iter().cloned()));
            bytes.during(|| drop(found));
        }
        Ok(outputs)
    }

    fn load(&self) -> Result<&Loaded, Halt> {
        let mut in_use = IN_USE.lock().unwrap_or_else(PoisonError::into_inner);
        let shared = in_use.entry((self.folder.clone(), self.score.key())).or_default();
        let loaded = if let Some(loaded) = shared.upgrade() {
            loaded
        } else {
            let bytes = HostBytes::default();
            let encoder = bytes.during(|| Encoder::load(&self.folder, &self.score.measure));
            Arc::new(Loaded { encoder: encoder.map_err(|it| self.failure(it))?, bytes })
        };
        *shared = Arc::downgrade(&loaded);
        Ok(self.loaded.get_or_init(|| loaded).as_ref())
    }

    fn failure(&self, error: EngineError) -> Halt {
        Halt::Reward(error.at(&self.title))
    }
}

/// Returns the text that a classifier reads of an answer.
fn classified(answer: &RewardInput, with_prompt: bool) -> String {
    match &answer.prompt {
        Value::Array(messages) if with_prompt => {
            let lines = messages.iter().map(|message| text_of(&message["content"]) + "\n");
            lines.collect::<String>() + answer.reply()
        }
        // The completion continues the prompt, perhaps within a word.
        Value::String(prompt) if with_prompt => format!("{prompt}{}", answer.completion),
        _ => answer.reply().to_owned(),
    }
}
