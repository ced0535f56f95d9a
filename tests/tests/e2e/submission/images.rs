//! Images travel with a job by their content.

use std::collections::BTreeSet;
use std::fs;

use fleetune_proto::client::Outcome;
use fleetune_shared::input_names::is_image_pack;
use fleetune_shared::view::JobFilter;
use fleetune_shared::{BlobHash, Device, InputRole, JobId, JobSpec, RequestId};
use fleetune_tests::fixture;
use serde_json::json;

use super::commands::{pipeline, stage};
use super::lab::Lab;

const ROWS: &str = "qwen3_vl-rows/rows.jsonl";
/// Both steps read all rows. The held-out rows have images, and so a pack, of their own.
const KEYS: &str = "model_name_or_path=qwen3_vl dataset_name=qwen3_vl-rows/rows.jsonl \
    eval_dataset=qwen3_vl-rows/resized.jsonl per_device_train_batch_size=6 r=2 \
    freeze_vision_tower=false";
const WEIGHTS: &str = "adapter_model.safetensors";

#[test]
fn a_job_has_the_images_that_its_rows_had_at_submission() {
    let mut lab = Lab::new();
    lab.vision_model("qwen3_vl");
    let of_fixture = |name: &str| fs::read(fixture("vision").join(name)).unwrap();
    lab.write("qwen3_vl-rows/resized.jsonl", of_fixture("qwen3_vl/resized.jsonl"));
    lab.train("local", KEYS);
    lab.run("submit local.json").unwrap();

    lab.write("qwen3_vl-rows/images/rows-0.png", of_fixture("qwen3_5/images/rows-0.png"));
    lab.run("submit local.json").unwrap();
    let [first, changed] = [1, 2].map(|job| packs(&lab, job));
    assert_eq!((first.len(), changed.len(), changed.difference(&first).count()), (2, 2, 1));

    let whole = of_fixture("qwen3_vl/images/rows-2.png");
    lab.write("qwen3_vl-rows/images/rows-2.png", &whole[..whole.len() / 2]);
    let error = lab.run("submit local.json").unwrap_err();
    for part in ["rows.jsonl", "line 3", "cannot decode"] {
        assert!(error.contains(part), "{error}");
    }
    let page = lab.0.ask(async |client| client.jobs(JobFilter::default()).await);
    assert_eq!(page.jobs.len(), 2);

    for folder in ["qwen3_vl-rows", "cache"] {
        fs::remove_dir_all(lab.path(folder)).unwrap();
    }
    lab.0.start_agent("desk", "2GiB");
    lab.run("job clone 1").unwrap();
    let local = fs::read(lab.path("local").join(WEIGHTS)).unwrap();
    let local = BlobHash(*blake3::hash(&local).as_bytes());
    assert_eq!([1, 2, 3].map(|job| weights(&lab, job) == local), [true, false, true]);

    lab.vision_model("qwen3_vl");
    check_evaluation(&lab);
    check_tower_after_text(&lab);
    check_that_no_path_is_opened(&lab);
}

fn spec(lab: &Lab, job: u64) -> JobSpec {
    lab.0.ask(async |client| client.job_spec(JobId(job)).await)
}

fn packs(lab: &Lab, job: u64) -> BTreeSet<BlobHash> {
    let files = spec(lab, job).inputs.into_iter().map(|input| input.file);
    files.filter(|file| is_image_pack(file.name.as_str())).map(|file| file.blob).collect()
}

fn weights(lab: &Lab, id: u64) -> BlobHash {
    let job = lab.0.ended_job(id);
    let result = job.artifact.unwrap_or_else(|| panic!("job {id}: {:?}", job.failure));
    result.files.iter().find(|file| file.name.as_str() == WEIGHTS).unwrap().blob
}

/// Checks that an evaluation of job 1 in the fleet has the loss of a local one.
fn check_evaluation(lab: &Lab) {
    lab.write("apart.jsonl", fs::read(lab.path(ROWS)).unwrap());
    let data = "--data apart.jsonl --image-folder qwen3_vl-rows";
    let eval =
        |source: &str| lab.run(&format!("eval {source} {data} --max-new-tokens 2")).expect(source);
    let here = eval("local --base qwen3_vl --no-base")[0]["loss"].as_f64().unwrap();
    let there = eval("1 --fleet --wait")[0]["loss"].as_f64().unwrap();
    assert!((there / here - 1.0).abs() < 1e-5, "{there} in the fleet, and {here} here");
}

/// Checks that evaluations after a training on text, whose tower only the client knows, have the estimate
/// of job 4, which evaluates a training with images.
fn check_tower_after_text(lab: &Lab) {
    lab.recipe("run", "model_name_or_path=qwen3_vl r=2 max_steps=1");
    let score = json!({"eval": ROWS, "of": "text", "max_new_tokens": 2});
    pipeline(lab, &json!({"text": stage(""), "score": score}));
    lab.run("pipeline p.json").unwrap();
    assert!(lab.0.ended_job(5).artifact.is_some());
    lab.0.wait_submitted(6);
    lab.run(&format!("eval 5 --fleet --data {ROWS} --max-new-tokens 2")).unwrap();
    let bytes = |job| spec(lab, job).vram_bytes_needed(Device::Cpu).unwrap();
    assert_eq!([6, 7].map(bytes), [bytes(4); 2]);
}

/// Submits job 1 as an older client would: its rows name files, which the agent's machine has.
fn check_that_no_path_is_opened(lab: &Lab) {
    let absolute = format!("\"{}/", lab.path("qwen3_vl-rows/images").display());
    let rows = fs::read_to_string(lab.path(ROWS)).unwrap();
    lab.write("paths.jsonl", rows.replace("\"images/", &absolute));
    let path = lab.path("paths.jsonl");
    let (blob, bytes) = lab.0.ask(async |client| client.upload_file(&path, |_, _| {}).await);

    let mut changed = spec(lab, 1);
    let mut data = changed.inputs.iter_mut().filter(|input| input.role == InputRole::Data);
    let input = data.find(|input| !is_image_pack(input.file.name.as_str())).unwrap();
    (input.file.blob, input.file.bytes) = (blob, bytes);
    let request = RequestId("paths".into());
    let specs = [changed];
    let outcomes = lab.0.ask(async |client| {
        let unchecked = client.without_preflight();
        unchecked.submit(&request, &specs).await
    });
    let [Outcome::Accepted(id)] = &outcomes[..] else { panic!("{outcomes:?}") };
    let failure = format!("{:?}", lab.0.ended_job(id.0).failure);
    assert!(failure.contains("a job opens no path"), "{failure}");
}
