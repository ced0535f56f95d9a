//! `init`, `data check` and the guide on data with images.

use std::fs;

use fleetune_tests::fixture;
use serde_json::{Value, json};

use super::lab::Lab;
use super::questions::{ENTER, in_terminal};
use crate::PROGRAM;

const GUIDE: &str = include_str!("../../../../docs/train/images.md");
const REAL_MODEL: &str = "HuggingFaceTB/SmolVLM-256M-Instruct";

/// Returns a lab with the model `idefics3` and the files of the example.
fn lab() -> Lab {
    let lab = Lab::new();
    lab.vision_model("idefics3");
    lab.run("example --name shapes").unwrap();
    lab
}

/// Writes a table of twelve rows. `row` gets a number and the path of an image.
fn table(lab: &Lab, name: &str, header: &str, row: impl Fn(usize, &str) -> String) {
    let rows = (0..12).map(|n| row(n, &format!("images/{n:03}.png")) + "\n");
    lab.write(&format!("shapes/{name}"), format!("{header}\n{}", rows.collect::<String>()));
}

fn init(lab: &Lab, words: &str) -> Result<Value, String> {
    lab.run(&format!("init {words} --vram 8GiB --overwrite"))
}

fn roles(written: &Value) -> String {
    let role = |it: &Value| format!("{}:{}", it["name"], it["role"]).replace('"', "");
    Vec::from_iter(written["columns"].as_array().unwrap().iter().map(role)).join(" ")
}

#[test]
#[ignore = "slow"]
fn the_commands_of_the_guide_run() {
    let mut lab = lab();
    lab.0.start_agent("one", "2GiB");
    let recipe = fs::read_to_string(lab.path("shapes.yaml")).unwrap();
    let recipe = recipe
        .replace(REAL_MODEL, "idefics3")
        .replace("num_train_epochs: 1", "max_steps: 2")
        .replace("max_length: 128", "max_length: 256");
    lab.write("shapes.yaml", recipe);
    let commands = Vec::from_iter(GUIDE.lines().filter_map(|line| line.strip_prefix("fleetune ")));
    assert_eq!((commands.len(), commands[0]), (6, "example --name shapes"));
    for command in &commands[1..] {
        let line = command.replace(REAL_MODEL, "idefics3");
        let output = lab.0.cli(&Vec::from_iter(line.split(' ')));
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
#[ignore = "slow"]
fn each_layout_gets_a_recipe_whose_rows_have_their_images() {
    let lab = lab();
    for n in 0..12 {
        let image = fs::read(lab.path(&format!("shapes/images/{n:03}.png"))).unwrap();
        lab.write(&format!("classes/{}/{n}.png", ["a", "b"][n % 2]), &image);
        lab.write(&format!("captioned/{n}.png"), &image);
    }
    let captions = (0..12).map(|n| format!("{n}.png,this is a drawing of shape number {n}\n"));
    lab.write(
        "captioned/metadata.csv",
        format!("file_name,text\n{}", captions.collect::<String>()),
    );
    table(&lab, "asked.csv", "image,question,answer", |n, it| format!("{it},What is it?,w{n}"));
    table(&lab, "noted.csv", "photo,note,label", |n, it| {
        format!("{it},seen on day {n},{}", ["left", "right"][n % 2])
    });
    for (data, expected, score) in [
        ("classes", "image:image label:answer", "exact_match"),
        ("captioned", "file_name:image text:answer", "rougeL"),
        ("shapes/asked.csv", "image:image question:prompt answer:answer", "normalized_match"),
        (
            "shapes/noted.csv --prompt-column note",
            "photo:image note:prompt label:answer",
            "exact_match",
        ),
        (
            "shapes/noted.csv --prompt-column photo",
            "photo:image note:left_out label:answer",
            "exact_match",
        ),
    ] {
        let written = init(&lab, &format!("idefics3 {data}")).expect(data);
        assert_eq!(roles(&written), expected);
        assert!(written["text"].as_str().unwrap().contains(score), "{written}");
        let images = &lab.run("data check recipe.yaml").expect(data)["images"];
        assert_eq!(images["images"], 12, "{data}");
        assert_eq!(images["most"]["original"], json!({"width": 128, "height": 128}));
        assert_eq!(images["tokens"], written["images"]["tokens"], "{data}");
    }
    let chats = init(&lab, "idefics3 idefics3-rows/rows.jsonl").unwrap();
    assert_eq!(roles(&chats), "images:image messages:conversation");
    assert_eq!([&chats["images"]["rows"], &chats["images"]["images"]], [4, 7]);
    check_warnings_of_lost_content(&lab);
}

/// Checks that each command warns of a transparent image in the folder `classes`, and names it once.
fn check_warnings_of_lost_content(lab: &Lab) {
    lab.write("classes/a/clear.png", fs::read(fixture("vision/pixels/alpha.png")).unwrap());
    init(lab, "idefics3 classes").unwrap();
    for line in [
        "data check recipe.yaml",
        "generate idefics3 --image classes/a/clear.png --max-new-tokens 1 What?",
        "chat idefics3 --image classes/a/clear.png",
    ] {
        let output = lab.0.cli(&Vec::from_iter(line.split(' ')));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{line}: {said}");
        assert!(said.contains("transparent parts become white"), "{line}: {said}");
        assert_eq!(said.matches("a/clear.png").count(), 1, "{line}: {said}");
    }
}

#[test]
#[ignore = "slow"]
fn the_bytes_of_a_parquet_column_are_images_under_any_name() {
    let lab = lab();
    for column in ["image", "photo"] {
        let name = format!("captions_{column}.parquet");
        let saved = fixture("../../engine/data/tests/fixtures/files/saved").join(&name);
        lab.write(&name, fs::read(saved).unwrap());
        let written = init(&lab, &format!("idefics3 {name}")).expect(column);
        assert_eq!(roles(&written), format!("{column}:image text:answer"));
        let checked = lab.run("data check recipe.yaml").expect(column);
        assert_eq!([&written["images"]["images"], &checked["images"]["images"]], [12, 12]);
    }
}

#[test]
#[ignore = "slow"]
fn large_images_are_shrunk_unless_the_user_chose_their_size() {
    let lab = lab();
    table(&lab, "few.csv", "image,label", |n, it| format!("{it},{}", ["a", "b"][n % 2]));
    let recipe = |words: &str| init(&lab, words).unwrap()["recipe"].take();
    assert_eq!(recipe("idefics3 shapes/few.csv")["do_image_splitting"], Value::Null);
    let file = "preprocessor_config.json";
    let settings = fs::read(fixture("vision/idefics3/model").join(file)).unwrap();
    let mut settings: Value = serde_json::from_slice(&settings).unwrap();
    settings["size"]["longest_edge"] = json!(480);
    lab.write(&format!("idefics3/{file}"), settings.to_string());
    assert_eq!(recipe("idefics3 shapes/few.csv")["do_image_splitting"], false);
    let kept = init(&lab, "idefics3 shapes/few.csv --set do_image_splitting=true");
    assert!(kept.is_err(), "401 tiles exceed the model's context: {kept:?}");
}

#[test]
#[ignore = "slow"]
fn images_that_the_model_cannot_see_are_refused_or_named() {
    let lab = lab();
    for data in ["shapes/test.csv", "idefics3-rows/rows.jsonl"] {
        let error = init(&lab, &format!("base {data}")).unwrap_err();
        assert!(error.contains("no vision tower") && error.contains(REAL_MODEL), "{error}");
    }
    table(&lab, "lost.csv", "image,label", |n, _| format!("lost/{n}.png,{}", n % 2));
    let error = init(&lab, "idefics3 shapes/lost.csv").unwrap_err();
    assert!(error.contains("no image can be read: `lost/0.png`"), "{error}");
    assert!(error.contains("paths are relative"), "{error}");
    lab.write("shapes/text.tif", "no image");
    table(&lab, "unread.csv", "image,label", |n, _| format!("text.tif,{}", n % 2));
    let error = init(&lab, "idefics3 shapes/unread.csv").unwrap_err();
    assert!(error.contains("convert it") && !error.contains("paths are relative"), "{error}");

    table(&lab, "posts.csv", "image,text,label", |n, it| format!("{it},post {n},{}", n % 2));
    let error = init(&lab, "base shapes/posts.csv").unwrap_err();
    assert!(error.contains("no vision tower") && error.contains("--prompt-column text"), "{error}");
    let written = init(&lab, "base shapes/posts.csv --prompt-column text").unwrap();
    assert_eq!(roles(&written), "image:left_out text:prompt label:answer");
}

#[test]
#[ignore = "slow"]
fn a_typed_command_asks_for_the_image_folder_and_a_script_fails() {
    let lab = lab();
    fs::create_dir(lab.path("shapes/thumbs")).unwrap();
    fs::copy(lab.path("shapes/images/000.png"), lab.path("shapes/thumbs/000.png")).unwrap();
    table(&lab, "bare.csv", "image,label", |n, _| format!("000.png,{}", n % 2));
    let line = format!("'{PROGRAM}' init idefics3 shapes/bare.csv --vram 8GiB --overwrite");
    let (is_done, screen) = in_terminal(&lab, &format!("{line}; exit"), &[]);
    assert!(!is_done && screen.contains("image_folder=thumbs"), "{screen}");
    let steps = [ENTER, ("Enter accepts", "j\n")];
    let (is_done, screen) = in_terminal(&lab, &format!("exec {line}"), &steps);
    assert!(is_done, "{screen}");
    let recipe = fs::read_to_string(lab.path("recipe.yaml")).unwrap();
    assert!(recipe.contains("image_folder: thumbs"), "{recipe}");
}
