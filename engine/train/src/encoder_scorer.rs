//! Rewards and scorers that ask a text encoder. [`Panel`](crate::scoring::Panel) holds them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use fleetune_compute::memory::host::HostBytes;
use fleetune_data::encoder_tokenizer::EncoderText;
use fleetune_model::encoder::{Encoder, EncoderOutput};
use fleetune_rewards::externals::judge_prompt::text_of;
use fleetune_rewards::text_scores::{References, references_of};
use fleetune_shared::recipe::settings::encoder_score::{
    ClassifiedText, EncoderMeasure, EncoderScore,
};
use fleetune_shared::recipe::settings::scorer::Scorer;
use fleetune_shared::{Notice, RewardInput, RewardRequest, Scores};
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
    has_warned_of_cuts: AtomicBool,
    has_warned_of_pairs: AtomicBool,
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
            let (loaded, has_warned_of_cuts, has_warned_of_pairs) = Default::default();
            let own =
                Self { title, score, folder, loaded, has_warned_of_cuts, has_warned_of_pairs };
            all.insert(scorer.name.clone(), own);
        }
        Ok(all)
    }

    /// Scores each answer, with the references of its own row.
    pub(crate) fn scores(
        &self,
        input: &RewardRequest,
        observer: &mut dyn Observer,
    ) -> Result<Scores, Halt> {
        let answers = &input.answers;
        match &self.score.measure {
            EncoderMeasure::Label { label, text: form } => {
                let encoder = &self.load()?.encoder;
                let index = encoder.label_index(label)?;
                if *form == ClassifiedText::Joined
                    && encoder.has_one_label()
                    && !self.has_warned_of_pairs.swap(true, Ordering::Relaxed)
                {
                    observer.notice(Notice::warning(format!(
                        "{}: `with_prompt` joins prompt and reply into one text; a reranker or a \
                         reward model was trained on pairs, and needs `text_pair: true`",
                        self.title
                    )));
                }
                let parts = Vec::from_iter(answers.iter().map(|it| classified(it, *form)));
                let is_pair = *form == ClassifiedText::Pair;
                let texts =
                    parts.iter().map(|(prompt, text)| EncoderText { prompt, text, is_pair });
                let outputs = self.outputs(texts.clone().collect(), observer)?;
                Ok(texts.map(|text| Some(f64::from(outputs[&text].values[index]))).collect())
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
        let outputs = self.outputs(texts.into_iter().map(Into::into).collect(), observer)?;
        let nearest = |(answer, references): (&RewardInput, &Option<References>)| {
            let texts = references.as_ref()?.texts();
            let reply = &outputs[&answer.reply().trim().into()];
            texts
                .into_iter()
                .map(|text| reply.cosine(&outputs[&text.trim().into()]))
                .reduce(f64::max)
        };
        Ok(answers.iter().zip(references).map(nearest).collect())
    }

    /// Computes each text once, so that equal completions tie whatever their batches.
    fn outputs<'a>(
        &self,
        texts: BTreeSet<EncoderText<'a>>,
        observer: &mut dyn Observer,
    ) -> Result<BTreeMap<EncoderText<'a>, EncoderOutput>, Halt> {
        let Loaded { encoder, bytes } = self.load()?;
        let mut outputs = BTreeMap::new();
        for texts in Vec::from_iter(texts).chunks(TEXTS_AT_ONCE) {
            Halt::if_requested(observer)?;
            let found = bytes.during(|| encoder.outputs(texts)).map_err(|it| self.failure(it))?;
            if found.iter().any(|it| it.is_cut)
                && !self.has_warned_of_cuts.swap(true, Ordering::Relaxed)
            {
                observer.notice(Notice::warning(format!(
                    "{}: texts are cut to the {} tokens that its model reads; shorten them if \
                     every part matters",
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

/// Returns the prompt and the text that a classifier reads of an answer.
fn classified(answer: &RewardInput, form: ClassifiedText) -> (String, &str) {
    let lines = |messages: &[Value]| {
        Vec::from_iter(messages.iter().map(|message| text_of(&message["content"]))).join("\n")
    };
    match (form, &answer.prompt) {
        (ClassifiedText::Joined, Value::Array(messages)) => {
            (lines(messages) + "\n", answer.reply())
        }
        (ClassifiedText::Pair, Value::Array(messages)) => (lines(messages), answer.reply()),
        // The completion continues the prompt, perhaps within a word.
        (ClassifiedText::Joined, Value::String(prompt)) => (prompt.clone(), &answer.completion),
        (ClassifiedText::Pair, Value::String(prompt)) => (prompt.clone(), answer.reply()),
        _ => (String::new(), answer.reply()),
    }
}
