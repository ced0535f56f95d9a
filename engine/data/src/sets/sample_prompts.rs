//! A few prompts of tokenised rows, whose answers show what a model has learned.

use super::dataset::Dataset;
use crate::batch::{IGNORED, TokenRow};
use crate::tokens::Tokens;

/// Number of the sequences among which prompts are chosen.
const CANDIDATES_MAX: usize = 200;
/// Number of the first answers of a chat among which a call is looked for.
const TURNS_MAX: usize = 4;
/// Answers of up to this many tokens are preferred, since a model then has time to end its own.
const SHORT_TOKENS: usize = 128;
/// Most tokens of a text that a model reads, and then continues.
const TEXT_PROMPT_TOKENS: usize = 32;
const TEXT_REST_TOKENS: usize = 48;

/// Prompt of a row, and what follows it there.
#[derive(Clone, Debug)]
pub struct SamplePrompt {
    pub prompt: Tokens,
    /// An answer of the row, or the next tokens of its text.
    pub expected: Vec<u32>,
    /// Whether the row is learned whole, so that a model continues its text and need not end.
    pub is_text: bool,
}

/// Returns up to `count` different prompts from all parts of the rows, each with what `calls_of` has found in its answer.
/// A pair gives its chosen answer, and an undesirable row gives nothing. A chat gives its first answer with calls, or
/// else its first. Calls and other answers alternate, so that a few prompts have both.
///
/// # Errors
/// If rows cannot be read back, or if `calls_of` fails.
pub fn sample_prompts<Calls, E: From<crate::BasicError>>(
    rows: &Dataset,
    count: usize,
    calls_of: impl Fn(&SamplePrompt) -> Result<Option<Calls>, E>,
) -> Result<Vec<(SamplePrompt, Option<Calls>)>, E> {
    let (mut calls, mut others) = (Vec::<(SamplePrompt, _)>::new(), Vec::new());
    for i in candidates(rows.len(), count).filter(|i| !rows.is_undesirable(*i)) {
        let sequence = rows.rows(i)?;
        let mut chosen = None;
        for turn in sequence.first().into_iter().flat_map(turns) {
            if !turn.is_text
                && let Some(found) = calls_of(&turn)?
            {
                chosen = Some((turn, Some(found)));
                break;
            }
            chosen.get_or_insert((turn, None));
        }
        let Some((new, found)) = chosen else { continue };
        if calls.iter().chain(&others).all(|(old, _)| old.prompt != new.prompt) {
            if found.is_some() { &mut calls } else { &mut others }.push((new, found));
        }
    }
    let places = |mut kind: Vec<(SamplePrompt, _)>| {
        kind.sort_by_key(|(it, _)| it.expected.len().max(SHORT_TOKENS));
        kind.into_iter().enumerate()
    };
    let mut found = Vec::from_iter(places(calls).chain(places(others)));
    found.sort_by_key(|(place, _)| *place);
    Ok(found.into_iter().take(count).map(|(_, prompt)| prompt).collect())
}

/// Iterates over the sequences among which `count` prompts are chosen. If not all `len` are needed, each beginning of
/// the order is spread evenly, since a file may be sorted by class. Of ten sequences, it takes 0, 7, 4, 1, 8 and so on.
fn candidates(len: usize, count: usize) -> impl Iterator<Item = usize> {
    // Steps of the golden ratio leave the smallest gaps. A step without a common divisor visits no sequence twice.
    let golden = if len > count { (0.618 * len as f64) as usize } else { 1 };
    let step = (golden..len).find(|step| are_coprime(*step, len)).unwrap_or(1);
    (0..len.min(CANDIDATES_MAX)).map(move |at| at * step % len)
}

fn are_coprime(a: usize, b: usize) -> bool {
    if b == 0 { a == 1 } else { are_coprime(b, a % b) }
}

/// Iterates over the first answers of a chat, or gives the beginning of a text.
fn turns(row: &TokenRow) -> impl Iterator<Item = SamplePrompt> {
    let is_text = row.prompt_len() == 0;
    let is_start = move |at: &usize| match is_text {
        // The end of the prompt could lie within an image.
        true => {
            *at == (row.input_ids.len() / 2).min(TEXT_PROMPT_TOKENS) && row.image_runs().is_empty()
        }
        false => row.labels[*at - 1] == IGNORED,
    };
    let starts = (1..row.labels.len()).filter(|at| row.labels[*at] != IGNORED).filter(is_start);
    starts.take(TURNS_MAX).map(move |end| {
        let learned = row.labels[end..].iter().take_while(|label| **label != IGNORED).count();
        let length = if is_text { learned.min(TEXT_REST_TOKENS) } else { learned };
        let prompt = row.view().part(0..end).map(<[u32]>::to_vec);
        SamplePrompt { prompt, expected: row.input_ids[end..end + length].to_vec(), is_text }
    })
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
        let found = sample_prompts(&rows, 2, |_| Ok::<_, crate::BasicError>(None::<()>)).unwrap();
        let parts = found.iter().map(|(it, _)| (it.prompt.ids(), &it.expected[..], it.is_text));
        let expected = [(&[10, 11, 12][..], &[13, 14, 15][..], true), (&[1, 2, 3], &[4, 5], false)];
        assert_eq!(Vec::from_iter(parts), expected);
    }

    #[test]
    fn candidates_cover_sorted_and_alternating_classes() {
        assert_eq!(Vec::from_iter(candidates(10, 5)), [0, 7, 4, 1, 8, 5, 2, 9, 6, 3]);
        assert_eq!(Vec::from_iter(candidates(3, 5)), [0, 1, 2]);
        assert_eq!(candidates(0, 5).count(), 0);
        for len in [124, 160, 1000, 1 << 20] {
            let taken = std::collections::BTreeSet::from_iter(candidates(len, 64).take(64));
            let early = taken.iter().filter(|it| **it < len / 2).count();
            let even = taken.iter().filter(|it| **it % 2 == 0).count();
            assert_eq!((taken.len(), even), (64, 32));
            assert!((28..=36).contains(&early), "{len}: {early}");
        }
    }

    #[test]
    fn calls_of_any_turn_alternate_with_other_answers() {
        let chat = |first: u32, last: u32| Row::labelled(vec![first, 1, 2, last], |at| at % 2 == 1);
        let rows = Dataset::of(&[chat(10, 3), chat(11, 3), chat(12, 3), chat(13, 9), chat(14, 9)]);
        let found = sample_prompts(&rows, 4, |it| {
            Ok::<_, crate::BasicError>((it.expected == [9]).then_some(()))
        })
        .unwrap();
        let prompts = Vec::from_iter(found.iter().map(|(it, _)| it.prompt.ids()));
        assert_eq!(prompts, [&[13, 1, 2][..], &[10], &[14, 1, 2], &[11]]);
    }
}
