//! Flags of the commands that submit.

use clap::{ArgGroup, Args};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{Annotation, AnnotationChange, JobSpec};

use crate::Failure;
use crate::commands::options::annotation::{parse_note, parse_tag};
use crate::commands::options::timeout::{Timeout, needs};
use crate::context::Context;
use crate::output::Output;
use crate::recipe::{Changes, RecipeOnDisk};

/// Group of the flags with which a command that submits also waits.
pub(crate) const WAITING: &str = "waiting";

/// Flags for work of any kind.
#[derive(Clone, Debug, Default, Args)]
#[command(group(ArgGroup::new(WAITING).args(["wait", "follow"]).multiple(true)))]
#[command(mut_arg("timeout", needs(WAITING)))]
pub(crate) struct SendArgs {
    /// Wait until the work has ended; exit with an error unless it succeeded
    #[arg(long)]
    wait: bool,
    /// Wait as with --wait, and print the progress
    ///
    /// It prints each step of a job, each log line and sample completions. For a sweep or a
    /// pipeline, it prints the latest step of each job.
    #[arg(long)]
    pub(crate) follow: bool,
    #[command(flatten)]
    pub(crate) timeout: Timeout,
    /// Run all checks, and show where the fleet would place the work now; send nothing
    ///
    /// It says which GPU would take the work and when, and fails if the submission would. With
    /// --verbose or in a pipe, it also shows the first rows. A dry run of an earlier job with new files
    /// downloads the job's other files, except base weights in safetensors, and checks them on your
    /// machine.
    ///
    /// If no coordinator answers within 2 seconds, or `sweep` has no login, a note says that
    /// admission and placement were left out. A viewer gets a warning, and none of the
    /// coordinator's checks except the placement of single jobs. If the base's weights are not on
    /// this machine and other files would be uploaded, a note says that their headers were not
    /// checked. If a pipeline's base has its weights only on the hub, the dry run reuses no
    /// results, so every stage must fit a GPU.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not check model, adapter and rows before the work is queued
    ///
    /// This check, the preflight, runs on your machine before any upload if the files are there,
    /// and otherwise on the coordinator, in a sandbox like a trainer's. It cannot find bad rows
    /// beyond those that it reads, or changed training rows of a resumed run unless it reads all of
    /// them. Nor can it tell that an adapter or a resumed run has another base, if that
    /// base is quantised.
    #[arg(long)]
    pub(crate) skip_check: bool,
    /// Name in lists [default: from the recipe, or the earlier job]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Tag for `job list --tag`; may be given several times
    ///
    /// It adds to the tags that the job inherits, while `--note` replaces an inherited note. Trials
    /// and stages inherit the tags and note of their command, but a reused result keeps its own.
    /// `job retry` and `job resume` inherit both from the earlier job. `job clone`,
    /// `sweep best --submit` and a copy made in the web UI inherit only the tags. `eval --fleet` and
    /// `merge --fleet` inherit nothing.
    #[arg(long = "tag", alias = "tags", value_name = "TAG")]
    #[arg(value_delimiter = ',', value_parser = parse_tag)]
    tags: Vec<String>,
    /// Note on the work, which `job show` prints
    #[arg(long, value_name = "TEXT", value_parser = parse_note)]
    note: Option<String>,
    /// Priority; a higher one goes first [default: from the recipe, or the earlier job]
    ///
    /// A pipeline gives it to all its stages.
    #[arg(long, allow_negative_numbers = true)]
    pub(crate) priority: Option<i32>,
    /// User whose fair share the work counts towards [default: the current user]
    ///
    /// In a fleet with tokens, the current user is that of your token, and only an admin may name
    /// another. Otherwise it is the one in USER or LOGNAME, or else nobody.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
}

impl SendArgs {
    pub(crate) fn waits(&self) -> bool {
        self.wait || self.follow
    }

    /// Reports a missing login or coordinator before a recipe's files are downloaded. A recipe with
    /// only local files gets its own errors first, and a dry run needs no fleet.
    pub(crate) async fn require_fleet(
        &self,
        context: &Context,
        recipes: &[&RecipeOnDisk],
    ) -> Result<(), Failure> {
        if !self.dry_run && recipes.iter().any(|recipe| recipe.may_download()) {
            let client = context.client()?;
            Box::pin(client.agents()).await?;
        }
        Ok(())
    }

    /// Refuses flags that a command would ignore, because it submits only with the flag `needed`.
    /// Releases accept `--wait` and `--priority` there.
    pub(crate) fn refuse_without(&self, needed: &str) -> Result<(), Failure> {
        let flags = [
            ("--follow", self.follow),
            ("--timeout", self.timeout.is_given()),
            ("--dry-run", self.dry_run),
            ("--skip-check", self.skip_check),
            ("--name", self.name.is_some()),
            ("--tag", !self.tags.is_empty()),
            ("--note", self.note.is_some()),
            ("--user", self.user.is_some()),
        ];
        let given = flags.iter().find(|(_, is_given)| *is_given);
        given.map_or(Ok(()), |(flag, _)| Err(Failure::usage(&format!("{flag} needs {needed}"))))
    }

    /// Returns the tags and notes of a submission whose jobs have `inherited` these, if any.
    pub(super) fn annotations(&self, inherited: &[Annotation]) -> Result<Vec<Annotation>, Failure> {
        let change = AnnotationChange {
            add: self.tags.clone(),
            note: self.note.clone(),
            remove: Vec::new(),
        };
        if change == AnnotationChange::default() && inherited.iter().all(Annotation::is_empty) {
            return Ok(Vec::new());
        }
        let earlier = if inherited.is_empty() { &[Annotation::default()] } else { inherited };
        let changed: Result<_, _> = earlier.iter().map(|it| it.changed(&change)).collect();
        changed.map_err(|why| Failure::usage(&format!("--tag: {why}")))
    }

    /// Applies the flags to a job without a recipe.
    pub(super) fn apply(&self, spec: JobSpec) -> JobSpec {
        let name = self.name.clone().unwrap_or(spec.name);
        JobSpec { name, priority: self.priority.unwrap_or(spec.priority), ..spec }
    }
}

/// Flags for work with a recipe.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct TrainingArgs {
    #[command(flatten)]
    pub(crate) send: SendArgs,
    /// Run only on a GPU whose name contains this text, such as "RTX 4000"
    #[arg(long, value_name = "NAME")]
    gpu: Option<String>,
    /// Run only on an agent with this label; may be given several times
    #[arg(long = "label", value_name = "WORD")]
    labels: Vec<String>,
}

impl TrainingArgs {
    /// Returns whether a flag chooses GPUs or agents.
    pub(crate) fn places(&self) -> bool {
        self.gpu.is_some() || !self.labels.is_empty()
    }

    /// Sets the keys that have flags.
    pub(crate) fn apply(&self, file: &mut RecipeKeys) {
        file.name = self.send.name.clone().or(file.name.take());
        file.priority = self.send.priority.or(file.priority);
        file.gpu = self.gpu.clone().or(file.gpu.take());
        if !self.labels.is_empty() {
            file.labels = Some(self.labels.clone());
        }
    }

    /// Returns the recipe of an earlier job after `changes` and the flags.
    pub(crate) fn changed(
        &self,
        earlier: &RecipeKeys,
        changes: &Changes,
        output: &Output,
    ) -> Result<RecipeKeys, Failure> {
        if changes.touches("sweep") {
            return Err(Failure::usage("--set sweep: a clone is one job")
                .hint("`fleetune job clone JOB --print` writes the recipe for `fleetune sweep`"));
        }
        let mut file = changes.apply(earlier)?.announced(output);
        self.apply(&mut file);
        Ok(file)
    }
}
