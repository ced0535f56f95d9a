//! Tokenisation of parsed lines on all cores, while the next ones are read.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use fleetune_spec::progress;
use rayon::prelude::*;

use super::earlier_turns::Chat;
use super::encode::{EncodedSample, Encoder};
use super::prompt_id::{PromptId, PromptIds};
use super::unmeasured::{Measured, Unmeasured};
use crate::batch::IGNORED;
use crate::chat::tokenizer::CONVERT_TOKENIZER;
use crate::format::{Kind, Line, Sample};
use crate::rows::at;
use crate::{BasicError, Result};

/// Most lines that one thread tokenises together.
const LINES_AT_ONCE: usize = 32;

/// Lines or their tokens, each with its place in a file.
pub(crate) type Placed<T> = Vec<(String, Result<T>)>;

/// A parsed line.
pub(crate) struct Waiting {
    pub(super) line: Line,
    /// Prompt of its trimmed cells, if that may be another.
    pub(super) trimmed: Option<PromptId>,
    pub(super) length: PromptLength,
}

/// Relation of a line's prompt to `shorten_prompts_to`.
pub(super) enum PromptLength {
    Whole,
    /// It is shortened to this limit.
    Shortened(usize),
    Unmeasured(Unmeasured),
}

/// A tokenised line.
pub(crate) struct Finished {
    pub(super) prompt: PromptIds,
    pub(super) line: Tokenised,
    /// Limit to which its prompt is shortened, if it is.
    pub(super) shortened_to: Option<usize>,
}

/// Tokens of one line of a file. The further samples of a single example are its earlier turns.
pub(crate) type Tokenised = Line<EncodedSample>;

/// Lines that are being tokenised.
pub(crate) struct Pending(JoinHandle<Placed<Finished>>);

impl Pending {
    /// Starts to tokenise lines. Text requires an `encoder`.
    pub(crate) fn begin(lines: Placed<Waiting>, encoder: Option<Arc<Encoder>>) -> Result<Self> {
        let at_once = (lines.len() / rayon::current_num_threads()).clamp(1, LINES_AT_ONCE);
        let work = move || {
            let groups = lines.into_par_iter().chunks(at_once);
            groups.flat_map_iter(|lines| finished(lines, encoder.as_deref())).collect()
        };
        let thread = thread::Builder::new().name("tokenise".into()).spawn(work);
        thread.map(Self).map_err(|e| {
            BasicError::machine(format!("cannot start a thread to tokenise rows: {e}"))
        })
    }

    /// Returns the prompts and tokens of the lines, in order.
    pub(crate) fn wait(self) -> Placed<Finished> {
        self.0.join().unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// What is kept of a line while its samples are tokenised.
struct Parsed {
    id: PromptIds,
    kind: Kind,
    chat: Option<Chat>,
}

/// Tokenises lines, and those again whose prompt must then be shortened.
fn finished(lines: Placed<Waiting>, encoder: Option<&Encoder>) -> Placed<Finished> {
    let (whole, lengths): (Vec<_>, Vec<_>) = lines
        .into_iter()
        .map(|(place, waiting)| match waiting {
            Ok(Waiting { line, trimmed, length }) => ((place, Ok((line, trimmed))), length),
            Err(error) => ((place, Err(error)), PromptLength::Whole),
        })
        .unzip();
    let finish = |((place, mut line), length): ((String, Result<(PromptIds, Tokenised)>), _)| {
        let mut shortened_to = None;
        match length {
            PromptLength::Whole => {}
            PromptLength::Shortened(tokens) => shortened_to = Some(tokens),
            PromptLength::Unmeasured(row) => {
                let fits = line.as_ref().is_ok_and(|(_, it)| row.surely_fits(&it.samples[0]));
                let tokens = row.shortener.tokens_max;
                match (!fits).then(|| row.measured()) {
                    None | Some(Ok(Measured { short: None, trimmed: None, .. })) => {}
                    Some(Ok(Measured { short: None, trimmed: Some(trimmed), .. })) => {
                        line.iter_mut().for_each(|(ids, _)| ids.trimmed = trimmed);
                    }
                    Some(Ok(Measured { short: Some(short), trimmed, .. })) => {
                        let lines = vec![(place.clone(), Ok((short, trimmed)))];
                        line = tokenised(lines, encoder).remove(0).1;
                        shortened_to = Some(tokens);
                    }
                    Some(Err(why)) => line = Err(at(&place, why)),
                }
            }
        }
        (place, line.map(|(prompt, line)| Finished { prompt, line, shortened_to }))
    };
    tokenised(whole, encoder).into_iter().zip(lengths).map(finish).collect()
}

fn tokenised(
    lines: Placed<(Line, Option<PromptId>)>,
    encoder: Option<&Encoder>,
) -> Placed<(PromptIds, Tokenised)> {
    let mut samples = Vec::with_capacity(lines.len());
    let mends_rows = encoder.is_some_and(|it| it.reading.rules().settings().mends_rows);
    let mut take = |(line, trimmed): (Line, Option<PromptId>)| {
        let written = PromptId::of(&line.samples[0]);
        let trimmed =
            trimmed.or_else(|| PromptId::unlisted(&line.samples[0]).filter(|_| mends_rows));
        let id = PromptIds { trimmed: trimmed.unwrap_or(written), written };
        let may_have_turns = mends_rows && line.kind.is_single();
        let chat = if may_have_turns { Chat::of(&line.samples[0]) } else { None };
        samples.extend(line.samples);
        Parsed { id, kind: line.kind, chat }
    };
    let kinds: Placed<Parsed> =
        lines.into_iter().map(|(place, line)| (place, line.map(&mut take))).collect();
    let mut encoded = match encoder {
        Some(encoder) => encoder.encode_all(samples),
        None => samples.into_iter().map(without_tokenizer).collect(),
    }
    .into_iter();
    let line = |(place, parsed): (String, Result<Parsed>)| {
        let line = parsed.and_then(|Parsed { id, kind, chat }| {
            let mut line = line_of(kind, encoder, &mut encoded)
                .map_err(|why| BasicError::input(format!("{place}: {why}")))?;
            if let Some((chat, encoder)) = chat.zip(encoder) {
                let turns = chat.earlier_turns(&mut line.samples[0], encoder)?;
                line.samples.extend(turns);
            }
            Ok((id, line))
        });
        progress::advance();
        (place, line)
    };
    kinds.into_iter().map(line).collect()
}

/// Takes all samples of one line, also if one of them is an error.
fn line_of(
    kind: Kind,
    encoder: Option<&Encoder>,
    encoded: &mut impl Iterator<Item = Result<EncodedSample>>,
) -> Result<Tokenised> {
    let count = match kind {
        Kind::Tie => 0,
        Kind::One | Kind::Unended | Kind::Labelled(_) | Kind::Prompt(..) => 1,
        Kind::Pair | Kind::UnendedPair(_) => 2,
    };
    let own = Vec::from_iter(encoded.take(count));
    let finish = |(at, sample): (usize, Result<EncodedSample>)| match (&kind, encoder) {
        (Kind::UnendedPair(are_cut), Some(encoder)) if are_cut[at] => {
            answer(encoder.without_end(sample?))
        }
        (Kind::Unended, Some(encoder)) => encoder.without_end(sample?),
        (Kind::One | Kind::Unended, _) => sample,
        (Kind::Pair | Kind::UnendedPair(_) | Kind::Tie | Kind::Labelled(_), _) => answer(sample),
        (Kind::Prompt(..), _) => prompt(sample?),
    };
    Ok(Tokenised { samples: own.into_iter().enumerate().map(finish).collect::<Result<_>>()?, kind })
}

/// Leaves all tokens of a prompt without a label.
fn prompt(mut encoded: EncodedSample) -> Result<EncodedSample> {
    if encoded.row.input_ids.is_empty() {
        return Err(BasicError::input("the prompt has no token; leave the row out"));
    }
    encoded.row.held.labels = vec![IGNORED; encoded.row.input_ids.len()];
    Ok(encoded)
}

/// Labels the whole answer of a preference.
fn answer(encoded: Result<EncodedSample>) -> Result<EncodedSample> {
    let mut answer = encoded?;
    if answer.row.supervised() == 0 && !answer.is_cut {
        return Err(BasicError::input(
            "an answer has no supervised token; inspect it with `fleetune train --preview`",
        ));
    }
    answer.row.label_completion();
    // The last turn is always learned.
    answer.lost.clear();
    Ok(answer)
}

fn without_tokenizer(sample: Sample) -> Result<EncodedSample> {
    match sample {
        Sample::Tokens(row) => Ok(row.into()),
        _ => Err(BasicError::input(format!(
            "text needs a tokenizer, and the model has no tokenizer.json; {CONVERT_TOKENIZER}"
        ))),
    }
}
