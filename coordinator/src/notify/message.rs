//! Texts of notifications.

use fleetune_proto::health::Problem;
use fleetune_proto::members::MemberView;
use fleetune_scheduler::state::agent_records::news::AgentNews;
use fleetune_scheduler::state::log::record_change::AgentStanding;
use fleetune_shared::ending::Ending;
use fleetune_shared::recipe::secrets::public_text;
use fleetune_shared::reward_permissions::without_commands;
use fleetune_shared::view::{JobSummary, JobView};
use fleetune_shared::{Device, NotifyTarget, RewardProgress, SweepView};
use serde::Serialize;
use serde_json::{Value, json};

/// Maximum size of a sentence. Discord refuses more than 2,000 characters, and ntfy turns more than
/// 4,096 bytes into an attachment.
pub const TEXT_BYTES_MAX: usize = 2_000;

/// Subject of a notification. `docs/operate/monitor.md` has a table of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Job,
    Sweep,
    Booking,
    Agent,
    Disk,
}

impl Kind {
    /// Returns whether a target gets such messages. A program that was written for a release may
    /// take every input for a job or sweep that has ended.
    pub(super) fn reaches(self, target: &NotifyTarget) -> bool {
        matches!(self, Self::Job | Self::Sweep) || !matches!(target, NotifyTarget::Program(_))
    }
}

/// Body of a notification, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Message {
    /// Sentence for people, under the name that Slack and Mattermost expect.
    text: String,
    /// The same sentence for Discord and ntfy.
    pub(super) content: String,
    /// Tells Discord that `content` calls nobody.
    allowed_mentions: Value,
    pub(super) kind: Kind,
    /// Number of the job, booking or coordinator, name of the sweep, or names of the agents.
    id: String,
    name: String,
    pub(super) user: String,
    phase: String,
    /// `None` unless it is about a job or sweep.
    ending: Option<Ending>,
}

pub(super) fn message(
    kind: Kind,
    id: String,
    name: &str,
    user: &str,
    phase: &str,
    content: String,
) -> Message {
    let mut content = without_commands(&content);
    let (name, user, phase) = (name.to_owned(), user.to_owned(), phase.to_owned());
    if content.len() > TEXT_BYTES_MAX {
        let fits = |end: &usize| content.is_char_boundary(*end);
        let end = (0..=TEXT_BYTES_MAX - '…'.len_utf8()).rfind(fits).unwrap_or(0);
        content.replace_range(end.., "…");
    }
    let (text, allowed_mentions) = (without_mentions(&content), json!({"parse": []}));
    Message { text, content, allowed_mentions, kind, id, name, user, phase, ending: None }
}

/// Keeps names and errors from calling people, as `<!channel>` does in Slack and `@all` in
/// Mattermost.
fn without_mentions(text: &str) -> String {
    let text = text.replace("<!", "&lt;!").replace("<@", "&lt;@");
    let mut quiet = String::new();
    for letter in text.chars() {
        let begins_word = !quiet.ends_with(char::is_alphanumeric);
        quiet.push(letter);
        if letter == '@' && begins_word {
            // A space without width.
            quiet.push('\u{200b}');
        }
    }
    quiet
}

/// Describes the end of a job, with the held-out values of its line in a list.
pub(super) fn about_job(job: &JobView, ending: Ending, listed: &JobSummary) -> Message {
    let loss = listed.eval_loss.map(|loss| format!(": validation loss {loss:.4}"));
    let measured = listed.rewards.or(job.rewards).map(rewards).or(loss).unwrap_or_default();
    let end = match ending {
        Ending::Complete => format!("has succeeded{measured}"),
        Ending::Stopped(cause) => match job.stop.as_ref().zip(job.artifact.as_ref()) {
            Some((stop, result)) => format!(
                "was {} with the {} weights, of step {}{measured}",
                stop.reason, stop.weights, result.step
            ),
            None => ending.unwanted_stop().unwrap_or_else(|| format!("was {}", cause.word())),
        },
        Ending::Failed => {
            let why = job.failure.as_ref().map_or("", |failure| failure.message.as_str());
            format!("has failed: {why}")
        }
        Ending::Cancelled => "was cancelled".into(),
        Ending::Pruned => "was pruned".into(),
    };
    let cpu = if job.device == Some(Device::Cpu) { " (a CPU stood in for the GPU)" } else { "" };
    let text = format!("job {} {} {end}{cpu}", job.id, job.name);
    let (id, phase) = (job.id.to_string(), job.phase.as_str());
    Message { ending: Some(ending), ..message(Kind::Job, id, &job.name, &job.user, phase, text) }
}

/// Describes the problem of a coordinator's disk.
pub(super) fn about_disk(member: &MemberView, problem: &Problem) -> Message {
    let name = member.name();
    let text = format!("coordinator {name}: {problem}; {}", problem.kind.remedy());
    message(Kind::Disk, member.id.to_string(), &name, "", problem.kind.as_str(), text)
}

fn rewards(progress: RewardProgress) -> String {
    let held_out = progress.eval_reward.map(|reward| format!(", validation reward {reward:.4}"));
    let RewardProgress { reward, reward_first, .. } = progress;
    format!(": reward {reward_first:.4} → {reward:.4}{}", held_out.unwrap_or_default())
}

pub(super) fn about_sweep(sweep: &SweepView) -> Message {
    let best = sweep.best_value.map(|value| {
        let values = sweep.best_values.iter();
        let values = values.map(|(key, value)| format!("{key} {}", public_text(key, value)));
        let values = values.collect::<Vec<_>>().join(", ");
        let with = if values.is_empty() { "" } else { " with " };
        let std = sweep.best_std.map_or_else(String::new, |std| format!(" ± {std:.4}"));
        let remark = sweep.best_remark();
        format!(": best {} {value:.4}{std}{with}{values}{remark}", sweep.metric)
    });
    let (name, phase) = (&sweep.name, sweep.phase.as_str());
    let status = sweep.status();
    let best = best.unwrap_or_else(|| format!(": no {} is complete", sweep.ranked_noun()));
    let lost = sweep.losses.message.as_ref().map_or_else(String::new, |lost| format!("; {lost}"));
    let text = format!("sweep {name} {}{best}{lost}", status.clause());
    Message {
        ending: status.ending,
        ..message(Kind::Sweep, name.clone(), name, &sweep.user, phase, text)
    }
}

/// Describes agents with the same standing. The message has all keys of one about a job, and a
/// `phase` that no job or sweep has.
pub(super) fn about_agents(standing: AgentStanding, news: &[AgentNews]) -> Message {
    let (phase, of_one, of_several) = match standing {
        AgentStanding::Gone => ("disappeared", "has disappeared", "have disappeared"),
        AgentStanding::Faulty => ("faulty", "is faulty", "are faulty"),
        AgentStanding::Well => ("back", "is back", "are back"),
    };
    let names: Vec<_> = news.iter().map(|it| it.agent.as_str()).collect();
    let mut parts = vec![match names[..] {
        [name] => format!("agent {name} {of_one}"),
        _ => format!("{} agents {of_several}: {}", names.len(), names.join(", ")),
    }];
    let jobs: Vec<_> = news.iter().flat_map(|it| &it.jobs).map(ToString::to_string).collect();
    if !jobs.is_empty() {
        let noun = if jobs.len() == 1 { "job" } else { "jobs" };
        parts.push(format!("{noun} {} went back to the queue", jobs.join(", ")));
    }
    let fault = |it: &AgentNews| Some(format!("{}: {}", it.agent, it.fault.as_ref()?));
    parts.extend(news.iter().filter_map(fault));
    let id = names.join(",");
    message(Kind::Agent, id.clone(), &id, "", phase, parts.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saying(text: &str) -> Value {
        json!(message(Kind::Job, "1".into(), "a", "ada", "failed", text.into()))
    }

    #[test]
    fn a_message_about_agents_has_the_keys_of_one_about_a_job() {
        let standing = AgentStanding::Gone;
        let gone = |name: &str, job| AgentNews {
            agent: name.parse().unwrap(),
            notified: AgentStanding::Well,
            standing,
            fault: None,
            jobs: vec![fleetune_shared::JobId(job)],
        };
        let sent = json!(about_agents(standing, &[gone("a", 3), gone("b", 5)]));
        assert_eq!(
            sent["text"],
            "2 agents have disappeared: a, b; jobs 3, 5 went back to the queue"
        );
        assert!(sent.as_object().unwrap().keys().eq(saying("").as_object().unwrap().keys()));
        let sent = json!(about_agents(standing, &[gone("a", 3)]));
        assert_eq!(sent["text"], "agent a has disappeared; job 3 went back to the queue");
        assert_eq!([&sent["kind"], &sent["id"], &sent["phase"]], ["agent", "a", "disappeared"]);
    }

    #[test]
    fn a_program_hears_only_of_jobs_and_sweeps() {
        let kinds = [Kind::Job, Kind::Sweep, Kind::Booking, Kind::Agent, Kind::Disk];
        let heard =
            |target: &str| kinds.map(|kind| kind.reaches(&target.parse::<NotifyTarget>().unwrap()));
        assert_eq!(heard("/bin/true"), [true, true, false, false, false]);
        assert_eq!(heard("https://a.example/hook"), [true; 5]);
    }

    #[test]
    fn a_message_calls_nobody() {
        let text = "@everyone <!channel> <@U1> org/model@main 1 < 2";
        let sent = saying(text);
        assert_eq!(sent["content"], text);
        assert_eq!(sent["allowed_mentions"], json!({"parse": []}));
        let quiet = "@\u{200b}everyone &lt;!channel> &lt;@\u{200b}U1> org/model@main 1 < 2";
        assert_eq!(sent["text"], quiet);
    }

    #[test]
    fn rewards_are_told_with_the_held_out_reward() {
        let progress = RewardProgress { reward: 0.5, reward_first: -1.0, ..Default::default() };
        assert_eq!(rewards(progress), ": reward -1.0000 → 0.5000");
        let evaluated = RewardProgress { eval_reward: Some(0.25), ..progress };
        assert!(rewards(evaluated).ends_with("0.5000, validation reward 0.2500"));
    }

    #[test]
    fn a_long_text_is_cut_between_letters() {
        assert_eq!(saying(&"ü".repeat(1_000))["content"], "ü".repeat(1_000));
        assert_eq!(saying(&"ü".repeat(1_001))["content"], "ü".repeat(998) + "…");
    }
}
