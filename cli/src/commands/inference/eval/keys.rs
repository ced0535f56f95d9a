//! Options of an evaluation. Each is a flag of `fleetune eval`, and a key of a pipeline's `eval` stage.

use std::num::NonZeroUsize;

use clap::{Args, Command};
use fleetune_shared::recipe::read::type_mistake;
use fleetune_shared::recipe::sample_by::SampleBy;
use fleetune_shared::recipe::validate::tools::ToolKeys;
use fleetune_shared::recipe::{OneOrMany, Prompting};
use fleetune_train::tasks::EvalOptions;
use fleetune_train::tasks::options::{
    set_image_folder, set_likeliest_class, set_probability, set_stop, set_text_reading,
};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};

use crate::commands::options::prompt::PromptArgs;
use crate::commands::options::tools::ToolArgs;
use crate::limits::NUM_FEWSHOT_MAX;
use crate::recipe::TextReading;

/// The first token of a block is not predicted.
const BLOCK_OF_ONE: &str = "expected at least 2, or 0 for whole rows";
const NO_ROW: &str = "expected at least 1 row; leave the option out to use all rows";

// A doc comment here would replace the command's own help.
#[derive(Clone, Debug, Default, Args, Deserialize)]
#[serde(default)]
pub(crate) struct EvalKeys {
    /// Use only the first rows
    ///
    /// The first rows of a sorted file may lack some classes; --sample avoids that.
    #[arg(long, value_name = "COUNT", value_parser = parse_rows)]
    limit: Option<usize>,
    /// Use only a random sample of the rows, which is the same in every evaluation
    #[arg(long, value_name = "COUNT", value_parser = parse_rows, conflicts_with = "limit")]
    sample: Option<usize>,
    /// Encoding of a CSV file, such as shift_jis [default: that of --recipe, or else UTF-8 or UTF-16]
    ///
    /// The encoding of the model's training does not apply, since it describes other files.
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,
    /// Whether quotation marks enclose the cells of a CSV file; false reads them as text [default:
    /// that of --recipe, or else detected]
    #[arg(long, value_name = "BOOL")]
    quoting: Option<bool>,
    /// Part of a text file that is a row: line, paragraph or document [default: that of the recipe
    /// or of the model's training, or else line, but document for running text]
    #[arg(long, value_name = "UNIT", value_parser = parse_unit)]
    sample_by: Option<SampleBy>,
    /// Measure plain text in blocks of this many tokens, or with 0 whole [default: the `max_length` of
    /// a recipe or a training that splits texts, or else 0, but 512 for running text]
    #[arg(long, value_name = "COUNT", value_parser = parse_block_tokens)]
    block_tokens: Option<u32>,
    /// Folder of the images, absolute or relative to the file of the rows [default: that of --recipe,
    /// or else that file's]
    #[arg(long, value_name = "FOLDER")]
    image_folder: Option<String>,
    #[command(flatten)]
    #[serde(flatten)]
    format: PromptArgs,
    /// End a completion before this text, such as '\n'; may be given several times [default: the
    /// recipe's `stop`]
    ///
    /// `\n`, `\t` and `\\` stand for a line break, a tab and a backslash.
    #[arg(long, value_name = "TEXT", value_parser = parse_stop)]
    #[serde(deserialize_with = "one_or_many")]
    stop: Vec<String>,
    /// Put this many solved training rows before each question
    ///
    /// All rows and all models get the same examples, and none has the prompt of a row of --data.
    /// Each class gets an example before any gets a second. Without a chat template and without
    /// --stop, an empty line ends the completion.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 0,
        hide_default_value = true,
        alias = "num_fewshot"
    )]
    #[arg(value_parser = clap::value_parser!(u16).range(..=i64::from(NUM_FEWSHOT_MAX)))]
    pub(crate) num_fewshot: u16,
    /// The rows from which the examples are drawn [default: the `dataset_name` of --recipe]
    #[arg(long, value_name = "NAME", requires = "num_fewshot")]
    pub(crate) fewshot_data: Option<String>,
    /// For rows that expect a label, also score the likeliest class, as `acc` and `acc_norm`
    ///
    /// The classes are those of the model's training and of --data. Each costs a pass for each row.
    #[arg(long)]
    likeliest_class: bool,
    /// Save the probability of each completion, and show the accuracy of the surest rows
    #[arg(long)]
    probability: bool,
    #[command(flatten)]
    #[serde(flatten)]
    tool_args: ToolArgs,
    /// Also score the rows that the model was trained on, which are otherwise left out
    #[arg(long)]
    keep_trained_rows: bool,
    /// Maximum number of tokens in a completion [default: the recipe's, or else 64, or 256 with
    /// tools, and more for a row that expects more]
    ///
    /// The recipe's value is its `max_completion_length`, or else its `eval_max_new_tokens`. With
    /// the scorers of a training, the default is its `eval_max_new_tokens`. The results of tools count.
    #[arg(long)]
    pub(crate) max_new_tokens: Option<usize>,
    /// Do not measure the base beside an adapter, which halves the time
    ///
    /// Rewards and scorers are not called for the base either.
    #[arg(long)]
    pub(crate) no_base: bool,
    /// Measure an adapter even if it was trained on another base
    #[arg(long)]
    allow_other_base: bool,
}

/// Reads the escapes that a shell leaves in `--stop '\n'`.
fn parse_stop(text: &str) -> Result<String, &'static str> {
    let parts = text.split("\\\\").map(|part| part.replace("\\n", "\n").replace("\\t", "\t"));
    let stop = Vec::from_iter(parts).join("\\");
    if stop.is_empty() { Err("expected a text, such as '\\n'") } else { Ok(stop) }
}

fn parse_rows(text: &str) -> Result<usize, &'static str> {
    text.parse().ok().filter(|count| *count > 0).ok_or(NO_ROW)
}

fn parse_unit(text: &str) -> Result<SampleBy, &'static str> {
    serde_json::from_value(text.into()).map_err(|_| "expected line, paragraph or document")
}

fn parse_block_tokens(text: &str) -> Result<u32, &'static str> {
    text.parse().ok().filter(|count| *count != 1).ok_or(BLOCK_OF_ONE)
}

fn one_or_many<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    Ok(OneOrMany::deserialize(from)?.to_vec())
}

impl EvalKeys {
    /// Takes the options out of the keys of a stage. An empty key stands for the default.
    pub(crate) fn take_from(stage: &mut Map<String, Value>) -> Map<String, Value> {
        let flags = Self::augment_args(Command::new("eval"));
        let names = flags.get_arguments().map(|flag| flag.get_id().as_str());
        let taken = names.filter_map(|name| stage.shift_remove_entry(name));
        taken.filter(|(_, value)| !value.is_null()).collect()
    }

    /// Reads the result of [`Self::take_from`], with the checks that the flags get from their parser.
    pub(crate) fn read(keys: Map<String, Value>) -> Result<Self, String> {
        for (name, value) in &keys {
            let read = |value| Self::deserialize(json!({name: value}));
            if let Some(mistake) = type_mistake(name, value, read) {
                return Err(mistake);
            }
            if ["limit", "sample"].contains(&name.as_str()) && *value == 0 {
                return Err(format!("`{name}` is 0, {NO_ROW}"));
            }
        }
        let keys: Self = serde_json::from_value(keys.into()).map_err(|why| why.to_string())?;
        if keys.num_fewshot > NUM_FEWSHOT_MAX {
            let count = keys.num_fewshot;
            Err(format!("`num_fewshot` is {count}, expected at most {NUM_FEWSHOT_MAX}"))
        } else if keys.block_tokens == Some(1) {
            Err(format!("`block_tokens` is 1, {BLOCK_OF_ONE}"))
        } else if keys.limit.is_some() && keys.sample.is_some() {
            Err("`limit` and `sample` exclude each other; remove one".into())
        } else if keys.tool_args.is_contradictory() {
            Err("`no_tools` excludes the other keys of tools; remove it".into())
        } else if keys.fewshot_data.is_some() && keys.num_fewshot == 0 {
            Err("`fewshot_data` needs `num_fewshot`".into())
        } else {
            Ok(keys)
        }
    }

    /// Returns whether `stop` has a text that never matches.
    pub(crate) fn has_empty_stop(&self) -> bool {
        self.stop.iter().any(String::is_empty)
    }

    /// Sets the limits of an answer that the options leave open.
    pub(crate) fn limit_unless_set(&mut self, new_tokens: Option<u64>, iterations: Option<u64>) {
        self.max_new_tokens = self.max_new_tokens.or(new_tokens.map(|it| it as usize));
        let iterations = iterations.filter(|_| !self.tool_args.no_tools);
        let own = &mut self.tool_args.max_tool_calling_iterations;
        *own = own.or(iterations);
    }

    /// Returns what the options say about tools.
    pub(crate) fn tool_keys(&self) -> ToolKeys {
        self.tool_args.keys()
    }

    /// Returns what the options say about prompts.
    pub(crate) fn prompting(&self) -> Prompting {
        self.format.prompting()
    }

    /// Returns what they say about plain text.
    pub(super) fn text_reading(&self) -> TextReading {
        let block_tokens = self.block_tokens.map(|count| count as usize);
        TextReading { sample_by: self.sample_by, block_tokens }
    }

    /// Sets the options, over those of a recipe.
    pub(super) fn apply(&self, options: &mut EvalOptions) {
        options.encoding = self.encoding.clone().or(options.encoding.take());
        options.quoting = self.quoting.or(options.quoting);
        (options.prompting, options.limit, options.sample) =
            (self.prompting(), self.limit, self.sample.and_then(NonZeroUsize::new));
        set_text_reading(options, self.sample_by, self.text_reading().block_tokens);
        set_image_folder(options, self.image_folder.as_deref());
        set_likeliest_class(options, self.likeliest_class);
        set_probability(options, self.probability);
        options.allow_other_base = self.allow_other_base;
        options.keep_trained_rows = self.keep_trained_rows;
        set_stop(options, self.stop.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_text_takes_the_escapes_that_a_shell_leaves() {
        let found = [r"\n", "\n", r"a\tb\\n", r"\d"].map(|text| parse_stop(text).unwrap());
        assert_eq!(found, ["\n", "\n", "a\tb\\n", r"\d"]);
        assert!(parse_stop("").is_err());
    }
}
