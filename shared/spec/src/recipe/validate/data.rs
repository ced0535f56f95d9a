//! Validation of keys about data.

use super::super::enums::{FinetuningTask, LabelNames, OneOrMany, Sampling, TruncationMode};
use super::super::style_choice::StyleChoice;
use super::super::{
    DataFormat, DataNames, DataSettings, HeldOut, Mixing, Packing, PromptStyle, RecipeError,
    RecipeKeys,
};
use super::generation;
use super::range::{Rules, SMALLEST, refuse};

/// Largest `max_length`, in tokens.
pub const LENGTH_MAX: u64 = 1 << 24;

pub(super) fn data(rules: Rules, file: &RecipeKeys) -> Result<DataSettings, RecipeError> {
    let paths = paths(rules, "dataset_name", file.dataset_name.as_ref())?;
    if paths.is_empty() && !file.kind().is_scripted() {
        return Err(RecipeError::Missing {
            key: "dataset_name",
            expected: "a JSON or JSONL file, or a list of them",
        });
    }
    let has_both = file.chat_template.is_some() && file.chat_template_path.is_some();
    rules.absent(&[("chat_template", has_both)], "where `chat_template_path` is set")?;
    check_row_templates(rules, file)?;
    rules.path("image_folder", file.image_folder.as_ref())?;
    let is_plain = is_written(file.prompt_template.as_ref())
        && file.dataset_format == Some(DataFormat::PromptCompletion);
    Ok(DataSettings {
        mixing: mixing(rules, file, paths.len())?,
        paths,
        split: rules.path("dataset_split", file.dataset_split.as_ref())?.unwrap_or("train".into()),
        config: rules.path("dataset_config", file.dataset_config.as_ref())?,
        held_out: held_out(rules, file)?,
        held_out_rows_max: file
            .max_eval_samples
            .map(|n| rules.count("max_eval_samples", Some(n), 0, 1, 1 << 40))
            .transpose()?,
        stratify_by: rules.path("stratify_by_column", file.stratify_by_column.as_ref())?,
        format: layout(rules, file)?,
        text_field: rules
            .path("dataset_text_field", file.dataset_text_field.as_ref())?
            .unwrap_or("text".into()),
        names_text_field: file.dataset_text_field.is_some(),
        names: names(rules, file)?,
        rows_max: file
            .max_samples
            .map(|n| rules.count("max_samples", Some(n), 0, 1, 1 << 40))
            .transpose()?
            .map(|n| n as u64),
        max_length: max_length(rules, file)?,
        over_length: file.over_length.unwrap_or_default(),
        truncation: file.truncation_mode.unwrap_or(
            match file.task.unwrap_or_default().answers_prompts() {
                true => TruncationMode::KeepEnd,
                false => TruncationMode::KeepStart,
            },
        ),
        packing: packing(rules, file)?,
        assistant_only_loss: file.assistant_only_loss.unwrap_or(true),
        completion_only_loss: file.completion_only_loss.unwrap_or(true),
        chat_template: rules.path("chat_template", file.chat_template.as_ref())?,
        chat_template_path: rules.path("chat_template_path", file.chat_template_path.as_ref())?,
        template_arguments: file.chat_template_kwargs.clone().unwrap_or_default(),
        sampling: sampling(rules, file)?,
        encoding: file.dataset_encoding.clone(),
        system_prompt: file.system_prompt.clone(),
        style: match file.prompt_style {
            Some(StyleChoice::Chat) => Some(PromptStyle::Chat),
            Some(StyleChoice::Plain) => Some(PromptStyle::Plain),
            None => is_plain.then_some(PromptStyle::Plain),
        },
        prompt_template: file.prompt_template.clone(),
        completion_template: file.completion_template.clone(),
        id2label: file.id2label.as_ref().map(LabelNames::by_code),
        inherited: None,
        generates: file.kind().makes_rows(),
    })
}

fn is_written(template: Option<&String>) -> bool {
    template.is_some_and(|source| !source.is_empty())
}

/// Refuses templates and labels that the format of the rows has no place for.
fn check_row_templates(rules: Rules, file: &RecipeKeys) -> Result<(), RecipeError> {
    let labels = file.id2label.as_ref().map(LabelNames::by_code).unwrap_or_default();
    if let Some((code, _)) = labels.iter().find(|(_, name)| name.trim().is_empty()) {
        rules.refuse("id2label", format!("empty for `{code}`"), "a name for each label")?;
    }
    let prompt = ("prompt_template", is_written(file.prompt_template.as_ref()));
    let completion = ("completion_template", is_written(file.completion_template.as_ref()));
    let limit = rules.count("shorten_prompts_to", file.shorten_prompts_to, 0, 0, LENGTH_MAX)?;
    match layout(rules, file)? {
        DataFormat::Text | DataFormat::Tokenized => rules.absent(
            &[
                prompt,
                completion,
                ("id2label", !labels.is_empty()),
                ("shorten_prompts_to", limit > 0),
            ],
            "where `dataset_format` is text or tokenized; `prompt_completion` gives plain text",
        ),
        DataFormat::Preference => rules.absent(
            &[completion],
            "for pairs, whose answers are the columns `chosen` and `rejected`",
        ),
        _ => Ok(()),
    }
}

fn max_length(rules: Rules, file: &RecipeKeys) -> Result<usize, RecipeError> {
    if file.task.unwrap_or_default().answers_prompts() {
        return generation::max_length(rules, file);
    }
    let default = if file.kind().is_scripted() { 2048 } else { 1024 };
    rules.count("max_length", file.max_length, default, 2, LENGTH_MAX)
}

fn sampling(rules: Rules, file: &RecipeKeys) -> Result<Sampling, RecipeError> {
    let Some(shuffles) = file.shuffle_dataset else {
        return Ok(file.train_sampling_strategy.unwrap_or_default());
    };
    let other = [("train_sampling_strategy", file.train_sampling_strategy.is_some())];
    rules.absent(&other, "where `shuffle_dataset` is set")?;
    Ok(if shuffles { Sampling::Random } else { Sampling::Sequential })
}

fn paths(
    rules: Rules,
    key: &'static str,
    value: Option<&OneOrMany>,
) -> Result<Vec<String>, RecipeError> {
    let paths = value.map(OneOrMany::to_vec).unwrap_or_default();
    for one in &paths {
        rules.path(key, Some(one))?;
    }
    Ok(paths)
}

/// Columns that `dataset_columns` can rename.
const COLUMNS: [&str; 17] = [
    "messages",
    "conversations",
    "prompt",
    "completion",
    "chosen",
    "rejected",
    "label",
    "instruction",
    "input",
    "output",
    "system",
    "history",
    "tools",
    "input_ids",
    "labels",
    "image",
    "images",
];
const MESSAGE_KEYS: [&str; 4] = ["role", "content", "tool_calls", "reasoning_content"];
const ROLES: [&str; 4] = ["system", "user", "assistant", "tool"];

fn names(rules: Rules, file: &RecipeKeys) -> Result<DataNames, RecipeError> {
    let columns = file.dataset_columns.clone().unwrap_or_default();
    known_names(rules, "dataset_columns", columns.keys(), &COLUMNS)?;
    let message_keys = file.message_property_mappings.clone().unwrap_or_default();
    known_names(rules, "message_property_mappings", message_keys.keys(), &MESSAGE_KEYS)?;
    let roles = file.message_roles.clone().unwrap_or_default();
    known_names(rules, "message_roles", roles.keys(), &ROLES)?;
    let roles = roles.into_iter().map(|(role, names)| (role, names.to_vec())).collect();
    Ok(DataNames { columns, message_keys, roles })
}

fn known_names<'a>(
    rules: Rules,
    key: &str,
    found: impl IntoIterator<Item = &'a String>,
    known: &[&str],
) -> Result<(), RecipeError> {
    match found.into_iter().find(|name| !known.contains(&name.as_str())) {
        Some(name) => {
            let expected = format!("names for some of {}", known.join(", "));
            rules.refuse(key, format!("set for `{name}`"), expected)
        }
        None => Ok(()),
    }
}

fn mixing(rules: Rules, file: &RecipeKeys, sets: usize) -> Result<Option<Mixing>, RecipeError> {
    let Some(weights) = &file.dataset_probabilities else {
        let key = [("stopping_strategy", file.stopping_strategy.is_some())];
        rules.absent(&key, "where `dataset_probabilities` is absent")?;
        return Ok(None);
    };
    if weights.len() != sets {
        let expected = format!("{sets}, one for each of `dataset_name`");
        rules.refuse("dataset_probabilities", format!("{} numbers", weights.len()), expected)?;
    }
    for weight in weights {
        rules.number("dataset_probabilities", Some(*weight), 0.0, SMALLEST, 1e12)?;
    }
    let sum: f64 = weights.iter().sum();
    Ok(Some(Mixing {
        probabilities: weights.iter().map(|weight| weight / sum).collect(),
        stopping: file.stopping_strategy.unwrap_or_default(),
    }))
}

fn held_out(rules: Rules, file: &RecipeKeys) -> Result<HeldOut, RecipeError> {
    let sets = paths(rules, "eval_dataset", file.eval_dataset.as_ref())?;
    let split = rules.path("eval_dataset_split", file.eval_dataset_split.as_ref())?;
    let is_sampled = file.max_eval_samples.is_some();
    if sets.is_empty() {
        let keys = [("eval_dataset_split", split.is_some()), ("max_eval_samples", is_sampled)];
        rules.absent(&keys, "without `eval_dataset`")?;
    }
    if !is_sampled && file.test_split_size.is_none() {
        let key = [("stratify_by_column", file.stratify_by_column.is_some())];
        rules.absent(&key, "without `test_split_size` or `max_eval_samples`")?;
    }
    match file.test_split_size {
        None if sets.is_empty() => Ok(HeldOut::None),
        None => Ok(HeldOut::Sets(sets)),
        Some(_) if !sets.is_empty() => {
            rules.absent(&[("test_split_size", true)], "where `eval_dataset` is set")?;
            Ok(HeldOut::Sets(sets))
        }
        Some(part) if part > 0.0 && part < 1.0 => Ok(HeldOut::Part(part)),
        Some(rows) if (1.0..=1e12).contains(&rows) && rows.fract() == 0.0 => {
            Ok(HeldOut::Rows(rows as u64))
        }
        Some(other) => refuse(
            "test_split_size",
            other,
            "a fraction above 0 and below 1, or a whole number of rows above 0; to hold out no rows, \
             remove the key",
        ),
    }
}

/// Returns the format of the rows. Preference tuning determines it by the task.
fn layout(rules: Rules, file: &RecipeKeys) -> Result<DataFormat, RecipeError> {
    use DataFormat::{Kto, Preference};
    let named = file.dataset_format.unwrap_or_default();
    let needed = match file.task.unwrap_or_default() {
        FinetuningTask::Sft if matches!(named, Kto | Preference) => {
            let expected = "a format with single completions where `task` is sft";
            rules.refuse("dataset_format", format_name(named), expected)?;
            return Ok(named);
        }
        FinetuningTask::Sft | FinetuningTask::Loop => return Ok(named),
        task if task.answers_prompts() => return Ok(named),
        FinetuningTask::Kto => Kto,
        _ => Preference,
    };
    if matches!(named, Kto | Preference) && named != needed {
        rules.refuse(
            "dataset_format",
            format_name(named),
            format!("{} for this task", format_name(needed)),
        )?;
    }
    Ok(needed)
}

fn format_name(format: DataFormat) -> &'static str {
    match format {
        DataFormat::Kto => "kto",
        DataFormat::Preference => "preference",
        _ => "another",
    }
}

fn packing(rules: Rules, file: &RecipeKeys) -> Result<Packing, RecipeError> {
    let task = file.task.unwrap_or_default();
    let packs = file.packing.unwrap_or(false);
    rules.absent(&[("packing", packs && task != FinetuningTask::Sft)], "unless `task` is sft")?;
    let is_unused = !packs && file.packing_strategy.is_some();
    rules.absent(&[("packing_strategy", is_unused)], "unless `packing` is true")?;
    Ok(Packing(packs.then(|| file.packing_strategy.unwrap_or_default())))
}
