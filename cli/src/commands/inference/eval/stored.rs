//! Stored answers: in a file, in the folder of a result, or with a job.

use std::fs::File;
use std::io::BufReader;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use fleetune_analysis::Answers;
use fleetune_analysis::score::{Score, Summary};
use fleetune_proto::Client;
use fleetune_scheduler::compare::direction::Directions;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::view::JobView;
use fleetune_shared::{Artifact, ArtifactFile, JobId, JobRef, Weights};

use crate::Failure;
use crate::context::Context;
use crate::fleet::{JobWeights, PullRecord, Selector, evaluated};
use crate::model_card::read_card;
use crate::output::{Output, sanitize_line};

/// Name of the model without an adapter.
pub(super) const BASE: &str = "base";
const NO_ANSWERS_HINT: &str = "`fleetune eval` keeps answers, and so does a training with `eval_tasks`, \
                         `predict_with_generate` or `scorers`";

/// Answers of one model, with their file.
pub(super) struct Stored {
    path: PathBuf,
    pub(super) answers: Answers,
    /// The evaluation job that wrote them, if one did.
    pub(super) evaluation: Option<Box<JobView>>,
}

/// Answers of a model and of its base.
pub(super) struct Source {
    pub(super) name: String,
    pub(super) own: Stored,
    pub(super) base: Option<Stored>,
    pub(super) directions: Directions,
    pub(super) main: Option<MainScore>,
}

/// Returns the `main` score if both models have it for each row, or else the first that they have.
pub(super) fn leading_score<'a>(
    own: &'a Answers,
    other: Option<&Answers>,
    main: Option<&MainScore>,
) -> Option<Score<'a>> {
    let found = main.and_then(|main| Score::all(own).into_iter().find(|it| main.is(it.name())));
    let shared =
        found.filter(|it| other.is_none_or(|other| Score::named(other, it.name()).is_ok()));
    shared.or_else(|| Score::main(own, other))
}

/// Returns the summary of some answers with the `main` score first.
pub(super) fn summary_led_by(answers: &Answers, main: Option<&MainScore>) -> Summary {
    let mut summary = Summary::of(answers);
    summary.metrics.sort_by_key(|it| main.is_none_or(|main| !main.is(&it.name)));
    summary
}

/// Returns whether the name of a source is a path, which comes before a job or a version of that name.
pub(super) fn names_path(name: &str) -> bool {
    Path::new(name).symlink_metadata().is_ok() || name.ends_with(".jsonl")
}

fn open(path: &Path) -> Result<BufReader<File>, Failure> {
    File::open(path).map(BufReader::new).map_err(|error| Failure::io(path, &error))
}

impl Stored {
    fn read(path: &Path, adapter: Option<&str>) -> Result<Self, Failure> {
        let answers = Answers::read(open(path)?, adapter).map_err(|it| Failure::io(path, &it))?;
        Ok(Self { path: path.into(), answers, evaluation: None })
    }

    pub(super) fn open(&self) -> Result<BufReader<File>, Failure> {
        open(&self.path)
    }

    /// Returns the main score that a pull has recorded. An unreadable record only gives a warning.
    fn pulled_main_score(&self, output: &Output) -> Result<Option<MainScore>, Failure> {
        match PullRecord::main_score_of(&self.path) {
            Err(Failure::Error(why)) => {
                output.warn(&sanitize_line(&format!("the main score is unknown: {}", why.message)));
                Ok(None)
            }
            other => other,
        }
    }

    fn has_scorers(&self) -> bool {
        Score::all(&self.answers).iter().any(|it| !it.is_of_verdicts())
    }

    /// Returns the answers of another model in the same file, if it has them.
    pub(super) fn of_adapter(&self, name: &str) -> Result<Option<Self>, Failure> {
        let is_there = self.answers.adapters().iter().any(|it| it == name);
        is_there.then(|| Self::read(&self.path, Some(name))).transpose()
    }
}

impl Source {
    /// Finds the answers that `name` stands for. Those of a job are downloaded to `scratch`.
    pub(super) async fn find(
        context: &Context,
        name: &str,
        scratch: &Path,
    ) -> Result<Self, Failure> {
        if Path::new(name).is_dir() {
            return Self::of_folder(name, &context.output);
        } else if names_path(name) {
            return Self::of_file(name, &context.output);
        }
        let reference =
            name.parse::<JobRef>().map_err(|error| Failure::usage(&error.to_string()))?;
        let (client, selector) = (context.client()?, Selector::of_job(reference));
        let weights = match selector.reference.weights() {
            Some(_) => selector.weights(&client, None).await?,
            None => JobWeights::of(&client, selector.resolve_one(&client).await?, None).await?,
        };
        weights.announce(&context.output);
        let own = fetch(&client, weights.artifact.answers(), scratch).await?;
        let mut own = Stored::read(&own.ok_or_else(|| missing(&weights))?, None)?;
        if weights.job.kind().makes_scores() {
            own.evaluation = Some(Box::new(weights.job.clone()));
        }
        let base = fetch(&client, weights.artifact.file(Artifact::BASE_ANSWERS), scratch).await?;
        let base = base.map(|path| Stored::read(&path, None)).transpose()?;
        let model = evaluated(&client, &weights.job).await?.and_then(|it| it.job);
        let name = match model {
            Some(model) => format!("job:{model} (evaluation {})", weights.job.id),
            None => weights.reference(),
        };
        if let Some(mark) = own.evaluation.as_ref().and_then(|it| it.score_mark.as_ref()) {
            context.output.warn(&sanitize_line(&format!("{name}: {mark}")));
        }
        let directions = if own.has_scorers() {
            directions_of(&client, weights.job.id).await?
        } else {
            Directions::default()
        };
        Ok(Self { name, own, base, directions, main: weights.job.main_score.clone() })
    }

    fn of_folder(name: &str, output: &Output) -> Result<Self, Failure> {
        let read = |file: &str| {
            let path = Path::new(name).join(file);
            let is_there = path.try_exists().map_err(|error| Failure::io(&path, &error))?;
            is_there.then(|| Stored::read(&path, None)).transpose()
        };
        let own = [Artifact::EVAL_ANSWERS, Artifact::ANSWERS]
            .into_iter()
            .find_map(|it| read(it).transpose());
        let missing = || {
            Failure::new("not_found", format!("{name}: the folder has no answers"))
                .hint(NO_ANSWERS_HINT)
        };
        let own = own.ok_or_else(missing)??;
        let needs_card = own.has_scorers() || own.answers.analysis().labels.is_some();
        let card = if needs_card { read_card(Path::new(name)) } else { Ok(None) };
        let ranking = match card
            .and_then(|it| Ok(it.as_ref().map(fleetune_card::ModelCard::ranking).transpose()?))
        {
            // The answers are readable without their card.
            Err(Failure::Error(why)) => {
                let unknown = format!("the main score of {name} and its direction are unknown");
                output.warn(&sanitize_line(&format!("{unknown}: {}", why.message)));
                None
            }
            other => other?,
        };
        let main = match &ranking {
            Some(it) => Some(MainScore::of_training(&it.metric)),
            None => own.pulled_main_score(output)?,
        };
        let directions = ranking.map(Directions::by).unwrap_or_default();
        Ok(Self { name: name.into(), own, base: read(Artifact::BASE_ANSWERS)?, directions, main })
    }

    /// Takes the first model of a file that is not the base.
    fn of_file(name: &str, output: &Output) -> Result<Self, Failure> {
        let own = Stored::read(Path::new(name), None)?;
        let adapter = own.answers.adapters().iter().min_by_key(|it| *it == BASE).cloned();
        let main = own.pulled_main_score(output)?;
        Self { name: name.into(), own, base: None, directions: Directions::default(), main }
            .with_adapter(adapter.as_deref())
    }

    /// Changes to one of the models in a file.
    pub(super) fn with_adapter(self, name: Option<&str>) -> Result<Self, Failure> {
        let Some(name) = name else { return Ok(self) };
        let own = self.own.of_adapter(name)?.ok_or_else(|| {
            Failure::usage(&match self.own.answers.adapters() {
                [] => "--adapter needs a file that `fleetune eval` wrote without --fleet".into(),
                names => format!("--adapter is `{name}`, expected `{}`", names.join("` or `")),
            })
        })?;
        let base = if name == BASE { None } else { own.of_adapter(BASE)? };
        Ok(Self { name: name.into(), own, base, ..self })
    }
}

/// Returns the directions of the training behind a job's answers, if the user may read it.
async fn directions_of(client: &Client, mut id: JobId) -> Result<Directions, Failure> {
    while !client.readable_jobs(&[id]).await?.is_empty() {
        let spec = client.job_spec(id).await?;
        match Directions::of_job(id, &spec.work) {
            ControlFlow::Break(directions) => return Ok(directions),
            ControlFlow::Continue(earlier) => id = earlier,
        }
    }
    Ok(Directions::default())
}

fn missing(JobWeights { job, artifact, .. }: &JobWeights) -> Failure {
    let id = job.id;
    let why = artifact
        .file(Artifact::BASE_ANSWERS)
        .map(|_| format!(": its weights of step {} were not evaluated", artifact.step));
    let has_best = job.weights(Some(Weights::Best)).is_some_and(|it| it.answers().is_some());
    let hint = match job.evaluations.last() {
        Some(last) => {
            format!("`fleetune answers {last}` shows the answers of its last evaluation job")
        }
        None if has_best => {
            format!("`fleetune answers {id}@best` shows the answers of its best weights")
        }
        None if why.is_some() => {
            format!("`fleetune eval {id} --fleet --data FILE` evaluates these weights")
        }
        None if job.rewards.is_some() => format!(
            "`fleetune job show {id} --verbose` and the web UI show samples of its training, and \
             `log_completions: true` saves all; `fleetune eval {id} --fleet --data FILE` makes answers"
        ),
        None => NO_ANSWERS_HINT.into(),
    };
    Failure::new("not_found", format!("job {id} has no answers{}", why.unwrap_or_default()))
        .hint(hint)
}

/// Downloads a file, if there is one, into `folder`.
pub(super) async fn fetch(
    client: &Client,
    file: Option<&ArtifactFile>,
    folder: &Path,
) -> Result<Option<PathBuf>, Failure> {
    let Some(file) = file else { return Ok(None) };
    let path = folder.join(file.name.as_str());
    client.download(file.blob, file.bytes, &path, |_, _| {}).await?;
    Ok(Some(path))
}

/// Creates a file that the system removes when it is closed.
pub(super) fn scratch_file() -> Result<File, Failure> {
    tempfile::tempfile().map_err(|error| Failure::io(&std::env::temp_dir(), &error))
}
