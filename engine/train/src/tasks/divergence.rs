//! KL divergence of a model in training from its initial weights, on the completions that it sampled.

use fleetune_compute::memory;
use fleetune_data::batch::TokenRow;
use fleetune_data::chat::episodes::episode_of;
use fleetune_model::Model;
use fleetune_model::generate::{AdaptedModel, Response};
use fleetune_shared::phase::Phase;

use super::encode::Encoded;
use super::measure::Answered;
use crate::Observer;
use crate::answering::completed;
use crate::initial_weights::InitialWeights;
use crate::step_source::Halt;

/// Name of the metric, which tasks with rewards report too.
pub(super) const EVAL_KL: &str = "eval_objective/kl";

/// Returns the row in which the tokens that the model has sampled for a task have labels.
fn sampled_row(task: &Encoded, response: &Response) -> Option<TokenRow> {
    // An observation follows the images of the prompt, so they keep their places.
    let prompt = task.prompt.as_ref()?.map_ref(|_| response.prompt.clone());
    let results = episode_of(&response.reply).map_or(&[][..], |it| &it.result_tokens);
    Some(completed(&prompt, &response.ids, results))
}

/// Returns the mean of `ln p(completion) − ln p_initial(completion)` in nats, or `None` without
/// completions. This estimates the KL divergence if `model` sampled them at temperature 1.
pub(super) fn kl_divergence(
    (model, initial): (&mut Model, &InitialWeights),
    (tasks, answers): (&[Encoded], &[Answered]),
    steps_done: u64,
    observer: &dyn Observer,
) -> Result<Option<f64>, Halt> {
    let row = |it: &Answered| sampled_row(&tasks[it.task], &it.response);
    let rows: Vec<TokenRow> =
        answers.iter().filter(|it| !it.response.ids.is_empty()).filter_map(row).collect();
    if rows.is_empty() {
        return Ok(None);
    }
    if steps_done == 0 {
        return Ok(Some(0.0));
    }
    let phase = Phase::begin("measuring the KL divergence", 2 * rows.len());
    let total = |model: &Model| -> Result<f64, Halt> {
        let mut sum = 0.0;
        for row in &rows {
            let weights = AdaptedModel { model, adapter: None };
            sum += weights.log_likelihoods(std::slice::from_ref(row), 0)?[0].sum;
            memory::check()?;
            phase.advance();
            Halt::if_requested(observer)?;
        }
        Ok(sum)
    };
    let own = total(model)?;
    let reference = initial.with(model, total)??;
    Ok(Some((own - reference) / rows.len() as f64))
}
