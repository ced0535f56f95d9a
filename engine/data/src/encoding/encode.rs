//! Conversion of a [`Sample`] to a [`Row`] with token ids and labels.

use std::ops::Range;
use std::sync::Arc;

use fleetune_spec::ModelSpec;
use fleetune_spec::recipe::{DataSettings, TruncationMode};

use super::remarks::Remark;
use super::seam;
use super::text::TextEncoder;
use super::truncation::tokenised_bytes;
use crate::batch::{Row, TokenRow};
use crate::chat::expansion::Expansions;
use crate::chat::guard::{Guard, Guarded};
use crate::chat::question::Question;
use crate::chat::template::{PromptEnd, Rendered, Rendering};
use crate::chat::tokenizer::{Encoded, Tokenizer, WordCache};
use crate::format::Sample;
use crate::reading::Reading;
use crate::stored::ResultOrder;
use crate::tokens::Tokens;
use crate::{BasicError, Result};

/// Text of up to this size is always tokenised. The tokens of stored runs depend on it.
const TEXT_BYTES_ALWAYS: usize = 1 << 20;
const WITHOUT_TEMPLATE: &str = "a conversation needs a chat template, and the model has none; \
                                set `chat_template: mistral`, which needs no new tokens, or give \
                                one as `chat_template_path`";

/// Part of a text that is trained on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trained {
    /// All of a text that has no prompt, and may therefore be split.
    RawText,
    /// A prompt and what follows it.
    Whole,
    /// The answer that begins at this byte.
    From(usize),
}

impl Trained {
    fn answer(self) -> Option<usize> {
        match self {
            Self::From(byte) => Some(byte),
            Self::RawText | Self::Whole => None,
        }
    }
}

/// Tokens of a sample, with what could not be used.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct EncodedSample {
    pub(crate) row: TokenRow,
    /// `true` if text far beyond `max_length` was left out before it was tokenised.
    pub(crate) is_cut: bool,
    /// `true` for text without a template and without a prompt.
    pub(crate) is_raw_text: bool,
    /// Assistant messages, counted from 1, that cannot be learned.
    pub(crate) lost: Vec<usize>,
    /// Names of parts of the row that are missing from the prompt.
    pub(crate) unread: Vec<String>,
    pub(crate) remarks: Vec<Remark>,
}

impl From<Row> for EncodedSample {
    fn from(row: Row) -> Self {
        Self { row: row.into(), ..Self::default() }
    }
}

/// Tokens of a text, or of a part of it. Their ranges are positions in the whole text.
struct Part {
    encoded: Encoded,
    /// Bytes of the text that were tokenised.
    kept: Range<usize>,
    is_cut: bool,
}

/// Converter of samples to labelled tokens, by a recipe's settings. Clones share what is large.
#[derive(Clone)]
pub(crate) struct Encoder {
    pub(super) shared: TextEncoder,
    pub(super) words: Option<Arc<WordCache>>,
    pub(super) settings: DataSettings,
    pub(super) reading: Reading,
}

impl Encoder {
    pub(crate) fn new(
        tokenizer: &Tokenizer,
        spec: &ModelSpec,
        settings: &DataSettings,
        reading: Reading,
        order: ResultOrder,
    ) -> Result<Self> {
        let shared = TextEncoder::by_rules(tokenizer, spec, reading.rules(), order)?;
        let words = tokenizer.word_cache().map(Arc::new);
        Ok(Self { shared, words, settings: settings.clone(), reading })
    }

    pub(crate) fn encode_sample(&self, sample: Sample) -> Result<EncodedSample> {
        self.encode_all(vec![sample]).remove(0)
    }

    /// Returns a result for each sample. Conversations are rendered together, which is faster.
    pub(crate) fn encode_all(&self, samples: Vec<Sample>) -> Vec<Result<EncodedSample>> {
        let mut conversations = Vec::new();
        let mut render_later = |conversation, how| {
            conversations.push((conversation, how));
            None
        };
        let unless_rendered = |sample| match sample {
            Sample::Chat { conversation, completion_from } => {
                let from = match completion_from {
                    Some(from) => self.settings.completion_only_loss.then_some(from),
                    None => self.settings.assistant_only_loss.then_some(0),
                };
                render_later(conversation, from.map_or(Rendering::Whole, Rendering::SpansFrom))
            }
            Sample::Answered(conversation) => render_later(conversation, Rendering::Unchecked),
            Sample::Prompt(Question::Chat(asked)) => {
                let end = PromptEnd::of_row(&asked);
                render_later(asked, Rendering::Prompt(end))
            }
            Sample::Prompt(text) => Some(self.prompt(&text)),
            Sample::Tokens(row) => Some(Ok(row.into())),
            Sample::Plain(text) => {
                Some(self.text(Guarded { text, pairs: Vec::new() }, Trained::RawText, true))
            }
            Sample::Text { prompt, completion } => Some(self.completion(prompt, &completion)),
            Sample::Literal { prompt, completion, is_written } => {
                Some(self.literal(&prompt, &completion, is_written))
            }
        };
        let others: Vec<_> = samples.into_iter().map(unless_rendered).collect();
        let template = if conversations.is_empty() { None } else { self.shared.template() };
        let texts = template.map(|it| it.render_all(conversations, Some(&self.shared.tokenizer)));
        let mut chats = texts.into_iter().flatten().map(|text| self.chat(text?));
        let refusal = || Err(BasicError::input(WITHOUT_TEMPLATE));
        others.into_iter().map(|it| it.or_else(|| chats.next()).unwrap_or_else(refusal)).collect()
    }

    /// Removes the special tokens and the white space that end a sample.
    pub(crate) fn without_end(&self, mut sample: EncodedSample) -> Result<EncodedSample> {
        let mut kept = sample.row.input_ids.len();
        let images_end = sample.row.marked.last().map_or(0, |marked| marked.end);
        while let Some(&id) = sample.row.input_ids[images_end..kept].last()
            && (self.shared.tokenizer.is_control(id)
                || self.shared.eos_id().is_ok_and(|eos| eos == id)
                || self.shared.tokenizer.token_bytes(id)?.trim_ascii().is_empty())
        {
            kept -= 1;
        }
        sample.row.truncate(kept, TruncationMode::KeepStart);
        sample.remarks.push(Remark::Unended);
        Ok(sample)
    }

    /// Tokenises a rendered conversation. Only its template writes BOS and EOS.
    fn chat(&self, mut rendered: Rendered) -> Result<EncodedSample> {
        let images = Expansions::expand(&mut rendered, &self.shared.tokenizer)?;
        let Rendered { guarded, spans, lost, unread, spelled, .. } = rendered;
        let answer = spans.iter().flatten().next().map_or(0, |span| span.start);
        let text_end = guarded.text.trim_end().len();
        let mut part = self.encode(guarded, Trained::From(answer), &images)?;
        if self.reading.rules().settings().fits_to_template {
            for span in spans.iter().flatten() {
                seam::mend(&mut part.encoded, span.start, &self.shared.tokenizer)?;
            }
        }
        let mask = match &spans {
            Some(spans) => self.mask(spans, &part)?,
            None => vec![true; part.encoded.ids.len()],
        };
        let mut remarks = Vec::from_iter(spelled.map(Remark::Spelled));
        let prefix = self.shared.tokenizer.prefix_ids();
        if part.kept.start == 0 && !part.encoded.ids.starts_with(prefix) {
            let names = prefix.iter().filter_map(|id| self.shared.tokenizer.token(*id));
            remarks.push(Remark::WithoutBos(names.collect()));
        }
        // With spans, `mask` has checked the end of each.
        let last = part.encoded.tokens_of(&(text_end.saturating_sub(1)..text_end));
        let ends = part.encoded.ids[last].iter().any(|id| self.shared.tokenizer.is_control(*id));
        if spans.is_none() && matches!(self.reading, Reading::Examples(_)) && !part.is_cut && !ends
        {
            remarks.push(Remark::WithoutEnd);
        }
        let images = images.locate(&part.encoded, &self.shared.tokenizer)?;
        let labelled = Row::labelled(part.encoded.ids, |at| mask[at]);
        let mut row = images.map(|()| labelled);
        row.unlabel_images();
        Ok(EncodedSample { row, is_cut: part.is_cut, is_raw_text: false, lost, unread, remarks })
    }

    /// Tokenises a text. Text far beyond `max_length` is refused, or cut off if the settings truncate
    /// or drop the row. Otherwise many megabytes would cost minutes and gigabytes. Its
    /// `images` are never cut off.
    fn encode(&self, mut guarded: Guarded, trained: Trained, images: &Expansions) -> Result<Part> {
        let is_raw_text = trained == Trained::RawText;
        let answer = trained.answer().unwrap_or_default();
        // Normalisation can shrink a text, but never to less than a quarter.
        let most = self.settings.max_length * self.shared.tokenizer.token_bytes_max() * 4
            + TEXT_BYTES_ALWAYS
            + images.bytes();
        let bytes = guarded.text.len();
        let rules = self.reading.rules();
        let Some(kept) = tokenised_bytes(&guarded.text, answer, most, &self.settings, rules) else {
            let longer = self.reading.longer_than(&self.settings, is_raw_text);
            return Err(BasicError::input(format!("{bytes} bytes of text, far {longer}")));
        };
        let kept = images.cover(kept);
        guarded.text.truncate(kept.end);
        guarded.text.drain(..kept.start);
        let mut encoded = self.shared.tokenizer.encode_with(&guarded, self.words.as_deref())?;
        for range in &mut encoded.ranges {
            *range = range.start + kept.start..range.end + kept.start;
        }
        Ok(Part { encoded, is_cut: kept.len() < bytes, kept })
    }

    /// Tokenises a text that the model continues, as TRL's `GRPOTrainer` does: after BOS, without
    /// a template and without EOS. A rendered text gets no second BOS.
    fn prompt(&self, question: &Question) -> Result<EncodedSample> {
        let is_written = matches!(question, Question::Text(_));
        let (text, _, mut remark) = self.shared.join(question.text(), is_written, "");
        let Part { encoded, is_cut, .. } =
            self.encode(text, Trained::Whole, &Expansions::default())?;
        let tokens = Tokens::with_bos(encoded.ids, &self.shared.tokenizer);
        let is_plain = is_written && !tokens.is_rendered(&self.shared.tokenizer);
        if is_plain && !is_cut && self.shared.template().is_some() {
            remark = Some(Remark::WithoutTemplate);
        }
        let row = tokens.map(|input_ids| Row { input_ids, labels: Vec::new() });
        Ok(EncodedSample { row, is_cut, remarks: Vec::from_iter(remark), ..Default::default() })
    }

    /// Tokenises text that is made of cells. Special tokens count only in a prompt that `is_written`.
    fn literal(&self, prompt: &str, completion: &str, is_written: bool) -> Result<EncodedSample> {
        let (text, seam, remark) = self.shared.join(prompt, is_written, completion);
        let mut encoded = self.text(text, self.after_prompt(seam), is_written)?;
        encoded.remarks.extend(remark);
        Ok(encoded)
    }

    /// Tokenises a prompt and its completion as one text.
    fn completion(&self, prompt: String, completion: &str) -> Result<EncodedSample> {
        if self.reading.rules().settings().joins_completions {
            let trained = self.after_prompt(prompt.len());
            return self.text(
                Guarded { text: prompt + completion, pairs: Vec::new() },
                trained,
                true,
            );
        }
        // Two releases spelled special tokens out. Placeholders are longer than the characters they
        // replace, so the prompt is counted in characters.
        let guarded =
            Guard::text(self.shared.tokenizer.specials(), &format!("{prompt}{completion}"));
        let answer = guarded.text.char_indices().nth(prompt.chars().count());
        let answer = answer.map_or(guarded.text.len(), |(at, _)| at);
        self.text(guarded, self.after_prompt(answer), false)
    }

    /// Returns the trained part of a text whose completion begins at the byte `seam`.
    fn after_prompt(&self, seam: usize) -> Trained {
        if self.settings.completion_only_loss { Trained::From(seam) } else { Trained::Whole }
    }

    /// Tokenises a text without a template, between BOS and EOS. A text that `may_be_rendered` gets
    /// no second EOS.
    fn text(
        &self,
        guarded: Guarded,
        trained: Trained,
        may_be_rendered: bool,
    ) -> Result<EncodedSample> {
        let Part { encoded, is_cut, .. } = self.encode(guarded, trained, &Expansions::default())?;
        let answer = trained.answer();
        // Plain text keeps the tokens that TRL gives it, because its author can move the seam.
        let differs = seam::differs(&encoded, answer.unwrap_or_default(), &self.shared.tokenizer)?;
        let remarks = Vec::from_iter(differs.then_some(Remark::Seam));
        let tokens = Tokens::with_bos(encoded.ids, &self.shared.tokenizer);
        let mut mask = vec![answer.is_none(); tokens.added()];
        mask.extend(encoded.ranges.iter().map(|range| answer.is_none_or(|at| range.end > at)));
        let mut ids = tokens.into_holder();
        let eos = self.shared.eos_id()?;
        if !(may_be_rendered && ids.last() == Some(&eos) && mask.last() == Some(&true)) {
            ids.push(eos);
            mask.push(true);
        }
        let row = Row::labelled(ids, |at| mask[at]);
        let is_raw_text = trained == Trained::RawText;
        Ok(EncodedSample { is_cut, is_raw_text, remarks, ..row.into() })
    }

    /// Returns the mask of the tokens in the assistant's spans. Each span is extended by the
    /// special token that ends it, unless it already contains one.
    fn mask(&self, spans: &[Range<usize>], part: &Part) -> Result<Vec<bool>> {
        let Part { encoded, kept, is_cut } = part;
        let mut mask = vec![false; encoded.ids.len()];
        for (i, span) in spans.iter().enumerate() {
            let tokens = encoded.tokens_of(span);
            mask[tokens.clone()].fill(true);
            if *is_cut && (span.start < kept.start || span.end > kept.end) {
                // The span reaches text that was not tokenised, far from the tokens that stay.
                continue;
            }
            let ends = |at: usize| {
                encoded.ids.get(at).is_some_and(|id| self.shared.tokenizer.is_control(*id))
            };
            if tokens.clone().any(ends) {
                continue;
            }
            if !ends(tokens.end) {
                return Err(BasicError::input(format!(
                    "assistant turn {} ends without a special token, so the model would not learn to stop; \
                     choose a template that ends it with {{{{ eos_token }}}}, such as `chat_template: mistral`, \
                     or name the template's own tokens in `add_special_tokens`",
                    i + 1
                )));
            }
            mask[tokens.end] = true;
        }
        Ok(mask)
    }
}
