//! Registered models. Each command takes the way that the coordinator takes for it.

mod changes;
mod log;
mod promotion;
mod removal;

use fleetune_scheduler::registry::removal::{removal as plan_removal, selected};
use fleetune_scheduler::retention::judges::JudgesInUse;
use fleetune_scheduler::state::Command;
use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::registry::change::{Editor, RegistryChange};
use fleetune_shared::registry::{
    GateDecision, GateDemand, GateTest, ModelFileSet, ModelVersion, RemoveModelReply, VersionId,
    VersionOrigin,
};
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, EvalSpec, JobId, JobSpec, RequestId, Work,
};

use crate::scenario::{Fleet, model, needs};

const BASE_BYTES: u64 = 1_000;
const ADAPTER_BYTES: u64 = 10;

/// Returns an editor. Only `root` is an admin.
fn editor(user: &str) -> Editor {
    Editor { user: user.into(), is_admin: user == "root", keeps_owner: true }
}

fn file(name: &str, blob: u8, bytes: u64) -> ArtifactFile {
    let name = name.to_owned().try_into().unwrap();
    ArtifactFile { name, blob: BlobHash([blob; 32]), bytes: ByteSize(bytes) }
}

pub(crate) fn version_of(base: ArtifactFile, adapter_files: Vec<ArtifactFile>) -> ModelVersion {
    ModelVersion {
        author: "ann".into(),
        created_ms: 0,
        note: String::new(),
        origin: VersionOrigin::default(),
        base_name: "m".into(),
        weights: ModelFileSet {
            model_files: vec![base],
            adapter_files,
            model: model(),
            quantization: None,
            vision: None,
        },
        prompts: Vec::new(),
        tools: None,
        card: None,
        validation: Default::default(),
        main: None,
        goal: None,
        warnings: Vec::new(),
        tests: Vec::new(),
    }
}

/// Returns an adapter with this blob, on the base with the blob 0.
fn adapter(blob: u8) -> ModelVersion {
    let tensors = file("adapter_model.safetensors", blob, ADAPTER_BYTES);
    version_of(file("model.safetensors", 0, BASE_BYTES), vec![tensors])
}

pub(crate) fn evaluation(version: &ModelVersion) -> JobSpec {
    let eval = EvalSpec { max_new_tokens: 8, task_tokens: Some(64), ..EvalSpec::default() };
    JobSpec { work: Work::Eval(eval), inputs: version.weights.inputs(), ..needs(1.0) }
}

/// Returns the findings of a leader, with one test against the version `from`.
pub(crate) fn decision(alias: &str, from: Option<u64>, passed: bool) -> GateDecision {
    let test = GateTest {
        data: "test.csv".into(),
        demand: GateDemand::Better,
        passed,
        candidate: JobId(1),
        incumbent: JobId(2),
        change: None,
        obstacle: None,
    };
    GateDecision { alias: alias.parse().unwrap(), from, tests: vec![test] }
}

impl Fleet {
    fn registry(&self) -> &Registry {
        Registry::of(&self.state)
    }

    /// Applies a change. Checks that a refused one changes nothing.
    fn change_registry(&mut self, change: RegistryChange) -> Result<(), String> {
        let before = self.registry().clone();
        let reply = self.apply_now(Command::Registry(change)).reply;
        assert!(reply.is_ok() || *self.registry() == before, "{reply:?}");
        reply.map(drop).map_err(|why| why.to_string())
    }

    /// Returns the number of the request's version.
    pub(crate) fn register_as(
        &mut self,
        user: &str,
        request: &str,
        name: &str,
        version: &ModelVersion,
        aliases: &[&str],
    ) -> Result<u64, String> {
        let request = RequestId(request.into());
        self.change_registry(RegistryChange::Register {
            request: request.clone(),
            name: name.parse().unwrap(),
            version: Box::new(version.clone()),
            aliases: aliases.iter().map(|it| it.parse().unwrap()).collect(),
            editor: editor(user),
        })?;
        Ok(self.registry().model(&name.parse().unwrap())?.registered_by(&request).unwrap())
    }

    /// Registers the [`adapter`] with this blob, by a request that only this blob has.
    fn register(&mut self, user: &str, name: &str, blob: u8) -> Result<u64, String> {
        self.register_as(user, &format!("blob-{blob}"), name, &adapter(blob), &[])
    }

    pub(crate) fn set_alias(
        &mut self,
        user: &str,
        name: &str,
        alias: &str,
        number: Option<u64>,
    ) -> Result<(), String> {
        let (name, alias) = (name.parse().unwrap(), alias.parse().unwrap());
        self.change_registry(RegistryChange::SetAlias { name, alias, number, editor: editor(user) })
    }

    pub(crate) fn promote(
        &mut self,
        user: &str,
        VersionId { name, number }: VersionId,
        decision: GateDecision,
    ) -> Result<(), String> {
        let (decision, editor) = (Box::new(decision), editor(user));
        self.change_registry(RegistryChange::Promote { name, number, decision, editor })
    }

    pub(crate) fn remove_models(
        &mut self,
        user: &str,
        references: &[&str],
    ) -> Result<RemoveModelReply, String> {
        let references = Vec::from_iter(references.iter().map(|it| it.parse().unwrap()));
        let (versions, editor) = (selected(self.registry(), &references)?, editor(user));
        let judges = JudgesInUse::of(&self.state, |_| Some(Vec::new()));
        let planned = plan_removal(&self.state, &judges, versions.clone(), &editor)?;
        self.change_registry(RegistryChange::Remove { versions, editor }).unwrap();
        Ok(planned)
    }

    /// Returns the number of the version that a reference means.
    fn number_of(&self, reference: &str) -> Result<u64, String> {
        self.registry().find(&reference.parse().unwrap()).map(|(id, _)| id.number)
    }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, String>, part: &str) {
    let why = outcome.unwrap_err();
    assert!(why.contains(part), "{why}");
}
