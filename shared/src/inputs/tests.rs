use fleetune_spec::input_names::EvalFile;
use fleetune_spec::recipe::RecipeKeys;

use super::record::Record;
use super::*;
use crate::InputRole::{Adapter, Data, Model, Reward};
use crate::{ArtifactFile, BlobHash, ByteSize, Input, InputRole, InputSlot, Recipe};

const TEMPLATE: &str = "chat_template_path: ../t.jinja";
const MODEL: (InputRole, &str) = (Model, "config.json");
const OWN: (InputRole, &str) = (Model, "chat_template.jinja");
const UPLOAD: (InputRole, &str) = (Model, InputSlot::TEMPLATE_FILE);
const ROWS: (InputRole, &str) = (Data, "d.jsonl");
const ADAPTER: (InputRole, &str) = (Adapter, "adapter_config.json");

fn files(names: &[(InputRole, &str)]) -> Vec<Input> {
    let input = |&(role, name): &(InputRole, &str)| {
        let blob = BlobHash(*blake3::hash(name.as_bytes()).as_bytes());
        let name = name.to_owned().try_into().unwrap();
        Input { role, file: ArtifactFile { name, blob, bytes: ByteSize(1) } }
    };
    names.iter().map(input).collect()
}

fn names(inputs: &[Input]) -> Vec<(InputRole, &str)> {
    inputs.iter().map(|input| (input.role, input.file.name.as_str())).collect()
}

fn written(keys: &str) -> RecipeKeys {
    RecipeKeys::read(&format!("model_name_or_path: m\ndataset_name: d.jsonl\n{keys}")).unwrap()
}

/// Derives the recipe with `new` keys from the job with `earlier` keys and these uploads.
fn derived(earlier: &str, uploads: &[(InputRole, &str)], new: &str) -> Derived {
    let (stored, inputs) = stored_form(written(earlier), files(uploads)).unwrap();
    derive(&written_recipe(&stored, &inputs), &inputs, &written(new).try_into().unwrap(), |_| false)
}

#[test]
fn a_template_replaces_the_models_and_its_name_comes_back() {
    let file = written(&format!("{TEMPLATE}\ninit_adapter: a"));
    let uploads = files(&[ADAPTER, ROWS, UPLOAD, MODEL, OWN, (Model, "more/tool_use.jinja")]);
    let (stored, inputs) = stored_form(file.clone(), uploads.clone()).unwrap();
    let record = (Reward, "template-displacing/=..%2Ft.jinja");
    assert_eq!(names(&inputs), [MODEL, OWN, (Adapter, UPLOAD.1), ROWS, ADAPTER, record]);
    assert_eq!([1, 2, 5].map(|at| inputs[at].file.blob), [uploads[2].file.blob; 3]);
    assert_eq!(stored.chat_template_path, None);
    assert_eq!(written_recipe(&stored, &inputs), file);
    assert_eq!(stored_form(file, inputs.clone()).unwrap(), (stored, inputs));
}

#[test]
fn a_template_needs_its_file_and_a_model_folder() {
    let error = |names| stored_form(written(TEMPLATE), files(names)).unwrap_err().to_string();
    assert!(error(&[MODEL, ROWS]).contains("not among the inputs"));
    assert!(error(&[(Model, "m.gguf"), UPLOAD, ROWS]).contains("one GGUF file"));
}

#[test]
fn any_path_is_recorded_whole_or_by_its_end() {
    let pieces = ["/", "..", ".", "%", "2F", "25", "5C", "\\", "=", "é", "𝄞", "a", " "];
    for seed in 0..400_usize {
        let mut draws = vec![0; seed];
        blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut draws);
        let path: String = draws.iter().map(|it| pieces[*it as usize % pieces.len()]).collect();
        let record = Record { path, has_displaced: seed % 2 == 0 };
        let read = Record::of(&files(&[(Reward, record.name().unwrap().as_str())])[0]).unwrap();
        match read.path.strip_prefix('…') {
            None => assert_eq!(read, record),
            Some(end) => assert!(end.len() >= 240 && record.path.ends_with(end), "{seed}"),
        }
    }
}

#[test]
fn a_changed_key_makes_its_slots_missing() {
    for (keys, missing) in [
        ("learning_rate: 0.1", vec![]),
        ("add_tokens: [x]", vec![InputSlot::Model]),
        ("init_adapter: a", vec![InputSlot::Adapter]),
        ("dataset_split: test", vec![InputSlot::Training(0)]),
        ("eval_dataset: e\neval_tasks: t", vec![InputSlot::HeldOut, InputSlot::Tasks]),
        (TEMPLATE, vec![InputSlot::Template]),
        ("task: grpo\nrewards: [{model: r}]", vec![InputSlot::RewardModel("r".into())]),
    ] {
        let mut kept = files(&[MODEL, ROWS]);
        kept.retain(|input| !missing.contains(&input.slot()));
        assert_eq!(derived("", &[MODEL, ROWS], keys), Derived { kept, missing }, "{keys}");
    }
    let same = Recipe::try_from(written("")).unwrap();
    let again = derive(same.keys(), &files(&[MODEL, ROWS]), &same, |key| key == "dataset_name");
    assert_eq!(again.missing, [InputSlot::Training(0)]);
}

#[test]
fn a_removed_key_takes_its_files_along() {
    let keys = format!("{TEMPLATE}\ninit_adapter: a\neval_dataset: e\neval_tasks: t");
    let uploads = [MODEL, UPLOAD, ROWS, (Data, "eval/0/e"), (Data, "tasks/t"), ADAPTER];
    let expected = Derived { kept: files(&[MODEL, ROWS]), missing: Vec::new() };
    assert_eq!(derived(&keys, &uploads, ""), expected);
}

#[test]
fn a_template_outlives_its_model_and_a_displaced_one_needs_the_model_again() {
    let uploads = [MODEL, OWN, UPLOAD, ROWS];
    let other_model = derived(TEMPLATE, &uploads, &format!("{TEMPLATE}\nadd_tokens: [x]"));
    assert_eq!(other_model.kept, files(&[ROWS, UPLOAD]));
    assert_eq!(derived(TEMPLATE, &uploads, "").missing, [InputSlot::Model]);

    let second = "chat_template_path: u.jinja";
    let Derived { kept, missing } = derived(TEMPLATE, &uploads, second);
    assert_eq!(missing, [InputSlot::Template]);
    let uploads = [names(&kept), vec![UPLOAD]].concat();
    assert_eq!(derived(second, &uploads, "").missing, [InputSlot::Model]);
}

#[test]
fn rows_may_have_the_name_of_another_slots_file() {
    for name in [EvalFile::Options.name(), InputSlot::TEMPLATE_FILE, "eval", "tasks"] {
        assert!(files(&[(Data, name)])[0].fills(&InputSlot::Training(0)), "{name}");
    }
}

#[test]
fn records_are_no_files_and_keep_their_released_names() {
    let (_, plain) = stored_form(written(TEMPLATE), files(&[MODEL, UPLOAD, ROWS])).unwrap();
    let stored = JobInputs(&plain).with_commit(&InputSlot::Model, "a/m", Some("c0ffee"));
    let stored = JobInputs(&stored).with_commit(&InputSlot::Training(0), "a/d", None);
    let hash = |name: &str| blake3::hash(name.as_bytes()).to_hex()[..16].to_owned();
    let records = [
        "template-added/=..%2Ft.jinja",
        &format!("commit-of/model_name_or_path/{}/c0ffee", hash("a/m")),
        &format!("commit-of/dataset_name/{}/local", hash("a/d")),
    ];
    assert_eq!(names(&stored[3..]), records.map(|name| (Reward, name)));

    let inputs = JobInputs(&stored);
    assert!(inputs.files().eq(&stored[..3]));
    assert_eq!(inputs.template_name().unwrap(), "../t.jinja");
    assert_eq!(inputs.commit(&InputSlot::Model, "a/m"), Some(Some("c0ffee")));
    assert_eq!(inputs.commit(&InputSlot::Training(0), "a/d"), Some(None));
    assert_eq!(inputs.commit(&InputSlot::Model, "a/d"), None);
    assert_eq!(inputs.without_commits(), plain);
    assert_eq!(inputs.with_commit(&InputSlot::Adapter, "a/a", None), stored);
}

#[test]
fn records_of_a_released_client_get_their_role_back_or_go_with_their_files() {
    let (_, plain) = stored_form(written(TEMPLATE), files(&[MODEL, UPLOAD, ROWS])).unwrap();
    let stored = JobInputs(&plain).with_commit(&InputSlot::Training(0), "a/d", Some("c0ffee"));
    let mut sent = stored.clone();
    sent[3].role = Adapter;
    sent[4].role = Adapter;
    assert_eq!(JobInputs(&sent).corrected(false), stored);
    assert_eq!(JobInputs(&sent).corrected(true), [&stored[..3], &stored[4..]].concat());

    sent.splice(1..3, files(&[OWN, (Data, "other.jsonl")]));
    assert_eq!(JobInputs(&sent).corrected(false), sent[..3]);
}

#[test]
fn a_python_file_keeps_its_parts_until_its_files_change() {
    let part = fleetune_spec::python_part::PythonPart { place: "t/a.db".into(), is_main: false };
    let [main, data] = [Input::name_of_reward_file("s.py"), name_of_python_part("s.py", &part)];
    let uploads = [MODEL, ROWS, (Reward, main.as_str()), (Reward, data.as_str())];
    let inputs = files(&uploads);
    assert_eq!(python_parts(&inputs, "s.py"), [(part, &inputs[3])]);
    assert!(python_parts(&inputs, "other.py").is_empty());
    let keys = |entry: &str| format!("task: grpo\nrewards: [{{python: {entry}}}]");
    let earlier = keys("'s.py:f', files: [t]");
    assert_eq!(derived(&earlier, &uploads, &keys("'s.py:g', files: [t]")).kept, inputs);
    let missing = vec![InputSlot::RewardFile("s.py".into())];
    let expected = Derived { kept: files(&[MODEL, ROWS]), missing };
    assert_eq!(derived(&earlier, &uploads, &keys("'s.py:f', files: [t, u]")), expected);
}
