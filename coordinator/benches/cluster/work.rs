//! Commands that the benchmark sends, and the size of their log entries.

use std::collections::BTreeMap;
use std::path::Path;

use fleetune_proto::protocol::numbered;
use fleetune_proto::routes::messages::{Outcome, PriorityRequest, SubmitRequest};
use fleetune_proto::{Client, routes};
use fleetune_scheduler::state::{Command, State};
use fleetune_shared::{
    ArtifactFile, Input, InputRole, JobId, JobSpec, ModelSpec, Recipe, RequestId, Submission, Work,
};
use tonic::transport::Channel;

use crate::Result;

pub(crate) const DEMO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/assets/demo");
/// Seed in the recipe, which each job replaces with its own.
const SEED: &str = "1999999999";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Submission of one new job.
    Submit,
    /// Change of the priority of a client's own job.
    Priority,
}

impl Kind {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Submit => "submit",
            Self::Priority => "priority",
        }
    }
}

/// Training of the demo's model, as `fleetune submit` sends it.
pub(crate) struct Job {
    spec: JobSpec,
}

impl Job {
    /// Uploads the job's files to the coordinator at `url`.
    pub(crate) async fn upload(url: &str) -> Result<Self> {
        let (client, demo) = (Client::connect(url)?, Path::new(DEMO));
        let model = ["config.json", "model.safetensors", "tokenizer.json", "tokenizer_config.json"];
        let files = model.map(|name| (InputRole::Model, demo.join("model"), name));
        let mut inputs = Vec::new();
        for (role, folder, name) in
            files.into_iter().chain([(InputRole::Data, demo.to_owned(), "data.jsonl")])
        {
            let (blob, bytes) = client.upload_file(&folder.join(name), |_, _| {}).await?;
            let file = ArtifactFile { name: name.to_owned().try_into()?, blob, bytes };
            inputs.push(Input { role, file });
        }
        let recipe = Recipe::read(&format!(
            "model_name_or_path: model\ndataset_name: data.jsonl\nr: 16\nlora_alpha: 32\n\
             learning_rate: 5e-3\nmax_length: 64\nseed: {SEED}"
        ))?;
        let work = Work::Train { recipe: Box::new(recipe) };
        let config = std::fs::read_to_string(demo.join("model/config.json"))?;
        let model = ModelSpec::from_hf_config(&config)?;
        let spec = JobSpec {
            name: "demo".into(),
            user: "ann".into(),
            estimates: fleetune_estimate::estimate_work(&work, &model),
            work,
            model,
            inputs,
            priority: 0,
            sweep: None,
            sweep_keys: BTreeMap::new(),
        };
        Ok(Self { spec })
    }

    /// Submits the job with a seed of its own, and returns its id. Each `number` is another job.
    pub(crate) async fn submit(&self, channel: Channel, number: u64) -> Result<u64> {
        let recipe = self.spec.recipe().ok_or("the job has no recipe")?.canonical_json();
        let recipe = Recipe::read(&recipe.replace(SEED, &(1_000_000_000 + number).to_string()))?;
        let spec = JobSpec { work: Work::Train { recipe: Box::new(recipe) }, ..self.spec.clone() };
        let work = Submission::Jobs(vec![spec]).into();
        let request = SubmitRequest { request_id: RequestId(request_id(number)), work };
        let reply = routes::SUBMIT_WORK.send(channel, numbered(request)).await?.into_inner();
        match reply.outcomes[..] {
            [Outcome::Accepted(id)] => Ok(id.0),
            _ => Err(format!("a job is not accepted: {reply:?}").into()),
        }
    }

    /// Returns the size of the log entry of a command in bytes.
    pub(crate) fn entry_bytes(&self, kind: Kind) -> Result<usize> {
        let command = match kind {
            Kind::Submit => Command::Submit {
                request: RequestId(request_id(0)),
                specs: vec![self.spec.clone()],
                now_ms: u64::try_from(jiff::Timestamp::now().as_millisecond())?,
            },
            Kind::Priority => Command::SetPriority { job: JobId(100), priority: 1 },
        };
        Ok(serde_json::to_vec(&State::default().decide(command))?.len())
    }
}

/// Returns an id with the length of a UUID.
fn request_id(number: u64) -> String {
    format!("{number:036}")
}

pub(crate) async fn set_priority(channel: Channel, job: u64, priority: i32) -> Result<()> {
    let request = PriorityRequest { job: JobId(job), priority };
    let found = routes::SET_PRIORITY.send(channel, numbered(request)).await?.get_ref().priority;
    if found == priority { Ok(()) } else { Err(format!("job {job} has priority {found}").into()) }
}
