//! The rules for BOS, EOS and special tokens, which training, evaluation, chat and serving share.
//!
//! | input | control tokens in it | BOS |
//! |---|---|---|
//! | messages with a chat template | are spelled out | if the template writes it |
//! | text as a file or a client wrote it ([`Question::Text`]) | count | unless it begins with BOS |
//! | text made of messages or cells ([`Question::Literal`]) | are spelled out | the tokenizer's, if it has one |

use fleetune_spec::ModelSpec;

use super::remarks::Remark;
use crate::batch::{Row, TokenRow};
use crate::chat::expansion::Expansions;
use crate::chat::guard::{Guard, Guarded};
use crate::chat::question::Question;
use crate::chat::template::{ChatTemplate, PromptEnd, Rendering};
use crate::chat::tokenizer::Tokenizer;
use crate::stored::{ResultOrder, RowRules};
use crate::tokens::Tokens;
use crate::{BasicError, Result};

impl Tokens {
    /// Tokenises [`Question::text`] without a chat template.
    pub fn of_text(question: &Question, adds_bos: bool, tokenizer: &Tokenizer) -> Result<Self> {
        refuse_images(question)?;
        let ids = match question {
            Question::Text(text) => tokenizer.encode_with_specials(text)?,
            _ => tokenizer.encode(question.text())?,
        };
        Ok(if adds_bos { Self::with_bos(ids, tokenizer) } else { ids.into() })
    }

    /// Puts the tokenizer's BOS before the tokens of a text, unless a rendered text has it.
    pub(super) fn with_bos(ids: Vec<u32>, tokenizer: &Tokenizer) -> Self {
        let prefix = tokenizer.prefix_ids();
        let prefix = if ids.starts_with(prefix) { &[] } else { prefix };
        Self { added: prefix.len(), ..Self::from([prefix, &ids].concat()) }
    }

    /// Returns whether the text has a special token, as one does that a chat template has rendered.
    pub(super) fn is_rendered(&self, tokenizer: &Tokenizer) -> bool {
        self.held[self.added..].iter().any(|id| tokenizer.is_special(*id))
    }

    /// Returns the number of tokens at the start that are not part of the text.
    pub fn added(&self) -> usize {
        self.added
    }
}

/// Refuses a question with images where only its text would be used.
fn refuse_images(question: &Question) -> Result<()> {
    match question {
        Question::Chat(conversation) if conversation.has_images() => Err(BasicError::input(
            "images need a chat template, and this prompt is plain text; ask it as a conversation, \
             with the template of the model's processor",
        )),
        _ => Ok(()),
    }
}

/// A tokenizer with its compiled chat template. Clones share what is large.
#[derive(Clone, Debug)]
pub struct TextEncoder {
    pub(super) tokenizer: Tokenizer,
    template: Option<ChatTemplate>,
    /// Only texts without a template need it, so a missing token is an error where they end.
    eos_id: Result<u32, String>,
}

impl TextEncoder {
    /// Checks that the tokenizer fits the model, and compiles its template.
    pub fn new(tokenizer: &Tokenizer, spec: &ModelSpec, rules: RowRules) -> Result<Self> {
        Self::by_rules(tokenizer, spec, rules, ResultOrder::ByCalls)
    }

    /// Like [`Self::new`], with the results of tools in this `order`.
    pub(super) fn by_rules(
        tokenizer: &Tokenizer,
        spec: &ModelSpec,
        rules: RowRules,
        order: ResultOrder,
    ) -> Result<Self> {
        tokenizer.check_fits(spec)?;
        Ok(Self {
            tokenizer: tokenizer.clone(),
            template: ChatTemplate::by_rules(tokenizer, rules, order)?,
            eos_id: tokenizer.eos_id(spec).map_err(|error| error.to_string()),
        })
    }

    /// Compiles the template for [`Self::prompt`] alone, which needs no model.
    pub(super) fn of_prompts(tokenizer: &Tokenizer) -> Result<Self> {
        Ok(Self {
            tokenizer: tokenizer.clone(),
            template: ChatTemplate::of(tokenizer)?,
            eos_id: Err("only a model says which token ends a text".into()),
        })
    }

    pub fn template(&self) -> Option<&ChatTemplate> {
        self.template.as_ref()
    }

    pub(super) fn eos_id(&self) -> Result<u32> {
        self.eos_id.clone().map_err(BasicError::Input)
    }

    /// Returns the tokens that the answer to a shaped question follows. A conversation stops at `end`.
    pub fn prompt(&self, question: &Question, end: PromptEnd) -> Result<Tokens> {
        match (question, &self.template) {
            (Question::Chat(conversation), Some(template)) => {
                let how = Rendering::Prompt(end);
                let mut rendered = template.render(conversation, how, Some(&self.tokenizer))?;
                let images = Expansions::expand(&mut rendered, &self.tokenizer)?;
                let encoded = self.tokenizer.encode_guarded(&rendered.guarded)?;
                Ok(images.locate(&encoded, &self.tokenizer)?.map(|()| encoded.ids))
            }
            _ => Tokens::of_text(question, true, &self.tokenizer),
        }
    }

    /// Appends EOS, at which a reward model was trained to score, unless the text is empty or rendered.
    pub fn end_plain_text(&self, tokens: &mut Tokens) -> Result<()> {
        if tokens.len() > tokens.added && !tokens.is_rendered(&self.tokenizer) {
            tokens.push(self.eos_id()?);
        }
        Ok(())
    }

    /// Returns the row in which only `cell` after the text of `context` has labels. Both are tokenised
    /// together and get no EOS, as in lm-evaluation-harness.
    pub fn continuation(&self, context: &Question, cell: &str) -> Result<TokenRow> {
        refuse_images(context)?;
        let tokens = |prompt, cell| -> Result<_> {
            let (text, ..) = self.join(prompt, matches!(context, Question::Text(_)), cell);
            Ok(Tokens::with_bos(self.tokenizer.encode_guarded(&text)?.ids, &self.tokenizer))
        };
        // Spaces at the end of the context belong to the first token of the continuation.
        let start = tokens(context.text().trim_end_matches(' '), "")?.len();
        Ok(tokens(context.text(), cell)?.map(|ids| Row::labelled(ids, |at| at >= start)))
    }

    /// Joins a prompt and a cell. Special tokens count only in a prompt that `is_written`. Returns the
    /// text, the byte at which the cell begins, and a remark on a token that is spelled out.
    pub(super) fn join(
        &self,
        prompt: &str,
        is_written: bool,
        cell: &str,
    ) -> (Guarded, usize, Option<Remark>) {
        let mut guard = Guard::new(self.tokenizer.specials(), &[prompt.into(), cell.into()]);
        let mut text = if is_written { prompt.to_owned() } else { guard.escape(prompt) };
        let seam = text.len();
        text += &guard.escape(cell);
        let remark = guard.spelled.map(|token| Remark::Spelled(token.into()));
        (Guarded { text, pairs: guard.pairs }, seam, remark)
    }
}
