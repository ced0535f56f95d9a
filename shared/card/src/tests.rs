//! Cards of recipes with private and awkward content.

use fleetune_shared::inputs::JobInputs;
use fleetune_shared::model_files::PROMPTING;
use fleetune_shared::recipe::read_values;
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, Input, InputRole, Recipe, ResultScores, TrainSummary,
};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::{ModelCard, ResultFiles, Source};

fn card(recipe: &str, inputs: &[Input]) -> ModelCard {
    ModelCard::of_training(&Recipe::read(recipe).unwrap(), inputs)
        .with_files(true, &ResultFiles::default())
}

fn metadata(text: &str) -> Value {
    json!(read_values(text[4..].split_once("\n---\n").unwrap().0).unwrap())
}

fn recipe_in(text: &str) -> &str {
    let section = text.split_once("\n## Recipe\n").unwrap().1;
    section.split_once("\n```yaml\n").unwrap().1.split_once("\n```\n").unwrap().0
}

#[test]
fn a_reward_model_has_a_program_only_if_transformers_has_its_class() {
    for (family, has_class) in [("gpt_neox", true), ("apertus", false)] {
        let path = format!("../../tests/fixtures/families/{family}/model/config.json");
        let config = std::fs::read_to_string(path).unwrap();
        let model = fleetune_shared::ModelSpec::from_hf_config(&config).unwrap();
        let text = |task: &str| {
            let recipe = format!("model_name_or_path: m\ndataset_name: d\ntask: {task}");
            card(&recipe, &[]).with_architecture(&model).markdown()
        };
        assert_eq!(text("reward").contains("AutoModelForSequenceClassification"), has_class);
        assert_eq!(text("reward").contains("Only Fleetune runs"), !has_class);
        assert!(text("sft").contains("AutoModelForCausalLM"));
    }
}

#[test]
fn a_recipe_names_the_step_that_validation_chose() {
    let text = |keys: &str| {
        let recipe = format!("model_name_or_path: m\ndataset_name: d\neval_dataset: e\n{keys}");
        let totals = TrainSummary { steps: 16, ..TrainSummary::default() };
        card(&recipe, &[]).with_scores(ResultScores::of(&totals, false, None), &[]).markdown()
    };
    assert!(text("").contains("Validation chose step 16 for"));
    for keys in ["load_best_model_at_end: false", "defaults_edition: 1"] {
        let text = text(keys);
        assert!(!text.contains("Validation chose"), "{text}");
        assert!(text.contains("load_best_model_at_end: false"), "{text}");
    }
}

#[test]
fn a_recipe_of_the_first_edition_names_the_lines_that_it_learned() {
    let has_lines = |card: ModelCard| recipe_in(&card.markdown()).contains("sample_by: line");
    let old = |keys: &str, inputs: &[Input]| {
        card(&format!("model_name_or_path: m\ndefaults_edition: 1\n{keys}"), inputs)
    };
    let name = "0/0/poem.md".to_owned().try_into().unwrap();
    let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
    assert!(has_lines(old("dataset_name: poems", &[Input { role: InputRole::Data, file }])));
    assert!(has_lines(old("dataset_name: book.txt", &[])));
    assert!(!has_lines(old("dataset_name: rows.csv", &[])));
    assert!(!has_lines(old("dataset_name: book.txt\nsample_by: paragraph", &[])));
    assert!(!has_lines(card("model_name_or_path: m\ndataset_name: book.txt", &[])));
    let asked = ResultFiles([(PROMPTING, br#"{"style": "chat"}"#.to_vec())].into());
    assert!(!has_lines(old("dataset_name: table.txt", &[]).with_files(true, &asked)));
}

#[test]
fn spoiled_validation_scores_are_marked() {
    let heading = |marks: &str| {
        let totals = TrainSummary { eval_loss_last: Some(1.0), ..TrainSummary::default() };
        let files = ResultFiles([("score_marks.json", marks.as_bytes().to_vec())].into());
        let card = card("model_name_or_path: m\ndataset_name: d\neval_dataset: e", &[]);
        let card = card.with_scores(ResultScores::of(&totals, false, None), &[]);
        let text = card.with_files(true, &files).markdown();
        text.lines().find(|line| line.starts_with("| on ")).unwrap().to_owned()
    };
    assert_eq!(heading("{}"), "| on `validation` | base | result |");
    assert_eq!(
        heading(r#"{"validation": "cut"}"#),
        "| on `validation` | base (`cut`) | result (`cut`) |"
    );
    assert!(heading("{").contains("is damaged"));
}

#[test]
fn nothing_private_is_left_and_the_recipe_is_valid() {
    let recipe = "
        model_name_or_path: /home/SECRET/base/
        init_adapter: ~/SECRET/first
        dataset_name: [SECRET/rows.csv, ../SECRET/rows.csv, /SECRET/*.csv]
        eval_dataset: /SECRET/set#test
        chat_template_path: SECRET/t.jinja
        labels: [SECRET]
        gpu: SECRET
        notify: https://hooks.example/SECRET
        task: grpo
        rewards:
        - json
        - http: {url: 'https://SECRET.example/?key=SECRET'}
        - {command: [/SECRET/judge, --key, SECRET], weight: 0.5}
        - python: /SECRET/judge.py:is_polite
        - model: /SECRET/judge";
    let card = card(recipe, &[]);
    let text = card.markdown();
    assert!(!format!("{card:?}{text}").to_uppercase().contains("SECRET"), "{text}");
    let again = Recipe::read(recipe_in(&text)).unwrap();
    assert_eq!(again.data.paths, ["rows.csv", "./1/rows.csv", "./1/*.csv"]);
    assert_eq!(again.objective.online().unwrap().rewards[2].weight, 0.5);
    let expected = json!({"library_name": "peft", "pipeline_tag": "text-generation", "tags": ["fleetune", "grpo"]});
    assert_eq!(metadata(&text), expected);
}

#[test]
fn a_result_of_images_names_its_processor_and_sizes() {
    let name = "rows.0.imagepack".to_owned();
    let file = ArtifactFile {
        name: name.clone().try_into().unwrap(),
        blob: BlobHash([1; 32]),
        bytes: ByteSize(1),
    };
    let recipe = "model_name_or_path: lab/m\ndataset_name: d\nimage_max_pixels: 4096";
    let text = card(recipe, &[Input { role: InputRole::Data, file }]).markdown();
    assert_eq!(metadata(&text)["pipeline_tag"], "image-text-to-text");
    for part in [
        "model = AutoModelForImageTextToText",
        "processor = AutoProcessor",
        "with `image_max_pixels: 4096`",
        "--image ",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(!text.contains(&name), "{text}");
    assert!(!card(recipe, &[]).markdown().contains("AutoProcessor"));
}

#[test]
fn a_classifier_of_a_folder_of_images_is_asked_with_an_image() {
    let inputs = ["jsonl", "imagepack"].map(|ending| {
        let name = format!("imagefolder-0a.{ending}").try_into().unwrap();
        let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
        Input { role: InputRole::Data, file }
    });
    let recipe = "model_name_or_path: lab/m\ndataset_name: pets\nprompt_template: Which pet?";
    let text = card(recipe, &inputs).markdown();
    assert!(text.contains("generate . --image your-image.png\n"), "{text}");
    assert!(text.contains("a folder of images") && !text.contains(".jsonl"), "{text}");
}

#[test]
fn only_a_placeholder_is_to_be_filled_in() {
    for (entry, is_hidden) in [
        ("chrf", false),
        ("{python: 'sql.py:runs'}", false),
        ("{command: [judge]}", true),
        ("{http: 'https://judge.example/'}", true),
    ] {
        let keys = "model_name_or_path: m\ndataset_name: d\neval_dataset: e";
        let text = card(&format!("{keys}\nscorers: [{entry}]"), &[]).markdown();
        assert_eq!(text.contains("fill in your own"), is_hidden, "{text}");
    }
}

#[test]
fn the_command_names_the_columns_of_the_prompt() {
    let of_file = "--data your-rows.jsonl --out your-answers.jsonl";
    for (template, arguments) in [
        ("{{ a }}: {{b}} {{ a }}", r#"--column a="Your a" --column b="Your b""#),
        ("{% for a in b %}{{ a }}{% endfor %}", of_file),
        (r#"{{ a }} {{ row["$(b)"] }}"#, of_file),
    ] {
        let keys =
            json!({"model_name_or_path": "m", "dataset_name": "d", "prompt_template": template});
        let text = card(&keys.to_string(), &[]).markdown();
        assert!(text.contains(&format!("generate . {arguments}\n")), "{text}");
    }
}

#[test]
fn a_loop_claims_no_format_of_its_rows() {
    let saved = br#"{"style": "chat", "assistant_only_loss": true}"#;
    let files = ResultFiles([("prompt_format.json", saved.to_vec())].into());
    let claims_format = |keys: &str| {
        let card = card(&format!("model_name_or_path: m\n{keys}"), &[]).with_files(true, &files);
        card.markdown().contains("assistant_only_loss")
    };
    assert!(claims_format("dataset_name: d"));
    assert!(!claims_format("task: loop"));
}

#[test]
fn only_repositories_of_the_hub_are_linked() {
    let named = |commit: Option<Option<&str>>| {
        let record = |(role, name)| {
            let file = ArtifactFile {
                name: "f".to_owned().try_into().unwrap(),
                blob: BlobHash([0; 32]),
                bytes: ByteSize(1),
            };
            let input = [Input { role, file }];
            JobInputs(&input).with_commit(&input[0].slot(), name, commit?).pop()
        };
        let names = [(InputRole::Model, "a/m@v1"), (InputRole::Data, "a/d#dev")];
        let inputs = Vec::from_iter(names.into_iter().filter_map(record));
        let text = card("model_name_or_path: a/m@v1\ndataset_name: a/d#dev", &inputs).markdown();
        let (keys, recipe) = (metadata(&text), Recipe::read(recipe_in(&text)).unwrap());
        json!([keys["base_model"][0], keys["datasets"][0], recipe.model, recipe.data.paths[0]])
    };
    assert_eq!(named(Some(Some("12fd"))), json!(["a/m", "a/d", "a/m@12fd", "a/d@12fd#dev"]));
    assert_eq!(named(Some(None)), json!([null, null, "m@v1", "d#dev"]));
    assert_eq!(named(None), json!(["a/m", "a/d", "a/m@v1", "a/d#dev"]));
    assert_eq!(
        Source::path("/home/ann/hub/models--a--m/snapshots/12fd/"),
        Source::model("a/m@12fd")
    );
    let invalid = ModelCard::default().with_base(Source::model("a/m--x")).markdown();
    assert_eq!(metadata(&invalid).get("base_model"), None);
}

#[test]
fn a_merge_of_models_names_them_without_folders() {
    let parent = |path| json!({"role": "model", "path": path, "files": {}});
    let origin = json!({"method": "ties", "parameters": {"models": [{"model": "/SECRET/one"}]},
        "parents": [parent("/SECRET/one"), parent("/SECRET/models--a--m/snapshots/12fd")]});
    let text = ModelCard::of_merge(origin.to_string().as_bytes(), ModelCard::default())
        .unwrap()
        .markdown();
    assert!(!text.contains("SECRET") && text.contains("A merge of `one`, `a/m@12fd`."), "{text}");
    assert_eq!(metadata(&text)["base_model_relation"], "merge");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..Default::default() })]

    #[test]
    fn no_text_changes_the_structure(own in "(no|\n---\n|\n```\n|<b>|[`|\\\\\"#:\r\u{85}\u{2028}é]){1,6}") {
        let text = |own: &str| {
            let totals = TrainSummary { eval_loss_last: Some(0.5), ..TrainSummary::default() };
            let mut card = card("model_name_or_path: m\ndataset_name: d", &[]).with_scores(ResultScores::of(&totals, false, None), &[]);
            card.recipe.insert("system_prompt".into(), own.into());
            card.prompting.system_prompt = Some(own.into());
            [card.name, card.bases[0].name, card.evaluations[0].rows] = [own; 3].map(Into::into);
            card.markdown()
        };
        let marks = |line: &str| line.starts_with(['#', '|', '`', 'A']).then(|| line.matches(['`', '|']).count());
        let (plain, text) = (text("plain"), text(&own));
        prop_assert!(text.lines().map(marks).eq(plain.lines().map(marks)), "{}", text);
        prop_assert_eq!(&metadata(&text)["model-index"][0]["name"], &own);
        prop_assert_eq!(&read_values(recipe_in(&text)).unwrap()["system_prompt"], &own);
    }
}
