//! Use of the rows of files: examples to learn, or prompts for the model to answer.

use crate::compat::RowRules;

/// Use of the rows of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// Texts with labels, by these rules.
    Examples(RowRules),
    /// Prompts with their other columns. `max_length` of the settings limits the prompt alone.
    Prompts(RowRules),
}

impl Reading {
    pub(crate) fn rules(self) -> RowRules {
        match self {
            Self::Examples(rules) | Self::Prompts(rules) => rules,
        }
    }

    pub(crate) fn is_prompts(self) -> bool {
        matches!(self, Self::Prompts(_))
    }

    /// Returns the recipe key that limits the tokens of a row.
    pub(crate) fn length_key(self) -> &'static str {
        match self {
            Self::Examples(_) => "max_length",
            Self::Prompts(_) => "max_prompt_length",
        }
    }

    /// Returns the end of the message about a row of more than `tokens_max` tokens.
    pub(crate) fn longer_than(self, tokens_max: usize) -> String {
        let key = self.length_key();
        let other = if self.is_prompts() { " (`max_length` if the recipe sets that)" } else { "" };
        format!(
            "longer than `{key}` {tokens_max}; raise `{key}`{other}, or choose \
             `over_length: truncate` or `drop`"
        )
    }
}
