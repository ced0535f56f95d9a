//! Tokenisation of parsed lines on all cores, while the next ones are read.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use fleetune_spec::progress;
use rayon::prelude::*;

use super::encode::{EncodedSample, Encoder};
use super::remarks::Remark;
use crate::batch::IGNORED;
use crate::chat::tokenizer::CONVERT_TOKENIZER;
use crate::format::{Line, PromptLine, Sample};
use crate::record::Record;
use crate::{BasicError, Result};

/// Most lines that one thread tokenises together.
const LINES_AT_ONCE: usize = 32;

/// Lines or their tokens, each with its place in a file.
type Placed<T> = Vec<(String, Result<T>)>;

/// Tokens of one line of a file.
pub(crate) struct Tokenised {
    /// One sample, or two for a pair.
    pub(crate) samples: Vec<EncodedSample>,
    pub(crate) verdict: Option<bool>,
    /// Input of the line's rewards, if it is a prompt.
    pub(crate) record: Option<Record>,
}

/// Lines that are being tokenised.
pub(crate) struct Pending(JoinHandle<Placed<Tokenised>>);

impl Pending {
    /// Starts to tokenise lines. Text requires an `encoder`.
    pub(crate) fn begin(lines: Placed<Line>, encoder: Option<Arc<Encoder>>) -> Result<Self> {
        let at_once = (lines.len() / rayon::current_num_threads()).clamp(1, LINES_AT_ONCE);
        let work = move || {
            let groups = lines.into_par_iter().chunks(at_once);
            groups.flat_map_iter(|lines| tokenised(lines, encoder.as_deref())).collect()
        };
        let thread = thread::Builder::new().name("tokenise".into()).spawn(work);
        thread.map(Self).map_err(|e| {
            BasicError::machine(format!("cannot start a thread to tokenise rows: {e}"))
        })
    }

    /// Returns the tokens of the lines, in order.
    pub(crate) fn wait(self) -> Placed<Tokenised> {
        self.0.join().unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// Kind of a line, apart from its samples.
enum Kind {
    One,
    Unended,
    Pair,
    Labelled(bool),
    Prompt(Record, Option<Remark>),
}

fn tokenised(lines: Placed<Line>, encoder: Option<&Encoder>) -> Placed<Tokenised> {
    let mut samples = Vec::with_capacity(lines.len());
    let mut take = |line| match line {
        Line::One(sample) => {
            samples.push(sample);
            Kind::One
        }
        Line::Unended(sample) => {
            samples.push(sample);
            Kind::Unended
        }
        Line::Pair(pair) => {
            samples.extend(*pair);
            Kind::Pair
        }
        Line::Labelled(sample, verdict) => {
            samples.push(sample);
            Kind::Labelled(verdict)
        }
        Line::Prompt(line) => {
            let PromptLine { sample, record, answer_column } = *line;
            samples.push(sample);
            Kind::Prompt(record, answer_column.map(Remark::AnswerLeftOut))
        }
    };
    let kinds: Placed<Kind> =
        lines.into_iter().map(|(place, line)| (place, line.map(&mut take))).collect();
    let mut encoded = match encoder {
        Some(encoder) => encoder.encode_all(samples),
        None => samples.into_iter().map(without_tokenizer).collect(),
    }
    .into_iter();
    let line = |(place, kind): (String, Result<Kind>)| {
        let line = kind.and_then(|kind| {
            line_of(kind, encoder, &mut encoded)
                .map_err(|why| BasicError::input(format!("{place}: {why}")))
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
    let mut record = None;
    let (samples, verdict) = match kind {
        Kind::One => ([encoded.next(), None], None),
        Kind::Unended => {
            let unended =
                |one: Result<_>| encoder.into_iter().try_fold(one?, |one, it| it.without_end(one));
            ([encoded.next().map(unended), None], None)
        }
        Kind::Pair => ([encoded.next(), encoded.next()].map(|one| one.map(answer)), None),
        Kind::Labelled(verdict) => ([encoded.next().map(answer), None], Some(verdict)),
        Kind::Prompt(own, remark) => {
            record = Some(own);
            ([encoded.next().map(|one| prompt(one?, remark)), None], None)
        }
    };
    Ok(Tokenised {
        samples: samples.into_iter().flatten().collect::<Result<_>>()?,
        verdict,
        record,
    })
}

/// Leaves all tokens of a prompt without a label.
fn prompt(mut encoded: EncodedSample, remark: Option<Remark>) -> Result<EncodedSample> {
    if encoded.row.input_ids.is_empty() {
        return Err(BasicError::input("the prompt has no token; leave the row out"));
    }
    encoded.row.labels = vec![IGNORED; encoded.row.input_ids.len()];
    encoded.remarks.extend(remark);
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
