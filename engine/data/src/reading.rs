//! Use of the rows of files: examples to learn, or prompts for the model to answer.

use fleetune_spec::recipe::{DataSettings, HeldOut, Packing};
use fleetune_spec::{ModelSpec, Recipe};

use crate::format::{PrefixLengths, Purpose};
use crate::rows::options::FileOptions;
use crate::stored::RowRules;

/// Use of the rows of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// Texts with labels, by these rules.
    Examples(RowRules),
    /// Prompts with their other columns. `max_length` of the settings limits the prompt alone.
    Prompts(RowRules, PromptLimit, Option<PrefixLengths>),
}

/// Source of the limit of a prompt's tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PromptLimit {
    /// `max_prompt_length`.
    Own,
    /// Rest of `max_length` beside an answer of this many tokens.
    Length(usize),
    /// Rest of the model's context beside an answer of this many tokens.
    Context(usize),
}

/// Returns the settings with which prompts of up to `tokens_max` tokens are read.
pub(crate) fn limited(settings: &DataSettings, tokens_max: usize) -> DataSettings {
    DataSettings { max_length: tokens_max, packing: Packing(None), ..settings.clone() }
}

/// Returns the settings with which the sets of `eval_dataset` are read: whole, whatever marks their rows
/// have, and split only if they are documents.
pub(crate) fn of_held_out(settings: &DataSettings, options: &FileOptions) -> DataSettings {
    let paths = match &settings.held_out {
        HeldOut::Sets(paths) => paths.clone(),
        HeldOut::None | HeldOut::Part(_) | HeldOut::Rows(_) => Vec::new(),
    };
    let packing = if options.reads_blocks(settings) { settings.packing } else { Packing(None) };
    DataSettings { paths, split: "all".into(), rows_max: None, packing, ..settings.clone() }
}

/// Iterates over the splits that the settings name for the data set with the index `set`: its own, and that of all sets.
fn named_splits(settings: &DataSettings, set: usize) -> impl Iterator<Item = &str> {
    let own = settings.paths.get(set).and_then(|path| Some(path.rsplit_once('#')?.1));
    own.into_iter().chain([settings.split.as_str()])
}

/// Returns whether the settings ask for all rows of a set, also for those that a flag excludes from training.
pub(crate) fn takes_all_rows(settings: &DataSettings, set: usize) -> bool {
    settings.generates
        || named_splits(settings, set).any(|it| it == "all" || it.starts_with("all["))
}

/// Returns whether the settings ask for the rows of several splits of a set.
pub(crate) fn takes_several_splits(settings: &DataSettings, set: usize) -> bool {
    takes_all_rows(settings, set) || named_splits(settings, set).any(|it| it.contains('+'))
}

/// Returns the end of a message about raw text that is too long, with the keys that keep all of it.
pub(crate) fn splitting_remedy(settings: &DataSettings) -> String {
    let exception = match &settings.held_out {
        HeldOut::Sets(paths) if *paths == settings.paths => return String::new(),
        HeldOut::Sets(_) => "; these split the training rows, but not those of `eval_dataset`",
        HeldOut::None | HeldOut::Part(_) | HeldOut::Rows(_) => "",
    };
    format!(
        "; to split long texts, set `packing: true` and `packing_strategy: bfd_split`{exception}"
    )
}

impl Reading {
    /// Returns the use and the settings of the rows of a recipe that is fitted to `spec`.
    pub(crate) fn of(recipe: &Recipe, spec: &ModelSpec, rules: RowRules) -> (Self, DataSettings) {
        let rules = rules.for_recipe(recipe.keys());
        let Some(online) = recipe.objective.online() else {
            return (Self::Examples(rules), recipe.data.clone());
        };
        let (length, answer) = (recipe.data.max_length, online.generation.max_completion_length);
        let limit = match recipe.keys().max_length {
            _ if length == spec.max_position_embeddings => PromptLimit::Context(answer),
            Some(_) => PromptLimit::Length(answer),
            None => PromptLimit::Own,
        };
        (
            Self::Prompts(rules, limit, PrefixLengths::of(recipe)),
            limited(&recipe.data, length - answer),
        )
    }

    pub(crate) fn rules(self) -> RowRules {
        match self {
            Self::Examples(rules) | Self::Prompts(rules, ..) => rules,
        }
    }

    pub(crate) fn purpose(self, settings: &DataSettings) -> Purpose {
        match self {
            Self::Examples(_) => Purpose::Learning,
            Self::Prompts(..) if settings.generates => Purpose::Generation,
            Self::Prompts(..) => Purpose::Rewards,
        }
    }

    /// Returns the lengths to which texts are cut, if the prompts are their prefixes.
    pub(crate) fn prefix(self) -> Option<PrefixLengths> {
        match self {
            Self::Examples(_) => None,
            Self::Prompts(.., lengths) => lengths,
        }
    }

    pub(crate) fn is_prompts(self) -> bool {
        matches!(self, Self::Prompts(..))
    }

    /// Returns the change of the recipe that allows longer rows.
    pub(crate) fn length_remedy(self) -> &'static str {
        match self {
            Self::Examples(_) => "raise `max_length`",
            Self::Prompts(_, PromptLimit::Own, _) => "raise `max_prompt_length`",
            Self::Prompts(_, PromptLimit::Length(_), _) => {
                "lower `max_completion_length`, raise `max_length`"
            }
            Self::Prompts(_, PromptLimit::Context(_), _) => "lower `max_completion_length`",
        }
    }

    /// Returns the end of the message about a row of more than `max_length` tokens. A row that
    /// `is_raw_text` has no template and no prompt, so it can be split.
    pub(crate) fn longer_than(self, settings: &DataSettings, is_raw_text: bool) -> String {
        let tokens_max = settings.max_length;
        let rest = |answer: usize, whole: &str| {
            let all = tokens_max + answer;
            format!(
                "the {tokens_max} that `max_completion_length` {answer} leaves of {whole} {all}"
            )
        };
        let limit = match self {
            Self::Examples(_) => format!("`max_length` {tokens_max}"),
            Self::Prompts(_, PromptLimit::Own, _) => format!("`max_prompt_length` {tokens_max}"),
            Self::Prompts(_, PromptLimit::Length(answer), _) => rest(answer, "`max_length`"),
            Self::Prompts(_, PromptLimit::Context(answer), _) => rest(answer, "the model's"),
        };
        let remedy = self.length_remedy();
        let other = if is_raw_text {
            splitting_remedy(settings)
        } else {
            "; `shorten_prompts_to` shortens only the prompt".into()
        };
        format!("longer than {limit}; {remedy}, or choose `over_length: truncate` or `drop`{other}")
    }
}
