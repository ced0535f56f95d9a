//! Functions under their names of release 7ebb097.

use fleetune_scheduler::explain::{self, Picture};
use fleetune_scheduler::ladder::Rung;
use fleetune_scheduler::learning::{
    AttentionKind, DtypeKind, MethodKind, Speed, Speeds, Traits, UpTo,
};
use fleetune_scheduler::{state, view};
use fleetune_shared::view::JobPhase;
use fleetune_shared::{Accuracy, CardFamily};

use crate::scenario::{Fleet, name, needs, offer};

#[test]
fn a_fleet_is_read_by_the_old_names() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let ids @ [done, placed, waiting] = [(); 3].map(|()| fleet.submit(needs(6.0)));
    fleet.settle();
    fleet.start(done);
    fleet.finish(done);
    fleet.settle();
    let (state, one) = (&fleet.state, name("one"));

    let all = view::fleet(state, &fleet.liveness);
    assert_eq!(Vec::from_iter(all.jobs.iter().map(|job| job.id)), ids);
    assert_eq!((all.agents.len(), all.queued, all.succeeded, all.failed), (1, 1, 1, 0));
    assert_eq!(Vec::from_iter(state.held_by(&one).map(|job| job.id)), [placed]);
    assert_eq!(Accuracy::of(&fleet.job(done).attempts).attempts, 1);

    let agent = state.agent(&one).unwrap();
    assert!(agent.is_lent() && agent.takes_jobs());
    assert_eq!(agent.vram_bytes_open().0, agent.offer.usable().0 - state.vram_bytes_reserved(&one));

    let job = fleet.job(waiting);
    assert_eq!((view::phase(&job.phase), job.phase.word()), (JobPhase::Queued, "queued"));
    assert!(matches!(job.oom_retry, Rung::AsAsked) && !state.is_awaited(waiting));
    assert_eq!(job.ordered().estimates, needs(6.0).estimates);
    assert_eq!(Picture::of(state, &fleet.liveness).explain(job), fleet.explain(waiting));
    assert_eq!(explain::submission(state, &needs(1.0)).summary, "fits");
    assert_ne!(explain::submission(state, &needs(100.0)).summary, "fits");
    assert_eq!(state::level(3, 0, 0), 3);
}

#[test]
fn speeds_are_learned_by_the_old_names() {
    let (family, traits) = (CardFamily::of(&offer(10.0).gpu), Traits::of(&needs(1.0)));
    let mut speeds = Speeds::default();
    speeds.learn(family, traits, Speed::of(60_000, 60_000).unwrap());
    assert_eq!(speeds.of(family, traits).unwrap().ms(500), 500);
    assert_eq!(UpTo::of(300).most(), 512);
    let words = [AttentionKind::Full.word(), DtypeKind::FourBit.word(), MethodKind::Ia3.word()];
    assert_eq!(words, ["full", "4bit", "ia3"]);
}
