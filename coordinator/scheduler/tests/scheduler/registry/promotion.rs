//! Moves of an alias through its gate.

use fleetune_shared::registry::VersionId;

use super::{assert_refused, decision};
use crate::scenario::Fleet;

#[test]
fn an_alias_moves_only_from_the_tested_version_and_keeps_the_evidence() {
    let mut fleet = Fleet::new();
    for blob in 1..=3 {
        fleet.register("ann", "q", blob).unwrap();
    }
    fleet.set_alias("ann", "q", "prod", Some(1)).unwrap();
    let version = |number| VersionId { name: "q".parse().unwrap(), number };
    let (good, bad) = (decision("prod", Some(1), true), decision("prod", Some(1), false));
    assert_refused(fleet.promote("ann", version(2), bad), "stays at version 1");
    assert_refused(fleet.promote("bob", version(2), good.clone()), "belongs to `ann`");
    assert_refused(fleet.promote("ann", version(2), decision("prod", None, true)), "meanwhile");
    fleet.promote("ann", version(2), good.clone()).unwrap();
    assert_refused(fleet.promote("ann", version(3), good.clone()), "meanwhile");

    let model = fleet.registry().model(&version(2).name).unwrap();
    let last = model.history().next_back().unwrap();
    assert_eq!((last.from, last.to, &last.tests), (Some(1), Some(2), &good.tests));
}
