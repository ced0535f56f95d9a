//! `fleetune job tag` and `fleetune job note`.

use clap::Args;
use fleetune_shared::AnnotationChange;
use fleetune_shared::view::JobView;

use super::change::change_each;
use super::selection::JobArgs;
use crate::Failure;
use crate::context::Context;
use crate::fleet::show_whole_jobs;

/// Add tags to jobs, or remove some
#[derive(Debug, Args)]
#[command(override_usage = "fleetune job tag [OPTIONS] <JOB|--sweep NAME> [TAG]...")]
pub(crate) struct Tag {
    #[command(flatten)]
    words: Words,
    /// Tag to remove; may be given several times
    #[arg(long, value_name = "TAG", value_delimiter = ',')]
    remove: Vec<String>,
}

/// Replace the note of jobs.
///
/// An empty text (`''`) removes the note.
#[derive(Debug, Args)]
#[command(override_usage = "fleetune job note [OPTIONS] <JOB|--sweep NAME> <TEXT>")]
pub(crate) struct Note {
    #[command(flatten)]
    words: Words,
}

#[derive(Debug, Args)]
struct Words {
    /// A job or a range (7, 3-5, last, a name), and then the tags or the note
    #[arg(value_name = "JOB|TEXT", required_unless_present = "sweep")]
    words: Vec<String>,
    /// The trials that this sweep has now, or the `last` one
    #[arg(long, value_name = "NAME")]
    sweep: Option<String>,
}

impl Words {
    /// Returns the jobs, and the words after them.
    fn split(self) -> Result<(JobArgs, Vec<String>), Failure> {
        let mut words = self.words.into_iter();
        let jobs = words.by_ref().take(self.sweep.is_none().into());
        let jobs = jobs.map(|word| word.parse()).collect::<Result<_, _>>()?;
        Ok((JobArgs { jobs, sweep: self.sweep }, words.collect()))
    }
}

impl Tag {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (jobs, words) = self.words.split()?;
        if words.is_empty() && self.remove.is_empty() {
            return Err(Failure::usage("expected a tag after the job, or --remove")
                .hint("`fleetune job tag 7 baseline` gives job 7 the tag `baseline`"));
        }
        let add = words.iter().flat_map(|word| word.split(',')).map(Into::into).collect();
        apply(context, &jobs, AnnotationChange { add, remove: self.remove, note: None }).await
    }
}

impl Note {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (jobs, mut words) = self.words.split()?;
        if words.len() != 1 {
            return Err(Failure::usage("expected one text after the job")
                .hint("`fleetune job note 7 'fewer rows'` sets the note, and '' removes it"));
        }
        apply(context, &jobs, AnnotationChange { note: words.pop(), ..Default::default() }).await
    }
}

async fn apply(context: &Context, jobs: &JobArgs, change: AnnotationChange) -> Result<(), Failure> {
    change.check().map_err(|why| Failure::usage(&why.to_string()))?;
    let (client, output) = (context.client()?, &context.output);
    let ids = jobs.own(&client, output, |_| true).await?;
    let annotate = async |id| {
        let job = client.annotate(id, change.clone()).await;
        if let Some(warning) = job.as_ref().ok().and_then(|it| late_tag_warning(it, &change)) {
            output.warn(&warning);
        }
        job
    };
    show_whole_jobs(&change_each(jobs, &ids, output, annotate).await?, output)
}

/// Returns a warning if a job gets a tag after its files are gone, since a tag can be meant to keep them.
fn late_tag_warning(job: &JobView, change: &AnnotationChange) -> Option<String> {
    (job.files_removed_ms.is_some() && !change.add.is_empty()).then(|| {
        format!("the files of job {} are already removed, and no tag restores them", job.id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::tests::views;

    #[test]
    fn only_a_new_tag_of_a_job_without_files_gives_a_warning() {
        let mut job = views::jobs().remove(0);
        let keep = AnnotationChange { add: vec!["keep".into()], ..AnnotationChange::default() };
        assert_eq!(late_tag_warning(&job, &keep), None);
        job.files_removed_ms = Some(1);
        assert!(late_tag_warning(&job, &keep).unwrap().contains("already removed"));
        assert_eq!(late_tag_warning(&job, &AnnotationChange::default()), None);
    }
}
