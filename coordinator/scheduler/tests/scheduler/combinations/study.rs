//! The file of a study, as the command line would submit it.

use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::trial_tests::{TestTemplate, TrialTests};
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, EvalSpec, Input, InputRole, JobSpec, PipelineSpec, StageNeed,
    StageSpec, StageWork, SweepInputs, SweepSpec, Work,
};

use crate::idle_gpus::simulation::generation;
use crate::scenario::{asks, model};

/// Steps of each training.
pub(super) const STEPS: u64 = 90;
/// Values of the grid, in the order in which a user adds them. The fourth is the best.
const RATES: [f64; 7] = [1e-5, 1e-4, 1e-2, 3e-4, 1e-3, 3e-5, 3e-3];

/// A training, a sweep that continues its adapter, a test, and perhaps a generation beside them.
#[derive(Clone, Debug)]
pub(super) struct Study {
    pub(super) strategy: &'static str,
    /// Number of trials.
    pub(super) size: usize,
    pub(super) tests_all: bool,
    pub(super) generates: bool,
    /// Whether its trainings take workers.
    pub(super) uses_idle_gpus: bool,
    /// Whether each value of its grid has a base of its own, as in a sweep over models.
    pub(super) has_own_bases: bool,
    /// Name of the file with the training rows, whose content never changes.
    pub(super) rows: String,
}

pub(super) fn file(name: &str, content: &str) -> ArtifactFile {
    let blob = BlobHash(*blake3::hash(content.as_bytes()).as_bytes());
    ArtifactFile { name: name.to_owned().try_into().unwrap(), blob, bytes: ByteSize(1) }
}

fn input(role: InputRole, name: &str, content: &str) -> Input {
    Input { role, file: file(name, content) }
}

impl Study {
    pub(super) fn new(strategy: &'static str, size: usize) -> Self {
        let rows = "train.jsonl".into();
        Self {
            strategy,
            size,
            tests_all: true,
            generates: false,
            uses_idle_gpus: false,
            has_own_bases: false,
            rows,
        }
    }

    pub(super) fn drawn(seed: u64) -> Self {
        let strategy =
            ["grid", "asha", "grid", "random", "hyperband", "tpe", "pbt"][seed as usize % 7];
        let size = if strategy == "grid" { 3 } else { 5 };
        Self {
            tests_all: !seed.is_multiple_of(3),
            generates: seed % 5 == 2,
            uses_idle_gpus: seed % 4 < 2,
            ..Self::new(strategy, size)
        }
    }

    /// Returns the learning rates of its grid.
    pub(super) fn rates(&self) -> Vec<f64> {
        let further = (1..).map(|number| f64::from(number) * 1.1e-6);
        RATES.into_iter().chain(further).take(self.size).collect()
    }

    fn inputs(&self) -> Vec<Input> {
        let rows = input(InputRole::Data, &format!("0/0/{}", self.rows), "rows");
        vec![input(InputRole::Model, "model.safetensors", "base"), rows]
    }

    /// Returns its sweep, whose recipe calls the first stage `adapter`.
    pub(super) fn sweep(&self, adapter: &str) -> SweepSpec {
        let Self { strategy, size, rows, uses_idle_gpus, .. } = self;
        let search = match *strategy {
            "grid" => format!("parameters: {{learning_rate: {:?}}}", self.rates()),
            _ => format!(
                "max_trials: {size}, {}parameters: {{learning_rate: {{min: 1e-6, max: 1e-1, distribution: log_uniform}}}}",
                if *strategy == "pbt" { "min_resource: 0.34, " } else { "" }
            ),
        };
        let text = format!(
            "model_name_or_path: m\ninit_adapter: '{adapter}'\ndataset_name: {rows}\nmax_steps: {STEPS}\n\
             max_length: 64\ntest_split_size: 0.1\nuse_idle_gpus: {uses_idle_gpus}\nsweep: {{strategy: {strategy}, {search}}}"
        );
        let common =
            SweepInputs { values: Default::default(), files: self.inputs(), model: model() };
        let of_rate = |rate: f64| {
            let mut own = common.clone();
            own.values.insert("learning_rate".into(), rate.into());
            own.files[0] = input(InputRole::Model, "model.safetensors", &rate.to_string());
            own
        };
        let inputs = if self.has_own_bases {
            self.rates().into_iter().map(of_rate).collect()
        } else {
            vec![common]
        };
        let recipe = RecipeKeys::read(&text).unwrap();
        SweepSpec { name: "search".into(), user: "ann".into(), recipe, inputs, dtype_for: None }
    }

    pub(super) fn pipeline(&self) -> (PipelineSpec, Vec<TrialTests>) {
        let job = |spec| StageWork::Job { spec: Box::new(spec) };
        let stage = |name: &str, work, after: Option<u32>| {
            let needs = after.map(|stage| StageNeed { stage, role: Some(InputRole::Adapter) });
            StageSpec { name: name.into(), needs: needs.into_iter().collect(), work }
        };
        let keys = format!("max_length: 64\nuse_idle_gpus: {}", self.uses_idle_gpus);
        let sft = JobSpec { inputs: self.inputs(), ..asks(1.0, &keys) };
        let files = vec![self.inputs().remove(0), input(InputRole::Data, "test.jsonl", "test")];
        let eval = EvalSpec {
            max_new_tokens: 8,
            task_tokens: Some(64),
            no_base: self.tests_all,
            ..EvalSpec::default()
        };
        let mut stages = vec![
            stage("sft", job(sft), None),
            stage("search", StageWork::Sweep { spec: Box::new(self.sweep("job:sft")) }, Some(0)),
            stage(
                "test",
                job(JobSpec::new("test".into(), Work::Eval(eval), files, model())),
                Some(1),
            ),
        ];
        let rows = JobSpec { inputs: self.inputs(), ..generation() };
        stages.extend(self.generates.then(|| stage("rows", job(rows), None)));
        let templates = vec![TestTemplate { stage: 2, trials: Vec::new() }];
        let tests = self.tests_all.then_some(TrialTests { templates, no_base: false });
        (
            PipelineSpec { name: "study".into(), user: "ann".into(), stages },
            tests.into_iter().collect(),
        )
    }
}
