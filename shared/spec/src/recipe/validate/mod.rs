//! Conversion of a [`RecipeKeys`] to a [`Recipe`]: ranges, combinations and defaults.

pub(crate) mod custom_loop;
pub(crate) mod data;
mod generation;
mod images;
mod losses;
mod method;
mod objective;
mod online;
mod range;
mod requirements;
pub(crate) mod rewards;
pub mod scorers;
pub mod tools;
pub mod training;

use range::Rules;
pub(crate) use range::refuse;
pub(super) use rewards::{PROGRAM, URL};
pub(super) use rewards::{hide_reward_target, is_extract_word, is_reward_text, usual_kind};
use serde::{Deserialize, Deserializer, de};

use super::enums::{CheckpointingChoice, CheckpointingLevel};
use super::{Recipe, RecipeError, RecipeKeys};
use crate::NotifyUrl;

fn validate(rules: Rules, file: RecipeKeys) -> Result<Recipe, RecipeError> {
    let model = rules.path("model_name_or_path", file.model_name_or_path.as_ref())?.ok_or(
        RecipeError::Missing {
            key: "model_name_or_path",
            expected: "a model folder or a GGUF file",
        },
    )?;
    let method = method::method(rules, &file)?;
    let data = data::data(rules, &file)?;
    let batching = training::batching(rules, &file)?;
    let tokens =
        batching.micro_batch as u64 * batching.accumulation as u64 * data.max_length as u64;
    if tokens > 1 << 32 {
        rules.refuse(
            "per_device_train_batch_size",
            format!("{tokens} tokens per optimizer step"),
            "at most 4294967296 (rows × accumulation × max_length)",
        )?;
    }
    objective::check_keys_of_task(rules, &file)?;
    let rewards = rewards::rewards(rules, &file)?;
    let objective = objective::objective(rules, &file, batching, &rewards)?;
    let scorers = scorers::scorers(rules, &file)?;
    let tools = tools::tools(rules, &file)?;
    if file.sweep.is_none() {
        let keys = [
            ("sweep_grow", file.sweep_grow.is_some()),
            ("sweep_mean_over_seeds", file.sweep_mean_over_seeds.is_some()),
            ("sweep_prune_by_loss", file.sweep_prune_by_loss.is_some()),
            ("sweep_tied_keys", file.sweep_tied_keys.is_some()),
            ("sweep_visions", file.sweep_visions.is_some()),
        ];
        rules.absent(&keys, "unless the recipe has a `sweep`")?;
    }
    let recipe = Recipe {
        name: name(rules, &file)?,
        streamed_blocks: 0,
        priority: file.priority.unwrap_or(0),
        notify: rules.waive(file.notify_url())?,
        requirements: requirements::requirements(rules, &file)?,
        model,
        init_adapter: rules.path("init_adapter", file.init_adapter.as_ref())?,
        quantization: method::quantization(rules, &file, &method)?,
        batching,
        duration: training::duration(rules, &file, &objective)?,
        schedule: training::schedule(rules, &file, &method)?,
        optim: training::optim(rules, &file)?,
        clip: training::clip(rules, &file)?,
        gradient_checkpointing: checkpointing_level(rules, &file)?,
        neftune_noise_alpha: file
            .neftune_noise_alpha
            .map(|alpha| rules.number("neftune_noise_alpha", Some(alpha), 0.0, 0.0, 1e3))
            .transpose()?
            .filter(|alpha| *alpha > 0.0),
        router_aux_loss_coef: file
            .router_aux_loss_coef
            .map(|it| rules.number("router_aux_loss_coef", Some(it), 0.0, 0.0, 1e3))
            .transpose()?,
        seed: file.seed.unwrap_or(42),
        checkpointing: training::checkpointing(rules, &file)?,
        evaluation: training::evaluation(
            rules,
            &file,
            &data.held_out,
            &objective,
            &rewards,
            tools.as_ref(),
        )?,
        loop_settings: file
            .kind()
            .is_scripted()
            .then(|| custom_loop::settings(rules, &file))
            .transpose()?,
        vision: images::images(rules, &file, &method)?,
        objective,
        scorers,
        tools: tools.map(Box::new),
        data,
        method,
        keys: file,
    };
    tools::check_used(rules, &recipe.keys, recipe.tools.as_deref())?;
    Ok(recipe)
}

fn checkpointing_level(rules: Rules, file: &RecipeKeys) -> Result<CheckpointingLevel, RecipeError> {
    let level = match file.gradient_checkpointing {
        // No activations are kept, so a retry has no higher level to try.
        None if !file.kind().trains() => CheckpointingLevel::Block,
        None => CheckpointingLevel::default(),
        Some(CheckpointingChoice::Switch(false)) => CheckpointingLevel::None,
        Some(CheckpointingChoice::Switch(true)) => CheckpointingLevel::Block,
        Some(CheckpointingChoice::Level(level)) => level,
    };
    if matches!(level, CheckpointingLevel::None | CheckpointingLevel::Selective) {
        rules.absent(
            &[("activation_offloading", file.activation_offloading == Some(true))],
            "unless `gradient_checkpointing` is `block` or `auto`",
        )?;
    }
    Ok(level)
}

/// Key that a recipe must leave out, because it has no meaning beside the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurplusKey {
    /// Name, which may continue with a dot and a part of the value.
    pub key: String,
    /// Rule for messages, such as "it to be left out unless `packing` is true".
    pub expected: String,
}

impl RecipeKeys {
    /// Returns the first fault of the recipe, if that is a key which it must leave out.
    #[must_use]
    pub fn surplus_key(&self) -> Option<SurplusKey> {
        let fault = |rules| validate(rules, self.clone()).err();
        let first = fault(Rules::Enforced)?;
        let is_surplus = fault(Rules::SurplusAllowed).as_ref() != Some(&first);
        match first {
            RecipeError::Value { key, expected, .. } if is_surplus => {
                Some(SurplusKey { key, expected })
            }
            _ => None,
        }
    }

    /// Returns the receiver of notifications.
    ///
    /// # Errors
    /// [`RecipeError::Value`] if it is no URL. The coordinator runs no program for a recipe.
    pub fn notify_url(&self) -> Result<Option<NotifyUrl>, RecipeError> {
        let Some(text) = &self.notify else { return Ok(None) };
        match NotifyUrl::parse(text) {
            None => refuse("notify", "invalid", "a URL, or `ntfy:` and a URL"),
            url => Ok(url),
        }
    }
}

fn name(rules: Rules, file: &RecipeKeys) -> Result<String, RecipeError> {
    let name = file.name.clone().unwrap_or_else(|| "job".into());
    if name.trim().is_empty() || name.chars().count() > 100 || name.chars().any(char::is_control) {
        rules.refuse("name", format!("{name:?}"), "1 to 100 printable characters")?;
    }
    Ok(name)
}

impl TryFrom<RecipeKeys> for Recipe {
    type Error = RecipeError;
    fn try_from(file: RecipeKeys) -> Result<Self, RecipeError> {
        validate(Rules::Enforced, file)
    }
}

impl RecipeKeys {
    /// Converts a recipe that some version has accepted. Ranges and combinations are not checked
    /// again, so that a stricter rule never makes a log or a checkpoint unreadable.
    ///
    /// # Errors
    /// If a value has no meaning in this version, such as the name of an unknown loss.
    pub fn into_accepted(self) -> Result<Recipe, RecipeError> {
        validate(Rules::Waived, self)
    }
}

/// Decodes a stored recipe as [`RecipeKeys::into_accepted`] does. Input of users needs [`Recipe::read`].
impl<'de> Deserialize<'de> for Recipe {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        RecipeKeys::deserialize_nested(from)?.into_accepted().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{
        Batching, Clip, CpoLoss, DpoLoss, Duration, EvalStrategy, FourBit, FourBitType, Objective,
        Quantization, Targets,
    };
    use super::*;
    use crate::ModelSpec;
    use crate::recipe::Method;

    fn read(extra: &str) -> Result<Recipe, RecipeError> {
        Recipe::read(&format!("model_name_or_path: base\ndataset_name: rows.jsonl\n{extra}"))
    }

    fn message(extra: &str) -> String {
        read(extra).expect_err(extra).to_string()
    }

    #[test]
    fn moments_have_the_configured_dtypes() {
        use super::super::MomentDtype::{Bfloat16, Float32};
        let moments = |keys: &str| read(keys).map(|recipe| recipe.optim.moments);
        let any = |args: &str| format!("optim: adamw_anyprecision\noptim_args: {args}");
        assert_eq!(moments("optim: adamw_anyprecision"), Ok([Float32; 2]));
        let both = any("momentum_dtype=bfloat16, variance_dtype=bfloat16");
        assert_eq!(moments(&both), Ok([Bfloat16; 2]));
        let one = any("use_kahan_summation=False,variance_dtype=bfloat16");
        assert_eq!(moments(&one), Ok([Float32, Bfloat16]));
        for (keys, expected) in [
            (any("variance_dtype=float16"), "`float32` or `bfloat16` there"),
            (any("use_kahan_summation=True"), "stochastic rounding"),
            (any("momentum=0.9"), "`momentum_dtype=…`"),
            ("optim_args: momentum_dtype=bfloat16".into(), "`adamw_anyprecision` takes some"),
        ] {
            let found = message(&keys);
            assert!(found.contains("optim_args") && found.contains(expected), "{found}");
        }
    }

    #[test]
    fn defaults_are_those_of_the_field() {
        let recipe = read("").unwrap();
        assert_eq!(recipe.duration, Duration::Epochs(3.0));
        assert_eq!(recipe.batching, Batching { micro_batch: 8, accumulation: 1 });
        assert_eq!(recipe.clip, Clip(Some(1.0)));
        assert_eq!(recipe.schedule.learning_rate, 2e-4);
        let Method::Lora(lora) = recipe.method else { panic!("another method") };
        assert_eq!((lora.r as f64, lora.use_rslora), (lora.lora_alpha, false), "scaled by one");
        assert_eq!(lora.target_modules, Targets::AllLinear);
    }

    #[test]
    fn bad_values_name_key_found_and_expected() {
        for (text, part) in [
            ("learning_rate: 0", "`learning_rate` is 0, expected"),
            ("learning_rate: -1", "`learning_rate` is -1"),
            ("learning_rate: .nan", "line 3 column 16: value `.nan` is not a finite"),
            ("learning_rate: 1e9", "`learning_rate` is 1000000000"),
            ("per_device_train_batch_size: 0", "`per_device_train_batch_size` is 0, expected 1 to"),
            (
                "per_device_train_batch_size: 60000\ngradient_accumulation_steps: 60000",
                "tokens per optimizer step",
            ),
            ("r: 0", "`r` is 0"),
            (
                "task: generate\nr: 4",
                "`r` is set, expected it to be left out where `task` is generate",
            ),
            (
                "task: generate\nkeep: best",
                "`keep` is set, expected it to be left out without `rewards`",
            ),
            ("task: generate\nkeep: best\nrewards: [json]", "`num_generations` is above 1"),
            ("task: generate\nnum_generations: 2\ntemperature: 0", "`temperature` is above 0"),
            ("task: generate\nresponse_format: {type: xml}", "expected the `type` text"),
            ("keep: best", "set `task` to generate"),
            ("num_train_epochs: 0", "`num_train_epochs` is 0"),
            (
                "num_train_epochs: 18446744073709551615",
                "`num_train_epochs` is 18446744073709552000",
            ),
            ("max_steps: 0", "`max_steps` is 0, expected a positive number"),
            ("max_stepz: 5", "unknown key `max_stepz`, did you mean `max_steps`?"),
            ("beta: 0.1", "`beta` is set, expected it to be left out where `task` is sft"),
            (
                "task: dpo\nloss_type: sigmoidal",
                "`loss_type` is sigmoidal, expected one of sigmoid, hinge",
            ),
            ("task: orpo\npacking: true", "`packing` is set"),
            ("load_in_4bit: true\nload_in_8bit: true", "`load_in_8bit` is set"),
            ("use_peft: false\nload_in_4bit: true", "`load_in_4bit` is set"),
            (
                "peft_type: IA3\nr: 8",
                "`r` is set, expected it to be left out where `peft_type` is IA3",
            ),
            ("test_split_size: 0", "`test_split_size` is 0"),
            ("test_split_size: 0", "rows above 0; to hold out no rows, remove the key"),
            ("eval_strategy: epoch", "`eval_strategy` is set, expected it to be left out without"),
            ("eval_strategy: never", "`eval_strategy` is"),
            ("init_lora_weights: eva", "`init_lora_weights` is eva"),
            (
                "lr_scheduler_type: warmup_stable_decay",
                "`lr_scheduler_kwargs.num_decay_steps` is missing",
            ),
            ("r: eight", "`r` is \"eight\""),
            ("use_peft: false\nr: 8", "`r` is set, expected it to be left out"),
            ("target_modules: '('", "`target_modules` is (, expected"),
        ] {
            let message = message(text);
            assert!(message.contains(part), "{text}: {message}");
        }
    }

    #[test]
    fn tasks_have_the_defaults_of_trl() {
        let recipe = read("task: dpo").unwrap();
        let Objective::Dpo(dpo) = recipe.objective else { panic!("another objective") };
        assert_eq!((dpo.losses.as_slice(), dpo.beta), ([(DpoLoss::Sigmoid, 1.0)].as_slice(), 0.1));
        let recipe = read("task: simpo\nuse_peft: false").unwrap();
        assert_eq!(recipe.schedule.learning_rate, 1e-6);
        let Objective::Cpo(cpo) = recipe.objective else { panic!("another objective") };
        assert_eq!((cpo.loss, cpo.alpha, cpo.simpo_gamma), (CpoLoss::Simpo, 0.0, 0.5));
    }

    #[test]
    fn quantization_follows_the_recipe() {
        let held = |extra| read(extra).unwrap().quantization;
        assert_eq!(held(""), Quantization::AsStored { bfloat16: false });
        assert_eq!(held("dtype: float32"), Quantization::Float32);
        assert_eq!(held("use_peft: false\ndtype: bfloat16"), Quantization::Bfloat16);
        let four = FourBit { kind: FourBitType::Nf4, double: true, bfloat16: false };
        let found = held("load_in_4bit: true\nbnb_4bit_use_double_quant: true");
        assert_eq!(found, Quantization::FourBit(four));
    }

    #[test]
    fn only_a_key_that_must_go_is_surplus() {
        for (keys, expected) in [
            ("r: 4", None),
            ("r: 0", None),
            ("r: 0\nbeta: 1", None),
            ("task: grpo\nrewards: [{regex: '('}]", None),
            ("beta: 1\nlearning_rate: 0", Some("beta")),
            ("use_peft: false\nr: 4", Some("r")),
            ("optim_args: momentum_dtype=bfloat16", Some("optim_args")),
        ] {
            let file = RecipeKeys::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"));
            assert_eq!(file.unwrap().surplus_key().map(|it| it.key).as_deref(), expected, "{keys}");
        }
    }

    #[test]
    fn a_bare_no_means_no() {
        let recipe = read("test_split_size: 5\neval_strategy: no").unwrap();
        assert_eq!(recipe.evaluation.strategy, EvalStrategy::No);
    }

    #[test]
    #[ignore = "slow"]
    fn bombs_are_refused() {
        let deep = format!("a: {}", "[".repeat(100_000));
        assert!(matches!(Recipe::read(&deep), Err(RecipeError::Syntax(_))));
        let mut bomb = String::from("a0: &a0 [x,x,x,x,x,x,x,x,x]\n");
        for i in 1..12 {
            let previous = format!("*a{},", i - 1).repeat(9);
            bomb += &format!("a{i}: &a{i} [{previous}]\n");
        }
        assert!(matches!(Recipe::read(&bomb), Err(RecipeError::Syntax(_))));
    }

    #[test]
    fn a_recipe_travels_as_its_file() {
        let recipe = read("r: 16\nmax_steps: 3\nsweep: {parameters: {r: [8, 16]}}").unwrap();
        let text = serde_json::to_string(&recipe).unwrap();
        assert_eq!(serde_json::from_str::<Recipe>(&text).unwrap(), recipe);
        assert!(Recipe::read(&text.replace("\"r\":16", "\"r\":0")).is_err());
    }

    #[test]
    fn recipe_is_checked_against_the_model() {
        let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,"num_hidden_layers":2,
            "num_attention_heads":4,"vocab_size":512,"max_position_embeddings":512,"rms_norm_eps":1e-5}"#;
        let model = ModelSpec::from_hf_config(config).unwrap();
        assert_eq!(read("").unwrap().fit_model(&model).unwrap().data.max_length, 512);
        let refused = |extra: &str| read(extra).unwrap().fit_model(&model).unwrap_err().to_string();
        let blocks = refused("layers_to_transform: [9]");
        assert!(blocks.contains("`layers_to_transform` is [9], expected blocks from 0 to 1"));
        let excluded = refused("target_modules: [q_proj]\nexclude_modules: [q_proj]");
        assert!(excluded.contains("`exclude_modules` is q_proj"), "{excluded}");
        assert!(refused("r: 65").contains("hidden_size, 64"));
        assert!(refused("max_length: 513").contains("max_position_embeddings, 512"));
        assert!(
            refused("target_modules: [q_proj, query]")
                .contains("`target_modules` is query, expected names of modules (q_proj")
        );
    }

    #[test]
    fn stored_recipe_is_decoded_although_a_rule_refuses_it() {
        for keys in [
            r#""learning_rate":11.0"#,
            r#""r":100000"#,
            r#""use_peft":false,"r":4"#,
            r#""beta":0.2"#,
            r#""eval_on_start":true"#,
            r#""task":"dpo","packing":true"#,
            r#""name":" ""#,
            r#""notify":"/bin/true""#,
        ] {
            let text = format!(r#"{{"model_name_or_path":"m","dataset_name":"d",{keys}}}"#);
            assert!(Recipe::read(&text).is_err(), "{keys}");
            let stored: Recipe = serde_json::from_str(&text).unwrap();
            assert_eq!(*stored.keys(), RecipeKeys::read(&text).unwrap());
            assert_eq!(stored.notify, None);
        }
    }
}
