//! Flags that set keys of a recipe.

use clap::{Args, ValueEnum};
use fleetune_shared::recipe::RecipeKeys;
use serde_json::{Value, json};

use crate::Failure;
use crate::commands::options::method::{Method, TASKS};
use crate::output::Output;
use crate::recipe::{RecipeOnDisk, SetArgs, keys_of};

/// Recipe keys that can be set by flags.
#[derive(Debug, Default, Args)]
pub(super) struct Keys {
    /// Training method [default: the recipe's, or lora]
    #[arg(long, value_enum, value_name = "METHOD")]
    method: Option<Method>,
    /// Training objective [default: the recipe's, or sft]
    ///
    /// For a task that generates completions and has no recipe, a step has the fewest micro-batches
    /// that make whole groups, and the reward takes no memory.
    #[arg(long, value_name = "TASK", value_parser = TASKS)]
    task: Option<String>,
    /// Rank of the adapter [default: the recipe's, or 8]
    #[arg(long, value_name = "R")]
    rank: Option<u64>,
    /// Layers that get an adapter: all-linear, or names such as q_proj,v_proj
    #[arg(long, value_name = "NAMES", alias = "target-modules")]
    target: Option<String>,
    /// Maximum tokens in a row
    #[arg(long, value_name = "TOKENS", alias = "max-length")]
    seq: Option<u64>,
    /// Rows in a micro-batch [default: the recipe's, or 1]
    #[arg(long, value_name = "ROWS")]
    micro_batch: Option<u64>,
    /// Optimizer, as in a recipe: adamw_torch, adamw_8bit, paged_adamw_8bit, adafactor …
    #[arg(long, value_name = "NAME")]
    optim: Option<String>,
    /// Gradient checkpointing: true, false, or a level
    #[arg(long, value_name = "LEVEL", num_args = 0..=1, default_missing_value = "true")]
    gradient_checkpointing: Option<String>,
    /// Quantisation of the base model
    #[arg(long, value_enum, value_name = "HOW", alias = "quant")]
    quantization: Option<QuantizationArg>,
    /// Data type of weights that are not quantised: float32 or bfloat16
    #[arg(long)]
    dtype: Option<String>,
    #[command(flatten)]
    set: SetArgs,
}

/// Quantisation of the base model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum QuantizationArg {
    None,
    Nf4,
    /// NF4 with quantised scales
    #[value(name = "nf4-dq")]
    Nf4Dq,
    Int8,
    /// A 4-bit GPTQ model, with `--runtime hf`
    Gptq,
}

impl Keys {
    pub(super) fn is_gptq(&self) -> bool {
        self.quantization == Some(QuantizationArg::Gptq)
    }

    /// Applies the flags to a recipe; `--set` has the last word.
    pub(super) fn apply_to(&self, disk: &mut RecipeOnDisk, output: &Output) -> Result<(), Failure> {
        let mut keys = keys_of(&disk.file);
        let mut put = |more: Value| {
            if let Value::Object(more) = more {
                keys.extend(more);
            }
        };
        // The recipe may select full fine-tuning.
        if matches!(self.method, Some(Method::Lora | Method::Qlora | Method::Dora)) {
            put(json!({"use_peft": true}));
        }
        put(self.method.unwrap_or(Method::Lora).keys_with(self.task.as_deref()));
        match self.quantization {
            None => {}
            Some(QuantizationArg::None | QuantizationArg::Gptq) => put(
                json!({"load_in_4bit": null, "load_in_8bit": null, "bnb_4bit_use_double_quant": null}),
            ),
            Some(QuantizationArg::Nf4) => {
                put(json!({"load_in_4bit": true, "bnb_4bit_use_double_quant": false}));
            }
            Some(QuantizationArg::Nf4Dq) => {
                put(json!({"load_in_4bit": true, "bnb_4bit_use_double_quant": true}));
            }
            Some(QuantizationArg::Int8) => put(json!({"load_in_8bit": true})),
        }
        let mut number = |key: &str, value: Option<u64>| {
            if let Some(value) = value {
                put(json!({key: value}));
            }
        };
        number("r", self.rank);
        number("max_length", self.seq);
        number("per_device_train_batch_size", self.micro_batch);
        if let Some(names) = &self.target {
            put(json!({"target_modules": match names.as_str() {
                "all-linear" => json!("all-linear"),
                names => json!(names.split([',', '+']).map(str::trim).collect::<Vec<_>>()),
            }}));
        }
        if let Some(name) = &self.optim {
            // Papers and tables use these short names.
            let name = match name.to_ascii_lowercase().as_str() {
                "adamw" | "adam" => "adamw_torch".to_owned(),
                other => other.to_owned(),
            };
            put(json!({"optim": name}));
        }
        if let Some(level) = &self.gradient_checkpointing {
            put(json!({"gradient_checkpointing": match level.as_str() {
                "true" => json!(true),
                "false" => json!(false),
                level => json!(level),
            }}));
        }
        if let Some(dtype) = &self.dtype {
            let dtype = match dtype.as_str() {
                // These types have the same size, and only the size matters here.
                "bf16" | "fp16" | "float16" => "bfloat16",
                "fp32" => "float32",
                other => other,
            };
            put(json!({"dtype": dtype}));
        }
        keys.retain(|_, value| !value.is_null());
        disk.file = RecipeKeys::from_value(Value::Object(keys))?;
        disk.change(&self.set.changes()?, output)
    }
}
