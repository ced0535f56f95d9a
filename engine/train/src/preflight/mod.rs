//! Checks of an order before it waits for a GPU: the functions of its set-up, without weights.
//!
//! ```text
//!   order ─▶ headers of the base ─▶ checkpoint ─▶ adapters ─▶ rows ─▶ images, rewards ─▶ Checked
//!                  ▲                                 ▲                                     │
//!                  └───────────── outline, for a later stage ◀─────────────────────────────┘
//! ```
//!
//! It starts no program and reaches no host.

pub mod all_rows;
mod headers;
pub mod images;
mod memo;
pub(crate) mod notes;
mod outline;
pub mod prompts;
mod rows;
pub mod tools;
pub mod training;

use std::path::Path;
use std::sync::Arc;

use fleetune_data::ModelFormat;
use fleetune_model::adapter::require_own_base;
use fleetune_model::{stop_tokens_of, write_stop_tokens};
use fleetune_shared::recipe::Quantization;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::{EvalOrder, MergeOrder, ModelSpec, Notice, TrainOrder};

use self::headers::Headers;
use self::images::ImageChecks;
use self::memo::Memo;
use self::outline::Outline;
use self::rows::RowChecks;
pub use self::training::Checked;
use self::training::UntrainedEnds;
use crate::Result;
use crate::adapter_source::AdapterSource;
use crate::encoder_scorer::EncoderScorer;
use crate::tasks::{Candidate, EvalOptions};

/// Checker of orders. It remembers files by their paths, so they must not change while it lives.
#[derive(Default)]
pub struct Preflight {
    headers: Headers,
    rows: RowChecks,
    images: ImageChecks,
    untrained: UntrainedEnds,
    accepted: Memo<Checked, 32>,
}

impl Preflight {
    /// Declares the folder of a model or an adapter whose weights are elsewhere.
    pub fn without_weights(&mut self, folder: impl AsRef<Path>) {
        self.headers.weightless.insert(folder.as_ref().into());
    }

    /// Checks only the weight files of a run's base.
    ///
    /// # Errors
    /// If they are missing or damaged, or do not fit the configuration.
    pub fn weights(&mut self, order: &TrainOrder) -> Result<()> {
        self.headers.base_of(order).map(drop)
    }

    /// Checks a training run. Tokens are kept in temporary files, within `order.out` if that exists.
    ///
    /// # Errors
    /// Those that [`train`](crate::train) has from the inputs alone, up to its first evaluation.
    pub fn training(&mut self, order: &TrainOrder) -> Result<Checked> {
        let TrainOrder { recipe, model, data, init_adapter, reward_models, resume_from, .. } =
            order;
        let counts = |key: &Key| key.affects_check() || resume_from.is_some();
        let values = recipe.keys().values_of(counts);
        let tools = self.rows.tools.as_ref().map(|it| it.description().clone());
        let key = (model, data, init_adapter, reward_models, resume_from, values, tools);
        self.accepted.get(key, || {
            training::check(
                order,
                &mut self.headers,
                &mut self.rows,
                &mut self.images,
                &mut self.untrained,
            )
        })
    }

    /// Checks an evaluation, and returns the notes and warnings for the user.
    ///
    /// # Errors
    /// Those that [`evaluate_with`](crate::tasks::evaluate_with) has from the inputs alone.
    pub fn check_evaluation(
        &mut self,
        order: &EvalOrder,
        options: &EvalOptions,
    ) -> Result<Vec<Notice>> {
        let base = self.headers.base(&order.model, false)?;
        let how = order.quantization.unwrap_or(Quantization::AsStored { bfloat16: false });
        let spec =
            base.answering_with(order.adapter.as_deref(), how, options.allows_other_base())?;
        EncoderScorer::all(options.all_scorers(), &options.encoders)?;
        base.check_reward_models(&options.reward_models, options.recipe.as_ref(), how)?;
        let format = self.rows.format_of(&order.model)?;
        Candidate::check((format, &spec), order, options, self.rows.tasks_max(&order.data)?)
    }

    /// Checks a merge.
    ///
    /// # Errors
    /// If a file is missing or damaged, or the adapter cannot be merged into the base.
    pub fn merge(&mut self, order: &MergeOrder) -> Result<()> {
        self.merged_spec(order).map(drop)
    }

    /// Writes the result of a merge without its weights, like [`Checked::write_outline`].
    ///
    /// # Errors
    /// As [`Self::merge`], and if a file cannot be written.
    pub fn write_merge_outline(&mut self, order: &MergeOrder, folder: &Path) -> Result<()> {
        let (base, (spec, scores)) = (order.model.clone(), self.merged_spec(order)?);
        let format = ModelFormat::resolve_if_any(&base, Some(&order.adapter), None)?;
        let format = Arc::new(format.map(|it| it.files(false)).transpose()?.unwrap_or_default());
        let outline = Outline { base, spec, adapter: None, scores, format, stop_ids: Vec::new() };
        outline.write(folder)?;
        write_stop_tokens(folder, &stop_tokens_of(folder, &outline.spec))
    }

    /// Returns the configuration of a merged model, and whether it is a reward model.
    fn merged_spec(&mut self, order: &MergeOrder) -> Result<(ModelSpec, bool)> {
        let base = self.headers.base(&order.model, false)?;
        let mut adapter = base.load(&order.adapter)?;
        let fitted =
            base.expand_token_rows(&mut adapter).and_then(|()| adapter.fit_for_merge(&base.spec));
        let (mut spec, score) = fitted.map_err(|error| error.at(order.adapter.display()))?;
        if !order.other_base {
            require_own_base(base.base_mismatch(&adapter)?)?;
        }
        spec.tie_word_embeddings &= !adapter.changes_tables();
        Ok((spec, score.is_some()))
    }
}
