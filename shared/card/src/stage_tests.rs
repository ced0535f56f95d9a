//! Cards of results that came from other results.

use std::collections::BTreeSet;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use fleetune_shared::inputs::name_of_python_part;
use fleetune_shared::provenance::{ProvenanceFilter, file_digest};
use fleetune_shared::python_part::PythonPart;
use fleetune_shared::recipe::read_values;
use fleetune_shared::view::JobView;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, Estimate, Input, InputRole, JobId,
    Lineage, ModelSpec, Recipe, StepMetrics, TrainSummary,
};
use serde_json::{Value, json};

use crate::ModelCard;
use crate::card::STAGES_MAX;
use crate::job::{JobSource, job_card};
use crate::registered::without_other_hashes;

const EVAL_SCORERS_FILE: &str = "eval_scorers.json";
const ADAPTER: &str = "adapter_model.safetensors";

/// The jobs that a reader may read, oldest first.
struct Fleet(Vec<JobView>);

impl JobSource for Fleet {
    type Error = ();

    async fn readable(&self, ids: Vec<JobId>) -> Result<Vec<JobView>, ()> {
        let found = ids.iter().filter_map(|id| self.0.iter().find(|job| job.id == *id));
        Ok(found.cloned().map(JobView::with_derived_status).collect())
    }

    async fn steps(&self, _: JobId) -> Result<Vec<StepMetrics>, ()> {
        let step = json!({"step": 4, "loss": 1, "grad_norm": 1, "learning_rate": 1, "epoch": 1,
            "supervised_tokens": 1, "tokens_per_second": 1,
            "eval_rougeL": 0.5, "initial_eval_rougeL": 0.25});
        Ok(vec![serde_json::from_value(step).unwrap()])
    }

    async fn read(&self, file: &ArtifactFile) -> Result<Vec<u8>, ()> {
        let scorers = br#"[{"python": "/SECRET/sql.py:run", "name": "execution"}]"#;
        if file.name.as_str() == EVAL_SCORERS_FILE { Ok(scorers.to_vec()) } else { Err(()) }
    }

    async fn maker(&self, files: Vec<BlobHash>, before: JobId) -> Result<Option<JobId>, ()> {
        let made = |job: &&JobView| files == [job.artifact.as_ref().unwrap().files[0].blob];
        Ok(self.0.iter().filter(made).map(|job| job.id).find(|id| *id < before))
    }

    async fn merges(&self, adapter: JobId) -> Result<Vec<JobId>, ()> {
        let lineages = self.0.iter().filter_map(|job| job.lineage.as_ref());
        Ok(lineages.filter(|it| it.parents == [adapter]).map(|it| it.job).collect())
    }

    async fn registered(&self, _: Vec<BlobHash>) -> Result<Option<ModelCard>, ()> {
        Ok(None)
    }
}

impl Fleet {
    fn card(&self, id: u64) -> ModelCard {
        card_in(self, self.0.iter().find(|job| job.id.0 == id).unwrap())
    }
}

/// Jobs, and one version with the hash of its weights.
struct WithVersion(Fleet, BlobHash, ModelCard);

impl JobSource for WithVersion {
    type Error = ();

    async fn readable(&self, ids: Vec<JobId>) -> Result<Vec<JobView>, ()> {
        self.0.readable(ids).await
    }

    async fn steps(&self, id: JobId) -> Result<Vec<StepMetrics>, ()> {
        self.0.steps(id).await
    }

    async fn read(&self, file: &ArtifactFile) -> Result<Vec<u8>, ()> {
        self.0.read(file).await
    }

    async fn maker(&self, files: Vec<BlobHash>, before: JobId) -> Result<Option<JobId>, ()> {
        self.0.maker(files, before).await
    }

    async fn merges(&self, adapter: JobId) -> Result<Vec<JobId>, ()> {
        self.0.merges(adapter).await
    }

    async fn registered(&self, files: Vec<BlobHash>) -> Result<Option<ModelCard>, ()> {
        Ok((files == [self.1]).then(|| self.2.clone()))
    }
}

fn card_in(jobs: &impl JobSource<Error = ()>, job: &JobView) -> ModelCard {
    let job = job.clone().with_derived_status();
    let card = pin!(job_card(jobs, &job, job.artifact.as_ref().unwrap()));
    match card.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(card) => card.unwrap(),
        Poll::Pending => panic!("nothing waits"),
    }
}

fn file(name: &str, content: u8) -> ArtifactFile {
    let name = name.to_owned().try_into().unwrap();
    ArtifactFile { name, blob: BlobHash([content; 32]), bytes: ByteSize(1) }
}

fn adapter(content: u8) -> Input {
    Input { role: InputRole::Adapter, file: file(ADAPTER, content) }
}

fn data(name: &str, content: u8) -> Input {
    Input { role: InputRole::Data, file: file(name, content) }
}

fn recipe(keys: &str) -> Recipe {
    Recipe::read(&format!("model_name_or_path: base\n{keys}")).unwrap()
}

/// Returns a job whose result is one file, with its number as content. Only some have `keys`.
fn job(id: u8, kind: &str, keys: &str, inputs: &[Input]) -> JobView {
    let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,
        "num_hidden_layers":2,"num_attention_heads":4,"vocab_size":512,
        "max_position_embeddings":512,"rms_norm_eps":1e-5}"#;
    let (result, name) = match kind {
        "train" => (ArtifactKind::Adapter, ADAPTER),
        "merge" => (ArtifactKind::Model, "model.safetensors"),
        _ => (ArtifactKind::Report, "rows-00000.jsonl"),
    };
    let recipe_json = if keys.is_empty() { String::new() } else { recipe(keys).canonical_json() };
    let job = json!({
        "id": id, "name": format!("geo-{id}"), "kind": kind, "priority": 0, "sweep_keys": {},
        "phase": "succeeded", "attempt": 1, "estimate": Estimate::default(), "submitted_ms": 0,
        "summary": TrainSummary { steps: 4, rows: 8, ..TrainSummary::default() },
        "artifact": Artifact { kind: result, step: 4, files: vec![file(name, id)] },
        "recipe_json": recipe_json, "inputs": inputs,
        "model": ModelSpec::from_hf_config(config).unwrap(),
    });
    serde_json::from_value(job).unwrap()
}

/// A trial, its samples, a training that uses both, its merge, and a test of that.
fn fleet() -> Fleet {
    let mut trial = job(1, "train", "dataset_name: /SECRET/first.csv", &[data("first.csv", 101)]);
    trial.sweep = Some("rates".into());
    trial.sweep_keys.insert("dataset_name".into(), "/SECRET/first.csv".into());
    let keys = "task: generate\ninit_adapter: sweep:rates\ndataset_name: prompts.csv";
    let samples = job(2, "generate", keys, &[adapter(1), data("prompts.csv", 102)]);
    let keys = "init_adapter: job:1\ndataset_name: job:samples";
    let second = job(3, "train", keys, &[adapter(1), data("0/1/rows-00000.jsonl", 2)]);
    let mut merge = job(4, "merge", "", &[adapter(3)]);
    merge.evaluations = vec![JobId(5)];
    merge.lineage = Some(Lineage {
        job: JobId(4),
        recipe: BlobHash([0; 32]),
        base: Vec::new(),
        data: Vec::new(),
        parents: vec![JobId(3)],
        removed_parents: Vec::new(),
    });
    let model = Input { role: InputRole::Model, file: file("model.safetensors", 4) };
    let mut test = job(5, "eval", "", &[model, data("test.csv", 103)]);
    test.summary.as_mut().unwrap().results.insert("execution".into(), 0.75);
    Fleet(vec![trial, samples, second, merge, test])
}

fn pipeline(text: &str) -> Value {
    let block = text.split_once("\n```yaml\nstages:").unwrap().1.split_once("\n```").unwrap().0;
    json!(read_values(&format!("stages:{block}")).unwrap())["stages"].clone()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "`{part}` is not in:\n{text}");
    }
}

#[test]
fn a_card_says_that_a_stage_was_cut_short() {
    let sentence = "Its job was stopped before its end: it reached its time limit.";
    let mut fleet = fleet();
    assert!(!fleet.card(4).markdown().contains("stopped"));
    let stop = json!({"weights": "latest", "reason": "stopped at its time limit of 2 h"});
    fleet.0[2].stop = serde_json::from_value(stop).unwrap();
    for id in [3, 4] {
        assert_has(&fleet.card(id).markdown(), &[sentence]);
    }
}

#[test]
fn a_merge_lists_each_stage_once_and_as_a_pipeline() {
    let card = fleet().card(4);
    let text = card.markdown();
    let titles = Vec::from_iter(text.lines().filter(|line| line.starts_with("### ")));
    assert_eq!(titles, ["### 1. `geo-1`", "### 2. `geo-2`", "### 3. `geo-3`", "### 4. `geo-4`"]);
    let scores = "| `rougeL` | 0.2500 | 0.5000 |";
    assert_has(&text, &["sweep `rates`", "It kept 8 rows.", scores, &"65".repeat(32)]);
    assert!(!text.contains("SECRET") && !text.contains("missing"), "{text}");
    let stages = pipeline(&text);
    assert_eq!(stages["sft-1"]["recipe"]["dataset_name"], "first.csv");
    assert_eq!(stages["generate-2"]["recipe"]["init_adapter"], "job:sft-1");
    assert_eq!(stages["sft-3"]["recipe"]["init_adapter"], "job:sft-1");
    assert_eq!(stages["sft-3"]["recipe"]["dataset_name"], "job:generate-2");
    assert_eq!(stages["merge-4"], json!({"merge": "sft-3"}));
    assert_eq!(serde_json::from_value::<ModelCard>(json!(card)).unwrap(), card);
}

#[test]
fn any_metric_is_listed_and_an_adapter_has_the_tests_of_its_merge() {
    let text = fleet().card(3).markdown();
    assert_has(
        &text,
        &["{type: \"rougeL\", value: 0.500000}", "of the merged model", "`execution`"],
    );
}

#[test]
fn a_stage_out_of_reach_is_said_to_be_missing() {
    let mut fleet = fleet();
    fleet.0.remove(0);
    let text = fleet.card(3).markdown();
    assert_has(&text, &["`init_adapter` is `job:1`. The stage that made it is missing"]);
    assert!(["geo-1", "first.csv"].iter().all(|it| !text.contains(it)), "{text}");
    fleet.0.drain(..2);
    assert_has(&fleet.card(4).markdown(), &["A merged adapter is an earlier result. The stage"]);
}

#[test]
fn a_long_chain_is_cut_and_says_so() {
    let keys = "init_adapter: job:last\ndataset_name: d";
    let fleet = Fleet((1..=40).map(|id| job(id, "train", keys, &[adapter(id - 1)])).collect());
    let card = fleet.card(40);
    assert_eq!((card.stages.len(), card.stages[0].card.name.as_str()), (STAGES_MAX, "geo-8"));
    assert_has(&card.markdown(), &["at most 32 earlier stages", "is missing"]);
}

#[test]
fn local_stages_keep_different_files_of_one_name_apart() {
    let first = ModelCard::of_training(&recipe("dataset_name: a/rows.csv"), &[data("rows.csv", 7)]);
    let keys = "dataset_name: b/rows.csv\ninit_adapter: /runs/first";
    let mut second = ModelCard::of_training(&recipe(keys), &[adapter(1), data("rows.csv", 8)]);
    assert_has(
        &second.markdown(),
        &["`init_adapter` is `first`. The stage that made it is missing"],
    );
    second.add_stage(&[BlobHash([1; 32])].into(), first);
    let stages = pipeline(&second.markdown());
    assert_eq!(stages["sft-1"]["recipe"]["dataset_name"], "rows.csv");
    assert_eq!(stages["sft-2"]["recipe"]["dataset_name"], "./sft-2/rows.csv");
    assert_eq!(stages["sft-2"]["recipe"]["init_adapter"], "job:sft-1");
}

#[test]
fn a_python_scorer_is_named_by_file_and_function() {
    let keys =
        "task: grpo\ndataset_name: d\nrewards: [{python: '/SECRET/sql.py:run', name: rougeL}]";
    let text = Fleet(vec![job(1, "train", keys, &[])]).card(1).markdown();
    assert_has(&text, &["| `rougeL` by `sql.py:run` | 0.2500 | 0.5000 |"]);
}

#[test]
fn a_card_says_that_python_does_not_shorten_prompts() {
    let mut card = fleet().card(1);
    for (limit, is_said) in [(0, false), (99, true)] {
        card.prompting.layout.shorten_prompts_to = Some(limit);
        assert_eq!(card.markdown().contains("shorten them yourself"), is_said);
    }
}

#[test]
fn the_files_of_python_scorers_are_named() {
    let part = |place: &str, content| {
        let part = PythonPart { place: place.into(), is_main: place.ends_with(".py") };
        let name = name_of_python_part("/SECRET/sql.py", &part);
        Input { role: InputRole::Reward, file: file(&name, content) }
    };
    let keys = "task: grpo\ndataset_name: d\n\
                rewards: [{python: '/SECRET/sql.py:run', files: [db/shop.sqlite, /SECRET/t]}]";
    let mut trained = job(1, "train", keys, &[part("sql.py", 8), part("db/shop.sqlite", 9)]);
    trained.evaluations = vec![JobId(2)];
    let inputs = [adapter(1), data(EVAL_SCORERS_FILE, 6), data("test.csv", 7), part("b.db", 10)];
    let mut test = job(2, "eval", "", &inputs);
    test.summary.as_mut().unwrap().results.insert("execution".into(), 0.75);
    let text = Fleet(vec![trained, test]).card(1).markdown();
    let rows = ["| `scorer` | `db/shop.sqlite` |", "| `scorer` | `b.db` |"];
    assert_has(&text, &rows);
    assert_has(&text, &["| `execution` by `sql.py:run` |"]);
    assert!(text.matches("db/shop.sqlite").count() > 1 && !text.contains("SECRET"), "{text}");
}

#[test]
fn earlier_scorers_are_those_of_the_weights_and_not_of_the_rows() {
    use crate::stages::scored_stage;

    let mut card = fleet().card(4);
    card.stages[1].card.recipe.insert("scorers".into(), json!(["json"]));
    assert!(scored_stage(&card).is_none());
    card.stages[0].card.recipe.insert("scorers".into(), json!(["chrf"]));
    assert_eq!(scored_stage(&card).unwrap().name, "geo-1");
}

#[test]
fn a_main_score_without_a_scorer_is_inherited_until_a_stage_has_its_own() {
    use crate::stages::scored_stage;

    let (mut card, key) = (fleet().card(4), "metric_for_best_model");
    card.stages[0].card.recipe.insert(key.into(), json!("macro_f1"));
    card.recipe.insert(key.into(), json!("rewards/accuracies"));
    assert_eq!(scored_stage(&card).unwrap().name, "geo-1");
    card.recipe.insert(key.into(), json!("exact_match"));
    assert!(scored_stage(&card).is_none());
}

#[test]
fn a_version_names_its_data_and_parents_as_its_job_does_but_without_hashes() {
    let first = job(1, "train", "dataset_name: old.csv", &[data("old.csv", 101)]);
    let keys = "init_adapter: job:last\ndataset_name: [a.csv, b.csv]\neval_dataset: v.csv";
    let held_out = fleetune_shared::DataFiles::name_of(None, 0, "v.csv");
    let inputs = [adapter(1), data(&held_out, 104), data("0/0/a.csv", 102), data("1/0/b.csv", 103)];
    let mut second = job(2, "train", keys, &inputs);
    let summary = second.summary.as_mut().unwrap();
    (summary.file_rows, summary.fleetune_version) = (vec![5, 3, 2], "1.2.3".into());
    let card = Fleet(vec![first, second]).card(2);
    let provenance = card.provenance();
    let rows = Vec::from_iter(provenance.own.data.iter().map(|it| (it.name.as_str(), it.rows)));
    assert_eq!(rows, [("v.csv", Some(2)), ("a.csv", Some(5)), ("b.csv", Some(3))]);
    assert_eq!(provenance.own.parents, ["job:1"]);
    assert_eq!(provenance.earlier_stages[0].fleetune_version, None);

    // A later version has this card as a stage, so it passes twice.
    let own = BTreeSet::new();
    let public = without_other_hashes(without_other_hashes(card, &own), &own);
    let public: ModelCard = serde_json::from_value(json!(public)).unwrap();
    assert_eq!(public.provenance(), provenance);
    let text = public.markdown();
    assert_has(&text, &["- Parent: `job:1`", "Trained by Fleetune `1.2.3`", "| `a.csv` | 5 |"]);
    let all = format!("{text} {} {}", json!(public), json!(provenance));
    for content in 101..=105 {
        let (hash, is_read) = (BlobHash([content; 32]), content < 105);
        let digest = file_digest(hash).to_string();
        assert!(!all.contains(&hash.to_string()), "{all}");
        assert_eq!(text.contains(&digest), is_read, "{text}");
        let filter = ProvenanceFilter { data: Some(digest), base: Some("base".into()) };
        assert_eq!(filter.passes_model(&provenance), is_read);
    }
}

#[test]
fn a_merge_has_the_data_of_its_adapter_and_that_as_its_parent() {
    let provenance = fleet().card(4).provenance();
    assert_eq!((provenance.own.job, provenance.own.parents), (Some(4), vec!["job:3".to_owned()]));
    assert_eq!(provenance.own.data[0].name, "rows-00000.jsonl");
}

#[test]
fn a_version_supplies_the_removed_stages_before_a_job_that_still_exists() {
    let stage = |id: u8, parent: &str| {
        let (name, adapter) = (format!("{id}.csv"), adapter(id - 1));
        let keys = format!("init_adapter: {parent}\ndataset_name: {name}");
        job(id, "train", &keys, &[adapter, data(&name, 100 + id)])
    };
    let first = job(1, "train", "dataset_name: 1.csv", &[data("1.csv", 101)]);
    let mut fleet = Fleet(vec![first, stage(2, "job:1")]);
    let weights = BlobHash([2; 32]);
    let version = without_other_hashes(fleet.card(2), &[weights].into());
    fleet.0.remove(0);
    let card = card_in(&WithVersion(fleet, weights, version), &stage(3, "model:geo@1"));
    let provenance = card.provenance();
    let files = Vec::from_iter(provenance.earlier_stages.iter().map(|it| it.data[0].name.as_str()));
    assert_eq!(files, ["1.csv", "2.csv"]);
    assert_eq!(provenance.own.parents, ["model:geo@1"]);
    assert_eq!(provenance.earlier_stages[1].parents, ["job:1"]);
}

#[test]
fn a_removed_parent_is_not_given_a_name_that_moves() {
    for (written, shown) in [("job:last", "an earlier result"), ("job:1", "job:1")] {
        let keys = format!("init_adapter: {written}\ndataset_name: d");
        let card = Fleet(vec![job(2, "train", &keys, &[adapter(1)])]).card(2);
        assert_eq!(card.provenance().own.parents, [shown]);
    }
}
