//! A user's own loop on a GPU whose owner returns.

use fleetune_shared::view::JobPhase;
use fleetune_tests::{Sandbox, wait_until};

use super::{LONG_GRACE, blender, machine, start_desk};
use crate::PROGRAM;
use crate::loops::{assert_undisturbed, begin};

#[test]
#[ignore = "slow"]
fn a_loop_says_why_it_waits_and_continues_elsewhere_with_the_same_bits() {
    let mut sandbox = Sandbox::new(PROGRAM);
    let desk = start_desk(&mut sandbox, &["--yield-within", LONG_GRACE]);
    let script = begin(&sandbox, "");
    desk.answer(&machine(blender())).unwrap();
    let job = sandbox.job_when(1, "to be given back", |job| job.phase == JobPhase::Queued);
    assert_eq!(job.checkpoint_step, Some(2));

    let (driver, end) = (script.driver.clone(), script.end());
    wait_until("the reason", || driver.waiting().is_some_and(|why| why.contains("owner uses it")));
    sandbox.start_agent("rack", "4GiB");
    assert_undisturbed(&sandbox, end);
    assert_eq!(driver.waiting(), None);
}
