//! Jobs, weights or rows that a command takes for a [`JobRef`].

use std::collections::HashSet;
use std::str::FromStr;

use fleetune_proto::Client;
use fleetune_shared::registry::ModelRef;
use fleetune_shared::view_query::Candidates;
use fleetune_shared::{
    ArtifactKind, JobId, JobLookup, JobRef, JobRefError, RefPrecedence, Weights,
};

use super::job_weights::JobWeights;
use super::meaning::{Extent, Meaning, choice_note};
use super::pull::best_job;
use super::resolver::{Resolved, Selected, resolve, tell};
use super::user::is_foreign;
use crate::Failure;

/// Reference to jobs on the command line or in a recipe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selector {
    pub(crate) reference: JobRef,
    precedence: RefPrecedence,
}

impl FromStr for Selector {
    type Err = JobRefError;
    fn from_str(text: &str) -> Result<Self, JobRefError> {
        Ok(Self::of_job(text.parse()?))
    }
}

impl Selector {
    /// Reads a reference as commands about jobs do.
    pub(crate) fn of_job(reference: JobRef) -> Self {
        Self { reference, precedence: RefPrecedence::Job }
    }

    /// Reads a reference as the name of a result.
    pub(crate) fn of_result(reference: JobRef) -> Self {
        Self { reference, precedence: RefPrecedence::Sweep }
    }

    /// Returns whether the selector is a range such as 7-9, however many of those jobs are left.
    pub(crate) fn is_range(&self) -> bool {
        matches!(self.reference.target(), JobLookup::Range(..))
    }

    /// Returns the first meaning that exists, with the weights that it chooses, and names the others.
    async fn find(
        &self,
        client: &Client,
        among: Candidates,
        extent: Extent,
    ) -> Result<(Selected, Option<Weights>), Failure> {
        let (text, target) = (self.reference.to_string(), self.reference.target());
        if let (JobLookup::Number(id), true) = (target, text.starts_with('0')) {
            tell(&format!("`{text}` is job {id}; a job of this name is `name:{text}`"));
        }
        let found = Box::pin(resolve(client, &self.reference, self.precedence, among)).await?;
        if let Some(found) = found {
            self.tell_choice(&found, extent);
            return Ok((found.selected, found.weights));
        }
        Err(Failure::new("not_found", target.not_found()).hint(match target {
            _ if self.reference.saved().is_some() => {
                "this names a checkpoint; name its job by number"
            }
            _ if ModelRef::prefixed(&text).is_some() => {
                "this command takes a job; `fleetune model show NAME` shows a registered model, and the jobs of its versions"
            }
            JobLookup::Last => "`fleetune submit RECIPE` sends one",
            JobLookup::Sweep(_) => "`fleetune sweep list` lists them",
            JobLookup::Named(name) if name.contains('@') => "weights are @best or @latest, and a registered model begins with `model:`",
            JobLookup::Named(_) => {
                "`fleetune job list --all` lists jobs; name one of another user by its number"
            }
            JobLookup::Number(_) | JobLookup::Range(..) => "`fleetune job list --all` lists them",
        }))
    }

    fn tell_choice(&self, found: &Resolved, extent: Extent) {
        if let Some(note) = choice_note(&self.reference, &found.meanings, extent) {
            tell(&note);
        }
    }

    /// Says what else the reference could mean, where the coordinator has taken the model of `job`.
    pub(crate) async fn tell_others(&self, client: &Client, job: JobId) -> Result<(), Failure> {
        let search =
            Box::pin(resolve(client, &self.reference, self.precedence, Candidates::Models));
        // Without a token, the coordinator also takes the job of another user for a name.
        if let Some(found) = search.await?
            && found.meanings.first().and_then(Meaning::job) == Some(job)
        {
            self.tell_choice(&found, Extent::One);
        }
        Ok(())
    }

    /// Returns the meaning for a comparison, which takes all jobs of a name or a sweep.
    pub(crate) async fn compared(&self, client: &Client) -> Result<Selected, Failure> {
        self.select(client, Candidates::Trainings, Extent::Compared).await
    }

    /// Returns the meaning for a command that takes no weights.
    async fn select(
        &self,
        client: &Client,
        among: Candidates,
        extent: Extent,
    ) -> Result<Selected, Failure> {
        match self.find(client, among, extent).await? {
            (found, None) => Ok(found),
            (_, Some(weights)) => {
                let message = format!("`{}` names weights, expected a job", self.reference);
                Err(Failure::usage(&message).hint(format!("leave out @{weights}")))
            }
        }
    }

    /// Returns the last job of any kind, if the reference is `last`.
    pub(crate) async fn last_of_any_kind(&self, client: &Client) -> Result<Option<JobId>, Failure> {
        if *self.reference.target() != JobLookup::Last {
            return Ok(None);
        }
        Ok(client.last_job(Candidates::All).await?.map(|job| job.id))
    }

    /// Returns the number of the selected job. Fails if several are selected.
    pub(crate) async fn resolve_one(&self, client: &Client) -> Result<JobId, Failure> {
        let found = self.select(client, Candidates::All, Extent::One).await?;
        let Selected::Sweep(sweep) = &found else { return found.one(client).await };
        let so_far = if sweep.phase.is_final() { "" } else { " so far" };
        let role = match sweep.mean_over_seeds {
            Some(_) => "has the first seed of the best group",
            None => "is the best trial",
        };
        let id = found.one(client).await?;
        tell(&format!("job {id} {role}{so_far}"));
        Ok(id)
    }

    /// Returns the jobs of several selectors in their order, each once.
    pub(crate) async fn resolve_all(
        selectors: &[Self],
        client: &Client,
    ) -> Result<Vec<JobId>, Failure> {
        Self::resolve_checked(selectors, client, |_| Ok(())).await
    }

    /// Returns the jobs to change or remove. Without a token, `last` may be another user's job, which
    /// is refused.
    pub(crate) async fn resolve_own(
        selectors: &[Self],
        client: &Client,
    ) -> Result<Vec<JobId>, Failure> {
        let check = |found: &Selected| match found {
            Selected::Last(job) if is_foreign(client, &job.user) => {
                let message = format!("the last job, {}, belongs to `{}`", job.id, job.user);
                Err(Failure::new("refused", message).hint("name the job by its number"))
            }
            _ => found.refuse_sweep(),
        };
        Self::resolve_checked(selectors, client, check).await
    }

    /// As [`Self::resolve_all`], where `check` may refuse the meaning of a selector.
    pub(crate) async fn resolve_checked(
        selectors: &[Self],
        client: &Client,
        check: impl Fn(&Selected) -> Result<(), Failure>,
    ) -> Result<Vec<JobId>, Failure> {
        let (mut jobs, mut seen) = (Vec::new(), HashSet::new());
        for selector in selectors {
            let found = selector.select(client, Candidates::All, Extent::One).await?;
            check(&found)?;
            jobs.extend(found.jobs(client).await?.into_iter().filter(|id| seen.insert(*id)));
        }
        Ok(jobs)
    }

    /// Returns the job of a model, and the weights that the reference or else `--weights` chooses.
    /// Only trainings and merges count as the last job.
    pub(crate) async fn resolve_model(
        &self,
        client: &Client,
        flag: Option<Weights>,
    ) -> Result<(JobId, Option<Weights>), Failure> {
        let (found, choice) = self.find(client, Candidates::Models, Extent::One).await?;
        if let Some((named, given)) = choice.zip(flag).filter(|(a, b)| a != b) {
            return Err(Failure::usage(&format!("@{named} contradicts --weights {given}")));
        }
        Ok((found.one(client).await?, choice.or(flag)))
    }

    /// Asks the coordinator for generated rows: a result, or else those of a checkpoint. Only jobs of
    /// `task: generate` count as the last job.
    pub(crate) async fn rows(&self, client: &Client) -> Result<JobWeights, Failure> {
        let id =
            self.select(client, Candidates::Generations, Extent::One).await?.one(client).await?;
        let job = client.job(id).await?;
        if !job.kind().makes_rows() {
            return Err(Failure::new(
                "not_found",
                format!("job {id} is of kind {}, and has no rows", job.kind),
            )
            .hint(format!(
                "`fleetune generate job:{id} --data ROWS` generates rows with a trained model"
            )));
        }
        JobWeights::of(client, id, None).await
    }

    /// Asks the coordinator for a result of any kind, or for the weights of a checkpoint.
    pub(crate) async fn files(
        &self,
        client: &Client,
        flag: Option<Weights>,
    ) -> Result<JobWeights, Failure> {
        let Some(path) = self.reference.saved() else {
            let (id, choice) = self.resolve_model(client, flag).await?;
            return JobWeights::of(client, id, choice).await;
        };
        let path = path.map_err(|why| Failure::usage(&why.to_string()))?;
        if flag.is_some() {
            return Err(Failure::usage(&format!(
                "`{path}` names its weights; leave out --weights"
            )));
        }
        JobWeights::of_saved(client, path).await
    }

    /// Asks the coordinator for the files of the model or adapter.
    pub(crate) async fn weights(
        &self,
        client: &Client,
        flag: Option<Weights>,
    ) -> Result<JobWeights, Failure> {
        let weights = self.files(client, flag).await?;
        let id = weights.job.id;
        if weights.job.kind().makes_rows() {
            let message = format!("job {id} generates rows, and has no model or adapter");
            return Err(Failure::new("not_found", message).hint(format!(
                "`dataset_name: job:{id}` trains on these rows, and `fleetune generate --job \
                 {id} --out FILE` fetches them"
            )));
        }
        if weights.artifact.kind == ArtifactKind::Report {
            let message = format!("job {id} is an evaluation, and has no model or adapter");
            return Err(
                Failure::new("not_found", message).hint("name the training job that was evaluated")
            );
        }
        Ok(weights)
    }
}

impl Selected {
    /// Refuses a sweep where it could mean its best trial or all of them.
    pub(crate) fn refuse_sweep(&self) -> Result<(), Failure> {
        let Self::Sweep(sweep) = self else { return Ok(()) };
        let name = sweep.name_in_command();
        Err(Failure::new("not_found", format!("`{name}` is a sweep, expected a job")).hint(
            format!(
                "`fleetune sweep VERB {name}` or `--sweep {name}` takes its trials; name a \
                 single trial by its job number"
            ),
        ))
    }

    /// Returns the jobs: of a name the newest, and of a sweep the best.
    async fn jobs(self, client: &Client) -> Result<Vec<JobId>, Failure> {
        Ok(match self {
            Self::Jobs(jobs) => jobs,
            Self::Last(job) => vec![job.id],
            Self::Named(jobs) => vec![jobs[0]],
            Self::Sweep(sweep) => vec![best_job(client, &sweep).await?.id],
        })
    }

    async fn one(self, client: &Client) -> Result<JobId, Failure> {
        match self.jobs(client).await?.as_slice() {
            [one] => Ok(*one),
            all => Err(Failure::usage(&format!("{} jobs are selected, expected one", all.len()))),
        }
    }
}
