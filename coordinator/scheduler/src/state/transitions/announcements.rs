//! Announcements of autoscalers: the leader's decision, and its transition.

use fleetune_shared::demand::Announcement;
use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::{Device, GpuFamily, Offer};

use crate::state::agents::autoscalers::{Autoscaler, Autoscalers};
use crate::state::effect::{Outcome, done};
use crate::state::{Agent, Allocations, Health, State};

/// Measured time for which an announcement counts. A running autoscaler repeats it much sooner.
pub const ANNOUNCEMENT_KEPT_MS: u64 = 6 * 3_600_000;
/// Maximum number of autoscalers of one user.
pub const AUTOSCALERS_PER_USER_MAX: usize = 16;

/// Returns what the log stores of a user's announcement.
///
/// # Errors
/// If it offers no place for a job, or the user has too many other autoscalers.
pub fn announced(state: &State, user: &str, said: Announcement) -> Result<Autoscaler, String> {
    let Announcement { name, kind, allocations_max, max_jobs_per_gpu, is_failing } = said;
    if allocations_max == 0 || max_jobs_per_gpu == Some(0) {
        return Err("`allocations_max` and `max_jobs_per_gpu` must be at least 1".into());
    }
    let others = state.supply().autoscalers().filter(|it| it.user == user && it.agent.name != name);
    if others.count() >= AUTOSCALERS_PER_USER_MAX {
        return Err(format!(
            "a user can have {AUTOSCALERS_PER_USER_MAX} autoscalers; reuse the --name of an ended one"
        ));
    }
    let mut offer = Offer { max_jobs_per_gpu, ..kind.offer() };
    // A job between the real size and the nominal one would wait for ever. A declared size is exact.
    if let Some(sizes) = kind.reported_sizes() {
        let nominal = offer.gpu.vram_bytes_total;
        let least = if kind.device == Device::Cpu { nominal } else { *sizes.start() };
        offer.gpu.vram_bytes_total = state.supply().real_size(&kind).unwrap_or(least).min(nominal);
    }
    let family = GpuFamily::of(&offer.gpu);
    let agent = Agent {
        name,
        key_hash: [0; 32],
        instance: 0,
        offer,
        draining: false,
        paused: false,
        present: false,
        version: env!("CARGO_PKG_VERSION").into(),
        protocol: Some(PROTOCOL),
        joined_ms: 0,
        health: Health::default(),
        allocations: Allocations::default(),
        family,
    };
    Ok(Autoscaler {
        user: user.to_owned(),
        agent,
        is_sized: kind.vram_bytes.is_some(),
        allocations_max,
        is_failing,
        seen_ms: state.clock_ms,
        kept_ms: ANNOUNCEMENT_KEPT_MS,
    })
}

impl State {
    /// Replaces an autoscaler's announcement, and forgets those that have lapsed.
    pub(in crate::state) fn announce(&mut self, new: Autoscaler) -> Outcome {
        let is_other = |it: &&Autoscaler| it.user != new.user || it.agent.name != new.agent.name;
        let mut all = Vec::from_iter(self.supply().announcements().filter(is_other).cloned());
        all.push(Autoscaler { seen_ms: self.clock_ms, ..new });
        self.autoscalers = Autoscalers(all).restored().into();
        done(Vec::new())
    }
}
