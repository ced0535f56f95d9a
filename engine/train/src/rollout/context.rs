//! Settings and rewards that all parts of a rollout read.

use fleetune_data::{ModelFormat, Prompt, Reply, ScoredTexts};
use fleetune_model::Model;
use fleetune_model::generate::TextCodec;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::recipe::{Algorithm, DataSettings, Online};
use fleetune_shared::{DecodeLimits, Recipe, RewardInput, TrainOrder};
use serde_json::Value;

use super::passes::PassLimits;
use crate::Result;
use crate::answering::Reading;
use crate::answering::tools::rewards_of_rollouts;
use crate::encoder_folders::encoder_folders;
use crate::scoring::Panel;
use crate::setup::{PromptData, Setup};

pub(super) fn steps_per_epoch(prompts: &PromptData) -> u64 {
    let settings = &prompts.online.generation;
    (prompts.train.len() / settings.prompts()) as u64 * settings.steps()
}

/// The parts of a run that no step changes.
pub(super) struct Context<'a> {
    pub(super) recipe: &'a Recipe,
    pub(super) online: &'a Online,
    pub(super) prompts: &'a PromptData,
    /// Settings by which the prompts were read, with those of an earlier stage.
    pub(super) data: DataSettings,
    pub(super) codec: Option<TextCodec>,
    pub(super) tools: Option<&'a Toolbox>,
    pub(super) rewards: Panel,
    /// Encoder of the rows of reward models, if there are any.
    pub(super) scored_texts: Option<ScoredTexts<'a>>,
    /// Tokens that end an answer.
    pub(super) stop_ids: Vec<u32>,
    pub(super) limits: PassLimits,
    /// Tokens of the longest prompt, held-out ones included.
    pub(super) longest_prompt: usize,
    /// Limits of the decoder for that prompt.
    pub(super) decoder: DecodeLimits,
}

impl<'a> Context<'a> {
    pub(super) fn new(
        order: &TrainOrder,
        setup: &'a Setup,
        prompts: &'a PromptData,
        model: &Model,
    ) -> Result<Self> {
        let (recipe, online, spec) = (&setup.recipe, &prompts.online, model.spec());
        let format = setup.format.as_ref();
        let codec = format.map(|format| TextCodec::of(format.clone(), spec)).transpose()?;
        let data =
            format.map_or_else(|| recipe.data.clone(), |it| recipe.data.inheriting(it.prompting()));
        let texts = |_| ScoredTexts::new(&data, format.map(ModelFormat::tokenizer), spec);
        let rollouts = setup.rollouts.expect("the set-up plans the rollouts of all prompts");
        let tools = setup.tools.as_ref();
        let rewards = rewards_of_rollouts(recipe, tools)?;
        Ok(Self {
            longest_prompt: prompts.longest(),
            decoder: rollouts.sizes.decoder,
            recipe,
            online,
            prompts,
            scored_texts: online.reward_models().next().map(texts).transpose()?,
            data,
            tools,
            rewards: Panel::new(&rewards, &encoder_folders(order))?,
            stop_ids: codec.as_ref().map_or(&spec.eos_token_ids[..], TextCodec::stop_ids).to_vec(),
            codec,
            limits: PassLimits {
                answers: recipe.batching.micro_batch * online.algorithm.answers_per_row(),
                tokens: setup.plan.sub_batch_tokens(recipe, order.device).unwrap_or(usize::MAX),
                unit: online.algorithm.answers_per_row(),
                shares_prompts: spec.shares_prefixes(),
            },
        })
    }

    /// Returns the divisor of logits in losses. Online DPO applies the temperature only in sampling.
    pub(super) fn temperature(&self) -> f64 {
        match self.online.algorithm {
            Algorithm::OnlineDpo(_) => 1.0,
            _ => self.online.generation.temperature,
        }
    }

    /// Returns whether the loss rewards entropy, now or later.
    pub(super) fn has_entropy_bonus(&self) -> bool {
        matches!(&self.online.algorithm, Algorithm::Grpo(grpo)
            if grpo.entropy_coef != 0.0 || grpo.adaptive_entropy.is_some())
    }

    /// Returns lines for the log about what surprises people in such a run.
    pub(super) fn remarks(&self) -> Vec<String> {
        let (Online { algorithm, generation, .. }, file) = (self.online, self.recipe.keys());
        let mut remarks = vec![format!(
            "each generation samples {} answers to {} prompts, of at most {} tokens; optimizer \
             steps for each generation: {}",
            generation.batch,
            generation.prompts(),
            generation.max_completion_length,
            generation.steps()
        )];
        let DecodeLimits { cache_tokens, sequences, .. } = self.decoder;
        let whole = generation.cache_tokens(self.longest_prompt, self.limits.shares_prompts);
        if cache_tokens < whole {
            remarks.push(format!(
                "memory is short, so at most {sequences} answers run at a time, with {cache_tokens} of {whole} tokens of KV cache"
            ));
        }
        if let Algorithm::Grpo(grpo) = algorithm {
            if file.loss_type.is_none() {
                remarks.push(
                    "`loss_type` is dapo, TRL's default; DeepSeekMath's GRPO is `grpo`".into(),
                );
            }
            if grpo.beta == 0.0 {
                remarks.push(
                    "`beta` is 0, so there is no KL penalty against a reference model".into(),
                );
            }
        }
        if !matches!(algorithm, Algorithm::OnlineDpo(_)) {
            remarks.push("advantages sum to 0, so the loss is near 0 and does not fall as the model learns; watch `reward`".into());
        }
        if file.learning_rate.is_none() && self.recipe.method.makes_adapter() {
            let rate = self.recipe.schedule.learning_rate;
            remarks.push(format!(
                "`learning_rate` is {rate:.0e}; 1e-5 to 1e-4 is usual for an adapter"
            ));
        }
        remarks
    }

    /// Returns how the answers to a prompt are read, unless the model has no tokenizer.
    pub(super) fn reading(&self, prompt: &Prompt) -> Result<Option<Reading<'_>>> {
        let Some(codec) = &self.codec else { return Ok(None) };
        let reading = Reading::of_prompt(codec, (prompt, &self.data), self.tools)?;
        Ok(Some(reading.with_stops(self.recipe.stop_strings(), true)))
    }

    /// Returns the tokens of an answer with its reply and its row.
    pub(super) fn reward_input(
        &self,
        prompt: &Prompt,
        answer: &[u32],
        reply: &Reply,
    ) -> Result<RewardInput> {
        let reply = if self.codec.is_some() { reply } else { &Reply::plain(&self.text(answer)?) };
        let asked = match &prompt.prompt {
            Value::Null => self.text(&prompt.input_ids)?.into(),
            written => written.clone(),
        };
        Ok(reply.reward_input(asked, prompt.columns.clone(), answer.to_vec()))
    }

    /// Returns the text of tokens without special ones, or their ids for a model without a tokenizer.
    fn text(&self, ids: &[u32]) -> Result<String> {
        Ok(match &self.codec {
            Some(codec) => codec.tokenizer().decode_without_specials(ids)?,
            None => Vec::from_iter(ids.iter().map(u32::to_string)).join(" "),
        })
    }
}
