//! `fleetune generate`.

use std::path::PathBuf;

use clap::Args;
use fleetune_data::{Conversation, Message, Role};
use fleetune_model::generate::{Generator, Settings};
use serde_json::json;

use crate::Failure;
use crate::context::Context;
use crate::output::{Mode, sanitize};
use crate::recipe::{BaseModel, adapter_path};

/// Generates an answer to a prompt, with or without an adapter. Decoding is greedy unless a
/// temperature is given.
#[derive(Debug, Args)]
pub(crate) struct Generate {
    /// A model folder, a GGUF file, a model of the Hugging Face hub such as Qwen/Qwen2.5-0.5B, or
    /// a job such as job:12. An adapter stands for its base with it [default: the base of --adapter]
    #[arg(long, value_name = "PATH", required_unless_present = "adapter")]
    model: Option<PathBuf>,
    /// An adapter's folder, or a job such as job:last or job:12@best
    #[arg(long, value_name = "DIR")]
    adapter: Option<PathBuf>,
    /// System message before the prompt
    #[arg(long, value_name = "TEXT")]
    system: Option<String>,
    /// Maximum number of tokens to generate
    #[arg(long, default_value_t = 256)]
    max_new_tokens: usize,
    /// Sampling temperature; 0 always selects the most likely token
    #[arg(long, default_value_t = 0.0)]
    temperature: f64,
    /// Sample only from the most likely tokens that together have this probability
    #[arg(long)]
    top_p: Option<f64>,
    /// Sample only from this number of the most likely tokens
    #[arg(long)]
    top_k: Option<usize>,
    /// Random seed for sampling
    #[arg(long, default_value_t = 42)]
    seed: u64,
    /// The prompt
    #[arg(required = true)]
    prompt: Vec<String>,
}

impl Generate {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let output = &context.output;
        let settings = self.settings()?;
        let base = BaseModel::of(context, self.model.as_deref(), self.adapter.as_deref())?;
        let adapter = base.adapter.map(|name| adapter_path(context, &name)).transpose()?;
        let generator = Generator::load(&base.path, adapter.as_deref())?;
        if let Some(warning) = generator.warning() {
            output.note(&format!("warning: {}", sanitize(warning)));
        }
        let prompt = self.prompt.join(" ");
        let conversation = match &self.system {
            Some(system) => Conversation::new(vec![
                Message::new(Role::System, system.as_str()),
                Message::new(Role::User, prompt.as_str()),
            ])
            .map_err(|error| Failure::new("input", error))?,
            None => Conversation::question(&prompt),
        };
        // Generation continues after the pipe is closed, because answers are short.
        let mut printed = Ok(());
        let streams = output.mode != Mode::Json;
        let answer = generator.answer(&conversation, &settings, |fragment| {
            if streams && printed.is_ok() {
                printed = output.raw(&sanitize(fragment));
            }
        })?;
        printed?;
        if streams {
            return output.raw("\n");
        }
        output.line(
            &json!({
                "prompt": prompt,
                "answer": answer.text,
                "tokens": answer.ids.len(),
                "ended": format!("{:?}", answer.end).to_lowercase(),
            })
            .to_string(),
        )
    }

    fn settings(&self) -> Result<Settings, Failure> {
        let refuse = |key: &str, found: f64, expected: &str| {
            Err(Failure::usage(&format!("--{key} is {found}, expected {expected}")))
        };
        if !(0.0..=100.0).contains(&self.temperature) {
            return refuse("temperature", self.temperature, "0 to 100");
        }
        if let Some(p) = self.top_p.filter(|p| !(*p > 0.0 && *p <= 1.0)) {
            return refuse("top-p", p, "above 0, at most 1");
        }
        if self.top_k == Some(0) {
            return refuse("top-k", 0.0, "at least 1");
        }
        Ok(Settings {
            max_new_tokens: self.max_new_tokens,
            temperature: self.temperature,
            top_p: self.top_p,
            top_k: self.top_k,
            seed: self.seed,
            ..Settings::default()
        })
    }
}

/// Generates an answer with greedy decoding.
pub(crate) fn greedy(
    generator: &Generator,
    prompt: &str,
    max_new_tokens: usize,
) -> Result<String, Failure> {
    let settings = Settings { max_new_tokens, ..Settings::default() };
    Ok(generator.answer(&Conversation::question(prompt), &settings, |_| {})?.text)
}
