//! The way of images from files to questions, and to the files of a job. Images differ in their widths.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_data::chat::images::images_of;
use fleetune_data::documented_limits::{FIRST_ROWS, WHOLE_BYTES_MAX};
use fleetune_data::rows::options::FileOptions;
use fleetune_data::sources::image_search::image_folders_of;
use fleetune_data::sources::images::{files_for_job, hash_with_images};
use fleetune_data::{
    AskedRow, FileRow, LocalFolder, Next, Request, RowReader, Selection, Wanted, for_each_row,
    select_with,
};
use fleetune_images::encode::png;
use fleetune_images::image::Image;
use fleetune_images::pack;
use fleetune_spec::vision::Size;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::bench::settings;

/// A PNG of one pixel.
const DATA_URL: &str = "data:image/png;base64,iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAIAAACQd1PeAAAADElEQVR4nGNgZGIGAAAOAAfXb+R4AAAAAElFTkSuQmCC";

struct Folder(tempfile::TempDir);

impl Folder {
    /// Creates a folder with `1.png` and `2.png`.
    fn new() -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        folder.draw("1.png", 1);
        folder.draw("2.png", 2);
        folder
    }

    fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, bytes).unwrap();
        path
    }

    fn draw(&self, name: &str, width: usize) -> PathBuf {
        self.file(name, png(Size { width, height: 1 }, &vec![7; 3 * width]).unwrap())
    }

    fn ask(&self, row: &Value, keys: &str) -> Result<AskedRow, String> {
        asked(&self.file("rows.jsonl", row.to_string()), keys).map(|mut all| all.remove(0))
    }

    /// Selects a split of the subfolder `name`.
    fn split(&self, name: &str, split: &str) -> Selection {
        self.split_with(name, split, None)
    }

    fn split_with(&self, name: &str, split: &str, image_folder: Option<&str>) -> Selection {
        let wanted = Wanted::Split(split.into());
        let slices = self.0.path().join("slices");
        let request = Request { title: name, config: None, wanted: &wanted, slices: &slices };
        let mut folder = LocalFolder::open(&self.0.path().join(name)).unwrap();
        let mut reader =
            FileOptions { image_folder: image_folder.map(str::to_owned), ..FileOptions::default() }
                .reader()
                .unwrap();
        select_with(&mut reader, &mut folder, &request).unwrap()
    }
}

fn rows(path: &Path, options: &FileOptions) -> Vec<FileRow> {
    let mut all = Vec::new();
    let take = |row| {
        all.push(row);
        Ok(Next::Row)
    };
    options.reader().unwrap().for_each_row(path, take).unwrap();
    all
}

fn reader(keys: &str) -> (RowReader, FileOptions) {
    let reader = RowReader::new(&settings(keys).prompting(), true).unwrap();
    let options = FileOptions::default().for_layout(reader.layout());
    (reader, options)
}

fn asked(path: &Path, keys: &str) -> Result<Vec<AskedRow>, String> {
    let (reader, options) = reader(keys);
    rows(path, &options).iter().map(|row| reader.read(&row.columns)).collect()
}

fn widths(row: &AskedRow) -> Vec<usize> {
    images_of(row.question.as_ref().unwrap()).iter().map(|it| it.size().width).collect()
}

fn widths_in(path: &Path) -> Vec<Vec<usize>> {
    asked(path, "").unwrap().iter().map(widths).collect()
}

fn embedded(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/files/saved").join(name)
}

fn chat(content: &Value) -> Value {
    json!([{"role": "user", "content": content}, {"role": "assistant", "content": "Grey."}])
}

#[test]
fn each_convention_gives_the_question_its_images() {
    let folder = Folder::new();
    let absolute = folder.draw("elsewhere/3.png", 3);
    let open = chat(&json!([{"type": "image"}, {"type": "text", "text": "What?"}]));
    let own = |part: Value| json!({"messages": chat(&json!([part]))});
    let turns =
        json!([{"from": "human", "value": "<image> or <image>?"}, {"from": "gpt", "value": "No."}]);
    let template = "prompt_template: 'Q: {{ q }}'\ndataset_columns: {image: photo}";
    for (row, keys, expected) in [
        (json!({"messages": open, "images": ["2.png"]}), "", vec![2]),
        (json!({"messages": open, "Image": {"path": absolute}}), "", vec![3]),
        (json!({"messages": open, "image": DATA_URL, "image_url": "https://x/a.png"}), "", vec![1]),
        (json!({"conversations": turns, "images": ["2.png", "1.png"]}), "", vec![2, 1]),
        (
            json!({"texts": [{"user": "What?", "assistant": "Grey."}], "images": ["2.png"]}),
            "",
            vec![2],
        ),
        (own(json!({"type": "image", "path": "2.png"})), "", vec![2]),
        (own(json!({"type": "image_url", "image_url": {"url": DATA_URL}})), "", vec![1]),
        (json!({"instruction": "What?", "output": "Grey.", "image_path": "1.png"}), "", vec![1]),
        (json!({"prompt": "What?", "completion": "Grey.", "image": "2.png"}), "", vec![2]),
        (
            json!({"prompt": "What?", "chosen": "A.", "rejected": "B.", "image": "2.png"}),
            "",
            vec![2],
        ),
        (
            json!({"prompt": "What?", "completion": "A.", "label": true, "image": "1.png"}),
            "",
            vec![1],
        ),
        (json!({"question": "What?", "answer": "Grey.", "image": "2.png"}), "", vec![2]),
        (json!({"q": "What?", "output": "Grey.", "photo": "2.png"}), template, vec![2]),
        (json!({"label": "grey", "image": "1.png"}), "prompt_template: Which colour?", vec![1]),
        (json!({"label": 0, "image": "2.png"}), "id2label: {0: grey}", vec![2]),
        (json!({"text": "Grey.", "image": "2.png"}), "dataset_columns: {output: text}", vec![2]),
    ] {
        let asked = folder.ask(&row, keys).unwrap_or_else(|why| panic!("{row}: {why}"));
        assert_eq!(widths(&asked), expected, "{row}");
    }
    let table = "instruction,output,images\nWhat?,Grey.,\"['2.png', '1.png']\"\nWho?,I.,[]\n";
    assert_eq!(widths_in(&folder.file("rows.csv", table)), [vec![2, 1], vec![]]);
}

#[test]
fn an_image_with_a_blank_question_is_asked_alone() {
    let folder = Folder::new();
    let template = "prompt_template: '{{ q }}'\ndataset_columns: {image: image}";
    for (mut row, keys) in [
        (json!({"question": "", "answer": "Grey."}), ""),
        (
            json!({"question": "", "answer": "Grey."}),
            "dataset_columns: {instruction: question, output: answer}",
        ),
        (json!({"instruction": "", "output": "Grey."}), ""),
        (json!({"instruction": ""}), ""),
        (json!({"prompt": "", "completion": "Grey."}), ""),
        (json!({"prompt": ""}), ""),
        (json!({"q": "", "output": "Grey."}), template),
    ] {
        // A row that is blank as a whole is not even read.
        let as_text = asked(&folder.file("text.jsonl", row.to_string()), keys).unwrap();
        assert!(as_text.iter().all(|it| it.question.is_none()), "{row}");
        row["image"] = json!("2.png");
        let asked = folder.ask(&row, keys).unwrap();
        assert_eq!(widths(&asked), [2], "{row}");
        assert_eq!(asked.question.unwrap().text(), "", "{row}");
    }
}

#[test]
fn the_images_of_datasets_are_read_from_parquet_and_arrow() {
    for name in ["images.parquet", "images.feather"] {
        assert_eq!(widths_in(&embedded(name)), [vec![1], vec![2, 3], vec![4]], "{name}");
        let mut files = FileOptions::default().reader().unwrap();
        files.for_each_row(&embedded(name), |_| Ok(Next::Row)).unwrap();
        assert_eq!(files.into_notes(), [""; 0]);
    }
}

#[test]
fn a_path_may_be_typed_with_spaces_quotes_or_backslashes() {
    let folder = Folder::new();
    folder.draw("more/3.png", 3);
    folder.draw(" 1.png", 4);
    let table = "label, file_name\na,2.png \nb, 2.png\nc, \"2.png\"\nd,more\\3.png\ne,\" 1.png\"\n";
    assert_eq!(widths_in(&folder.file("metadata.csv", table)), [[2], [2], [2], [3], [4]]);

    folder.draw("caf\u{e9}.png", 5);
    folder.draw("zoe\u{308}.png", 6);
    let table = "file_name,label\ncafe\u{301}.png,a\nzo\u{eb}.png,b\n";
    assert_eq!(widths_in(&folder.file("metadata.csv", table)), [[5], [6]]);
}

/// The file systems of macOS take all forms for one name.
#[cfg(target_os = "linux")]
#[test]
fn another_unicode_form_never_replaces_the_file_that_is_named() {
    let folder = Folder::new();
    let ask = |path: &str| folder.ask(&json!({"label": "a", "image": path}), "");
    let (composed, decomposed) = ("\u{e9}\u{e9}.png", "e\u{301}e\u{301}.png");
    folder.draw(composed, 3);
    let other = folder.draw(decomposed, 4);
    assert_eq!([composed, decomposed].map(|it| widths(&ask(it).unwrap())), [[3], [4]]);
    assert!(ask("\u{e9}e\u{301}.png").unwrap_err().contains("does not exist"));

    fs::remove_file(&other).unwrap();
    std::os::unix::fs::symlink("absent.png", &other).unwrap();
    assert!(ask(decomposed).unwrap_err().contains("does not exist"));
}

#[test]
fn an_image_that_cannot_be_used_is_named() {
    let folder = Folder::new();
    folder.file("notes.png", "no image");
    let row = |image: &str| json!({"prompt": "What?", "completion": "Grey.", "image": image});
    for (row, expected) in [
        (row("absent.png"), "column `image`: `absent.png`"),
        (row("notes.png"), "column `image`: `notes.png`"),
        (row("https://example.invalid/1.png"), "no URL is fetched"),
        (json!({"messages": chat(&json!([{"type": "image", "url": "x.png"}]))}), "`x.png`"),
        (json!({"text": "Grey.", "image": "1.png"}), "images and bare text"),
        (json!({"input_ids": [1, 2], "image": "1.png"}), "images and token ids"),
        (json!({"problem": "How many?", "solution": "2", "image": "1.png"}), "problem"),
    ] {
        let refusal = folder.ask(&row, "").unwrap_err();
        assert!(refusal.contains(expected), "{row}: {refusal}");
    }
    let path = folder.file("late.jsonl", format!("{}\n{}", row("1.png"), row("absent.png")));
    let refusal = files_for_job(&path, &FileOptions::default(), folder.0.path()).unwrap_err();
    assert!(refusal.to_string().contains("late.jsonl: line 2: `absent.png`"), "{refusal}");
}

#[test]
fn a_row_with_neither_image_nor_prompt_names_its_own_column() {
    let folder = Folder::new();
    let photo = "dataset_columns: {image: photo}";
    for (name, rows, keys, expected) in [
        ("rows.csv", "image,label\n1.png,a\n,b\n", "", " in column `image`"),
        ("first.csv", "Image,label\n,a\n1.png,b\n", "", " in column `Image`"),
        ("named.csv", "photo,label\n1.png,a\n,b\n", photo, " in column `photo`"),
        ("metadata.csv", "file_name,label\n1.png,a\n,b\n", "", " in column `file_name`"),
    ] {
        let refusal = asked(&folder.file(name, rows), keys).unwrap_err();
        assert!(refusal.contains(&format!("no image{expected} and no prompt")), "{refusal}");
    }
}

#[test]
fn a_column_that_the_recipe_does_not_show_stays_as_it_is_written() {
    let folder = Folder::new();
    let row = json!({"q": "What?", "output": "Grey.", "image": "absent.png"});
    let template = "prompt_template: 'Q: {{ q }}'";
    for keys in [template, "dataset_columns: {instruction: image}"] {
        assert_eq!(widths(&folder.ask(&row, keys).unwrap()), [0; 0]);
        let (path, options) = (folder.0.path().join("rows.jsonl"), reader(keys).1);
        assert_eq!(json!(rows(&path, &options)[0].columns), row);
        assert_eq!(files_for_job(&path, &options, folder.0.path()).unwrap(), [path]);
    }
    let warnings = folder.ask(&row, template).unwrap().warnings;
    assert!(warnings[0].to_string().contains("`dataset_columns: {image: image}`"), "{warnings:?}");
    let as_written = |read: FileRow| {
        assert_eq!(json!(read.columns), row);
        Ok(Next::Row)
    };
    for_each_row(&folder.0.path().join("rows.jsonl"), as_written).unwrap();
}

/// Release da1a9e7 trains on the text of these rows.
#[test]
fn rows_that_are_complete_as_text_stay_as_they_are_written() {
    let folder = Folder::new();
    let pods = r#"{"containers": [{"image": "nginx"}]}"#;
    let linked = chat(&json!([
        {"type": "text", "text": "What?"},
        {"type": "image_url", "image_url": {"url": "https://example.invalid/1.png"}},
    ]));
    for (row, keys) in [
        (json!({"file_name": "1.png", "text": "Grey."}), ""),
        (json!({"file_name": "1.png", "instruction": "What?", "output": "Grey."}), ""),
        (
            json!({"file_name": "1.png", "q": "?", "output": "A."}),
            "dataset_columns: {instruction: q}",
        ),
        (json!({"instruction": "What?", "output": "Grey.", "Image URL": "https://x/1.png"}), ""),
        (json!({"prompt": pods, "completion": "Sound."}), ""),
        (
            json!({"messages": linked, "output": "A."}),
            "prompt_template: '{{ messages[0].content[0].text }}'",
        ),
        (
            json!({"messages": chat(&json!("What?")), "images": ["1.png"], "output": "A."}),
            "prompt_template: '{{ messages[0].content }} {{ images }}'",
        ),
    ] {
        let (path, options) = (folder.file("metadata.jsonl", row.to_string()), reader(keys).1);
        assert_eq!(json!(rows(&path, &options)[0].columns), row);
        assert_eq!(files_for_job(&path, &options, folder.0.path()).unwrap(), [path]);
    }
    let path = folder.file("metadata.csv", "file_name,instruction,output\n2.png,What?,Grey.\n");
    let unseen = asked(&path, "").unwrap().remove(0);
    let remedy = "dataset_columns: {image: file_name}";
    assert!(unseen.warnings.iter().any(|it| it.to_string().contains(remedy)));
    assert_eq!(widths(&unseen), [0; 0]);
    assert_eq!(widths(&asked(&path, remedy).unwrap()[0]), [2]);
}

#[test]
fn a_folder_of_images_is_a_data_set() {
    let folder = Folder::new();
    for (name, width) in [("train/cat/a.png", 1), ("train/dog/a.PNG", 2), ("test/dog/b.png", 3)] {
        folder.draw(&format!("pets/{name}"), width);
    }
    folder.file("pets/LICENSE.txt", "Free.");
    let found = |name, split| {
        let all = asked(&folder.split(name, split).files[0], "").unwrap();
        Vec::from_iter(
            all.iter().map(|it| json!([widths(it), it.answer.as_ref().unwrap()["content"]])),
        )
    };
    assert_eq!(found("pets", "train"), [json!([[1], "cat"]), json!([[2], "dog"])]);
    assert_eq!(found("pets", "train[1:]"), [json!([[2], "dog"])]);
    assert_eq!(found("pets", "test"), [json!([[3], "dog"])]);
    let Selection { files, chosen, left_out, .. } = folder.split("pets", "train");
    assert_eq!([chosen, left_out], [["train/"], ["test/"]]);
    assert_eq!(folder.split("pets/train", "train").chosen, ["./"]);
    let first = asked(&files[0], "").unwrap().remove(0);
    assert_eq!(first.question.unwrap().text(), "What does the image show?");

    folder.draw("scans/train/more/a.png", 4);
    folder.file("scans/train/metadata.csv", "file_name,label\nmore/a.png,bill\n");
    assert_eq!(found("scans", "train"), [json!([[4], "bill"])]);
}

/// Returns the width of each row's image, with its text in `column`.
fn described(path: &Path, options: &FileOptions, column: &str) -> Value {
    let pair = |row: &FileRow| {
        let images = options.images.images(&row.columns).unwrap();
        json!([images[0].size().width, row.columns[column]])
    };
    rows(path, options).iter().map(pair).collect()
}

#[test]
fn a_named_folder_has_the_images_of_rows_and_of_their_job() {
    let folder = Folder::new();
    let image = folder.draw("scans/1.png", 3);
    let path = folder.file("rows.csv", "image,label\n1.png,a\n");
    let named = |it: &str| FileOptions { image_folder: Some(it.into()), ..FileOptions::default() };
    let sent = folder.0.path().join("sent");
    for options in ["scans", image.parent().unwrap().to_str().unwrap()].map(named) {
        let files = files_for_job(&path, &options, &sent).unwrap();
        assert_eq!(files.len(), 2);
        for file in [&path, &files[0]] {
            assert_eq!(described(file, &options, "label"), json!([[3, "a"]]));
        }
    }
    let refusal = files_for_job(&path, &named("absent"), &sent).unwrap_err().to_string();
    assert!(refusal.contains("/absent; `image_folder`"), "{refusal}");
    let refusal = files_for_job(&path, &named("~/absent"), &sent).unwrap_err().to_string();
    let in_home = std::env::home_dir().unwrap().join("absent");
    assert!(refusal.contains(&format!("in {};", in_home.display())), "{refusal}");
}

#[test]
fn the_folders_with_the_images_of_a_file_are_found() {
    let folder = Folder::new();
    let path = folder.file("set/rows.csv", "scan,answer\na.png,yes\n");
    let found = || image_folders_of(&path, &FileOptions::default()).unwrap();
    assert_eq!(found(), [""; 0]);
    for (image, expected) in [
        ("images/a.png", vec!["../images"]),
        ("set/all/masks/a.png", vec!["all/masks"]),
        ("set/png/a.png", vec!["png", "all/masks"]),
        ("set/a.png", vec![]),
    ] {
        folder.draw(image, 1);
        assert_eq!(found(), expected);
    }
}

#[test]
fn a_text_file_with_the_name_of_an_image_is_its_caption() {
    let folder = Folder::new();
    for width in 1..=3 {
        folder.draw(&format!("set/{width}.png"), width);
    }
    folder.file("set/1.txt", "\u{FEFF}A dot.\r\nIt is grey.\r\n");
    folder.file("set/2.txt", "A line.");
    let Selection { chosen, notes, .. } = folder.split("set", "train");
    assert_eq!(chosen, ["1.txt", "2.txt"]);
    assert!(notes.concat().contains("--set image_folder=."), "{notes:?}");
    let Selection { files, notes, .. } = folder.split_with("set", "train", Some("."));
    let expected = json!([[1, "A dot.\nIt is grey."], [2, "A line."]]);
    assert_eq!(described(&files[0], &FileOptions::default(), "caption"), expected);
    assert!(notes.len() == 1 && notes[0].contains("(1; first: 3.png)"), "{notes:?}");
    folder.file("set/3.txt", "0 0.5 0.5 0.2 0.1\n");
    let notes = folder.split_with("set", "train", Some(".")).notes;
    assert!(notes[0].contains("3.txt has only numbers"), "{notes:?}");
}

#[test]
fn a_text_file_hides_no_images_in_silence() {
    let folder = Folder::new();
    for (name, width) in [("bus/a", 1), ("bus/b", 2), ("train/a", 3)] {
        folder.draw(&format!("set/{name}.png"), width);
    }
    folder.file("set/classes.txt", "bus\ntrain\n");
    assert_eq!(folder.split("set", "train").chosen, ["classes.txt"]);
    let Selection { files, notes, .. } = folder.split_with("set", "train", Some("."));
    assert!(notes[1].contains("`train` is read as a class"), "{notes:?}");
    let expected = json!([[1, "bus"], [2, "bus"], [3, "train"]]);
    assert_eq!(described(&files[0], &FileOptions::default(), "label"), expected);
    assert!(notes[0].contains("first: classes.txt"), "{notes:?}");

    folder.file("set/classes.txt", json!({"image": "bus/a.png", "label": "red"}).to_string());
    assert_eq!(folder.split_with("set", "train", Some(".")).chosen, ["classes.txt"]);
    folder.file("set/bus/notes.txt", "Taken in May.");
    assert!(folder.split("set/bus", "train").notes[0].contains("2 images are left out"));
}

#[test]
fn each_caption_of_a_coco_file_is_a_row() {
    let (folder, options) = (Folder::new(), FileOptions::default());
    folder.draw("val2017/a.png", 3);
    folder.draw("val2017/b.png", 4);
    let mut coco = json!({
        "info": {"year": 2017},
        "images": [{"id": 9, "file_name": "a.png"}, {"id": "b", "file_name": "b.png"}],
        "annotations": [
            {"image_id": 9, "caption": "Short. "},
            {"image_id": "b", "caption": "Long."},
            {"image_id": 9, "caption": "Grey."},
        ],
    });
    let write = |text: String| folder.file("annotations/captions_val2017.json", text);
    for text in [coco.to_string(), format!("{coco:#}")] {
        let expected = json!([[3, "Short."], [3, "Grey."], [4, "Long."]]);
        assert_eq!(described(&write(text), &options, "caption"), expected);
    }
    assert_eq!(rows(&write(format!("{coco}\n{coco}")), &options).len(), 2);
    let damaged = write(format!("{coco:#}").replace("\"Grey.\"", "NaN"));
    let error = for_each_row(&damaged, |_| Ok(Next::Row)).unwrap_err().to_string();
    assert!(error.contains("expected value at line") && error.contains("COCO"), "{error}");
    for (annotation, expected) in [
        (json!({"image_id": 1, "caption": "Lost."}), "annotation 1: no entry of `images`"),
        (json!({"image_id": 9, "bbox": [0, 0, 1, 1]}), "boxes and masks are not read"),
    ] {
        coco["annotations"] = json!([annotation]);
        let refusal = for_each_row(&write(coco.to_string()), |_| Ok(Next::Row)).unwrap_err();
        assert!(refusal.to_string().contains(expected), "{refusal}");
    }
}

#[test]
fn a_job_gets_the_same_rows_and_packs_with_their_images() {
    let folder = Folder::new();
    let image = folder.draw("own.png", 5);
    let path = folder.file("rows.csv", "prompt,completion,image\nWhat?,Grey.,own.png\n");
    let options = FileOptions::default();
    let sent = || files_for_job(&path, &options, &folder.0.path().join("sent")).unwrap();
    let hash = |path: &Path| hash_with_images(path, &options).unwrap().unwrap();
    let (first, before) = (sent(), hash(&path));
    assert_eq!(rows(&first[0], &options)[0].columns, rows(&path, &options)[0].columns);
    assert_eq!((hash(&first[0]), first.len()), (before, 2));
    let wanted = Image::of_bytes(fs::read(&image).unwrap()).unwrap().hash();
    assert!(pack::find(&mut fs::File::open(&first[1]).unwrap(), &wanted).unwrap().is_some());
    assert_eq!(sent(), first);

    folder.draw("own.png", 6);
    assert!(sent() != first && hash(&path) != before);
}

#[test]
#[ignore = "slow"]
fn a_job_gets_an_image_in_the_last_row_of_a_large_file() {
    let folder = Folder::new();
    let text = json!({"messages": chat(&json!("What?"))});
    let last = json!({"messages": chat(&json!([{"type": "image", "path": "2.png"}]))});
    let blanks = " ".repeat((WHOLE_BYTES_MAX / FIRST_ROWS) as usize);
    let lines = format!("{text}{blanks}\n").repeat(FIRST_ROWS as usize + 1);
    let path = folder.file("rows.jsonl", format!("{lines}{last}"));
    let sent =
        files_for_job(&path, &FileOptions::default(), &folder.0.path().join("sent")).unwrap();
    assert_eq!(sent.len(), 2);
}

#[test]
fn a_reference_finds_its_image_only_in_a_pack_of_its_file() {
    let folder = Folder::new();
    let image = Image::of_bytes(png(Size { width: 9, height: 1 }, &[99; 27]).unwrap()).unwrap();
    let row =
        json!({"prompt": "What?", "completion": "Grey.", "image": image.to_cell(Some("a.png"))});
    let mut bytes = Vec::new();
    pack::write(&[image], &mut bytes).unwrap();
    folder.file("other.0.imagepack", &bytes);
    assert!(folder.ask(&row, "").unwrap_err().contains("content of the image `a.png`"));
    folder.file("rows.0.imagepack", &bytes);
    assert_eq!(widths(&folder.ask(&row, "").unwrap()), [9]);
}

#[test]
fn the_prompt_for_rewards_keeps_its_images_in_their_places() {
    let folder = Folder::new();
    let row = json!({"messages": chat(&json!("A<image>B")), "image": "2.png"});
    let first = folder.ask(&row, "").unwrap();
    let again = json!({"messages": first.prompt, "image": first.columns["image"]});
    assert_eq!(folder.ask(&again, "").unwrap().question, first.question);
}

#[test]
fn a_data_url_does_not_count_for_the_length_of_a_line() {
    let folder = Folder::new();
    let long = "A".repeat(17 << 20);
    let path = folder
        .file("rows.jsonl", format!("{{\"a\":\"data:image/png;base64,{long}\"}}\n{{\"a\":1}}"));
    assert_eq!(rows(&path, &FileOptions::default()).len(), 2);
}

#[test]
fn an_answer_may_have_the_key_of_an_unreadable_cell() {
    let row = json!({"instruction": "Check it.", "output": {"unsupported": "Time travel"}});
    let answer = Folder::new().ask(&row, "").unwrap().answer.unwrap();
    assert_eq!(answer["content"], r#"{"unsupported": "Time travel"}"#);
}

fn any_cell() -> impl Strategy<Value = Value> {
    let texts =
        vec!["", "1.png", "x.png", "[", "['1.png']", "data:", DATA_URL, "image", "user", "é"];
    let keys = vec!["type", "image", "url", "path", "bytes", "blake3", "role", "content"];
    let text = prop::sample::select(texts).prop_map(Value::from);
    prop_oneof![Just(Value::Null), Just(json!(1)), text].prop_recursive(4, 24, 3, move |inner| {
        let entries =
            prop::collection::vec((prop::sample::select(keys.clone()), inner.clone()), 0..3);
        prop_oneof![
            prop::collection::vec(inner, 0..3).prop_map(Value::from),
            entries.prop_map(|all| all.into_iter().collect::<Value>()),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 128,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..Default::default()
    })]
    #[test]
    fn a_row_with_any_cell_means_the_same_once_it_is_copied(image in any_cell(), part in any_cell()) {
        let folder = Folder::new();
        let row = json!({"messages": chat(&json!(["What?", part])), "image": image});
        let first = folder.ask(&row, "");
        let copy = rows(&folder.0.path().join("rows.jsonl"), &FileOptions::default()).remove(0);
        let second = folder.ask(&copy.columns.into(), "");
        prop_assert_eq!(second.map(|it| it.question), first.map(|it| it.question));
    }
}
