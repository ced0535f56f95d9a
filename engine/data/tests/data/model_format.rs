//! The format of a base with an adapter, and its files.

use std::fs;
use std::path::Path;

use fleetune_data::{
    ChatTemplate, Conversation, Dataset, Datasets, ModelFormat, Question, RowReader, TOOL_TEMPLATE,
    Tokenizer,
};
use fleetune_spec::recipe::{DataSettings, Recipe};
use fleetune_spec::{DataFiles, ModelSpec};
use fleetune_test_support::FamilyTemplate;
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

fn base() -> TempDir {
    let folder = tempdir().unwrap();
    FamilyTemplate::named("qwen3_5_think").write_tokenizer(folder.path());
    folder
}

fn settings(mut keys: Value) -> DataSettings {
    (keys["model_name_or_path"], keys["dataset_name"]) = ("m".into(), "d".into());
    Recipe::read(&keys.to_string()).unwrap().data
}

fn write_config(folder: &Path, config: &Value) {
    fs::write(folder.join("tokenizer_config.json"), config.to_string()).unwrap();
}

fn dataset(base: &Path, row: &Value, keys: Value) -> Dataset {
    let config = include_str!("../../../../tests/fixtures/models/tiny-llama/config.json");
    let (spec, settings) = (ModelSpec::from_hf_config(config).unwrap(), settings(keys));
    let format = ModelFormat::resolve(base, None, Some(&settings)).unwrap();
    let path = base.join("rows.jsonl");
    fs::write(&path, row.to_string()).unwrap();
    let files = DataFiles { sets: vec![vec![path]], ..DataFiles::default() };
    Datasets::load(&files, &settings, Some(format.tokenizer()), &spec, 0).unwrap().train
}

fn prompt(format: &ModelFormat) -> String {
    let question = Question::Chat(Conversation::question("Hi")).shaped(format.prompting(), true);
    let Question::Chat(conversation) = question else { panic!() };
    ChatTemplate::of(format.tokenizer()).unwrap().unwrap().prompt_text(&conversation).unwrap()
}

#[test]
fn tokens_that_only_the_configuration_lists_get_their_ids() {
    let base = base();
    let next = Tokenizer::load(base.path()).unwrap().vocab_size() as u32;
    let listed =
        json!({(next + 1).to_string(): {"content": "</a>"}, next.to_string(): {"content": "<a>"}});
    write_config(base.path(), &json!({"added_tokens_decoder": listed}));
    assert_eq!(Tokenizer::load(base.path()).unwrap().encode("<a></a>").unwrap(), [next, next + 1]);
    let released = ModelFormat::without_inheritance(base.path(), &settings(json!({}))).unwrap();
    assert_eq!(released.tokenizer().encode("<a></a>").unwrap().len(), 7);
}

#[test]
fn the_configuration_of_an_adapter_applies_with_or_without_its_vocabulary() {
    let (base, adapter) = (base(), tempdir().unwrap());
    let template = "{{ messages[0].content + eos_token }}";
    write_config(adapter.path(), &json!({"chat_template": template, "eos_token": "<|im_start|>"}));
    let resolved = || ModelFormat::resolve(base.path(), Some(adapter.path()), None).unwrap();
    assert_eq!(prompt(&resolved()), "Hi<|im_start|>");
    fs::copy(base.path().join("tokenizer.json"), adapter.path().join("tokenizer.json")).unwrap();
    assert_eq!(prompt(&resolved()), "Hi<|im_start|>");

    resolved().files(false).unwrap().write(base.path()).unwrap();
    assert_eq!(prompt(&ModelFormat::resolve(base.path(), None, None).unwrap()), "Hi<|im_start|>");
}

#[test]
fn a_saved_template_gives_the_trained_prompt_by_itself() {
    let own = settings(json!({
        "system_prompt": "A \"b\" \\n {{ 1 }} %} é😀\n{#- The chat template. #}\nc",
        "chat_template_kwargs": {"enable_thinking": false, "more": {"a": {"b": [null, 1.5]}}},
    }));
    for family in FamilyTemplate::published() {
        let (base, adapter) = (tempdir().unwrap(), tempdir().unwrap());
        family.write_tokenizer(base.path());
        let trained = ModelFormat::resolve(base.path(), None, Some(&own)).unwrap();
        trained.files(false).unwrap().write(adapter.path()).unwrap();
        let read = || ModelFormat::resolve(base.path(), Some(adapter.path()), None).unwrap();
        assert_eq!(read().difference(&trained), None, "{}", family.name);

        fs::remove_file(adapter.path().join("prompt_format.json")).unwrap();
        assert_eq!(prompt(&read()), prompt(&trained), "{}", family.name);
    }
}

#[test]
fn a_later_recipe_removes_the_system_prompt() {
    let (base, adapter) = (base(), tempdir().unwrap());
    let format = |text: &str| {
        let own = settings(json!({"system_prompt": text}));
        ModelFormat::resolve(base.path(), Some(adapter.path()), Some(&own)).unwrap()
    };
    format("Ahoy").files(false).unwrap().write(adapter.path()).unwrap();
    assert!(prompt(&format("")).starts_with("<|im_start|>user"));
}

#[test]
fn the_template_for_tools_stays_as_long_as_the_default_one() {
    let (base, adapter) = (base(), tempdir().unwrap());
    let path = base.path().join(TOOL_TEMPLATE);
    fs::create_dir(path.parent().unwrap()).unwrap();
    fs::write(path, "tools").unwrap();
    for (keys, stays) in
        [(json!({"system_prompt": "a"}), true), (json!({"chat_template": "zephyr"}), false)]
    {
        let trained = ModelFormat::resolve(base.path(), None, Some(&settings(keys))).unwrap();
        trained.files(false).unwrap().write(adapter.path()).unwrap();
        let read = ModelFormat::resolve(base.path(), Some(adapter.path()), None).unwrap();
        assert_eq!(read.tokenizer().tool_template().is_some(), stays);
    }
}

#[test]
fn a_result_of_each_version_is_asked_a_text_prompt_as_it_learned_it() {
    let base = base();
    let of_base = ModelFormat::resolve(base.path(), None, None).unwrap();
    // Returns whether the prompt stays plain, and whether that is called a guess.
    let asked = |format: &ModelFormat, row: &Value| {
        let row = RowReader::of(format).unwrap().read(row.as_object().unwrap()).unwrap();
        let warns = row.warnings.iter().any(|it| it.to_string().contains("the style `plain`"));
        (matches!(row.question, Some(Question::Text(_))), warns)
    };
    let text = json!({"prompt": "q", "completion": " a"});
    for (saved, has_hashes, expected) in [
        (json!({"style": "chat"}), false, (true, true)),
        (json!({"style": "chat"}), true, (false, false)),
        (json!({"style": "chat", "classes": ["a"]}), false, (false, false)),
        (json!({"style": "chat", "system_prompt": "S"}), false, (false, false)),
        (json!({"style": "chat", "plain_prompts": true}), true, (true, false)),
        (json!({"style": "chat", "plain_prompts": false}), false, (false, false)),
    ] {
        let (adapter, copy) = (tempdir().unwrap(), tempdir().unwrap());
        fs::write(adapter.path().join("prompt_format.json"), saved.to_string()).unwrap();
        // A copy keeps its meaning although it loses or gains the hashes.
        let beside = if has_hashes { &adapter } else { &copy };
        fs::write(beside.path().join("trained_prompts.hashes"), "").unwrap();
        let format = of_base.of_adapter(adapter.path()).unwrap();
        format.files(false).unwrap().write(copy.path()).unwrap();
        assert_eq!(asked(&format, &text), expected, "{saved}");
        assert_eq!(asked(&of_base.of_adapter(copy.path()).unwrap(), &text), expected, "{saved}");
        assert_eq!(asked(&format, &json!({"question": "q", "answer": "a"})), (false, false));
        let named = format.with(settings(json!({"prompt_style": "chat"})).prompting());
        assert_eq!(asked(&named, &text), (false, false), "{saved}");
    }
}

/// The scheduler knows this text by its hash, and gives such results to agents of all versions.
#[test]
fn the_usual_prompt_format_keeps_its_bytes() {
    let (base, own) = (base(), settings(json!({"prompt_style": "chat"})));
    let format = ModelFormat::resolve(base.path(), None, Some(&own)).unwrap();
    format.files(false).unwrap().write(base.path()).unwrap();
    assert_eq!(
        fs::read_to_string(base.path().join("prompt_format.json")).unwrap(),
        "{\n  \"style\": \"chat\",\n  \"dataset_format\": \"auto\",\n  \
         \"assistant_only_loss\": true,\n  \"completion_only_loss\": true,\n  \
         \"plain_prompts\": false\n}\n"
    );
}

#[test]
fn a_damaged_prompt_format_is_an_error() {
    let base = base();
    for text in ["{", r#"{"style": "other"}"#, r#"{"system_prompt": []}"#] {
        fs::write(base.path().join("prompt_format.json"), text).unwrap();
        let error = ModelFormat::resolve(base.path(), None, None).unwrap_err().to_string();
        assert!(error.contains("prompt_format.json"), "{error}");
    }
}

#[test]
fn line_breaks_before_an_answer_are_trained_as_they_are_asked_or_get_a_note() {
    let base = base();
    let path = base.path().join("tokenizer.json");
    let mut file: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let vocab = file["model"]["vocab"].as_object_mut().unwrap();
    let id = vocab.remove("~").unwrap();
    vocab.insert("ĊĊ".into(), id);
    file["model"]["merges"] = json!([["Ċ", "Ċ"]]);
    fs::write(path, file.to_string()).unwrap();
    let tokenizer = Tokenizer::load(base.path()).unwrap();
    let load = |row| dataset(base.path(), &row, json!({}));

    let turns =
        [json!({"role": "user", "content": "Hi"}), json!({"role": "assistant", "content": "Yo"})];
    let off = json!({"enable_thinking": false});
    let question = Conversation::read(&turns[..1], &[], off.as_object().unwrap().clone()).unwrap();
    let asked =
        ChatTemplate::of(&tokenizer).unwrap().unwrap().prompt(&question, &tokenizer).unwrap();
    let chat = load(json!({"messages": turns, "chat_template_kwargs": off}));
    assert_eq!(chat.sequence(0).unwrap()[0].input_ids[..asked.len()], asked);

    let notes = |prompt: &str| load(json!({"prompt": prompt, "completion": "Yo"})).notes.join(" ");
    assert!(notes("Hi\n\n").contains("is tokenised differently"));
    assert_eq!(notes("Hi\n"), "");
}

#[test]
fn a_conversation_that_is_learned_whole_gets_a_note_if_it_has_no_end() {
    let row = json!({"messages": [{"role": "user", "content": "a"}, {"role": "assistant", "content": "b"}]});
    for (end, has_note) in [("", true), ("<|im_end|>\n\n", false)] {
        let template =
            format!("{{% for m in messages %}}<|im_start|>{{{{ m.content }}}}{{% endfor %}}{end}");
        let keys = json!({"chat_template": template, "assistant_only_loss": false});
        let notes = dataset(base().path(), &row, keys).notes.join(" ");
        assert_eq!(notes.contains("learn to stop"), has_note, "{notes}");
    }
}

#[test]
fn a_stale_id_of_bos_becomes_that_of_the_vocabulary() {
    let (base, bos) = (base(), "<|im_start|>");
    let path = base.path().join("tokenizer.json");
    let mut file: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let single = json!([{"SpecialToken": {"id": bos, "type_id": 0}}, {"Sequence": {"id": "A", "type_id": 0}}]);
    file["post_processor"] = json!({
        "type": "TemplateProcessing", "single": single, "pair": single,
        "special_tokens": {bos: {"id": bos, "ids": [128_000], "tokens": [bos]}},
    });
    fs::write(path, file.to_string()).unwrap();
    let tokenizer = Tokenizer::load(base.path()).unwrap();
    assert_eq!(tokenizer.prefix_ids(), tokenizer.encode_with_specials(bos).unwrap());
}

#[test]
fn gpt2_has_special_tokens_that_its_files_do_not_name() {
    let base = tempdir().unwrap();
    let vocabulary = include_str!("../../../../tests/fixtures/models/tiny-llama/tokenizer.json");
    fs::write(base.path().join("tokenizer.json"), vocabulary).unwrap();
    let named = |model_type: &str, config: Value| {
        let model = json!({"model_type": model_type}).to_string();
        fs::write(base.path().join("config.json"), model).unwrap();
        write_config(base.path(), &config);
        let tokenizer = Tokenizer::load(base.path()).unwrap();
        ["bos_token", "eos_token", "pad_token"].map(|name| tokenizer.named(name))
    };
    assert_eq!(named("gpt2", json!({"model_max_length": 1024})), [Some(0), Some(0), None]);
    let adapter = tempdir().unwrap();
    let format = ModelFormat::resolve(base.path(), None, None).unwrap();
    format.files(true).unwrap().write(adapter.path()).unwrap();
    assert_eq!(Tokenizer::load(adapter.path()).unwrap().named("eos_token"), Some(0));
    assert_eq!(named("gpt2", json!({"eos_token": "<|im_end|>"})), [Some(0), Some(2), None]);
    assert_eq!(named("gpt2", json!({"tokenizer_class": "BertTokenizer"})), [None; 3]);
    assert_eq!(named("llama", json!({})), [None; 3]);
}
