//! Settings of the scorers that compare a reply with references. `fleetune_analysis` computes them.

/// Comparison of a reply with the references of its row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TextScore {
    /// Metric of the comparison.
    pub measure: TextMeasure,
    /// Cell with the references; `None` for the reply that the row expects.
    pub column: Option<String>,
}

/// Kind of a [`TextScore`], with its options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextMeasure {
    /// `normalized_match`.
    NormalizedMatch,
    /// `token_f1`.
    TokenF1,
    /// One of the four kinds of ROUGE.
    Rouge {
        /// Unit of overlap.
        unit: RougeUnit,
        /// Whether words are reduced to their stems.
        use_stemmer: bool,
    },
    /// `chrf`.
    Chrf {
        /// Longest n-gram of words.
        word_order: u8,
    },
    /// `bleu`.
    Bleu {
        /// One of [`TextMeasure::TOKENIZERS`]; `None` if the recipe chooses none.
        tokenize: Option<&'static str>,
    },
    /// `json_fields`.
    JsonFields,
    /// `label_f1`.
    LabelF1,
    /// `similarity`, which only an encoder computes.
    Similarity,
}

/// Unit of overlap in ROUGE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RougeUnit {
    /// `rouge1`.
    Unigrams,
    /// `rouge2`.
    Bigrams,
    /// `rougeL`.
    Lcs,
    /// `rougeLsum`.
    SummaryLcs,
}

impl TextMeasure {
    /// Tokenizers of BLEU, as sacreBLEU names them.
    pub const TOKENIZERS: [&str; 5] = ["13a", "intl", "zh", "char", "none"];

    /// Returns whether several references are alternatives, so that the rows of a prompt join theirs.
    #[must_use]
    pub fn takes_alternatives(self) -> bool {
        self != Self::LabelF1
    }
}
