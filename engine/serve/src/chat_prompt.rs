//! The prompt of a chat: its messages or its row, in the format that the model was trained with.

use fleetune_data::tokens::Tokens;
use fleetune_data::{Conversation, PromptEnd, Question, ReplyStart};
use serde_json::{Map, Value};

use crate::error::ApiError;
use crate::request::Chat;
use crate::text::Codec;

const COLUMNS: &str = "columns";
const DOCUMENTS: &str = "documents";

/// Returns the tokens of the prompt, and the place in the answer at which it ends.
pub(crate) fn chat_prompt(
    chat: &mut Chat,
    field: &'static str,
    codec: &Codec,
    context_tokens: usize,
) -> Result<(Tokens, ReplyStart), ApiError> {
    if let Some(documents) = chat.documents.take() {
        return with_documents(chat, documents, |chat| {
            chat_prompt(chat, field, codec, context_tokens)
        });
    }
    let (text, tokenizer) = (&codec.text, codec.text.tokenizer());
    let field = if chat.columns.is_some() { COLUMNS } else { field };
    let tools = &chat.tools.described;
    // An empty item has no text to count, but can become a message.
    let (count, things) = match &chat.columns {
        Some(row) => (row.values().map(items).sum(), "items in lists"),
        None => (chat.messages.len(), "messages"),
    };
    if count > context_tokens {
        let why = format!("{count} {things}, the context has {context_tokens} tokens; send fewer");
        return Err(ApiError::too_long(field, why));
    }
    let mut all = String::new();
    let values = chat.columns.iter().chain([&chat.arguments]).flat_map(Map::values);
    let urls = chat.image_urls();
    let values = values.chain(&chat.messages).chain(tools);
    values.for_each(|value| append_texts(value, &urls, &mut all));
    text.check_length(&all).map_err(|error| ApiError::too_long(field, error))?;
    let arguments = std::mem::take(&mut chat.arguments);
    let question = match &chat.columns {
        Some(row) => of_row(row, tools, arguments, codec)?,
        None => Conversation::read(&chat.messages, tools, arguments)
            .map(Question::Chat)
            .map_err(|why| ApiError::invalid(field, why))?,
    };
    match &question {
        Question::Chat(all) if text.template().is_none() && !all.is_one_text() => {
            let why = "the model has no chat template, so it takes one message and no tools or \
                       images; use /v1/completions";
            return Err(ApiError::invalid(field, why));
        }
        Question::Chat(conversation)
            if chat.columns.is_some() && chat.end == PromptEnd::NewTurn =>
        {
            chat.end = PromptEnd::of_row(conversation);
        }
        _ => {}
    }
    let ids = text.prompt(question.clone(), Some(chat.end)).map_err(|error| {
        let error = ApiError::of_engine(field, error);
        // An adapter may share the template of another one, whose name must not show.
        let templates = tokenizer.chat_template().into_iter().chain(tokenizer.tool_template());
        templates.fold(error, |error, (_, path)| error.naming(path, "the model"))
    })?;
    let tail = ReplyStart::tail(tokenizer, &ids).map_err(ApiError::internal)?;
    let continued = (chat.end == PromptEnd::InLastMessage).then(|| question.text());
    Ok((ids, ReplyStart::of(text.markup(), &tail, continued)))
}

/// Renders a chat with its documents. Refuses them if the prompt is the same without.
fn with_documents<Prompt: PartialEq>(
    chat: &mut Chat,
    documents: Value,
    render: impl Fn(&mut Chat) -> Result<(Prompt, ReplyStart), ApiError>,
) -> Result<(Prompt, ReplyStart), ApiError> {
    let mut arguments = chat.arguments.clone();
    if arguments.insert(DOCUMENTS.into(), documents.clone()).is_some_and(|it| it != documents) {
        let instead = "`chat_template_kwargs` has other ones; give them in one place";
        return Err(ApiError::unsupported(DOCUMENTS, "`documents`", instead));
    }
    chat.arguments.shift_remove(DOCUMENTS);
    // A template that needs documents fails here.
    let bare = render(chat);
    chat.arguments = arguments;
    let (prompt, start) = render(chat)?;
    if bare.is_ok_and(|(bare, _)| bare == prompt) {
        let instead = "the model's chat template does not read them; put them into a message";
        return Err(ApiError::unsupported(DOCUMENTS, "`documents`", instead));
    }
    Ok((prompt, start))
}

/// Returns the question of a row, with the request's tools and variables.
fn of_row(
    row: &Map<String, Value>,
    tools: &[Value],
    arguments: Map<String, Value>,
    codec: &Codec,
) -> Result<Question, ApiError> {
    let refuse = |why: &str| ApiError::invalid(COLUMNS, format!("`{COLUMNS}`: {why}"));
    match codec.rows()?.question(row).map_err(|why| refuse(&why))? {
        Question::Chat(conversation) if conversation.has_tools() && tools.is_empty() => {
            Err(refuse("the row has tools, whose calls would not be read; send them as `tools`"))
        }
        Question::Chat(conversation) => Ok(Question::Chat(conversation.with(tools, arguments))),
        text if tools.is_empty() => Ok(text),
        _ => Err(refuse("the row is asked as plain text, which has no `tools`; send `messages`")),
    }
}

/// Counts the items of all lists in a value.
fn items(value: &Value) -> usize {
    match value {
        Value::Array(list) => list.iter().map(|item| 1 + items(item)).sum(),
        Value::Object(fields) => fields.values().map(items).sum(),
        _ => 0,
    }
}

/// Appends everything that a template could print of a value. It never gets the `urls` of images.
fn append_texts(value: &Value, urls: &[&str], all: &mut String) {
    match value {
        // By address, since a text with the same letters is printed.
        Value::String(text) if urls.iter().any(|url| std::ptr::eq(*url, text.as_str())) => {}
        Value::String(text) => all.push_str(text),
        Value::Array(items) => items.iter().for_each(|item| append_texts(item, urls, all)),
        Value::Object(fields) => fields.iter().for_each(|(name, value)| {
            all.push_str(name);
            append_texts(value, urls, all);
        }),
        other => all.push_str(&other.to_string()),
    }
}
