//! Notices on the special tokens that a run learns as part of a text.

use fleetune_data::Tokenizer;
use fleetune_data::chat::tokenizer::text_tokens::text_token_ids;
use fleetune_shared::Notice;
use fleetune_shared::recipe::Method;

/// Most tokens whose rows of the head are compared with the unused ones. A run can teach thousands.
const SAMPLE_MAX: usize = 16;

/// Returns a sample of the text tokens that the rows teach, spread evenly over their ids.
pub(crate) fn taught_sample(tokenizer: &Tokenizer, teaches: impl Fn(u32) -> bool) -> Vec<u32> {
    let taught =
        Vec::from_iter(text_token_ids(tokenizer).iter().copied().filter(|id| teaches(*id)));
    let step = taught.len().div_ceil(SAMPLE_MAX).max(1);
    taught.into_iter().step_by(step).collect()
}

/// Returns a note if `method` may leave the embedding of the taught token `name` as it is.
pub(crate) fn frozen_note(name: &str, method: &Method) -> Option<Notice> {
    let of_adapter = |saved: &[String]| {
        (!saved.iter().any(|it| it.ends_with("embed_tokens"))).then_some("modules_to_save")
    };
    let key = match method {
        Method::Full => None,
        Method::Freeze(_) => Some("unfrozen_parameters"),
        Method::Lora(lora) => of_adapter(&lora.modules_to_save),
        Method::Ia3(ia3) => of_adapter(&ia3.modules_to_save),
    }?;
    Some(Notice::note(format!(
        "the rows teach special tokens such as {name}, whose embeddings stay frozen; if the base \
         model does not know these tokens yet, add embed_tokens to `{key}`"
    )))
}

/// Returns a warning unless all compared `models` have the same ids of text tokens.
pub(crate) fn loss_warning<'a>(mut models: impl Iterator<Item = &'a [u32]>) -> Option<String> {
    let first = models.next()?;
    models.any(|ids| ids != first).then(|| {
        "one of these models has learned special tokens that another spells out; compare them by \
         the scores of their answers, and not by loss or perplexity"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_are_comparable_only_with_equal_text_tokens() {
        let warns = |a: &[u32], b: &[u32]| loss_warning([a, b].into_iter()).is_some();
        assert_eq!([warns(&[], &[]), warns(&[7], &[7]), warns(&[], &[7])], [false, false, true]);
    }
}
