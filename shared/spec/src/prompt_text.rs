//! Prompts without a chat template. The engine and the model card both make them here.

use crate::recipe::PromptStyle;

/// Returns a question with the `input` that it is about, joined as in LLaMA-Factory.
#[must_use]
pub fn with_input(question: &str, input: Option<&str>) -> String {
    input.map_or_else(|| question.to_owned(), |input| format!("{question}\n{input}"))
}

/// Returns the text before the answer in a style without a chat template. Alpaca's is that of its
/// training (tatsu-lab/stanford_alpaca, `train.py`).
#[must_use]
pub fn text_in(
    style: PromptStyle,
    system: Option<&str>,
    question: &str,
    input: Option<&str>,
) -> String {
    let text = match (style, input) {
        (PromptStyle::Alpaca, Some(input)) => format!(
            "Below is an instruction that describes a task, paired with an input that provides further context. \
             Write a response that appropriately completes the request.\n\n\
             ### Instruction:\n{question}\n\n### Input:\n{input}\n\n### Response:\n"
        ),
        (PromptStyle::Alpaca, None) => format!(
            "Below is an instruction that describes a task. \
             Write a response that appropriately completes the request.\n\n\
             ### Instruction:\n{question}\n\n### Response:\n"
        ),
        _ => with_input(question, input),
    };
    match system.filter(|system| !system.is_empty()) {
        Some(system) => format!("{system}\n\n{text}"),
        None => text,
    }
}
