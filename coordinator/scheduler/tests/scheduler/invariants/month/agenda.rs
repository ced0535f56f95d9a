//! Drawn events of a month, in the order of their times.

use std::collections::VecDeque;
use std::ops::Range;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::invariants::events::{DAY, HOUR, USERS};

pub(super) const MINUTE: u64 = 60_000;
pub(super) const MONTH: u64 = 30 * DAY;
/// Workstations with their memory in GiB.
pub(super) const DESKS: [(&str, f64); 4] = [("w", 24.0), ("x", 12.0), ("y", 12.0), ("z", 10.0)];
/// Memory of a job that fits only on the cluster.
pub(super) const HUGE_GIB: f64 = 36.0;
/// Times that cards take for a step.
pub(super) const STEP_MS: Range<u64> = 1_000..4_000;
/// Number of busy periods. Faults fall into these, as they show nothing in an idle fleet.
const BURSTS: u64 = 10;

/// Job as it really behaves. The scheduler knows only its recipe.
#[derive(Clone, Copy)]
pub(super) struct DrawnJob {
    pub(super) gib: f64,
    pub(super) steps: u64,
    pub(super) user: &'static str,
    pub(super) priority: i32,
    pub(super) scorer: Scorer,
    /// A step that hangs, and for how long.
    pub(super) stall: Option<(u64, u64)>,
}

/// Slow scorer of a job, with its time for each step. That is the same on every card.
#[derive(Clone, Copy)]
pub(super) enum Scorer {
    None,
    /// It scores validation answers, between the steps.
    Validation {
        ms: u64,
    },
    /// It gives rewards, so that the steps wait for it.
    Reward {
        ms: u64,
    },
}

pub(super) enum Incident {
    Submit(DrawnJob),
    Book {
        ms: u64,
    },
    /// A card gets another speed, from its next attempt on.
    NewSpeed {
        desk: &'static str,
        step_ms: u64,
    },
    Owner {
        desk: &'static str,
        is_there: bool,
    },
    /// A workstation loses its network, and perhaps its trainer too.
    Cut {
        desk: &'static str,
        has_power: bool,
    },
    Return(&'static str),
    ClusterOutage {
        ms: u64,
    },
    LeaderOutage {
        ms: u64,
    },
}

pub(super) struct Agenda {
    rng: ChaCha8Rng,
    coming: VecDeque<(u64, Incident)>,
}

impl Agenda {
    /// Draws a month. Its first hour is free, and its last job comes at its end.
    pub(super) fn new(seed: u64, start_ms: u64) -> Self {
        let mut agenda = Self { rng: ChaCha8Rng::seed_from_u64(seed), coming: VecDeque::new() };
        for burst in 0..BURSTS {
            let at_ms = start_ms + burst * MONTH / BURSTS + agenda.draw(HOUR..2 * DAY);
            agenda.add_burst(at_ms);
            if burst % 3 == 0 {
                let ms = agenda.draw(if burst == 3 { 2 * DAY..5 * DAY } else { MINUTE..DAY });
                agenda.add_soon(at_ms, Incident::ClusterOutage { ms });
                let ms = agenda.outage_ms();
                agenda.add_soon(at_ms, Incident::LeaderOutage { ms });
            }
        }
        // The owners of the largest card and of one other come every day.
        for desk in [DESKS[0].0, agenda.pick(&DESKS[1..]).0] {
            for day_ms in (start_ms..start_ms + MONTH).step_by(DAY as usize) {
                let at_ms = day_ms + agenda.draw(8 * HOUR..12 * HOUR);
                agenda.add_owner(at_ms, desk);
            }
        }
        let last = agenda.draw_job(6.0);
        agenda.add(start_ms + MONTH, Incident::Submit(last));
        agenda
    }

    /// Draws a job. A third are short, a third stall, and half have a slow scorer.
    pub(super) fn draw_job(&mut self, gib: f64) -> DrawnJob {
        let [short, long] = [20..500, 500..10_000].map(|range| self.draw(range));
        let steps = self.pick(&[short, long, long]);
        let stall = (self.draw(1..steps), self.draw(MINUTE..15 * MINUTE));
        let ms = self.pick(&[1_000, 6_000]);
        let slow = self.pick(&[Scorer::Validation { ms }, Scorer::Reward { ms }]);
        DrawnJob {
            gib,
            steps,
            user: self.pick(&USERS),
            priority: self.pick(&[0, 0, 0, 0, 1]),
            scorer: self.pick(&[Scorer::None, slow]),
            stall: self.pick(&[None, None, Some(stall)]),
        }
    }

    /// Removes the outages, whose hours would hide the minutes that placement gains or loses.
    pub(super) fn remove_outages(&mut self) {
        use Incident::{ClusterOutage, Cut, LeaderOutage, Return};
        self.coming.retain(|(_, it)| {
            !matches!(it, Cut { .. } | Return(_) | ClusterOutage { .. } | LeaderOutage { .. })
        });
    }

    pub(super) fn draw(&mut self, range: Range<u64>) -> u64 {
        self.rng.random_range(range)
    }

    pub(super) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.draw(0..items.len() as u64) as usize]
    }

    pub(super) fn next_ms(&self) -> Option<u64> {
        self.coming.front().map(|it| it.0)
    }

    pub(super) fn pop_due(&mut self, now_ms: u64) -> Option<Incident> {
        self.next_ms().filter(|ms| *ms <= now_ms)?;
        self.coming.pop_front().map(|it| it.1)
    }

    /// Disturbs half of the moves, which are too short to meet a fault by chance.
    pub(super) fn disturb_move(&mut self, now_ms: u64, agents: [&str; 2]) {
        let (at_ms, agent) = (now_ms + 1_000, self.pick(&agents));
        let desk = DESKS.into_iter().map(|it| it.0).find(|desk| *desk == agent);
        match (self.draw(0..6), desk) {
            (0, _) => self.add(at_ms, Incident::LeaderOutage { ms: MINUTE }),
            (1, Some(desk)) => self.add_owner(at_ms, desk),
            (2, Some(desk)) => self.add_cut(at_ms, desk),
            _ => {}
        }
    }

    fn add(&mut self, at_ms: u64, incident: Incident) {
        let place = self.coming.partition_point(|it| it.0 <= at_ms);
        self.coming.insert(place, (at_ms, incident));
    }

    fn add_soon(&mut self, from_ms: u64, incident: Incident) {
        let at_ms = from_ms + self.draw(0..4 * HOUR);
        self.add(at_ms, incident);
    }

    fn add_burst(&mut self, from_ms: u64) {
        for _ in 0..self.draw(3..8) {
            let gib = self.pick(&[6.0, 6.0, 6.0, 6.0, 18.0, HUGE_GIB]);
            let job = self.draw_job(gib);
            self.add_soon(from_ms, Incident::Submit(job));
        }
        let [changed, owned, cut] = [(); 3].map(|()| self.pick(&DESKS).0);
        let [owned_ms, cut_ms] = [(); 2].map(|()| from_ms + self.draw(HOUR..6 * HOUR));
        let (ms, step_ms) = (self.draw(MINUTE..4 * HOUR), self.draw(STEP_MS));
        self.add_soon(from_ms, Incident::Book { ms });
        self.add_soon(from_ms, Incident::NewSpeed { desk: changed, step_ms });
        self.add_owner(owned_ms, owned);
        self.add_cut(cut_ms, cut);
    }

    fn add_owner(&mut self, at_ms: u64, desk: &'static str) {
        let until_ms = at_ms + self.draw(MINUTE..8 * HOUR);
        self.add(at_ms, Incident::Owner { desk, is_there: true });
        self.add(until_ms, Incident::Owner { desk, is_there: false });
    }

    fn add_cut(&mut self, at_ms: u64, desk: &'static str) {
        let (until_ms, has_power) = (at_ms + self.outage_ms(), self.pick(&[false, true]));
        self.add(at_ms, Incident::Cut { desk, has_power });
        self.add(until_ms, Incident::Return(desk));
    }

    /// Draws seconds, minutes or hours.
    fn outage_ms(&mut self) -> u64 {
        let ms_max = self.pick(&[9_000, HOUR, 20 * HOUR]);
        self.draw(1_000..ms_max)
    }
}
