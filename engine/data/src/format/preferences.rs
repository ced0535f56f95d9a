//! Rows with preferences: a chosen and a rejected completion, or one completion with a label.
//!
//! A completion follows a prompt. If both completions of a pair contain the prompt, the prompt is
//! their common beginning (TRL's implicit prompt).

use std::borrow::Cow;

use fleetune_spec::prompt_text::with_input;
use serde_json::{Map, Value};

use super::columns::{Columns, list, names, optional, required, text, text_if_any};
use super::{Kind, Line, Sample, chats};
use crate::batch::Row;
use crate::chat::conversation::{Message, Role};
use crate::values::abbreviate;

/// Parses a pair. The columns are `prompt`, `chosen` and `rejected` as texts or messages, or
/// `prompt_ids`, `chosen_ids` and `rejected_ids`. `prompt` is optional. `conversations`,
/// `messages`, Alpaca's `instruction` (LLaMA-Factory's ranking data) or `question` (Intel's data)
/// can replace it. Equal completions give a [`Kind::Tie`].
pub(super) fn pair(columns: &Columns<'_>, vocab_size: usize) -> Result<Line, String> {
    let tie = || Line { samples: Vec::new(), kind: Kind::Tie };
    let both = |of: &dyn Fn(&str) -> Result<Sample, String>| -> Result<Line, String> {
        let (chosen, rejected) = (of("chosen")?, of("rejected")?);
        if chosen == rejected {
            return Ok(tie());
        }
        Ok(Line { samples: vec![chosen, rejected], kind: Kind::Pair })
    };
    if columns.peek("chosen_ids").is_some() {
        return both(&|name| {
            tokens(columns, "prompt_ids", &format!("{name}_ids"), vocab_size).map(Sample::Tokens)
        });
    }
    if columns.has("finish_reason") && !(columns.has("chosen") && columns.has("rejected")) {
        return Err("a generated row has one completion, expected `chosen` and `rejected`; \
                    generate with `rewards`, `num_generations` and `keep: pairs`"
            .into());
    }
    // Without `prompt`, equal cells would be a prompt with two empty completions.
    if columns.peek("chosen").is_some_and(|it| Some(it) == columns.peek("rejected")) {
        return Ok(tie());
    }
    match prompt(columns)? {
        Prompt::Messages(prompt) => {
            both(&|name| chat(columns, prompt.clone(), answer(columns, name)?, name))
        }
        Prompt::Text(prompt) if !conversational(columns, "chosen") => {
            both(&|name| plain(&prompt, text(columns, name)?, name))
        }
        opening @ (Prompt::None | Prompt::Text(_)) if conversational(columns, "chosen") => {
            let (chosen, rejected) = (answer(columns, "chosen")?, answer(columns, "rejected")?);
            let shared = shared_messages(&chosen, &rejected);
            let prompt = implicit_prompt(columns, &opening, &chosen[..shared])?;
            both(&|name| {
                let whole = if name == "chosen" { &chosen } else { &rejected };
                chat(columns, prompt.clone(), whole[shared..].to_vec(), name)
            })
        }
        Prompt::None | Prompt::Text(_) => {
            let (chosen, rejected) = (text(columns, "chosen")?, text(columns, "rejected")?);
            let prompt = shared_text(chosen, rejected);
            both(&|name| {
                let whole = if name == "chosen" { chosen } else { rejected };
                plain(prompt, &whole[prompt.len()..], name)
            })
        }
    }
}

/// Parses a completion with a label. The columns are `prompt`, `completion` and `label` as texts or
/// messages, or `prompt_ids`, `completion_ids` and `label`. Instead of a prompt and a completion,
/// `messages` or `conversations` can end with the completion.
pub(super) fn labelled_completion(
    columns: &Columns<'_>,
    vocab_size: usize,
) -> Result<Line, String> {
    let label = if optional(columns, "label").is_some() { "label" } else { "kto_tag" };
    if optional(columns, label).is_none() {
        return Err(format!(
            "column `label` is missing, expected true for a desirable completion or false; found {}",
            names(columns)
        ));
    }
    let desirable = match required(columns, label)? {
        Value::Bool(label) => *label,
        Value::Number(number) if number.as_u64() == Some(1) => true,
        Value::Number(number) if number.as_u64() == Some(0) => false,
        other => {
            return Err(format!(
                "column `{label}` is {}, expected true or false",
                abbreviate(other)
            ));
        }
    };
    // LLaMA-Factory reads alpaca's `output`.
    let completion = ["completion", "output"].into_iter().find(|name| columns.peek(name).is_some());
    let answer = if columns.peek("completion_ids").is_some() {
        Sample::Tokens(tokens(columns, "prompt_ids", "completion_ids", vocab_size)?)
    } else if let Some(name) = completion {
        match prompt(columns)? {
            Prompt::Messages(prompt) => chat(columns, prompt, answer(columns, name)?, name)?,
            Prompt::Text(prompt) => plain(&prompt, text(columns, name)?, name)?,
            Prompt::None => {
                return Err(format!("column `prompt` is missing; found {}", names(columns)));
            }
        }
    } else {
        let Prompt::Messages(mut messages) = prompt(columns)? else {
            return Err(format!(
                "columns are {}, expected `prompt` and `completion`, or `messages`, with `label`",
                names(columns)
            ));
        };
        let last = messages.pop().filter(|last| last.role == Role::Assistant);
        let last = last.ok_or("the last message is not by `assistant`, expected a completion")?;
        chat(columns, messages, vec![last], "the last message")?
    };
    Ok(Line { samples: vec![answer], kind: Kind::Labelled(desirable) })
}

/// The part of a row before its answers.
pub(super) enum Prompt<'a> {
    None,
    Text(Cow<'a, str>),
    Messages(Vec<Message>),
}

pub(super) fn prompt<'a>(columns: &Columns<'a>) -> Result<Prompt<'a>, String> {
    if let Some(prompt) = optional(columns, "prompt") {
        return match prompt {
            Value::Array(_) => {
                let prompt = chats::messages(columns, "prompt")?;
                Ok(Prompt::Messages(chats::with_system(columns, prompt)?))
            }
            _ => Ok(Prompt::Text(text(columns, "prompt")?.into())),
        };
    }
    for name in ["conversations", "messages"] {
        if optional(columns, name).is_some() {
            return chats::dialogue(columns, name).map(Prompt::Messages);
        }
    }
    for name in ["instruction", "question"] {
        if optional(columns, name).is_some() {
            return question(columns, name).map(Prompt::Messages);
        }
    }
    Ok(Prompt::None)
}

/// Returns the messages of a question in the column `name`, with `input` and earlier turns.
pub(super) fn question(columns: &Columns<'_>, name: &str) -> Result<Vec<Message>, String> {
    let question = with_input(text(columns, name)?, text_if_any(columns, "input")?);
    let mut messages = chats::with_system(columns, chats::history(columns)?)?;
    messages.push(Message::new(Role::User, question));
    Ok(messages)
}

/// Removes the prompt from answers that are whole conversations, for a template's to take its place.
pub(super) fn remove_questions(row: &mut Map<String, Value>) {
    for name in ["chosen", "rejected"] {
        let Some(Value::Array(items)) = row.get_mut(name) else { continue };
        let is_prompt =
            |item: &&Value| chats::turn(item).is_ok_and(|turn| turn.role != Role::Assistant);
        let count = items.iter().take_while(is_prompt).count();
        items.drain(..count);
    }
}

/// Returns the prompt that [`pair`] reads. Its answers may be equal or empty.
pub(super) fn prompt_of_pair<'a>(columns: &Columns<'a>) -> Result<Prompt<'a>, String> {
    match prompt(columns)? {
        opening @ (Prompt::None | Prompt::Text(_)) if conversational(columns, "chosen") => {
            let (chosen, rejected) = (answer(columns, "chosen")?, answer(columns, "rejected")?);
            let shared = shared_messages(&chosen, &rejected).min(chosen.len().saturating_sub(1));
            implicit_prompt(columns, &opening, &chosen[..shared]).map(Prompt::Messages)
        }
        Prompt::None => {
            let (chosen, rejected) = (text(columns, "chosen")?, text(columns, "rejected")?);
            if chosen == rejected {
                return Err("`chosen` and `rejected` are the same, so they do not show where the \
                            prompt ends; leave the row out"
                    .into());
            }
            Ok(Prompt::Text(shared_text(chosen, rejected).into()))
        }
        given => Ok(given),
    }
}

/// Returns the prompt of two conversations that begin with the messages `shared`.
fn implicit_prompt(
    columns: &Columns<'_>,
    opening: &Prompt<'_>,
    shared: &[Message],
) -> Result<Vec<Message>, String> {
    let mut prompt = shared.to_vec();
    if let Prompt::Text(text) = opening {
        // A prompt in plain text usually repeats the first question.
        let says = |m: &Message| m.content().is_some_and(|content| content.trim() == text.trim());
        if !prompt.iter().any(|message| message.role == Role::User) {
            prompt.push(Message::new(Role::User, &**text));
        } else if !prompt.iter().any(says) {
            columns.mark_unread("prompt");
        }
    }
    chats::with_system(columns, prompt)
}

fn shared_messages(chosen: &[Message], rejected: &[Message]) -> usize {
    chosen.iter().zip(rejected).take_while(|(a, b)| a == b).count()
}

fn conversational(columns: &Columns<'_>, name: &str) -> bool {
    matches!(columns.peek(name), Some(Value::Array(_) | Value::Object(_)))
}

/// Parses the messages of a completion: a list, a single message, or only its text.
fn answer(columns: &Columns<'_>, name: &str) -> Result<Vec<Message>, String> {
    match required(columns, name)? {
        Value::Array(items) => chats::turns(items, name),
        one @ Value::Object(_) => {
            Ok(vec![chats::turn(one).map_err(|why| format!("`{name}` {why}"))?])
        }
        _ => Ok(vec![Message::new(Role::Assistant, text(columns, name)?)]),
    }
}

fn chat(
    columns: &Columns<'_>,
    prompt: Vec<Message>,
    answer: Vec<Message>,
    name: &str,
) -> Result<Sample, String> {
    let answer = chats::without_prompt(&prompt, answer);
    if !answer.iter().any(|it| it.says_something() || it.value.contains_key("tool_calls")) {
        return Err(empty(name));
    }
    let completion_from = Some(prompt.len());
    let messages = prompt.into_iter().chain(answer).collect();
    Ok(Sample::Chat { conversation: chats::conversation(messages, columns)?, completion_from })
}

fn plain(prompt: &str, completion: &str, name: &str) -> Result<Sample, String> {
    if completion.trim().is_empty() {
        return Err(empty(name));
    }
    Ok(Sample::Text { prompt: prompt.to_owned(), completion: completion.to_owned() })
}

fn empty(name: &str) -> String {
    let name = if name.contains(' ') { name.to_owned() } else { format!("`{name}`") };
    format!("{name} is empty; leave the row out")
}

/// Returns the common beginning of two texts. A space at its end belongs to the completions.
fn shared_text<'a>(chosen: &'a str, rejected: &str) -> &'a str {
    let same = chosen.char_indices().zip(rejected.chars()).find(|((_, a), b)| a != b);
    let end = same.map_or(chosen.len().min(rejected.len()), |((at, _), _)| at);
    let shared = &chosen[..end];
    shared.strip_suffix(' ').unwrap_or(shared)
}

/// Parses a column of token ids.
pub(super) fn ids(
    columns: &Columns<'_>,
    name: &str,
    vocab_size: usize,
) -> Result<Vec<u32>, String> {
    let id = |(i, value): (usize, &Value)| {
        let id = value.as_u64().filter(|id| *id < vocab_size as u64);
        id.map(|id| id as u32).ok_or_else(|| {
            format!("`{name}[{i}]` is {}, expected 0 to {}", abbreviate(value), vocab_size - 1)
        })
    };
    list(columns, name)?.iter().enumerate().map(id).collect()
}

/// Joins the token ids of a prompt and a completion. Only the completion is labelled.
fn tokens(
    columns: &Columns<'_>,
    prompt: &str,
    answer: &str,
    vocab_size: usize,
) -> Result<Row, String> {
    let (prompt, answer_ids) =
        (ids(columns, prompt, vocab_size)?, ids(columns, answer, vocab_size)?);
    if answer_ids.is_empty() {
        return Err(empty(answer));
    }
    Ok(Row::labelled([&prompt[..], &answer_ids].concat(), |at| at >= prompt.len()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::batch::IGNORED;
    use crate::chat::conversation::Conversation;

    fn read<T>(
        value: &Value,
        read: impl FnOnce(&Columns<'_>, usize) -> Result<T, String>,
    ) -> Result<T, String> {
        read(&Columns::new(value.as_object().unwrap()), 100)
    }

    fn understood(value: Value) -> [Sample; 2] {
        read(&value, pair).unwrap().samples.try_into().unwrap()
    }

    fn contents(sample: &Sample) -> (Vec<String>, usize) {
        let Sample::Chat { conversation: Conversation { messages, .. }, completion_from } = sample
        else {
            panic!("{sample:?}")
        };
        let format_message =
            |m: &Message| format!("{}: {}", m.role.name(), m.content().unwrap_or_default());
        (messages.iter().map(format_message).collect(), completion_from.unwrap())
    }

    #[test]
    fn every_layout_of_a_pair_is_the_same_pair() {
        let user = json!({"role": "user", "content": "why?"});
        let yes = json!({"role": "assistant", "content": "yes"});
        let no = json!({"role": "assistant", "content": "no"});
        let expected =
            |last: &str| (vec!["user: why?".to_owned(), format!("assistant: {last}")], 1);
        for row in [
            json!({"prompt": [user], "chosen": [yes], "rejected": [no]}),
            json!({"prompt": [user], "chosen": "yes", "rejected": "no"}),
            json!({"chosen": [user, yes], "rejected": [user, no]}),
            json!({"prompt": "why?", "chosen": [user, yes], "rejected": [user, no]}),
            json!({"messages": [user], "chosen": yes, "rejected": no}),
            json!({"instruction": "why?", "input": "", "chosen": "yes", "rejected": "no"}),
            json!({
                "conversations": [{"from": "human", "value": "why?"}],
                "chosen": {"from": "gpt", "value": "yes"},
                "rejected": {"from": "gpt", "value": "no"},
            }),
        ] {
            let [chosen, rejected] = understood(row.clone());
            assert_eq!(
                (contents(&chosen), contents(&rejected)),
                (expected("yes"), expected("no")),
                "{row}"
            );
        }
    }

    #[test]
    fn texts_share_their_prompt() {
        for row in [
            json!({"prompt": "The sky is", "chosen": " blue.", "rejected": " green."}),
            json!({"chosen": "The sky is blue.", "rejected": "The sky is green."}),
        ] {
            let text = |completion: &str| Sample::Text {
                prompt: "The sky is".into(),
                completion: completion.into(),
            };
            assert_eq!(understood(row), [text(" blue."), text(" green.")]);
        }
    }

    #[test]
    fn tokens_are_taken_as_they_are() {
        let row = json!({"prompt_ids": [1, 2], "chosen_ids": [3], "rejected_ids": [4, 5]});
        let [chosen, _] = understood(row);
        let row = Row { input_ids: vec![1, 2, 3], labels: vec![IGNORED, IGNORED, 3] };
        assert_eq!(chosen, Sample::Tokens(row));
    }

    #[test]
    fn pairs_that_teach_nothing_are_refused() {
        for (row, part) in [
            (json!({"prompt": "a", "completion": "b", "finish_reason": "stop"}), "`keep: pairs`"),
            (json!({"prompt": "a", "chosen": " ", "rejected": "b"}), "`chosen` is empty"),
            (json!({"chosen": "ab", "rejected": "a"}), "`rejected` is empty"),
            (json!({"prompt": "a", "chosen": "b"}), "column `rejected` is missing"),
            (json!({"prompt": "a", "chosen": 3, "rejected": "b"}), "`chosen` is `3`"),
            (json!({"prompt_ids": [1], "chosen_ids": [2], "rejected_ids": []}), "is empty"),
            (json!({"prompt_ids": [1], "chosen_ids": [200], "rejected_ids": [1]}), "0 to 99"),
        ] {
            let refused = read(&row, pair).unwrap_err();
            assert!(refused.contains(part), "{refused}");
        }
    }

    #[test]
    fn labelled_completions_are_parsed() {
        let user = json!({"role": "user", "content": "why?"});
        let yes = json!({"role": "assistant", "content": "yes"});
        for (row, expected) in [
            (json!({"prompt": [user], "completion": [yes], "label": true}), true),
            (json!({"messages": [user, yes], "label": false}), false),
            (json!({"conversations": [user, yes], "kto_tag": 1}), true),
        ] {
            let line = read(&row, labelled_completion).unwrap();
            assert_eq!(contents(&line.samples[0]).1, 1);
            assert_eq!(line.kind, Kind::Labelled(expected));
        }
        for (row, part) in [
            (json!({"messages": [user, yes]}), "column `label` is missing"),
            (json!({"messages": [user, yes], "label": "yes"}), "expected true or false"),
            (json!({"messages": [user], "label": true}), "not by `assistant`"),
            (json!({"completion": "x", "label": true}), "column `prompt` is missing"),
        ] {
            let refused = read(&row, labelled_completion).unwrap_err();
            assert!(refused.contains(part), "{refused}");
        }
    }
}
