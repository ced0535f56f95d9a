//! Truncation of text before it is tokenised, and of rows to `max_length`.

use std::fmt;
use std::ops::Range;

use fleetune_spec::recipe::{DataSettings, OverLength, TruncationMode};

use crate::batch::TokenRow;
use crate::stored::RowRules;

/// Returns the part of a text that is tokenised, or `None` if the settings refuse a text of more than
/// `bytes_max` bytes. See [`kept_bytes`].
pub(super) fn tokenised_bytes(
    text: &str,
    answer: usize,
    bytes_max: usize,
    settings: &DataSettings,
    rules: RowRules,
) -> Option<Range<usize>> {
    Some(match (settings.over_length, settings.truncation) {
        _ if text.len() <= bytes_max || settings.packing.splits() => 0..text.len(),
        (OverLength::Error, _) => return None,
        // The tokens of one very long word depend on where it is cut.
        (OverLength::Truncate, TruncationMode::KeepEnd)
            if !rules.settings().cuts_before_answers =>
        {
            0..text.len()
        }
        (OverLength::Truncate, mode) => kept_bytes(text, answer, bytes_max, mode),
        (OverLength::Drop, _) => kept_bytes(text, answer, bytes_max, TruncationMode::KeepStart),
    })
}

/// Returns the part of a text that is worth tokenising, if `bytes_max` bytes have more than
/// `max_length` tokens. Trained text begins at the byte `answer`.
///
/// A kept end begins at a distance from the answer where it can, so that both texts of a pair keep
/// the same prompt.
fn kept_bytes(text: &str, answer: usize, bytes_max: usize, mode: TruncationMode) -> Range<usize> {
    let boundary = |at: usize| (0..=at).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
    match mode {
        TruncationMode::KeepStart => 0..boundary(bytes_max.min(text.len())),
        TruncationMode::KeepEnd => {
            let anchor = if text.len() - answer <= bytes_max { answer } else { text.len() };
            boundary(anchor.saturating_sub(bytes_max))..text.len()
        }
    }
}

/// Length of a row with images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ImageLength {
    tokens: usize,
    /// Tokens of its images and their marks.
    of_images: usize,
    size_key: Option<&'static str>,
}

impl ImageLength {
    /// Measures the longest of the rows with images, if there is one.
    pub(crate) fn of(rows: &[TokenRow]) -> Option<Self> {
        let measure = |row: &TokenRow| {
            Some(Self {
                size_key: row.images().next()?.processor().size_key(),
                tokens: row.input_ids.len(),
                of_images: row.marked.iter().map(Range::len).sum(),
            })
        };
        rows.iter().filter_map(measure).max_by_key(|length| length.tokens)
    }

    /// Says how images get fewer tokens.
    pub(crate) fn remedy(self) -> String {
        match self.size_key {
            Some(key) => format!("`{key}` gives images fewer tokens"),
            None => "this model has no key that gives images fewer tokens".into(),
        }
    }
}

impl fmt::Display for ImageLength {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} tokens, {} of them for images", self.tokens, self.of_images)
    }
}

/// Truncates a row, or returns `None` if it would lose any part of an image.
pub(crate) fn keep(row: &mut TokenRow, count: usize, mode: TruncationMode) -> Option<()> {
    let keeps_images = row.view().keeps_images(count, mode);
    keeps_images.then(|| row.truncate(count, mode))
}

/// Truncates the rows of one line: one example, or the answers of a preference with their prompt.
/// Returns `None` if they would then teach nothing or another preference, or lose an image.
pub(crate) fn truncated(
    rows: &[TokenRow],
    is_preference: bool,
    max_length: usize,
    mode: TruncationMode,
    rules: RowRules,
) -> Option<Vec<TokenRow>> {
    let mut rows = rows.to_vec();
    if is_preference && mode == TruncationMode::KeepEnd && rules.settings().cuts_before_answers {
        // Answers are compared whole and after the same prompt.
        let over = rows.iter().map(|row| row.input_ids.len()).max()?.saturating_sub(max_length);
        for row in &mut rows {
            if row.prompt_len() <= over {
                return None;
            }
            let count = row.input_ids.len() - over;
            keep(row, count, mode)?;
        }
    } else {
        rows.iter_mut().try_for_each(|row| keep(row, max_length, mode))?;
    }
    let same = matches!(&*rows, [chosen, rejected] if chosen == rejected);
    (!same && rows.iter().all(|row| row.supervised() > 0)).then_some(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_cut_between_characters() {
        let text = "é".repeat(10);
        assert_eq!(kept_bytes(&text, 0, 5, TruncationMode::KeepStart), 0..4);
        assert_eq!(kept_bytes(&text, 0, 5, TruncationMode::KeepEnd), 14..20);
        assert_eq!(kept_bytes(&text, 0, 99, TruncationMode::KeepStart), 0..20);
        assert_eq!(kept_bytes(&text, 8, 99, TruncationMode::KeepEnd), 0..20);
    }

    #[test]
    fn only_the_first_releases_tokenise_all_of_a_very_long_row() {
        let keys = "model_name_or_path: m\ndataset_name: d\nover_length: truncate\ntruncation_mode: keep_end";
        let settings = fleetune_spec::Recipe::read(keys).unwrap().data;
        let kept = |rules| tokenised_bytes(&"l".repeat(21), 0, 8, &settings, rules);
        assert_eq!([RowRules::Legacy, RowRules::Previous].map(kept), [Some(0..21), Some(0..21)]);
        assert_eq!([RowRules::Third, RowRules::Current].map(kept), [Some(13..21), Some(13..21)]);
    }

    #[test]
    fn answers_of_any_length_keep_the_same_prompt() {
        let start = |bytes| kept_bytes(&"a".repeat(bytes), 20, 8, TruncationMode::KeepEnd).start;
        assert_eq!([21, 28, 40].map(start), [12, 12, 32]);
    }
}
