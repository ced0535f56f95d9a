//! A few prompts of tokenised rows, whose answers show what a model has learned.

use super::dataset::Dataset;
use crate::Result;
use crate::batch::{IGNORED, TokenRow};
use crate::tokens::Tokens;

/// Number of the first sequences among which prompts are chosen.
const CANDIDATES_MAX: usize = 200;
/// Answers of up to this many tokens are preferred, since a model then has time to end its own.
const SHORT_TOKENS: usize = 128;
/// Most tokens of a text that a model reads, and then continues.
const TEXT_PROMPT_TOKENS: usize = 32;
const TEXT_REST_TOKENS: usize = 48;

/// Prompt of a row, and what follows it there.
#[derive(Clone, Debug)]
pub struct SamplePrompt {
    pub prompt: Tokens,
    /// The first answer of the row, or the next tokens of its text.
    pub expected: Vec<u32>,
    /// Whether the row is learned whole, so that a model continues its text and need not end.
    pub is_text: bool,
}

/// Returns up to `count` different prompts of the first rows. A pair gives its chosen answer, and
/// an undesirable row gives nothing.
///
/// # Errors
/// If rows cannot be read back.
pub fn sample_prompts(rows: &Dataset, count: usize) -> Result<Vec<SamplePrompt>> {
    let mut found: Vec<SamplePrompt> = Vec::new();
    for i in (0..rows.len().min(CANDIDATES_MAX)).filter(|i| !rows.is_undesirable(*i)) {
        if let Some(new) = rows.rows(i)?.first().and_then(of_row)
            && found.iter().all(|old| old.prompt != new.prompt)
        {
            found.push(new);
        }
    }
    found.sort_by_key(|it| it.expected.len().max(SHORT_TOKENS));
    found.truncate(count);
    Ok(found)
}

fn of_row(row: &TokenRow) -> Option<SamplePrompt> {
    let is_text = row.prompt_len() == 0;
    let end =
        if is_text { (row.input_ids.len() / 2).min(TEXT_PROMPT_TOKENS) } else { row.prompt_len() };
    // The end of the prompt could lie within an image.
    if end == 0 || is_text && !row.image_runs().is_empty() {
        return None;
    }
    let learned = row.labels[end..].iter().take_while(|label| **label != IGNORED).count();
    let length = if is_text { learned.min(TEXT_REST_TOKENS) } else { learned };
    let expected = row.input_ids[end..end + length].to_vec();
    let prompt = row.view().part(0..end).map(<[u32]>::to_vec);
    (!expected.is_empty()).then_some(SamplePrompt { prompt, expected, is_text })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Row;

    #[test]
    fn a_chat_gives_its_first_turn_and_a_text_its_beginning() {
        let chat = Row::labelled((1..=9).collect(), |at| [3, 4, 8].contains(&at));
        let long = Row::labelled((0..300).collect(), |at| at > 0);
        let text = Row::labelled((10..16).collect(), |_| true);
        let rows = Dataset::of(&[long, chat.clone(), chat, text]);
        let found = sample_prompts(&rows, 2).unwrap();
        let parts = found.iter().map(|it| (it.prompt.ids(), &it.expected[..], it.is_text));
        let expected = [(&[1, 2, 3][..], &[4, 5][..], false), (&[10, 11, 12], &[13, 14, 15], true)];
        assert_eq!(Vec::from_iter(parts), expected);
    }
}
