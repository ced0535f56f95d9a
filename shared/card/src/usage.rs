//! Paragraphs on how to prompt and load a result.

use fleetune_shared::recipe::PromptStyle;
use fleetune_shared::vision::ImageOptions;
use serde_json::json;

use crate::asking::{Asking, plain_columns};
use crate::card::ModelCard;
use crate::quoting::{quoted, yaml_block};

const IMAGE_FLAG: &str = "--image your-image.png";
const AS_THIS_TEXT: &str = "The model continues this text, without a chat template:";
const WITHOUT_CLASSIFIER: &str = "Only Fleetune runs this reward model, because transformers has \
    no sequence classifier for its family.";
const WITH_TOOLS: &str = "It calls tools, whose schemas are `tools` in `prompt_format.json`. Run each \
    call, append it and a message with the role `tool` and its result, and ask again.";

pub(crate) fn usage(card: &ModelCard) -> Vec<String> {
    let mut parts = vec!["## Use".into(), "In a folder with these files:".into()];
    let prompt_template =
        card.prompting.layout.prompt_template.as_deref().filter(|it| !it.is_empty());
    // One question for all images reads no column.
    let is_fixed = card.has_images
        && prompt_template.is_some_and(|it| !it.contains("{{") && !it.contains("{%"));
    if !card.scores_texts() {
        let arguments = match question_arguments(prompt_template) {
            _ if is_fixed => IMAGE_FLAG.into(),
            question if card.has_images && !question.starts_with("--data") => {
                format!("{IMAGE_FLAG} {question}")
            }
            question => question,
        };
        parts.push(format!("```sh\nfleetune generate . {arguments}\n```"));
    }
    let asking = Asking::of(card);
    if let Some(mut lines) = python(card) {
        lines.extend(asking.iter().flat_map(|it| it.python(card)));
        parts.push(format!("```python\n{}\n```", lines.join("\n")));
    }
    parts.extend(card.lacks_classifier.then(|| WITHOUT_CLASSIFIER.to_owned()));
    parts.extend(card.has_images.then(|| image_settings(card)));
    if card.is_scripted() {
        parts.push(
            "A script chose the tokens of its training; prompt it as that script did.".into(),
        );
        return parts;
    }
    let template = match prompt_template {
        Some(_) if is_fixed => "`prompt_template` is the question for every image. ",
        Some(_) => "Fill `prompt_template` with the columns of a row. ",
        None => "",
    };
    let style = match card.prompting.style {
        Some(PromptStyle::Chat) => "Send the prompt as a user's message through the chat template.",
        Some(PromptStyle::Plain) => "Send the prompt as plain text, without a chat template.",
        Some(PromptStyle::Alpaca) => "Send the prompt in Alpaca's format, without a chat template.",
        None => "Prompt it in the form of its training rows.",
    };
    match asking.and_then(|it| it.text_prompt()) {
        Some(prompt) => parts.extend([format!("{template}{AS_THIS_TEXT}"), prompt]),
        None => parts.push(format!("{template}{style}")),
    }
    parts.extend((!card.tools.is_empty()).then(|| WITH_TOOLS.to_owned()));
    if let Some(tokens @ 1..) = card.prompting.layout.shorten_prompts_to {
        parts.push(format!(
            "Training cut the middle out of the longest cells or messages of a prompt above \
             {tokens} tokens. `fleetune generate` does the same; in Python, shorten them yourself."
        ));
    }
    if let Some(keys) = json!(card.prompting).as_object().filter(|keys| !keys.is_empty()) {
        parts.extend(["Training used this format:".into(), yaml_block(keys)]);
    }
    parts
}

/// Returns the paragraph on the sizes of images.
fn image_settings(card: &ModelCard) -> String {
    let setting = |key: &str| Some(format!("`{key}: {}`", card.recipe.get(key)?));
    let keys = ImageOptions::default().keys().into_iter();
    let settings = Vec::from_iter(keys.filter_map(|(key, _)| setting(key))).join(", ");
    let with = if settings.is_empty() { "" } else { ", with " };
    format!(
        "It was trained on images{with}{settings}. The processor's files in this folder have the sizes \
         of its training; other sizes can change its answers."
    )
}

/// Returns the program that loads the result; `None` if its base is unknown or a GGUF file, or if
/// transformers has no class for it.
fn python(card: &ModelCard) -> Option<Vec<String>> {
    if card.lacks_classifier {
        return None;
    }
    let usual =
        if card.has_images { "AutoModelForImageTextToText" } else { "AutoModelForCausalLM" };
    let (class, labels) = match card.scores_texts() {
        true => ("AutoModelForSequenceClassification", ", num_labels=1"),
        false => (card.loading.class.as_deref().unwrap_or(usual), ""),
    };
    let here = quoted(".");
    let mut base = here.clone();
    if card.is_adapter() {
        let (name, revision) = card.bases.first()?.name_and_revision();
        if name.to_lowercase().strip_suffix(".gguf").is_some() {
            return None;
        }
        base = quoted(name);
        base.extend(revision.map(|it| format!(", revision={}", quoted(it))));
    }
    let tokenizer = if card.loading.has_tokenizer { &here } else { &base };
    let if_adapter = |holds: bool, line: &str| (holds && card.is_adapter()).then(|| line.into());
    let of_images = match (card.has_images, card.is_adapter()) {
        (false, _) => "",
        (true, false) => "AutoProcessor, ",
        (true, true) => "AutoImageProcessor, AutoProcessor, ",
    };
    let lines = [
        if_adapter(true, "from peft import PeftModel"),
        Some(format!("from transformers import {class}, {of_images}AutoTokenizer\n")),
        Some(format!("tokenizer = AutoTokenizer.from_pretrained({tokenizer})")),
        if_adapter(
            card.loading.has_template,
            r#"tokenizer.chat_template = open("chat_template.jinja", encoding="utf-8").read()"#,
        ),
        card.has_images.then(|| format!("processor = AutoProcessor.from_pretrained({base})")),
        if_adapter(
            card.has_images,
            r#"processor.image_processor = AutoImageProcessor.from_pretrained(".")"#,
        ),
        if_adapter(
            card.has_images && card.loading.has_tokenizer,
            "processor.tokenizer = tokenizer",
        ),
        if_adapter(
            card.has_images && card.loading.has_template,
            "processor.chat_template = tokenizer.chat_template",
        ),
        Some(format!("model = {class}.from_pretrained({base}{labels})")),
        if_adapter(card.adds_tokens(), "rows = model.get_input_embeddings().num_embeddings"),
        if_adapter(card.adds_tokens(), "model.resize_token_embeddings(max(len(tokenizer), rows))"),
        if_adapter(true, r#"model = PeftModel.from_pretrained(model, ".")"#),
    ];
    Some(lines.into_iter().flatten().collect())
}

/// Returns the arguments with which `fleetune generate` asks a model with this `prompt_template`.
fn question_arguments(template: Option<&str>) -> String {
    let Some(template) = template else { return "\"Your question\"".into() };
    let flag = |name| format!("--column {name}=\"Your {name}\"");
    match plain_columns(template) {
        Some(names) => Vec::from_iter(names.into_iter().map(flag)).join(" "),
        None => "--data your-rows.jsonl --out your-answers.jsonl".into(),
    }
}
