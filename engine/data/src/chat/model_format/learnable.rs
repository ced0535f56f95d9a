//! Choice of the special tokens that a run learns as part of a text.
//!
//! Rows are first read with every token that marks no turn, end or image. The result keeps those that
//! the rows teach, that the recipe names, or that an earlier stage has learned.

use std::collections::BTreeSet;

use fleetune_spec::recipe::DataFormat;
use fleetune_spec::vision::Size;
use fleetune_spec::{ModelSpec, Recipe};

use super::ModelFormat;
use crate::chat::conversation::{Conversation, Message, Role};
use crate::chat::reply::ReplyParser;
use crate::chat::template::ChatTemplate;
use crate::chat::tokenizer::Tokenizer;

/// Size of an image that has several lines of tokens, and tiles if the processor makes any.
const PROBED_SIZE: Size = Size { width: 2048, height: 2048 };

/// Special tokens that a run may learn as text, by id.
#[derive(Debug)]
pub struct LearnableTokens {
    /// Tokens that the recipe or an earlier stage names.
    named: Vec<u32>,
    /// Tokens that are text only if the rows teach them.
    candidates: Vec<u32>,
}

impl LearnableTokens {
    /// Finds those of a format that has the recipe's template.
    #[must_use]
    pub fn of(format: &ModelFormat, recipe: &Recipe, spec: &ModelSpec) -> Self {
        let tokenizer = format.tokenizer();
        let of_recipe = recipe.keys().add_special_tokens.iter().flatten();
        let listed = of_recipe.chain(&format.prompting.text_tokens);
        let listed: BTreeSet<u32> = listed.filter_map(|text| tokenizer.id(text)).collect();
        let (turns, image) = (turn_marks(tokenizer), image_marks(tokenizer));
        let is_free = |id: &u32| {
            let text = tokenizer.token(*id).unwrap_or_default();
            let is_mark = tokenizer.has_role(*id, &text)
                || spec.eos_token_ids.contains(id)
                || turns.as_ref().is_some_and(|it| it.contains(&text))
                || image.as_ref().is_some_and(|it| it.contains(&without_digits(&text)));
            tokenizer.is_special(*id) && (*id as usize) < spec.head_rows() && !is_mark
        };
        let free = tokenizer.added_ids().into_iter().filter(is_free);
        let (named, mut candidates): (Vec<u32>, Vec<u32>) =
            free.partition(|id| listed.contains(id));
        // Without a template, any token may mark a turn. Prompts and token ids have no text of answers.
        if turns.is_none()
            || recipe.objective.online().is_some()
            || recipe.data.format == DataFormat::Tokenized
        {
            candidates.clear();
        }
        Self { named, candidates }
    }

    /// Removes the candidates that no row `teaches`, and returns them.
    pub fn remove_untaught(&mut self, teaches: impl Fn(u32) -> bool) -> Vec<u32> {
        let (taught, untaught): (Vec<u32>, Vec<u32>) =
            self.candidates.iter().copied().partition(|id| teaches(*id));
        self.candidates = taught;
        untaught
    }

    /// Returns the format in which exactly these tokens are text.
    #[must_use]
    pub fn apply(&self, format: ModelFormat) -> ModelFormat {
        let ModelFormat { tokenizer, mut prompting, tools, call_text } = format;
        let ids: BTreeSet<u32> = self.named.iter().chain(&self.candidates).copied().collect();
        prompting.text_tokens = ids.into_iter().filter_map(|id| tokenizer.token(id)).collect();
        ModelFormat {
            tokenizer: tokenizer.with_text_tokens(prompting.text_tokens.clone()),
            prompting,
            tools,
            call_text,
        }
    }
}

/// Returns a text with the marks of reasoning and of the turns of each role. A template can join them
/// from parts, as in `'<|' + role + '|>'`. `None` unless it renders a conversation; the reader of the
/// rows reports that.
fn turn_marks(tokenizer: &Tokenizer) -> Option<String> {
    use Role::{Assistant, System, Tool, User};
    let template = ChatTemplate::of(tokenizer).ok()??;
    let render = |roles: &[Role]| {
        let messages = roles.iter().map(|role| Message::new(*role, "Some words")).collect();
        template.prompt_text(&Conversation::new(messages).ok()?).ok()
    };
    let mut text = render(&[User, Assistant, User])?;
    // A template that refuses a role has no mark for it.
    text.extend(render(&[System, User]));
    text.extend(render(&[User, Assistant, Tool]));
    text.extend(ReplyParser::marks(template.markup(), false));
    text.extend(template.markup().ends.iter().copied());
    Some(text)
}

/// Returns a text with the marks of an image, if the model takes any. It has no digits, so that the
/// mark of one tile stands for those of all.
fn image_marks(tokenizer: &Tokenizer) -> Option<String> {
    let processor = tokenizer.image_format().processor().ok()?;
    let (placeholder, token) = (processor.placeholder(), processor.image_token());
    let layout = processor.layout(PROBED_SIZE);
    let around = layout.map(|it| processor.expansion(&it).replace(token, "")).unwrap_or_default();
    Some(without_digits(&format!("{placeholder}{token}{around}")))
}

fn without_digits(text: &str) -> String {
    text.replace(|c: char| c.is_ascii_digit(), "")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn the_marks_of_every_tile_belong_to_an_image() {
        let model = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/fixtures/vision/idefics3/model");
        let marks = image_marks(&Tokenizer::load(&model).unwrap()).unwrap();
        let is_mark = |token: &str| marks.contains(&without_digits(token));
        for token in ["<image>", "<fake_token_around_image>", "<global-img>", "<row_6_col_6>"] {
            assert!(is_mark(token), "{token}");
        }
        assert!(!is_mark("<loc_12>"));
    }
}
