//! Texts of notifications.

use fleetune_shared::view::{JobPhase, JobView};
use fleetune_shared::{SweepPhase, SweepView};
use serde::Serialize;

/// Body of a notification, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Message {
    /// Sentence for people, under the name that Slack and Mattermost expect.
    pub(super) text: String,
    /// The same sentence for Discord.
    content: String,
    /// `job` or `sweep`.
    kind: &'static str,
    /// Number of the job or name of the sweep.
    id: String,
    name: String,
    pub(super) user: String,
    phase: String,
}

fn message(
    kind: &'static str,
    id: String,
    name: &str,
    user: &str,
    phase: &str,
    text: String,
) -> Message {
    let (name, user, phase) = (name.to_owned(), user.to_owned(), phase.to_owned());
    Message { content: text.clone(), text, kind, id, name, user, phase }
}

pub(super) fn about_job(job: &JobView) -> Message {
    let end = match job.phase {
        JobPhase::Succeeded => {
            let summary = job.summary.as_ref();
            let eval = summary.and_then(|it| it.eval_loss_last);
            let loss = eval.map(|loss| format!(": held-out loss {loss:.4}"));
            format!("has succeeded{}", loss.unwrap_or_default())
        }
        JobPhase::Failed => {
            let why = job.failure.as_ref().map_or("", |failure| failure.message.as_str());
            format!("has failed: {why}")
        }
        phase => format!("was {}", phase.as_str()),
    };
    let text = format!("job {} {} {end}", job.id, job.name);
    message("job", job.id.to_string(), &job.name, &job.user, job.phase.as_str(), text)
}

pub(super) fn about_sweep(sweep: &SweepView) -> Message {
    let best = sweep.best().and_then(|best| {
        let value = best.results.last()?.value?;
        let values = best.values.iter().map(|(key, value)| format!("{key} {value}"));
        let values = values.collect::<Vec<_>>().join(", ");
        Some(format!(": best {} {value:.4} with {values}", sweep.metric))
    });
    let (name, phase) = (&sweep.name, sweep.phase.as_str());
    let verb = if sweep.phase == SweepPhase::Cancelled { "was" } else { "has" };
    let best = best.unwrap_or_else(|| ": no trial is complete".into());
    let text = format!("sweep {name} {verb} {phase}{best}");
    message("sweep", name.clone(), name, &sweep.user, phase, text)
}
