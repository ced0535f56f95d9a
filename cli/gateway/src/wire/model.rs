//! Creation of training clients, and their optimizer.

use std::collections::BTreeMap;

use fleetune_shared::loop_commands::{AdamStep, Command};
use fleetune_shared::{LoopLora, LoopStart};
use serde::Deserialize;
use serde_json::Value;

use crate::error::{Error, Result};
use crate::jobs::NewJob;

/// Body of `create_model`, or with a `path` of `load_weights`.
#[derive(Deserialize)]
pub(crate) struct ModelRequest {
    pub(crate) session_id: String,
    model_seq_id: u64,
    pub(crate) base_model: Option<String>,
    lora_config: Option<LoraConfig>,
    path: Option<String>,
    /// Whether the optimizer's state is loaded too.
    #[serde(default)]
    optimizer: bool,
    optimizer_config: Option<Optimizer>,
    user_metadata: Option<BTreeMap<String, Value>>,
}

#[derive(Deserialize)]
struct LoraConfig {
    rank: u64,
    seed: Option<i128>,
    train_attn: Option<bool>,
    train_mlp: Option<bool>,
    train_unembed: Option<bool>,
}

#[derive(Deserialize)]
struct Optimizer {
    #[serde(rename = "type")]
    name: String,
}

impl ModelRequest {
    /// Returns the model's id. After `load_weights`, the SDK computes the same.
    pub(crate) fn model_id(&self) -> String {
        format!("{}:train:{}", self.session_id, self.model_seq_id)
    }

    pub(crate) fn job(&self) -> Result<NewJob> {
        require_adam(self.optimizer_config.as_ref())?;
        let start = match (&self.path, &self.base_model, &self.lora_config) {
            (Some(path), ..) => LoopStart::Saved {
                path: path.parse().map_err(Error::refused)?,
                with_optimizer: self.optimizer,
            },
            (None, Some(model), Some(config)) => {
                LoopStart::Base { model: model.clone(), lora: config.lora() }
            }
            _ => return Err(Error::refused("expected `path`, or `base_model` and `lora_config`")),
        };
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let entries = self.user_metadata.iter().flatten();
        let user_metadata = entries.map(|(key, value)| (key.clone(), text(value))).collect();
        Ok(NewJob { start, user_metadata, only_samples: false })
    }
}

impl LoraConfig {
    fn lora(&self) -> LoopLora {
        LoopLora {
            rank: self.rank,
            seed: self.seed.map(|seed| seed as u64),
            attention: self.train_attn.unwrap_or(true),
            mlp: self.train_mlp.unwrap_or(true),
            head: self.train_unembed.unwrap_or(true),
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct StepRequest {
    pub(crate) model_id: String,
    pub(crate) seq_id: u64,
    adam_params: Option<AdamStep>,
    optimizer_params: Option<Optimizer>,
}

impl StepRequest {
    pub(crate) fn command(&self) -> Result<Command> {
        require_adam(self.optimizer_params.as_ref())?;
        self.adam_params.map(Command::Step).ok_or_else(|| Error::refused("expected `adam_params`"))
    }
}

fn require_adam(optimizer: Option<&Optimizer>) -> Result<()> {
    match optimizer {
        Some(Optimizer { name }) if name != "adamw" => {
            Err(Error::unsupported(&format!("the optimizer `{name}`"), "use `AdamParams`"))
        }
        _ => Ok(()),
    }
}
