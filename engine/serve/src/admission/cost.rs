//! Estimates of the host memory that a request takes in each stage, in bytes. Pure.
//!
//! A request reserves memory for its longest completion as if its client read nothing: about 40 bytes
//! a token, and 225 with 20 alternatives.

use fleetune_data::tokens::Tokens;
use fleetune_model::decode::Request;
use serde_json::Value;

use super::schema_cost;
use crate::request::{ApiRequest, Input};
use crate::tokens::PackedTokens;

/// Tasks, channels and the part of a response that is being written.
pub(crate) const REQUEST_BYTES: usize = 96 << 10;
const CHOICE_BYTES: usize = 4 << 10;
/// Copies of an answer's text: spare capacity, and its JSON.
const TEXT_COPIES: usize = 3;
/// Length of a token's text that admission pays for. [`excess_text`] has the rest.
const TOKEN_TEXT_BYTES: usize = 5;
/// Tokenising the marks of one image, which may be 16,384 tokens for a file of a few bytes.
const IMAGE_MARKS_BYTES: usize = 8 << 20;
/// Copies of a `data:` URL while it is read: the field, the message, its digits, and the file twice.
const URL_COPIES: usize = 5;

/// Sizes of a JSON text, found without parsing it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BodySize {
    bytes: usize,
    longest_text: usize,
    /// Memory of the parsed value.
    tree: usize,
    /// The same for its texts that may be JSON, as the arguments of a call are.
    inner_trees: usize,
}

impl BodySize {
    pub(crate) fn of(body: &[u8]) -> Self {
        const VALUE: usize = size_of::<Value>();
        let mut size = Self { bytes: body.len(), tree: body.len(), ..Self::default() };
        let (mut bytes, mut text_start) = (body.iter().enumerate(), None);
        // A list or map begins with room for several items.
        let weight = |byte: &u8| match byte {
            b',' | b':' => VALUE,
            b'[' | b'{' => 5 * VALUE,
            b'"' => 32,
            _ => 0,
        };
        while let Some((at, byte)) = bytes.next() {
            match (text_start, byte) {
                (Some(_), b'\\') => _ = bytes.next(),
                (Some(start), b'"') => {
                    let text: &[u8] = &body[start..at];
                    if matches!(text.trim_ascii_start(), [b'[' | b'{' | b'\\', ..]) {
                        let escaped = text
                            .windows(5)
                            .filter(|it| matches!(it, [b'\\', b'u', b'0', b'0', b'2'..=b'7']));
                        size.inner_trees += text.iter().map(weight).sum::<usize>()
                            + escaped.count() * weight(&b'[');
                    }
                    (size.longest_text, text_start) = (size.longest_text.max(text.len()), None);
                }
                (Some(_), _) => {}
                (None, _) => {
                    (size.tree, text_start) =
                        (size.tree + weight(byte), (*byte == b'"').then_some(at + 1));
                }
            }
        }
        size
    }

    /// Returns the peak while it is parsed: lists double as they grow, and fields are copied.
    pub(crate) fn parsing(self) -> usize {
        3 * (self.tree + self.inner_trees)
    }

    /// Returns the peak while its prompts are rendered and tokenised, with the server's context and
    /// the model's.
    pub(crate) fn planning(self, request: &ApiRequest, [context, longest]: [usize; 2]) -> usize {
        let urls = request.image_bytes();
        // No template or tokenizer gets the URLs of images.
        let [bytes, tree] = [self.bytes, self.tree].map(|all| all.saturating_sub(urls));
        let images = URL_COPIES * urls + IMAGE_MARKS_BYTES * request.image_urls().len();
        let (trees, text) = if is_plain(request) { (1, self.longest_text) } else { (8, bytes) };
        // `TextCodec::check_length` refuses a text with more tokens, unless only the tokenizer gets it.
        let tokens =
            if request.query.is_some() { text } else { text.min(2 * longest + (64 << 10)) };
        let sequence = 4 * context + 8 * request.sampling.logit_bias.len();
        let peak =
            trees * (tree + self.inner_trees) + 8 * bytes + 64 * text + 400 * tokens + images;
        self.parsing().max(peak + request.choices() * sequence)
    }

    /// Returns what stays of it until the answer is written: texts, images, tools and schemas.
    pub(crate) fn kept(self, request: &ApiRequest) -> usize {
        // The first two events of a stream each have a copy.
        let repeated = request.format.repeated.as_ref().map_or(0, |text| 4 * text.len());
        REQUEST_BYTES + repeated + 2 * if is_plain(request) { self.bytes } else { self.tree }
    }
}

/// Returns the peak while the grammar of a request is compiled; 0 if it has none.
pub(crate) fn grammar(request: &ApiRequest) -> usize {
    if !request.has_grammar() {
        return 0;
    }
    let functions = request.tools().into_iter().flat_map(|tools| &tools.functions);
    let calls = functions.map(|function| schema_cost::compiling_call(&function.parameters));
    calls.chain(request.schema.iter().map(schema_cost::compiling)).fold(0, usize::saturating_add)
}

fn is_plain(request: &ApiRequest) -> bool {
    matches!(request.input, Input::Completion(_)) && request.schema.is_none()
}

/// Returns the memory of choices whose client reads nothing until each has its last token, or
/// `tokens_max` tokens. The decoder runs `at_once` of them.
pub(super) fn answers(choices: &[Tokens<Request>], tokens_max: usize, at_once: usize) -> usize {
    let (mut kept, mut running) = (0, Vec::new());
    for choice in choices {
        let Request { prompt, sampling, .. } = &**choice;
        let new = choice.max_new_tokens.min(tokens_max);
        let scored = choice.prompt_logprobs.map_or(0, |it| PackedTokens::bytes_each(Some(it)));
        let written = new * PackedTokens::bytes_each(choice.logprobs);
        kept += CHOICE_BYTES + 8 * sampling.logit_bias.len() + prompt.len() * (12 + 2 * scored);
        kept += written + new * TEXT_COPIES * TOKEN_TEXT_BYTES;
        // The decoder has ids, names of blocks, counts for penalties, and unpacked log-probabilities.
        let penalties = [
            sampling.repetition_penalty - 1.0,
            sampling.frequency_penalty,
            sampling.presence_penalty,
        ];
        let each = if penalties.iter().any(|it| *it != 0.0) { 48 } else { 12 };
        let unpacked = if scored > 0 { prompt.len() * 96 } else { 0 };
        running.push((prompt.len() + new) * each + 64 * sampling.logit_bias.len() + unpacked);
    }
    running.sort_unstable();
    kept + running.iter().rev().take(at_once).sum::<usize>()
}

/// Returns the memory of a text beyond what [`answers`] counts for its `tokens`.
pub(crate) fn excess_text(bytes: usize, tokens: usize) -> usize {
    TEXT_COPIES * bytes.saturating_sub(TOKEN_TEXT_BYTES * tokens)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_inside_a_text_are_no_values() {
        let [marks, plain] =
            [r#"["\"[{,:\\",1]"#, r#"["12345678",1]"#].map(|it| BodySize::of(it.as_bytes()));
        assert_eq!((marks.tree, marks.longest_text), (plain.tree, plain.longest_text));
    }
}
