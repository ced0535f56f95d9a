//! Tokens and labels of conversations with images, through storage, truncation, packing and batches.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_data::batch::TokenBatch;
use fleetune_data::chat::images::{images_of, question_with_images};
use fleetune_data::encoding::text::TextEncoder;
use fleetune_data::sets::images::{ImageCounts, has_images, placed_images, prompts_have_images};
use fleetune_data::tokens::Tokens;
use fleetune_data::{
    Conversation, Dataset, Datasets, IGNORED, Inspection, Loader, ModelFormat, PromptEnd,
    PromptSets, Question, RecipeData, Result, RowRules,
};
use fleetune_images::image::Image;
use fleetune_spec::limits::REQUEST_IMAGES_MAX;
use fleetune_spec::recipe::{Batching, PromptStyle, Prompting, Sampling};
use fleetune_spec::vision::ImageOptions;
use fleetune_spec::{DataFiles, ModelSpec, Recipe};
use fleetune_test_support::VISION_FAMILIES;
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use crate::bench::{Bench, fixtures, settings};

/// A PNG of one pixel.
const DOT: &str = "data:image/png;base64,iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAIAAACQd1PeAAAADElEQVR4nGNoaGgAAAMEAYFL09IQAAAAAElFTkSuQmCC";

fn shared() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures")
}

/// A tiny model, and a folder with two of its images as `0.png` and `1.png`.
struct Family {
    fixture: PathBuf,
    format: ModelFormat,
    spec: ModelSpec,
    scratch: TempDir,
}

impl Family {
    fn new(name: &str) -> Self {
        let fixture = shared().join("vision").join(name);
        let config = fs::read_to_string(fixture.join("model/config.json")).unwrap();
        let scratch = tempfile::tempdir().unwrap();
        for i in 0..2 {
            let from = fixture.join(format!("images/rows-{i}.png"));
            fs::write(scratch.path().join(format!("{i}.png")), fs::read(from).unwrap()).unwrap();
        }
        Self {
            format: ModelFormat::resolve(&fixture.join("model"), None, None).unwrap(),
            spec: ModelSpec::from_hf_config(&config).unwrap(),
            fixture,
            scratch,
        }
    }

    fn image(&self) -> Image {
        Image::of_bytes(fs::read(self.scratch.path().join("0.png")).unwrap()).unwrap()
    }

    fn file(&self, rows: &[Value]) -> PathBuf {
        let path = self.scratch.path().join("rows.jsonl");
        fs::write(&path, Vec::from_iter(rows.iter().map(Value::to_string)).join("\n")).unwrap();
        path
    }

    fn load_file(&self, path: PathBuf, keys: &str) -> Result<Dataset> {
        Dataset::load(&[path], &settings(keys), Some(self.format.tokenizer()), &self.spec)
    }

    fn load(&self, rows: &[Value], keys: &str) -> Result<Dataset> {
        self.load_file(self.file(rows), keys)
    }

    fn prompt(&self, question: &Question) -> Result<Tokens> {
        TextEncoder::new(self.format.tokenizer(), &self.spec, RowRules::Current)?
            .prompt(question, PromptEnd::NewTurn)
    }

    fn use_template(&mut self, path: &Path) {
        let mut tokenizer = self.format.tokenizer().clone();
        tokenizer.use_chat_template(path).unwrap();
        self.format = tokenizer.into();
    }

    fn decode(&self, ids: &[u32]) -> String {
        self.format.tokenizer().decode(ids).unwrap()
    }

    /// Returns the text that has labels.
    fn learned(&self, batch: &TokenBatch) -> String {
        let targets = batch.targets.iter().filter_map(|target| u32::try_from(*target).ok());
        self.decode(&Vec::from_iter(targets))
    }
}

fn row(question: &str, images: &[&str]) -> Value {
    let turns = [turn("user", question), turn("assistant", "A square.")];
    json!({"messages": turns, "images": images})
}

fn turn(role: &str, text: &str) -> Value {
    json!({"role": role, "content": text})
}

fn image_tokens<T>(tokens: &Tokens<T>) -> Vec<usize> {
    tokens.image_runs().iter().flat_map(|run| run.tokens.clone()).collect()
}

fn smaller() -> ImageOptions {
    ImageOptions { max_pixels: Some(256), ..ImageOptions::default() }
}

/// Reads a tensor of 64-bit integers from a safetensors file.
fn integers(file: &[u8], name: &str) -> Vec<i64> {
    let start = 8 + u64::from_le_bytes(file[..8].try_into().unwrap()) as usize;
    let header: Value = serde_json::from_slice(&file[8..start]).unwrap();
    let [from, to] =
        [0, 1].map(|i| start + header[name]["data_offsets"][i].as_u64().unwrap() as usize);
    file[from..to].as_chunks::<8>().0.iter().map(|it| i64::from_le_bytes(*it)).collect()
}

#[test]
fn a_row_that_lacks_the_image_of_the_others_is_named() {
    let family = Family::new("qwen3_5");
    let first = json!({"image": "0.png", "label": "a"});
    let (empty, question) = (json!({"image": "", "label": "b"}), "prompt_template: Which one?");
    for (row, keys, expected) in [
        (empty.clone(), "", "no image in column `image` and no prompt"),
        (empty, question, "no image in column `image`, and `prompt_template`"),
        (json!({"label": "b"}), "", "no image and no prompt"),
        (json!({"file_name": "7", "label": "b"}), "", "with the extension of an image"),
        (json!({"file_name": "1.png", "label": "b"}), "", "no image and no prompt"),
    ] {
        let refusal = family.load(&[first.clone(), row], keys).err().unwrap().to_string();
        assert!(refusal.contains("line 2") && refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn an_empty_cell_among_images_gets_a_warning() {
    let family = Family::new("qwen3_5");
    let row = |image: &Value| json!({"prompt": "What?", "completion": "Grey.", "image": image});
    for (cells, is_expected) in [
        ([json!("0.png"), json!("")], true),
        ([Value::Null, json!("0.png")], true),
        ([json!(["0.png"]), json!([])], false),
        ([Value::Null, Value::Null], false),
    ] {
        let notes = family.load(&cells.each_ref().map(row), "").unwrap().notes.concat();
        assert_eq!(notes.contains("`image` is empty in some rows"), is_expected, "{cells:?}");
    }
}

#[test]
fn ids_and_labels_are_those_of_transformers() {
    for name in VISION_FAMILIES {
        let family = Family::new(name);
        let reference = fs::read(family.fixture.join("reference.safetensors")).unwrap();
        let image_id = family.format.vision().unwrap().tower.image_token_id;
        for (file, count) in [("rows", 6), ("resized", 2)] {
            let path = family.fixture.join(format!("{file}.jsonl"));
            let data = family.load_file(path, "assistant_only_loss: true").unwrap();
            assert_eq!(data.len(), count);
            for i in 0..count {
                let key = format!("{file}.{i}");
                let batch = data.batch(&[i]).unwrap();
                let ids = Vec::from_iter(batch.input_ids.iter().map(|id| i64::from(*id)));
                assert_eq!(ids, integers(&reference, &format!("{key}.input_ids")), "{name} {key}");
                let labels = integers(&reference, &format!("{key}.labels"));
                assert_eq!(batch.targets, [&labels[1..], &[IGNORED]].concat(), "{name} {key}");
                let places = (0..ids.len()).filter(|at| batch.input_ids[*at] == image_id);
                assert_eq!(image_tokens(&batch), Vec::from_iter(places), "{name} {key}");
                let rows = batch.images().flat_map(|image| 0..image.layout().tokens());
                assert!(batch.image_runs().iter().flat_map(|run| run.rows()).eq(rows), "{name}");
            }
        }
    }
}

#[test]
fn published_templates_place_an_image() {
    let templates = shared().join("templates");
    for (name, template, before, after) in [
        ("gemma4", templates.join("gemma4_v10.jinja"), "user\n", "What?<turn|>"),
        ("idefics3", fixtures().join("smolvlm.jinja"), "User:", "What?<end_of_utterance>"),
        ("mistral3", templates.join("mistral_v13.jinja"), "[INST]", "What?[/INST]"),
        (
            "qwen3_5",
            templates.join("qwen3_5_think.jinja"),
            "user\n<|vision_start|>",
            "<|vision_end|>What?<|im_end|>",
        ),
    ] {
        let mut family = Family::new(name);
        family.use_template(&template);
        let tokens = family.prompt(&question_with_images("What?", vec![family.image()])).unwrap();
        let image = tokens.images().next().unwrap();
        let expansion = image.processor().expansion(image.layout());
        let text = family.decode(&tokens);
        assert!(text.contains(&format!("{before}{expansion}{after}")), "{text}");
        let data = family.load(&[row("What?", &["0.png"])], "assistant_only_loss: true").unwrap();
        let learned = family.learned(&data.batch(&[0]).unwrap());
        assert!(learned.contains("A square.") && !learned.contains("What?"), "{learned}");
    }
}

/// In these families the expansion has the placeholder itself, so a second one would multiply it.
#[test]
fn a_prompt_is_expanded_once_and_as_its_row() {
    for name in ["gemma3", "idefics3", "qwen3_5"] {
        let family = Family::new(name);
        let asked = family.prompt(&question_with_images("What?", vec![family.image()])).unwrap();
        assert_eq!(image_tokens(&asked).len(), asked.images().next().unwrap().layout().tokens());
        let batch = family.load(&[row("What?", &["0.png"])], "").unwrap().batch(&[0]).unwrap();
        assert_eq!(batch.view().part(0..asked.len()), asked.part(0..asked.len()), "{name}");

        let path = family.file(&[json!({"prompt": [turn("user", "What?")], "images": ["0.png"]})]);
        let tokenizer = Some(family.format.tokenizer());
        let sets = PromptSets::load(&path.into(), &settings(""), 999, tokenizer, &family.spec, 0);
        let prompts = sets.unwrap().train;
        assert!(prompts_have_images(&prompts));
        assert_eq!(prompts.get(0).unwrap().map(|it| it.input_ids), asked, "{name}");

        let stored = serde_json::to_string(&asked).unwrap();
        assert_eq!(serde_json::from_str::<Tokens>(&stored).unwrap(), asked, "{name}");
    }
}

#[test]
fn text_that_spells_the_image_token_stays_text() {
    let mut family = Family::new("idefics3");
    let folder = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(family.fixture.join("model")).unwrap() {
        let entry = entry.unwrap();
        fs::write(folder.path().join(entry.file_name()), fs::read(entry.path()).unwrap()).unwrap();
    }
    // No file then calls `<image>` special.
    fs::remove_file(folder.path().join("tokenizer_config.json")).unwrap();
    let path = folder.path().join("tokenizer.json");
    let mut vocabulary: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    for token in vocabulary["added_tokens"].as_array_mut().unwrap() {
        token["special"] = json!(token["content"] != "<image>");
    }
    fs::write(&path, vocabulary.to_string()).unwrap();
    let image_id = family.format.vision().unwrap().tower.image_token_id;
    for format in [family.format.clone(), ModelFormat::resolve(folder.path(), None, None).unwrap()]
    {
        family.format = format;
        let tokens =
            family.prompt(&question_with_images("a <image>", vec![family.image()])).unwrap();
        let places = (0..tokens.len()).filter(|at| tokens[*at] == image_id);
        assert_eq!(image_tokens(&tokens), Vec::from_iter(places));
        assert!(family.decode(&tokens).contains("a <image><end_of_utterance>"));
    }
}

#[test]
fn images_and_their_marks_are_never_labelled() {
    for name in ["gemma3", "gemma4", "idefics3", "mistral3", "qwen3_5"] {
        let family = Family::new(name);
        let learned = |images: &[&str]| {
            let data = family.load(&[row("What?", images)], "assistant_only_loss: false").unwrap();
            family.learned(&data.batch(&[0]).unwrap()).replace('\n', "")
        };
        assert_eq!(learned(&["0.png", "1.png"]), learned(&[]), "{name}");
    }
}

#[test]
fn no_image_is_dropped_in_silence() {
    let mut family = Family::new("qwen3_5");
    let question = question_with_images("What?", vec![family.image()]);
    let plain = Prompting { style: Some(PromptStyle::Plain), ..Prompting::default() };
    for has_template in [true, false] {
        assert_eq!(images_of(&question.clone().shaped(&plain, has_template)), [family.image()]);
    }
    let refusal =
        Tokens::of_text(&question, true, family.format.tokenizer()).unwrap_err().to_string();
    assert!(refusal.contains("images need a chat template"), "{refusal}");
    let data = family.load(&[row("What?", &["0.png"])], "").unwrap();
    assert_eq!(data.batch(&[0]).unwrap().images().count(), 1);
    assert!(data.sequence(0).unwrap_err().to_string().contains("cannot hold images"));

    let bench = Bench::new();
    let blind = "{% for m in messages %}{{ m.content }}<|im_end|>{% endfor %}";
    family.use_template(&bench.file("blind.jinja", blind));
    let refusal = family.prompt(&question).unwrap_err().to_string();
    assert!(
        refusal.contains("the number of images is 1, but that of `<|image_pad|>`"),
        "{refusal}"
    );
    let encoder = TextEncoder::new(&bench.tokenizer, &crate::bench::spec(), RowRules::Current);
    let refusal = encoder.unwrap().prompt(&question, PromptEnd::NewTurn).unwrap_err().to_string();
    assert!(refusal.contains("it has no vision tower"), "{refusal}");
}

#[test]
fn requests_bring_their_images_as_data() {
    let read = |role: &str, parts: Vec<Value>| {
        Conversation::read(&[json!({"role": role, "content": parts})], &[], Map::new())
    };
    let part = |url: &str| json!({"type": "image_url", "image_url": {"url": url}});
    let asked = read("user", vec![part(DOT), json!({"type": "input_image", "image_url": DOT})]);
    let asked = Question::Chat(asked.unwrap());
    assert!(!format!("{asked:?}").contains("iVBOR"));
    let images = images_of(&asked);
    assert_eq!(images.len(), 2);
    for (role, parts, expected) in [
        ("user", vec![part("https://example.org/a.png")], "cannot be used"),
        ("user", vec![part(&DOT[..40])], "cannot be used"),
        ("user", vec![json!({"type": "image", "path": "0.png"})], "cannot be used"),
        ("user", vec![json!({"type": "image", "image": images[0].to_cell(None)})], "`data:` URL"),
        ("user", vec![json!({"type": "image"})], "`data:` URL"),
        ("user", vec![json!({"a": DOT})], "not text"),
        ("user", vec![part(DOT); REQUEST_IMAGES_MAX + 1], "expected at most"),
        ("system", vec![part(DOT)], "only the user's messages"),
        ("tool", vec![part(DOT)], "only the user's messages"),
        ("assistant", vec![part(DOT)], "only the user's messages"),
    ] {
        let refusal = read(role, parts).unwrap_err();
        assert!(refusal.contains(expected) && !refusal.contains("iVBOR"), "{refusal}");
    }
}

#[test]
fn a_result_keeps_its_image_settings() {
    let family = Family::new("qwen3_5");
    let trained = family.format.clone().with_image_options(&smaller()).unwrap();
    assert_eq!(trained.difference(&family.format), Some("set of image settings"));
    let saved = |format: &ModelFormat| {
        let folder = tempfile::tempdir().unwrap();
        format.files(false).unwrap().write(folder.path()).unwrap();
        let has_file = folder.path().join("preprocessor_config.json").exists();
        (family.format.of_adapter(folder.path()).unwrap(), has_file)
    };
    assert!(!saved(&family.format).1);
    let (adapter, _) = saved(&trained.clone().keeping_image_settings());
    assert_eq!(adapter.vision().unwrap(), trained.vision().unwrap());
    // A later stage or a merge passes them on.
    assert_eq!(saved(&adapter).0.vision().unwrap(), trained.vision().unwrap());

    fs::write(family.scratch.path().join("preprocessor_config.json"), "{").unwrap();
    assert!(family.format.of_adapter(family.scratch.path()).unwrap().vision().is_err());
}

#[test]
fn the_limit_of_length_never_cuts_or_drops_an_image() {
    let family = Family::new("qwen3_5");
    let rows = [row("Name the shape.<image>What is in the picture?", &["0.png"]), row("Hi", &[])];
    let whole = family.load(&rows, "").unwrap().batch(&[0]).unwrap();
    let (length, tokens) = (whole.input_ids.len(), image_tokens(&whole));
    // The mark before the image must stay too.
    let fitting = length - tokens[0] + 1;
    for max_length in fitting - tokens.len() - 3..length {
        let keys = "over_length: truncate\ntruncation_mode: keep_end\nmax_length";
        let data = family.load(&rows, &format!("{keys}: {max_length}")).unwrap();
        if max_length >= fitting {
            assert_eq!(image_tokens(&data.batch(&[0]).unwrap()).len(), tokens.len());
        } else {
            assert!(!has_images(&data) && data.stats.dropped == 1, "{max_length}");
            let notes = data.notes.join("\n");
            assert!(notes.contains(&format!("{length} tokens, 17 of them for images")), "{notes}");
        }
    }
    for packing in ["", "packing: true\npacking_strategy: bfd_split"] {
        let keys = format!("max_length: {}\n{packing}", length - 1);
        let refusal = family.load(&rows, &keys).unwrap_err().to_string();
        assert!(refusal.contains("line 1") && refusal.contains("`image_max_pixels`"), "{refusal}");
    }
    for rule in ["drop", "truncate"] {
        let keys = format!("max_length: 8\nover_length: {rule}");
        let refusal = family.load(&rows[..1], &keys).unwrap_err().to_string();
        assert!(
            refusal.contains("no row is left") && refusal.contains("`image_max_pixels`"),
            "{refusal}"
        );
    }
    let refusal = family.load(&rows, "packing: true\npacking_strategy: wrapped").unwrap_err();
    assert!(refusal.to_string().contains("`packing_strategy: wrapped`"), "{refusal}");
}

#[test]
fn the_texts_of_the_cauldron_are_one_conversation() {
    let family = Family::new("qwen3_5");
    let batch = |row: Value, keys: &str| family.load(&[row], keys).unwrap().batch(&[0]).unwrap();
    let texts = json!([
        {"user": "What?", "assistant": "A square.", "source": "TQA"},
        {"user": "Sure?", "assistant": "Yes.", "source": "TQA"},
    ]);
    let turns =
        [("user", "What?"), ("assistant", "A square."), ("user", "Sure?"), ("assistant", "Yes.")];
    let turns = turns.map(|(role, text)| turn(role, text));
    for images in [json!(["0.png", "1.png"]), json!([])] {
        let expected = batch(json!({"messages": turns, "images": images}), "");
        for (row, keys) in [
            (json!({"texts": texts, "images": images, "relevance_ratings": [5, 4]}), ""),
            (json!({"texts": texts.to_string(), "images": images}), ""),
            (json!({"talk": texts, "images": images}), "dataset_columns: {messages: talk}"),
        ] {
            assert!(batch(row.clone(), keys) == expected, "{row}");
        }
    }
    let plain = batch(json!({"text": "A square."}), "");
    assert!(batch(json!({"text": "A square.", "texts": texts}), "") == plain);
}

#[test]
fn a_shortened_prompt_keeps_its_image_and_a_preview_counts_it() {
    let family = Family::new("qwen3_5");
    let question = ["Name the shape. ".repeat(40), "What is it? ".repeat(40)].join("<image>");
    let files = DataFiles::from(family.file(&[row(&question, &["0.png"])]));
    let keys = "model_name_or_path: m\ndataset_name: d\nshorten_prompts_to: 150";
    let recipe = Recipe::read(keys).unwrap();
    let mut inspection = Inspection::default();
    let data = RecipeData::new(&files, &recipe, &family.spec, Some(&family.format));
    data.rows(RowRules::Current, Some(&mut inspection)).unwrap();
    let check = inspection.report(1).unwrap();
    let text = &check.preview.sequences[0][0].segments[0].text;
    let image = "shape. <|vision_start|><|image_pad|>×15 (40×24 pixels)<|vision_end|>What is";
    assert!(text.contains(image) && text.matches(" ... ").count() == 2, "{text}");
}

#[test]
fn rows_with_and_without_images_share_batches_and_bins() {
    let family = Family::new("qwen3_5");
    let path = family.fixture.join("rows.jsonl");
    let data = family.load_file(path.clone(), "").unwrap();
    assert!(data.batch(&[1, 5]).unwrap().image_runs().is_empty());
    let packed = family.load_file(path, "packing: true\nmax_length: 512").unwrap();
    let image_id = family.format.vision().unwrap().tower.image_token_id;
    for batch in [data.batch(&[5, 0, 1, 2, 3, 4]).unwrap(), packed.batch(&[0]).unwrap()] {
        let places = (0..batch.input_ids.len()).filter(|at| batch.input_ids[*at] == image_id);
        assert_eq!(image_tokens(&batch), Vec::from_iter(places));
        assert_eq!(batch.images().count(), 7);
    }
    let counts = ImageCounts::of([&packed]).unwrap().unwrap();
    assert_eq!((counts.rows, counts.images, counts.tokens), (4, 7, 74));
    assert_eq!((counts.least.tokens, counts.most.tokens), (6, 15));
    let second = placed_images(&data).nth(1).unwrap().unwrap();
    assert!(second.place.ends_with("line 3") && second.images.len() == 2, "{}", second.place);
}

#[test]
fn a_trial_has_images_although_the_longest_row_has_none() {
    let family = Family::new("qwen3_5");
    let long = row(&"Name the shape. ".repeat(15), &[]);
    let rows = [row("What?", &["0.png"]), long, row("What?", &["0.png", "1.png"])];
    let data = family.load(&rows, "").unwrap();
    let images = |micro_batch: usize, tokens: Option<usize>| {
        let batching = Batching { micro_batch, accumulation: 1 };
        let loader = Loader::new(&data, batching, Sampling::Sequential, 0).with_sub_batches(tokens);
        let most = loader.image_batch().unwrap().map(|batch| batch.images().count());
        (loader.longest_batch().unwrap().images().count(), most)
    };
    assert_eq!(images(1, None), (0, Some(2)));
    assert_eq!(images(2, None), (2, Some(3)));
    assert_eq!(images(2, Some(1)), (0, Some(2)));
    assert_eq!(images(3, None), (3, None));
}

#[test]
fn preferences_keep_the_image_of_their_prompt() {
    let family = Family::new("qwen3_vl");
    let asked = [turn("user", "What?")];
    let [square, circle] = ["A square.", "A circle."].map(|text| [turn("assistant", text)]);
    let pair = json!({"prompt": asked, "chosen": square, "rejected": circle, "images": ["0.png"]});
    let mut batch = family.load(&[pair], "task: dpo").unwrap().batch(&[0]).unwrap();
    assert_eq!(batch.images().count(), 1);
    assert_eq!(batch.every_second(1).image_runs(), batch.every_second(0).image_runs());
    let before = batch.supervised();
    let prompts = batch.label_prompts();
    assert_eq!(prompts, [batch.supervised() - before, 0]);
    let learned = family.learned(&batch);
    assert!(learned.contains("user\nWhat?<|im_end|>"), "{learned}");

    let long = [turn("assistant", "They show a green circle and a red square.")];
    let rows = [
        json!({"prompt": asked, "completion": square, "label": true, "images": ["0.png"]}),
        json!({"prompt": asked, "completion": long, "label": false, "images": []}),
    ];
    let longest = family.load(&rows, "task: kto").unwrap().stats.longest;
    let keys = format!("task: kto\ntruncation_mode: keep_end\nmax_length: {longest}");
    let data = family.load(&rows, &keys).unwrap().mismatched(2, &settings(&keys));
    let batch = data.batch(&[0]).unwrap();
    let other = batch.every_second(1);
    assert_eq!(image_tokens(&other).len(), image_tokens(&batch.every_second(0)).len());
    assert!(other.input_ids.len() <= longest && other.targets.iter().any(|it| *it != IGNORED));
}

#[test]
fn hashes_see_images_and_the_cache_has_none() {
    let family = Family::new("qwen3_5");
    let cache = tempfile::tempdir().unwrap();
    let load = |format: &ModelFormat, image: &str, keys: &str| {
        let mut files = DataFiles::from(family.file(&[row("What?", &[image]), row("Hi", &[])]));
        files.cache = Some(cache.path().to_owned());
        let tokenizer = Some(format.tokenizer());
        Datasets::load(&files, &settings(keys), tokenizer, &family.spec, 0).unwrap().train
    };
    let first = load(&family.format, "0.png", "");
    assert_eq!(load(&family.format, "0.png", "").hash(), first.hash());
    // This image is the first one's size turned by a quarter, so the ids stay.
    let turned = fs::read(family.fixture.join("images/rows-3.png")).unwrap();
    fs::write(family.scratch.path().join("2.png"), turned).unwrap();
    let second = load(&family.format, "2.png", "");
    let ids = |data: &Dataset| data.batch(&[0]).unwrap().into_holder();
    assert_eq!(ids(&second), ids(&first));
    assert_ne!(second.hash(), first.hash());
    assert_ne!(second.prompt_ids().next(), first.prompt_ids().next());
    let options = ImageOptions { max_pixels: Some(1024), ..ImageOptions::default() };
    let third = load(&family.format.clone().with_image_options(&options).unwrap(), "0.png", "");
    assert_eq!(ids(&third), ids(&first));
    assert_ne!(third.hash(), first.hash());

    let keys = format!("over_length: drop\nmax_length: {}", first.tokens_of(0) - 1);
    assert_eq!(load(&family.format, "0.png", &keys).len(), 1);
    let small = family.format.clone().with_image_options(&smaller()).unwrap();
    assert_eq!(load(&small, "0.png", &keys).len(), 2);
    assert_eq!(fs::read_dir(cache.path()).unwrap().count(), 0);
}
