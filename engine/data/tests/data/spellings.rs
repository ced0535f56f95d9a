//! Published spellings of calls, results and schemas, against the form that transformers documents.

use fleetune_data::encoding::calling_turns::CallingTurn;
use fleetune_data::{Markup, ModelFormat, RowReader, RowRules, preview};
use fleetune_test_support::FamilyTemplate;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::bench::{Bench, rows};
use crate::families::{bench, encode};
use crate::prompts::{assistant, user};

const SYSTEM: &str = "You are a helpful assistant.";
const TEXTS: [&str; 6] =
    ["Brest", "Tromsø", "it's \"here\"", "a, b = (c)", "{\"a\": 1}", "two\nlines"];
/// Each argument with its type in JSON Schema, in BFCL and in xLAM.
const ARGUMENTS: [[&str; 4]; 4] = [
    ["port", "string", "string", "str"],
    ["days", "integer", "integer", "int"],
    ["hour", "number", "float", "float"],
    ["exact", "boolean", "boolean", "bool"],
];
const NAMES: [&str; 2] = ["tide", "wind"];

#[derive(Deserialize)]
struct Call {
    id: String,
    name: String,
    arguments: Value,
    result: String,
}

/// A question, the calls that answer it, and the reply to their results.
#[derive(Deserialize)]
struct Round {
    question: String,
    calls: Vec<Call>,
    reply: String,
}

fn draw(seed: u64) -> Vec<Round> {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut below = |count: usize| random.next_u32() as usize % count;
    let mut rounds = Vec::new();
    for round in 0..=below(2) {
        let mut calls = Vec::new();
        for call in 0..=below(2) {
            let values = [
                json!(TEXTS[below(6)]),
                json!(below(9)),
                json!(0.5 + below(9) as f64),
                json!(below(2) == 0),
            ];
            let arguments = ARGUMENTS.iter().zip(values).take(1 + below(4));
            calls.push(Call {
                id: format!("call{round}0{call}00"),
                name: NAMES[below(2)].into(),
                arguments: arguments
                    .map(|(it, value)| (it[0].to_owned(), value))
                    .collect::<Map<_, _>>()
                    .into(),
                result: format!("{} is {}", TEXTS[below(6)], below(9)),
            });
        }
        rounds.push(Round {
            question: format!("And {}?", TEXTS[below(6)]),
            calls,
            reply: format!("It is {}.", below(9)),
        });
    }
    rounds
}

/// Returns the functions with the types in this `column` of [`ARGUMENTS`], under the key `parameters`.
fn functions(column: usize, parameters: &str) -> Vec<Value> {
    let property = |it: &[&str; 4]| {
        let optional = if column == 3 && it[0] != "port" { ", optional" } else { "" };
        (
            it[0].to_owned(),
            json!({"type": format!("{}{optional}", it[column]), "description": "A value."}),
        )
    };
    let properties = Map::from_iter(ARGUMENTS.iter().map(property));
    let schema = match column {
        3 => json!(properties),
        _ => {
            json!({"type": if column == 1 { "object" } else { "dict" }, "properties": properties, "required": ["port"]})
        }
    };
    NAMES.map(|name| json!({"name": name, "description": "Measures.", parameters: schema})).into()
}

fn tools() -> Value {
    functions(1, "parameters")
        .into_iter()
        .map(|it| json!({"type": "function", "function": it}))
        .collect()
}

fn bare(call: &Call) -> Value {
    json!({"name": call.name, "arguments": call.arguments})
}

fn each(round: &Round, item: impl Fn(&Call) -> Value) -> Vec<Value> {
    round.calls.iter().map(item).collect()
}

fn joined(round: &Round, gap: &str, text: impl Fn(&Call) -> String) -> String {
    Vec::from_iter(round.calls.iter().map(text)).join(gap)
}

fn from(role: &str, text: &str) -> Value {
    json!({"from": role, "value": text})
}

/// Returns the messages of all rounds, with what `middle` gives between each question and its reply.
fn messages(rounds: &[Round], middle: impl Fn(&Round) -> Vec<Value>) -> Vec<Value> {
    let turns =
        |it: &Round| [vec![user(&it.question)], middle(it), vec![assistant(&it.reply)]].concat();
    rounds.iter().flat_map(turns).collect()
}

/// The optional part that a spelling has.
#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Parts {
    Plain,
    Ids,
    Names,
    /// It ends with its first calls.
    OnlyCalls,
}

fn standard(rounds: &[Round], parts: Parts) -> Value {
    let with = |mut value: Value, key: &str, text: &str, has: bool| {
        if has {
            value[key] = text.into();
        }
        value
    };
    let mut messages = messages(rounds, |round| {
        let call = |it: &Call| {
            with(
                json!({"type": "function", "function": bare(it)}),
                "id",
                &it.id,
                parts == Parts::Ids,
            )
        };
        let result = |it: &Call| {
            let result = with(
                json!({"role": "tool", "content": it.result}),
                "tool_call_id",
                &it.id,
                parts == Parts::Ids,
            );
            with(result, "name", &it.name, parts == Parts::Names)
        };
        let calls = json!({"role": "assistant", "content": "", "tool_calls": each(round, call)});
        [vec![calls], each(round, result)].concat()
    });
    messages.truncate(if parts == Parts::OnlyCalls { 2 } else { usize::MAX });
    json!({"system": SYSTEM, "messages": messages, "tools": tools()})
}

fn openai(rounds: &[Round]) -> Value {
    let messages = messages(rounds, |round| {
        let function = |it: &Call| json!({"name": it.name, "arguments": it.arguments.to_string()});
        let calls =
            each(round, |it| json!({"id": it.id, "type": "function", "function": function(it)}));
        let calls =
            json!({"role": "assistant", "content": null, "tool_calls": json!(calls).to_string()});
        [
            vec![calls],
            each(round, |it| json!({"role": "tool", "tool_call_id": it.id, "content": it.result})),
        ]
        .concat()
    });
    json!({"system": SYSTEM, "messages": messages, "tools": tools().to_string()})
}

fn earlier_openai(rounds: &[Round]) -> Value {
    let messages = messages(rounds, |round| {
        let Call { name, arguments, result, .. } = &round.calls[0];
        let call = json!({"name": name, "arguments": arguments.to_string()});
        let result = json!({"role": "function", "name": name, "content": result});
        vec![json!({"role": "assistant", "content": null, "function_call": call}), result]
    });
    json!({"system": SYSTEM, "messages": messages, "functions": functions(1, "parameters")})
}

fn anthropic(rounds: &[Round]) -> Value {
    let messages = messages(rounds, |round| {
        let calls = each(
            round,
            |it| json!({"type": "tool_use", "id": it.id, "name": it.name, "input": it.arguments}),
        );
        let result = |it: &Call| json!({"type": "tool_result", "tool_use_id": it.id, "content": [{"type": "text", "text": it.result}]});
        vec![
            json!({"role": "assistant", "content": calls}),
            json!({"role": "user", "content": each(round, result)}),
        ]
    });
    json!({"system": [{"type": "text", "text": SYSTEM}], "messages": messages, "tools": functions(1, "input_schema")})
}

fn langchain(rounds: &[Round]) -> Value {
    let message = |kind: &str, mut data: Value| {
        (data["additional_kwargs"], data["type"], data["id"]) =
            (json!({}), json!(kind), json!("run-1"));
        json!({"type": kind, "data": data})
    };
    let turns = |round: &Round| {
        let calls = each(
            round,
            |it| json!({"name": it.name, "args": it.arguments, "id": it.id, "type": "tool_call"}),
        );
        let calls = json!({"content": "", "tool_calls": calls, "invalid_tool_calls": []});
        let result = |it: &Call| {
            message(
                "tool",
                json!({"content": it.result, "tool_call_id": it.id, "status": "success"}),
            )
        };
        let question = message("human", json!({"content": round.question}));
        let reply = message("ai", json!({"content": round.reply, "tool_calls": []}));
        [vec![question, message("ai", calls)], each(round, result), vec![reply]].concat()
    };
    json!({"system": SYSTEM, "messages": Vec::from_iter(rounds.iter().flat_map(turns)), "tools": tools()})
}

fn ms_swift(rounds: &[Round]) -> Value {
    let messages = messages(rounds, |round| {
        let calls = each(round, |it| json!({"role": "tool_call", "content": bare(it).to_string()}));
        [calls, each(round, |it| json!({"role": "tool_response", "content": it.result}))].concat()
    });
    json!({"system": SYSTEM, "messages": messages, "tools": tools().to_string()})
}

fn llama_factory(rounds: &[Round]) -> Value {
    let turns = messages(rounds, |round| {
        let calls = from("function_call", &json!(each(round, bare)).to_string());
        [vec![calls], each(round, |it| from("observation", &it.result))].concat()
    });
    json!({"system": SYSTEM, "conversations": turns, "tools": json!(functions(1, "parameters")).to_string()})
}

fn hermes(rounds: &[Round]) -> Value {
    let system = format!(
        "{SYSTEM} You are provided with function signatures within <tools> </tools> XML tags.\n<tools>\n{}\n</tools>\n\
         For each function call return a json object within <tool_call> </tool_call> tags as follows:\n\
         <tool_call>\n{{'arguments': <args-dict>, 'name': <function-name>}}\n</tool_call>\n",
        tools()
    );
    let mut turns = messages(rounds, |round| {
        let call = |it: &Call| {
            format!(
                "<tool_call>\n{}\n</tool_call>",
                json!({"arguments": it.arguments, "name": it.name})
            )
        };
        let result = |it: &Call| {
            format!(
                "<tool_response>\n{}\n</tool_response>",
                json!({"name": it.name, "content": it.result})
            )
        };
        vec![from("gpt", &joined(round, "\n", call)), from("tool", &joined(round, "\n", result))]
    });
    turns.insert(0, from("system", &system));
    json!({"conversations": turns, "tools": tools().to_string()})
}

fn toolace(rounds: &[Round]) -> Value {
    let system = format!(
        "{SYSTEM} You should only return the function call in tools call sections.\nHere is a list of functions in JSON \
         format that you can invoke:\n{}. \nShould you decide to return the function call(s). \nPut it in the format of \
         [func1(params_name=params_value, params_name2=params_value2...), func2(params)]\n\nNO other text MUST be included. \n",
        json!(functions(2, "parameters"))
    );
    let turns = messages(rounds, |round| {
        let call = |it: &Call| {
            let arguments = it
                .arguments
                .as_object()
                .unwrap()
                .iter()
                .map(|(key, value)| format!("{key}={value}"));
            format!("{}({})", it.name, Vec::from_iter(arguments).join(", ").replace("true", "True"))
        };
        let results = json!(each(round, |it| json!({"name": it.name, "results": it.result})));
        vec![
            from("assistant", &format!("[{}]", joined(round, ", ", call))),
            from("tool", &results.to_string()),
        ]
    });
    json!({"system": system, "conversations": turns})
}

fn glaive(rounds: &[Round]) -> Value {
    let schemas =
        Vec::from_iter(functions(1, "parameters").iter().map(|it| format!("{it:#}"))).join("\n\n");
    let system = "SYSTEM: You are a helpful assistant with access to the following functions. Use them if required -";
    let turns = |Round { question, calls, reply }: &Round| {
        let Call { name, arguments, result, .. } = &calls[0];
        format!(
            "USER: {question}\n\n\nASSISTANT: <functioncall> {{\"name\": \"{name}\", \"arguments\": '{arguments}'}} \
             <|endoftext|>\n\n\nFUNCTION RESPONSE: {result}\n\n\nASSISTANT: {reply} <|endoftext|>\n\n\n"
        )
    };
    json!({"system": format!("{system}\n{schemas}\n"), "chat": String::from_iter(rounds.iter().map(turns))})
}

fn xlam(rounds: &[Round]) -> Value {
    let [answers, tools] =
        [each(&rounds[0], bare), functions(3, "parameters")].map(|it| json!(it).to_string());
    json!({"system": SYSTEM, "query": rounds[0].question, "answers": answers, "tools": tools})
}

fn bfcl(rounds: &[Round]) -> Value {
    let accepted = |it: &Call| {
        let fields = it
            .arguments
            .as_object()
            .unwrap()
            .iter()
            .map(|(key, value)| (key.clone(), json!(["", value, 0])));
        json!({it.name.as_str(): Map::from_iter(fields)})
    };
    let question = json!([[{"role": "system", "content": SYSTEM}, user(&rounds[0].question)]]);
    json!({"question": question, "function": functions(2, "parameters"), "ground_truth": each(&rounds[0], accepted)})
}

/// Returns the tokens and labels of a row.
fn tokens(bench: &Bench, row: &Value) -> Result<Vec<fleetune_data::Row>, String> {
    bench
        .load(row.to_string(), "max_length: 8192")
        .map(|it| rows(&it))
        .map_err(|why| why.to_string())
}

/// A name, a writer, its parts, and whether a turn can have several calls.
type Spelling = (&'static str, fn(&[Round]) -> Value, Parts, bool);

const SPELLINGS: [Spelling; 11] = [
    ("OpenAI", openai, Parts::Ids, true),
    ("OpenAI's functions", earlier_openai, Parts::Names, false),
    ("Anthropic", anthropic, Parts::Ids, true),
    ("LangChain", langchain, Parts::Ids, true),
    ("ms-swift", ms_swift, Parts::Plain, true),
    ("LLaMA-Factory", llama_factory, Parts::Plain, true),
    ("Hermes", hermes, Parts::Names, true),
    ("ToolACE", toolace, Parts::Names, true),
    ("glaive", glaive, Parts::Plain, false),
    ("xLAM", xlam, Parts::OnlyCalls, true),
    ("BFCL", bfcl, Parts::OnlyCalls, true),
];

#[test]
fn every_spelling_gives_the_text_that_transformers_makes_of_the_standard_form() {
    #[derive(Deserialize)]
    struct Rendered {
        family: String,
        parts: Parts,
        rounds: Vec<Round>,
        text: String,
    }
    let lines = include_str!("../../../../tests/fixtures/templates/calls.jsonl");
    let all = Vec::from_iter(lines.lines().map(|it| serde_json::from_str::<Rendered>(it).unwrap()));
    for of_family in all.chunk_by(|a, b| a.family == b.family) {
        let bench = bench(&FamilyTemplate::named(&of_family[0].family));
        for (name, spelled, parts, is_parallel) in SPELLINGS {
            let has_one_call = |it: &Rendered| it.rounds.iter().all(|it| it.calls.len() == 1);
            let Rendered { family, rounds, text, .. } = of_family
                .iter()
                .find(|it| it.parts == parts && (is_parallel || has_one_call(it)))
                .unwrap();
            // A template that rewrites earlier turns gives each answer a row, and the last has all turns.
            let whole = tokens(&bench, &spelled(rounds)).unwrap().pop().unwrap();
            let found = preview(&whole, &bench.tokenizer).unwrap().into_iter().map(|it| it.text);
            // Gemma's prompt ends with empty reasoning, so an answer is learned after it.
            let found = String::from_iter(found).replace("<|channel>thought\n<channel|>", "");
            assert_eq!(found.trim_end(), text.trim_end(), "{family}, {name}");
        }
    }
}

#[test]
fn every_spelling_gives_the_tokens_and_labels_of_the_standard_form() {
    let mut families = FamilyTemplate::published();
    families.push(FamilyTemplate::like_lfm2());
    // One template for each notation of calls, and one that has none.
    families.sort_by_key(|it| (Markup::of(&it.source).calls as u8, it.name.contains("think")));
    families.dedup_by_key(|it| Markup::of(&it.source).calls);
    let benches =
        families.iter().map(|it| (it.name.as_str(), bench(it))).chain([("SmolLM2", Bench::new())]);
    for ((family, bench), seed) in benches.zip(0..) {
        for ((name, spelled, parts, is_parallel), offset) in SPELLINGS.into_iter().zip(0..) {
            let mut rounds = draw(seed * 100 + offset);
            // gpt-oss ends its turn with one call.
            let is_parallel = is_parallel && !(family == "gptoss" && parts == Parts::OnlyCalls);
            rounds.iter_mut().filter(|_| !is_parallel).for_each(|it| it.calls.truncate(1));
            let (row, usual) = (spelled(&rounds), standard(&rounds, parts));
            let expected = tokens(&bench, &usual).unwrap_or_else(|why| panic!("{family}: {why}"));
            let shown = || [&row, &usual].map(|it| encode(&bench, it, ""));
            assert!(
                tokens(&bench, &row).is_ok_and(|it| it == expected),
                "{family}, {name}: {:#?}",
                shown()
            );
        }
    }
}

fn answered(answer: Value) -> Value {
    json!({"messages": [user("Go."), answer], "tools": tools()})
}

#[test]
fn what_looks_like_a_call_and_cannot_be_read_is_refused_with_its_line() {
    let with_call = |call: Value| answered(json!({"role": "assistant", "tool_calls": [call]}));
    let mut in_list = toolace(&draw(0));
    in_list["conversations"][1]["value"] = "[tide(port=Brest)]".into();
    let mut unanswered = bfcl(&draw(0));
    unanswered["ground_truth"] = Value::Null;
    let bench = Bench::new();
    for (row, cause) in [
        (
            with_call(json!({"name": "tide", "params": {"port": "Brest"}})),
            "with `params` and no `arguments`",
        ),
        (with_call(json!({"name": "tide", "args": {}, "input": {}})), "both `args` and `input`"),
        (with_call(json!({"name": "tide", "arguments": ["Brest"]})), "expected an object"),
        (
            answered(assistant("<tool_call>{\"name\": \"tide\", </tool_call>")),
            "has a call that cannot be read",
        ),
        (
            answered(json!({"role": "tool_call", "content": "tide(Brest)"})),
            "is a function call that is not valid JSON",
        ),
        (
            answered(json!({"type": "ai", "content": "", "invalid_tool_calls": [{}]})),
            "`invalid_tool_calls`",
        ),
        (in_list, "`conversations[1]` has a call that cannot be read"),
        (unanswered, "`possible_answer`"),
    ] {
        let error = tokens(&bench, &row).unwrap_err();
        assert!(error.contains("line 1") && error.contains(cause), "{cause}: {error}");
    }
}

#[test]
fn texts_stay_where_they_are_no_calls_to_learn() {
    let (bench, broken) =
        (bench(&FamilyTemplate::named("qwen3")), "<tool_call>{\"name\": </tool_call>");
    let about_tags = json!({"messages": [user("Go."), assistant(broken)]});
    let mut masked = answered(json!({"role": "assistant", "content": broken, "weight": 0}));
    masked["messages"].as_array_mut().unwrap().extend([user("Again."), assistant("No.")]);
    for row in [about_tags, masked] {
        assert!(encode(&bench, &row, "").unwrap().0.contains(broken));
    }
    let thought = format!(
        "<think>\nNot <tool_call>.\n</think>\n\n{}",
        json!({"name": "tide", "arguments": {}})
    );
    let (_, learned) =
        encode(&bench, &answered(json!({"role": "function_call", "content": thought})), "")
            .unwrap();
    assert!(
        learned.contains(
            "Not <tool_call>.\n</think>\n\n<tool_call>\n{\"name\": \"tide\", \"arguments\": {}}"
        ),
        "{learned}"
    );
}

#[test]
fn stored_work_and_weights_without_tools_keep_the_text_of_calls() {
    let (bench, row) = (Bench::new(), toolace(&draw(0)));
    let written = row["conversations"][1]["value"].as_str().unwrap();
    let released = bench.load_by(RowRules::Fourth, &row.to_string(), "max_length: 8192");
    assert!(bench.shown(&released)[0].contains(written));
    for (saved, is_kept) in
        [(json!({"style": "chat"}), true), (json!({"style": "chat", "tools": []}), false)]
    {
        let adapter = tempfile::tempdir().unwrap();
        std::fs::write(adapter.path().join("prompt_format.json"), saved.to_string()).unwrap();
        let format = ModelFormat::from(bench.tokenizer.clone()).of_adapter(adapter.path()).unwrap();
        let reader = RowReader::of(&format).unwrap();
        let turns = CallingTurn::all(&reader, &reader.read(row.as_object().unwrap()).unwrap());
        assert_eq!(turns[0].answer["content"] == written, is_kept, "{saved}");
    }
}

#[test]
fn a_cut_or_doubled_piece_of_a_spelling_gives_a_row_or_an_error() {
    let reader = RowReader::new(&Default::default(), true).unwrap();
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut outcomes = [0; 2];
    for spelled in [hermes, toolace, glaive, xlam, bfcl, anthropic, langchain, ms_swift] {
        let text = Vec::from_iter(spelled(&draw(2)).to_string().chars());
        for _ in 0..100 {
            let end = random.next_u32() as usize % text.len();
            let start = (end + random.next_u32() as usize % 24).saturating_sub(12).min(text.len());
            let changed = String::from_iter(text[..end].iter().chain(&text[start..]));
            if let Ok(row) = serde_json::from_str::<Map<_, _>>(&changed) {
                outcomes[usize::from(reader.read(&row).is_ok())] += 1;
            }
        }
    }
    assert!(outcomes.iter().all(|count| *count > 20), "{outcomes:?}");
}

#[test]
fn a_system_prompt_loses_only_its_list_and_its_notation() {
    let own =
        "Refund nothing unless a <tool_response> confirms it. 工具在 <tools></tools> 标签中。";
    let system = format!("{own}\n<tools>{}</tools>", tools());
    let call = "<tool_call>\\n{'arguments': {'port': 'Brest', 'name': 'tide'}}\\n</tool_call>";
    let turns =
        [from("system", &system), from("human", "Go."), from("gpt", "I look."), from("gpt", call)];
    let bench = bench(&FamilyTemplate::named("qwen3"));
    let (text, learned) =
        encode(&bench, &json!({"conversations": turns, "tools": "null"}), "").unwrap();
    assert!(text.contains(&format!("system\n{own}\n\n# Tools")), "{text}");
    assert!(
        learned.contains(
            "I look.\n<tool_call>\n{\"name\": \"tide\", \"arguments\": {\"port\": \"Brest\"}}"
        ),
        "{learned}"
    );
    let mut unlisted = json!({"conversations": turns});
    unlisted["conversations"][0]["value"] = "<tools>[{'name': 'it's'}]</tools>".into();
    assert!(
        tokens(&bench, &unlisted).unwrap_err().contains("list in the system prompt cannot be read")
    );
}

#[test]
fn the_schema_and_the_example_of_a_call_leave_a_system_prompt_without_a_trace() {
    let system = format!(
        "Be brief. You are provided with function signatures within <tools> </tools> XML tags. Guess nothing.\n\
         <tools>{}</tools>\nFor each function call return a JSON object, with the following pydantic model json \
         schema for each:\n{{'title': 'FunctionCall'}}\nExample:\n<tool_call>\n{{'name': <function-name>}}\n</tool_call>",
        tools()
    );
    let turns = [from("system", &system), from("human", "Go."), from("gpt", "No.")];
    let bench = bench(&FamilyTemplate::named("qwen3"));
    let (text, _) = encode(&bench, &json!({"conversations": turns}), "").unwrap();
    assert!(text.contains("system\nBe brief. Guess nothing.\n\n# Tools"), "{text}");
}

#[test]
fn a_list_in_tags_stays_beside_another_notation_and_if_it_has_no_functions() {
    let bench = bench(&FamilyTemplate::named("qwen3"));
    for system in [
        format!("<tools>{}</tools>\nReply like {{\"tool\": NAME}}.", tools()),
        r#"Our stock: <tools>[{"item": "saw"}]</tools>"#.into(),
    ] {
        let turns = [from("system", &system), from("human", "Go."), from("gpt", "No.")];
        let (text, _) = encode(&bench, &json!({"conversations": turns}), "").unwrap();
        assert!(text.contains(&system) && !text.contains("<tool_call>"), "{text}");
    }
}

#[test]
fn a_prompt_keeps_its_notation_if_the_answer_is_no_message() {
    let (bench, row) = (bench(&FamilyTemplate::named("qwen3")), toolace(&draw(0)));
    let prompt = json!([{"role": "system", "content": row["system"]}, user("Go.")]);
    let (text, learned) =
        encode(&bench, &json!({"prompt": prompt, "completion": "[tide(days=1)]"}), "").unwrap();
    assert!(text.contains("NO other text") && learned.contains("[tide(days=1)]"), "{text}");
    let asked = RowReader::new(&Default::default(), true)
        .unwrap()
        .read(json!({"prompt": prompt}).as_object().unwrap());
    assert!(asked.unwrap().prompt.to_string().contains("NO other text"));
}
