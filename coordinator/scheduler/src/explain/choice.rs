//! Reason for the GPU of a job: its last move, or else a comparison with the other GPUs as they are now.

use fleetune_shared::view::{GpuVerdict, Verdict};

use super::ExplainContext;
use crate::placement::arrivals::reserved;
use crate::placement::moves::move_obstacle;
use crate::placement::{NEAR_TIE, assignments_now};
use crate::state::speed::Evidence;
use crate::state::{Agent, Command, Job};

const GAIN_RULE: &str = "a job moves only if that saves enough time, it ends within that agent's \
    hours, and moves are on (see `fleetune docs scheduling-and-quotas#moves`)";

impl ExplainContext<'_> {
    /// Returns the reason of a waiting job that moves, or whose only GPUs are the targets of moves.
    pub(super) fn move_reason(&self, job: &Job, gpus: &[GpuVerdict]) -> Option<String> {
        let reserved = reserved(self.state, self.now_ms());
        if let Some(own) = self.state.pending_move(job).filter(|it| reserved.contains_key(&it.to)) {
            return Some(format!("moves {own}"));
        }
        let mut fitting = gpus.iter().filter(|it| it.verdict == Verdict::Fits).map(|it| &it.agent);
        let agent = fitting.next()?;
        let mover = reserved.get(agent)?.id;
        let has_no_other = fitting.all(|it| reserved.contains_key(it));
        has_no_other.then(|| format!("`{agent}` is reserved for job {mover}, which moves there"))
    }

    /// Returns why a job has its GPU, or is about to get it; `None` if speed plays no part.
    pub(super) fn choice_reason(&self, job: &Job, gpus: &[GpuVerdict]) -> Option<String> {
        let kind = job.spec.kind();
        let leaves = job.stop_cause().is_some() || self.state.pending_move(job).is_some();
        if gpus.len() < 2 || leaves || kind.serves() || kind.merges() {
            return None;
        }
        let Some(lease) = job.lease() else {
            let agent = self.next_agent(job)?;
            return Some(format!(
                "it gets `{}`: {}",
                agent.name,
                self.comparison(job, agent, gpus)
            ));
        };
        let agent = self.state.agent(&lease.agent)?;
        if lease.preempted_by.is_some() || agent.owner_availability().evicts_jobs() {
            return None;
        }
        let last = self.state.moves_of(job.id).last();
        Some(match last.filter(|it| it.to == agent.name && it.attempt.next() == job.attempt) {
            Some(last) => format!("it has moved {last}; {}", self.comparison(job, agent, gpus)),
            None => self.comparison(job, agent, gpus),
        })
    }

    /// Returns the agent that a waiting job gets in the next round, in a fleet with measured speeds.
    fn next_agent(&self, job: &Job) -> Option<&Agent> {
        if !job.is_waiting() || self.state.speed_model().is_empty() {
            return None;
        }
        let agents = self.next_agents.get_or_init(|| {
            let assigned = |command| match command {
                Command::Assign { job, agent, .. } => Some((job, agent)),
                _ => None,
            };
            let commands = assignments_now(self.state, self.liveness, self.now_ms());
            commands.into_iter().filter_map(assigned).collect()
        });
        self.state.agent(agents.get(&job.id)?)
    }

    /// Compares a job's GPU with the fastest other one that could run it.
    fn comparison(&self, job: &Job, own: &Agent, gpus: &[GpuVerdict]) -> String {
        let model = self.state.speed_model();
        let could_run = |it: &&GpuVerdict| {
            it.agent != own.name
                && matches!(it.verdict, Verdict::Fits | Verdict::Busy | Verdict::Full)
        };
        let others = gpus.iter().filter(could_run);
        let others = others.filter_map(|it| Some((it, self.state.agent(&it.agent)?)));
        let others = others.map(|(gpu, agent)| (gpu, agent, model.card_for(job, agent)));
        let fastest = others.max_by_key(|(gpu, _, card)| {
            (card.evidence != Evidence::Assumed, card.rank(), gpu.jobs == 0)
        });
        let Some((gpu, other, card)) = fastest else {
            return "no other available GPU can run it".into();
        };
        let (name, own_card) = (&other.name, model.card_for(job, own));
        if card.evidence == Evidence::Assumed {
            return "no other GPU has a measured speed yet".into();
        }
        if own_card.is_passed_over() && job.work_kind().has_steps() {
            return "this GPU is tried again, as other GPUs got the last jobs".into();
        }
        if own_card.is_untried() && !own_card.is_passed_over() {
            return "this GPU is tried, as it has no measured speed".into();
        }
        let (ratio, inverse) = (card.speed / own_card.speed, own_card.speed / card.speed);
        // The speed of its GPU model cannot tell a card from its twins.
        let needed =
            if own.family == other.family { Evidence::Measured } else { Evidence::GpuModel };
        if own_card.evidence < needed {
            return "its GPU has not been compared with the others yet".into();
        }
        if inverse > NEAR_TIE {
            return format!("this GPU is {inverse:.1} times as fast as the next, `{name}`");
        }
        if ratio <= NEAR_TIE {
            return "no other GPU is clearly faster".into();
        }
        let work = model.cost(job.work_kind());
        let steps = job.steps_left().or_else(|| work.typical_steps());
        let ms_on =
            |agent: &Agent| Some(model.time_of_steps(steps?, job, agent)?.total_ms() as f64);
        let gains_little =
            ms_on(other).zip(ms_on(own)).is_some_and(|(there, here)| there * NEAR_TIE >= here);
        let obstacle = if gpu.jobs > 0 || gpu.verdict != Verdict::Fits {
            "but busy"
        } else if !job.is_waiting() {
            let obstacle = move_obstacle(self.state, job, other, self.now_ms());
            let rule = obstacle.as_deref().unwrap_or(GAIN_RULE);
            return format!("`{name}` is {ratio:.1} times as fast, and idle now, but {rule}");
        } else if self.next_agents.get().is_some_and(|all| all.values().any(|it| it == name)) {
            "but another job gets it"
        } else if gains_little && work.fetch_ms_on(other) > work.fetch_ms_on(own) {
            "but lacks the base model"
        } else {
            "but is passed over (see `fleetune docs fleet-rules#choice-of-a-gpu`)"
        };
        format!("`{name}` is {ratio:.1} times as fast, {obstacle}")
    }
}
