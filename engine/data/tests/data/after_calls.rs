//! The tokens that follow a turn with calls, against the whole conversation and against TRL.

use fleetune_data::encoding::text::TextEncoder;
use fleetune_data::{CallSyntax, Conversation, Message, Reply, Result, Role, RowRules, Tokenizer};
use fleetune_test_support::FamilyTemplate;
use serde_json::{Map, Value, json};

use crate::bench::{Bench, fixtures, spec};
use crate::families::bench;
use crate::prompts::{assistant, user};
use crate::tools::habits;

/// A model's tokenizer and template, with the token that ends its calls.
struct Model {
    name: String,
    tokenizer: Tokenizer,
    encoder: TextEncoder,
    stop: u32,
}

impl Model {
    fn new(name: &str, tokenizer: Tokenizer, stop: &str) -> Self {
        let encoder = TextEncoder::new(&tokenizer, &spec(), RowRules::Current).unwrap();
        let [stop] = tokenizer.encode_with_specials(stop).unwrap()[..] else { panic!("{stop}") };
        Self { name: name.into(), tokenizer, encoder, stop }
    }

    fn of(family: &FamilyTemplate) -> Self {
        let stop = match family.name.as_str() {
            "gemma4_v10" => "<|tool_response>",
            "gptoss" => "<|call|>",
            "olmo3_instruct" | "olmo3_think" => "<|im_end|>",
            "glm" => "<|observation|>",
            _ => family.reference["eos"].as_str().unwrap(),
        };
        Self::new(&family.name, bench(family).tokenizer, stop)
    }

    fn named(name: &str) -> Self {
        Self::of(&FamilyTemplate::named(name))
    }

    fn stopping_at(self, stop: &str) -> Self {
        Self::new(&self.name, self.tokenizer, stop)
    }

    /// Returns the tokens after the first message of a `round`, which answers `asked`.
    fn after_calls(&self, asked: &Conversation, round: &[Value]) -> Result<Vec<u32>> {
        let calls = Reply::of_message(&round[0], self.encoder.template().unwrap().markup());
        let result = |it: &Value| Message::new(Role::Tool, it["content"].as_str().unwrap());
        let results = Vec::from_iter(round[1..].iter().map(result));
        self.encoder.after_calls(asked, &calls.message(), &results, self.stop)
    }

    fn suffix(&self, asked: &Conversation, round: &[Value]) -> Vec<u32> {
        self.after_calls(asked, round).expect(&self.name)
    }

    fn suffix_text(&self, round: &[Value]) -> String {
        let asked = conversation(&[user("Go.")], &Map::new());
        self.tokenizer.decode(&self.suffix(&asked, round)).unwrap()
    }

    /// Checks that the prompt of the whole conversation is a text that ends with the `round`'s calls,
    /// the stop token and the suffix.
    fn assert_follows_template(
        &self,
        asked: &[Value],
        round: &[Value],
        variables: &Map<String, Value>,
    ) {
        let suffix = self.suffix(&conversation(asked, variables), round);
        let whole = conversation(&[asked, round].concat(), variables);
        let whole = self.encoder.template().unwrap().prompt(&whole, &self.tokenizer).unwrap();
        let last_call = whole.len() - suffix.len().min(whole.len());
        let [before, theirs, ours] = [&whole[..last_call], &whole[last_call..], &suffix]
            .map(|ids| self.tokenizer.decode(ids).unwrap());
        assert!(whole.ends_with(&suffix), "{}: {ours:?}, expected {theirs:?}", self.name);
        let stop = self.tokenizer.token(self.stop).unwrap();
        let (_, closing) = before.rsplit_once(LAST_CITY).unwrap();
        assert_eq!(closing.split_once(&stop).map(|it| it.1), Some(""), "{}", self.name);
    }
}

const LAST_CITY: &str = "Rome";

fn conversation(messages: &[Value], variables: &Map<String, Value>) -> Conversation {
    let properties = json!({"city": {"type": "string", "description": "Its name"}});
    let parameters = json!({"type": "object", "properties": properties, "required": ["city"]});
    let tools = ["time", "weather"].map(|name| {
        let function =
            json!({"name": name, "description": "Looks it up.", "parameters": parameters});
        json!({"type": "function", "function": function})
    });
    Conversation::read(messages, &tools, variables.clone()).unwrap()
}

/// Returns a turn and its results, without ids. Each call is a function, a city and its result.
fn round(calls: &[(&str, &str, &str)]) -> Vec<Value> {
    let call = |(name, city, _): &(&str, &str, &str)| json!({"type": "function", "function": {"name": name, "arguments": {"city": city}}});
    let turn = json!({"role": "assistant", "content": "", "tool_calls": Vec::from_iter(calls.iter().map(call))});
    let results =
        calls.iter().map(|(name, _, text)| json!({"role": "tool", "name": name, "content": text}));
    [turn].into_iter().chain(results).collect()
}

fn one_call() -> Vec<Value> {
    round(&[("weather", LAST_CITY, "sunny")])
}

fn two_calls() -> Vec<Value> {
    round(&[("time", "Oslo", "noon"), ("weather", LAST_CITY, "sunny")])
}

fn with_ids(mut round: Vec<Value>) -> Vec<Value> {
    for at in 1..round.len() {
        round[0]["tool_calls"][at - 1]["id"] = format!("call-{at}").into();
        round[at]["tool_call_id"] = format!("call-{at}").into();
    }
    round
}

/// Returns a template without an end of turns, in which `opening` begins a result.
fn without_turn_ends(name: &str, opening: &str) -> FamilyTemplate {
    let source = format!(
        "{{{{ tools }}}}{{% for m in messages %}}{{{{ '{opening}' if m.role == 'tool' else m.role }}}}: \
         {{{{ m.content }}}}{{{{ m.tool_calls or '' }}}}{{% endfor %}}\
         {{{{ 'assistant: ' if add_generation_prompt }}}}"
    );
    let reference = json!({"eos": "<|im_end|>", "specials": ["<|observation|>"]});
    FamilyTemplate { name: name.into(), source, reference }
}

fn like_glm() -> FamilyTemplate {
    without_turn_ends("glm", "<|observation|>")
}

/// Returns every template of the fixtures, and the built-in templates whose tokens SmolLM2 has.
fn models() -> Vec<Model> {
    let families = FamilyTemplate::published().into_iter().chain(habits());
    let families = families.chain([FamilyTemplate::like_lfm2(), like_glm()]);
    let builtin = ["chatml", "qwen", "mistral", "zephyr", "alpaca"].map(|name| {
        let mut tokenizer = Bench::new().tokenizer;
        tokenizer.use_builtin_template(name).unwrap();
        Model::new(name, tokenizer, "<|im_end|>")
    });
    let smollm2 = Model::new("smollm2", Bench::new().tokenizer, "<|im_end|>");
    families.map(|family| Model::of(&family)).chain(builtin).chain([smollm2]).collect()
}

#[test]
#[ignore = "slow"]
fn the_tokens_after_a_call_are_those_of_the_whole_conversation() {
    let mut syntaxes = Vec::new();
    for model in models() {
        syntaxes.push(model.encoder.template().unwrap().reply_markup().calls);
        let mut earlier = vec![user("Warm?"), assistant("No."), user("Go.")];
        if model.name != "gemma-2" {
            earlier.insert(0, json!({"role": "system", "content": "Be brief. /no_think"}));
        }
        let mut reasoned = one_call();
        reasoned[0]["reasoning_content"] = "Hm.".into();
        let mut rounds = vec![one_call(), reasoned];
        if !["llama-3", "gptoss"].contains(&model.name.as_str()) {
            rounds.push(with_ids(two_calls()));
        }
        for thinks in [None, Some(true), Some(false)] {
            let variables = Map::from_iter(thinks.map(|it| ("enable_thinking".into(), it.into())));
            for round in &rounds {
                model.assert_follows_template(&[user("Go.")], round, &variables);
                model.assert_follows_template(&earlier, round, &variables);
            }
            let second = [vec![user("Go.")], round(&[("time", "Oslo", "noon")])].concat();
            model.assert_follows_template(&second, &with_ids(one_call()), &variables);
        }
    }
    use CallSyntax::{Gemma, Harmony, Json, Lfm, Mistral, Olmo, Xml};
    for syntax in [Json, Xml, Gemma, Mistral, Lfm, Olmo, Harmony] {
        assert!(syntaxes.contains(&syntax), "no template has {syntax:?}");
    }
}

#[test]
fn the_tokens_after_a_call_are_those_of_trl() {
    let path = fixtures().join("../../../../../tests/fixtures/templates/suffixes.jsonl");
    let text = std::fs::read_to_string(path).unwrap();
    let cases = Vec::from_iter(text.lines().map(|it| serde_json::from_str::<Value>(it).unwrap()));
    assert_eq!(cases.len(), 24);
    for cases in cases.chunk_by(|a, b| a["name"] == b["name"]) {
        let model = Model::named(cases[0]["name"].as_str().unwrap());
        for case in cases {
            assert_eq!(model.tokenizer.token(model.stop).unwrap(), case["stop"]);
            let results = case["results"].as_array().unwrap().iter();
            let calls = results.map(|it| ("weather", "Oslo", it["content"].as_str().unwrap()));
            let asked = conversation(&[user("Go.")], case["variables"].as_object().unwrap());
            let ours = model.suffix(&asked, &round(&Vec::from_iter(calls)));
            let theirs = model.tokenizer.encode_with_specials(case["suffix"].as_str().unwrap());
            assert_eq!(ours, theirs.unwrap(), "{case}: {:?}", model.tokenizer.decode(&ours));
        }
    }
}

#[test]
#[ignore = "slow"]
fn no_result_brings_a_control_token_or_ends_the_run() {
    for model in models() {
        let special_ids = |ids: Vec<u32>| {
            Vec::from_iter(ids.into_iter().filter(|id| model.tokenizer.is_special(*id)))
        };
        let asked = conversation(&[user("Go.")], &Map::new());
        let with =
            |text: &str| special_ids(model.suffix(&asked, &round(&[("time", "Oslo", text)])));
        let specials = special_ids(model.tokenizer.added_ids());
        let spelled = model.tokenizer.decode(&specials).unwrap();
        for text in
            [&spelled, "<|im_", "</think>\u{1}\\\"\u{F0000}", "last_argument_of_the_turn", ""]
        {
            assert_eq!(with(text), with("noon"), "{}: {text}", model.name);
        }
        assert!(
            model.suffix_text(&round(&[("time", "Oslo", "<|im_end|>")])).contains("<|im_end|>")
        );
    }
}

#[test]
fn a_template_that_ignores_tools_gets_results_in_the_format_of_hermes() {
    let model = Model::new("smollm2", Bench::new().tokenizer, "<|im_end|>");
    let expected = "\n<|im_start|>user\n<tool_response>\nsunny\n</tool_response><|im_end|>\n\
                    <|im_start|>assistant\n";
    assert_eq!(model.suffix_text(&one_call()), expected);
    // Another stop token takes the place of the end of the turn.
    assert_eq!(model.stopping_at("<|endoftext|>").suffix_text(&one_call()), expected);
}

#[test]
fn a_result_is_opened_once_whichever_token_has_stopped_the_model() {
    let glm = Model::of(&like_glm());
    assert_eq!(glm.suffix_text(&one_call()), ": sunnyassistant: ");
    let suffix = glm.stopping_at("<|im_end|>").suffix_text(&one_call());
    assert_eq!(suffix, "<|observation|>: sunnyassistant: ");
    let plain = Model::of(&without_turn_ends("plain", " Result"));
    assert_eq!(plain.suffix_text(&one_call()), " Result: sunnyassistant: ");
    let gemma = Model::named("gemma4_v10").stopping_at("<turn|>").suffix_text(&one_call());
    assert!(gemma.starts_with("<|tool_response>response:weather{"), "{gemma}");
}

#[test]
fn each_result_names_its_own_function_without_ids() {
    let suffix = Model::named("gemma4_v10").suffix_text(&two_calls());
    assert!(
        suffix.starts_with("response:time{") && suffix.contains("response:weather{"),
        "{suffix}"
    );
}

#[test]
fn results_follow_each_other_where_a_template_takes_one_call() {
    let llama = habits().into_iter().find(|it| it.name == "llama-3").unwrap();
    let suffix = Model::of(&llama).suffix_text(&two_calls());
    let turns = Vec::from_iter(suffix.split_terminator("<|im_end|>"));
    assert!(
        matches!(turns[..], [a, b] if a.starts_with("noon") && b.starts_with("sunny")),
        "{suffix}"
    );
}

#[test]
fn a_template_that_drops_results_or_arguments_is_refused() {
    let refusal = |turn: &str| {
        let source = format!(
            "{{{{ tools }}}}{{% for m in messages %}}{turn}{{{{ eos_token }}}}{{% endfor %}}"
        );
        let model = Model::new("own", Bench::with_template(&source).tokenizer, "<|im_end|>");
        let asked = conversation(&[user("Go.")], &Map::new());
        model.after_calls(&asked, &one_call()).unwrap_err().to_string()
    };
    let why = refusal("{{ m.content if m.role != 'tool' }}{{ m.tool_calls }}");
    assert!(why.contains("drops what the tool says"), "{why}");
    let why = refusal("{{ m.content }}{{ m.tool_calls[0].function.name if m.tool_calls }}");
    assert!(why.contains("drops the arguments of a call"), "{why}");
}
