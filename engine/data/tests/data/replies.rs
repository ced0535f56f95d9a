//! The reader of answers on the tokens that rows teach.

use fleetune_data::sets::scored::conversation_of;
use fleetune_data::{
    Boundaries, ChatTemplate, Markup, Prompt, Question, Reply, ReplyContext, ReplyReader,
    ScoredTexts,
};
use fleetune_test_support::FamilyTemplate;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use serde_json::{Map, Value, json};

use crate::bench::{Bench, rows, settings, spec};
use crate::families::bench;
use crate::forms::seeded;
use crate::prompts::user;

/// A model that is asked one question, with thinking on and one tool.
struct Asked {
    bench: Bench,
    markup: Markup,
    ends: Vec<u32>,
    prompt: Prompt,
}

impl Asked {
    fn new(family: &str) -> Self {
        let bench = bench(&FamilyTemplate::named(family));
        let columns = json!({
            "tools": [{"type": "function", "function": {"name": "f"}}],
            "chat_template_kwargs": {"enable_thinking": true},
        });
        let mut row = columns.clone();
        row["messages"] = json!([user("Go.")]);
        let text = crate::families::served(&bench, &row, 1);
        Self {
            markup: ChatTemplate::of(&bench.tokenizer).unwrap().unwrap().reply_markup(),
            ends: Boundaries::of(&bench.tokenizer, &spec()).ends,
            prompt: Prompt {
                input_ids: bench.tokenizer.encode_with_specials(&text).unwrap(),
                prompt: row["messages"].take(),
                columns: columns.as_object().unwrap().clone(),
            },
            bench,
        }
    }

    fn reader(&self) -> ReplyReader<'_> {
        let asked = conversation_of(&self.prompt, &settings("")).unwrap().unwrap();
        let context = ReplyContext::of(&Question::Chat(asked));
        ReplyReader::new(
            &self.bench.tokenizer,
            self.markup,
            &self.ends,
            &self.prompt.input_ids,
            &context,
        )
        .unwrap()
    }

    fn read(&self, text: &str) -> Reply {
        self.reader().read(&self.bench.tokenizer.encode_with_specials(text).unwrap()).unwrap()
    }
}

#[test]
#[ignore = "slow"]
fn a_learned_message_is_read_back_and_reaches_a_reward_model_as_its_row() {
    let call = json!({"type": "function", "function": {"name": "f", "arguments": {"a": "Ås"}}});
    for family in ["qwen3", "qwen3_5_think", "gemma4_v10", "gptoss", "mistral_v13", "smollm3"] {
        let asked = Asked::new(family);
        let texts = ScoredTexts::new(&settings(""), Some(&asked.bench.tokenizer), &spec()).unwrap();
        for message in [
            json!({"role": "assistant", "content": "42"}),
            json!({"role": "assistant", "content": "42", "reasoning_content": "Six times 7"}),
            json!({"role": "assistant", "content": "", "reasoning_content": "Hm.", "tool_calls": [call]}),
        ] {
            let mut row = Value::from(asked.prompt.columns.clone());
            row["messages"] = json!([user("Go."), message]);
            let dataset = asked.bench.load(row.to_string(), "max_length: 8192").unwrap();
            let ids = rows(&dataset).remove(0).input_ids;
            let answer = ids.strip_prefix(&asked.prompt.input_ids[..]).expect(family);
            let answer = answer.split_inclusive(|id| asked.ends.contains(id)).next().unwrap();
            let reply = asked.reader().read(answer).unwrap();
            let input = reply.reward_input(Value::Null, Map::new(), answer.into());
            assert_eq!(input.message(), message, "{family}");
            assert_eq!(Reply::of_message(&message, asked.markup).message(), reply.message());
            assert_eq!(texts.ids_of(&asked.prompt, &input).unwrap(), ids, "{family}");
        }
    }
}

#[test]
fn rewards_get_the_text_with_its_tags() {
    const TAGGED: &str = "<think>\n7\n</think>\n42";
    for (family, raw, completion, reply, tagged) in [
        ("qwen3", TAGGED, TAGGED, "42", TAGGED),
        ("qwen3_5_think", "7\n</think>\n42", "7\n</think>\n42", "42", TAGGED),
        ("qwen3_5_think", "7", "7", "", "<think>\n7"),
        ("gemma4_v10", "<|channel>thought\n7<channel|>42", "42", "42", TAGGED),
        ("gemma4_v10", "<|channel>thought\n7", "", "", "<think>\n7"),
        ("gptoss", "<|channel|>final<|message|>42", "42", "42", "42"),
        ("gptoss", "to", "to", "to", "to"),
        ("granite4", TAGGED, TAGGED, TAGGED, TAGGED),
    ] {
        let input = Asked::new(family).read(raw).reward_input(Value::Null, Map::new(), Vec::new());
        assert_eq!(
            [input.raw(), &input.completion, input.reply(), input.tagged()],
            [raw, completion, reply, tagged]
        );
    }
}

#[test]
fn added_tokens_are_text_unless_they_are_special() {
    let mut asked = Asked::new("qwen3");
    let path = asked.bench.folder.path().join("tokenizer.json");
    let mut file: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    let (mut token, id) = (file["added_tokens"][0].clone(), asked.bench.tokenizer.vocab_size());
    (token["id"], token["content"], token["special"]) = (id.into(), "<é>".into(), false.into());
    file["added_tokens"].as_array_mut().unwrap().push(token);
    std::fs::write(path, file.to_string()).unwrap();
    asked.bench.tokenizer = fleetune_data::Tokenizer::load(asked.bench.folder.path()).unwrap();
    assert_eq!(asked.read("a<é><|im_start|>b<|im_end|>"), Reply::plain("a<é>b"));
}

#[test]
fn any_tokens_stream_to_the_whole_reply() {
    for asked in ["qwen3_5_think", "gemma4_v10", "gptoss"].map(Asked::new) {
        let answers = proptest::collection::vec(prop_oneof![0..259_u32, 259..280_u32], 0..24);
        let check = |answer: Vec<u32>| {
            let mut reader = asked.reader();
            let mut parts = Vec::from_iter(answer.iter().map(|id| reader.push(*id).unwrap()));
            let (rest, whole) = reader.finish().unwrap();
            parts.push(rest);
            prop_assert_eq!(String::from_iter(parts.iter().map(|it| &*it.content)), whole.content);
            prop_assert_eq!(
                String::from_iter(parts.iter().map(|it| &*it.reasoning)),
                whole.reasoning
            );
            Ok(())
        };
        TestRunner::new(seeded(64)).run(&answers, check).unwrap();
    }
}

#[test]
fn a_stop_string_cuts_every_form_of_an_answer_but_not_its_reasoning() {
    let harmony =
        "<|channel|>analysis<|message|>a\n\nb<|end|><|start|>assistant<|channel|>final<|message|>4";
    for (family, said) in [("qwen3", "<think>a\n\nb</think>\n\n4"), ("gptoss", harmony)] {
        let asked = Asked::new(family);
        let ids =
            |end| asked.bench.tokenizer.encode_with_specials(&format!("{said}{end}")).unwrap();
        for (keeps, end) in [(false, ""), (true, "\n\n")] {
            let reader = asked.reader().with_stops(["\n\n".to_owned()].into(), keeps);
            assert_eq!(
                reader.read(&ids("\n\nMore")).unwrap(),
                asked.reader().read(&ids(end)).unwrap()
            );
        }
    }
}
