//! TRL's numbers for losses on sampled answers (`tests/fixtures/rl`), and comparisons with them. The
//! test program `train` includes this file too.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use fleetune_shared::Recipe;
use fleetune_shared::recipe::{Algorithm, Objective, Online, Ppo};
use fleetune_train::objective::{
    Answer, Episode, MetricAccumulator, StepSize, Targets, ppo_targets,
};
use safetensors::{Dtype, SafeTensors};
use serde_json::{Value, json};

/// Values of each answer, without padding.
pub(crate) type Rows = Vec<Vec<f64>>;

/// Returns the elements of all tensors of a file, by name.
pub(crate) fn read_tensors(path: &Path) -> BTreeMap<String, Vec<f64>> {
    fn each<const N: usize>(bytes: &[u8], read: impl Fn([u8; N]) -> f64) -> Vec<f64> {
        bytes.as_chunks().0.iter().copied().map(read).collect()
    }
    let bytes = std::fs::read(path).unwrap();
    let tensors = SafeTensors::deserialize(&bytes).unwrap().tensors().into_iter();
    let converted = tensors.map(|(name, view)| {
        let elements = match view.dtype() {
            Dtype::F64 => each(view.data(), f64::from_le_bytes),
            Dtype::F32 => each(view.data(), |it| f32::from_le_bytes(it).into()),
            Dtype::I64 => each(view.data(), |it| i64::from_le_bytes(it) as f64),
            Dtype::I32 => each(view.data(), |it| i32::from_le_bytes(it).into()),
            Dtype::BOOL => each(view.data(), |[it]| it.into()),
            other => panic!("{name} is {other:?}"),
        };
        // PEFT names an adapter in memory, but not in files.
        (name.replace(".default.", "."), elements)
    });
    converted.collect()
}

/// Cases of `NAME.json` and tensors of `NAME.safetensors`.
pub(crate) struct Fixture {
    pub(crate) cases: Vec<Value>,
    pub(crate) tensors: BTreeMap<String, Vec<f64>>,
}

impl Fixture {
    pub(crate) fn read(name: &str) -> Self {
        let path =
            PathBuf::from_iter([env!("CARGO_MANIFEST_DIR"), "../../tests/fixtures/rl", name]);
        let text = std::fs::read_to_string(path.with_extension("json")).unwrap();
        let cases = serde_json::from_str::<Value>(&text).unwrap()["cases"].take();
        let tensors = match name {
            "advantages" => BTreeMap::new(),
            _ => read_tensors(&path.with_extension("safetensors")),
        };
        Self { cases: serde_json::from_value(cases).unwrap(), tensors }
    }

    /// Returns the first `lengths` values of each row of a table.
    pub(crate) fn rows(&self, name: &str, lengths: &[usize]) -> Rows {
        let rows = self.tensors[name].chunks(self.tensors[name].len() / lengths.len());
        rows.zip(lengths).map(|(row, length)| row[..*length].to_vec()).collect()
    }

    /// Returns how often each of the eight rows of a mask has the value `counted`.
    pub(crate) fn lengths(&self, mask: &str, counted: f64) -> Vec<usize> {
        let rows = self.tensors[mask].chunks(self.tensors[mask].len() / 8);
        rows.map(|row| row.iter().filter(|it| **it == counted).count()).collect()
    }
}

/// Returns the settings of a recipe with the keys of TRL's trainer, and defaults for all others.
pub(crate) fn online(task: &str, args: &Value) -> Online {
    let rewards = ["first", "second"].map(|name| json!({"command": ["score"], "name": name}));
    let mut keys = json!({
        "model_name_or_path": "base", "dataset_name": "rows.jsonl", "task": task, "rewards": rewards,
        "per_device_train_batch_size": 8,
    });
    keys.as_object_mut().unwrap().extend(args.as_object().unwrap().clone());
    match Recipe::read(&keys.to_string()).unwrap().objective {
        Objective::Online(online) => *online,
        other => panic!("{other:?}"),
    }
}

/// Returns the size of a step of `accumulation` micro-batches as large as `answers`.
pub(crate) fn step_size(answers: &[Answer<'_>], accumulation: f64, longest: f64) -> StepSize {
    let tokens = accumulation * answers.iter().map(|it| it.logps.len() as f64).sum::<f64>();
    let answers = accumulation * answers.len() as f64;
    StepSize { answers, tokens, tokens_mean: tokens, accumulation, max_completion_length: longest }
}

/// Generation of a case of `ppo.json`, with our targets for it.
pub(crate) struct PpoRollout {
    pub(crate) settings: Ppo,
    pub(crate) old: Rows,
    pub(crate) targets: Vec<Targets>,
}

impl PpoRollout {
    pub(crate) fn of(fixture: &Fixture, case: &Value) -> (Self, MetricAccumulator) {
        let Algorithm::Ppo(settings) = online("ppo", &case["args"]).algorithm else {
            panic!("{case}")
        };
        let key = |what: &str| format!("{}.rollout.{what}", case["name"].as_str().unwrap());
        let [tokens, positions] =
            ["padding_mask", "padding_mask_p1"].map(|it| fixture.lengths(&key(it), 0.0));
        let [old, reference] =
            ["logprobs", "ref_logprobs"].map(|it| fixture.rows(&key(it), &tokens));
        let (values, scores) =
            (fixture.rows(&key("values"), &positions), &fixture.tensors[&key("scores")]);
        let episode = |at: usize| Episode {
            logps: &old[at],
            reference: &reference[at],
            values: &values[at],
            score: scores[at],
        };
        let (targets, metrics) =
            ppo_targets(&settings, &Vec::from_iter((0..old.len()).map(episode)));
        (Self { settings, old, targets }, metrics)
    }
}

/// Compares values within `tolerance`, which is relative for values above 1.
#[track_caller]
pub(crate) fn assert_near(what: &str, found: &[f64], expected: &[f64], tolerance: f64) {
    assert_eq!(found.len(), expected.len(), "{what}");
    for (at, (found, expected)) in found.iter().zip(expected).enumerate() {
        let is_near = (found - expected).abs() <= tolerance * expected.abs().max(1.0);
        assert!(is_near, "{what}, value {at}: {found}, expected {expected}");
    }
}

/// Compares each of TRL's metrics whose name begins with none of `others`.
#[track_caller]
pub(crate) fn assert_metrics(
    what: &str,
    found: &BTreeMap<String, f64>,
    expected: &Value,
    others: &[&str],
    tolerance: f64,
) {
    for (name, expected) in expected.as_object().unwrap() {
        if !others.iter().any(|other| name.starts_with(other)) {
            let (found, expected) = (found.get(name).copied(), expected.as_f64());
            assert_near(
                &format!("{what}: {name}"),
                found.as_slice(),
                expected.as_slice(),
                tolerance,
            );
        }
    }
}
