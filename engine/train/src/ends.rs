//! Checks that the result of a run can stop: the rows teach a token that ends an answer, the model
//! can learn it, and the result's configuration names it.
//!
//! [`Boundaries`] has the tokens that can end an answer. The labels of the rows decide which of
//! them count, so the checks are the same for every format and objective.

use std::path::Path;

use fleetune_data::{Boundaries, Dataset, Prompts, Tokenizer};
use fleetune_model::missing_stop_tokens;
use fleetune_shared::recipe::{Method, Objective};
use fleetune_shared::{ModelSpec, Notice, Recipe};

use crate::text_tokens::{frozen_note, taught_sample};
use crate::{Observer, Result};

/// Tokens that end the answers of a run.
#[derive(Debug, Default)]
pub(super) struct Ends {
    /// Ends that the rows teach, each with its name for messages. That of a turn comes first.
    taught: Vec<(u32, String)>,
    /// Some of the special tokens that the rows teach within answers, with their names.
    within: Vec<(u32, String)>,
    /// Added tokens of the tokenizer, among which models reserve unused ones.
    reserved: Vec<u32>,
}

/// Returns a token with its name for messages.
fn named(id: u32, tokenizer: Option<&Tokenizer>) -> (u32, String) {
    let text = tokenizer.and_then(|tokenizer| tokenizer.token(id));
    (id, text.map_or_else(|| format!("token {id}"), |text| format!("`{text}`")))
}

impl Ends {
    /// Finds the ends that `dataset` teaches, and warns if there is none. `tokenizer` is that of
    /// the rows. A reward model has no ends, because it writes no text.
    pub(super) fn of(
        dataset: &Dataset,
        tokenizer: Option<&Tokenizer>,
        base: &Path,
        spec: &ModelSpec,
        recipe: &Recipe,
        observer: &mut dyn Observer,
    ) -> Result<Self> {
        if matches!(recipe.objective, Objective::Reward(_)) {
            return Ok(Self::default());
        }
        let of_tokenizer = |tokenizer| Boundaries::of(tokenizer, spec).ends;
        let ends = tokenizer.map_or_else(|| spec.eos_token_ids.clone(), of_tokenizer);
        let (taught, others): (Vec<_>, Vec<_>) = ends
            .into_iter()
            .map(|id| named(id, tokenizer))
            .partition(|(id, _)| dataset.teaches(*id));
        if let ([], Some((_, name))) = (&*taught, others.first()) {
            observer.notice(Notice::warning(format!(
                "no row is trained on {name}, so the model does not learn to stop; end the \
                 answers with that token, and raise `max_length` if it cuts them off"
            )));
        }
        for (id, name) in taught.iter().filter(|_| recipe.method.makes_adapter()) {
            if !missing_stop_tokens(base, &[*id])?.is_empty() {
                observer.notice(Notice::note(format!(
                    "answers will end with {name}, which the base's configuration does not name as an end: merge the \
                     adapter, or give that token as a stop token to a server that loads the adapter beside the base"
                )));
            }
        }
        let sample = tokenizer.map(|it| taught_sample(it, |id| dataset.teaches(id)));
        let within = Vec::from_iter(sample.into_iter().flatten().map(|id| named(id, tokenizer)));
        if let Some(note) = within.first().and_then(|(_, name)| frozen_note(name, &recipe.method)) {
            observer.notice(note);
        }
        Ok(Self {
            taught,
            within,
            reserved: tokenizer.map(Tokenizer::added_ids).unwrap_or_default(),
        })
    }

    /// Returns the end of a turn if `prompts` are conversations.
    pub(super) fn of_prompts(
        prompts: &Prompts,
        tokenizer: Option<&Tokenizer>,
        spec: &ModelSpec,
    ) -> Result<Self> {
        let (Some(tokenizer), true) = (tokenizer, prompts.get(0)?.prompt.is_array()) else {
            return Ok(Self::default());
        };
        let turn_end = Boundaries::of(tokenizer, spec).turn_end;
        Ok(Self {
            taught: Vec::from_iter(turn_end.map(|id| named(id, Some(tokenizer)))),
            within: Vec::new(),
            reserved: tokenizer.added_ids(),
        })
    }

    /// Returns the tokens at which the result must stop.
    pub(super) fn ids(&self) -> Vec<u32> {
        self.taught.iter().map(|(id, _)| *id).collect()
    }

    /// Warns of each end, and of the first token within answers, that the model `cannot_learn` beside
    /// its reserved tokens.
    pub(super) fn check_learnable(
        &self,
        mut cannot_learn: impl FnMut(u32, &[u32]) -> Result<bool>,
        spec: &ModelSpec,
        method: &Method,
        observer: &mut dyn Observer,
    ) -> Result<()> {
        let remedy = match method {
            Method::Lora(_) | Method::Ia3(_) => "set `modules_to_save: [embed_tokens, lm_head]`",
            _ if spec.tie_word_embeddings => "add embed_tokens to `unfrozen_parameters`",
            _ => "add embed_tokens and lm_head to `unfrozen_parameters`",
        };
        for (id, name) in &self.taught {
            if cannot_learn(*id, &self.reserved)? {
                observer.notice(Notice::warning(format!(
                    "answers end with {name}, which the base was never trained to write, and its head \
                     is frozen, so the model may not learn to stop; {remedy}, or start from an instruction-tuned model"
                )));
            }
        }
        for (id, name) in &self.within {
            if cannot_learn(*id, &self.reserved)? {
                observer.notice(Notice::warning(format!(
                    "answers have {name}, which the base was never trained to write, and its head is \
                     frozen, so the model may not learn it; {remedy}"
                )));
                break;
            }
        }
        Ok(())
    }
}
