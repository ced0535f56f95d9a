//! A user's own loop whose leader is killed.

use fleetune_shared::Attempt;
use nix::sys::signal::Signal;

use crate::chaos::coordinators::Coordinators;
use crate::chaos::machine::Homes;
use crate::loops::script::Script;

#[tokio::test(flavor = "multi_thread")]
async fn an_election_changes_no_bit_of_a_loop_and_keeps_its_trainer() {
    let homes = Homes::new();
    let mut fleet = Coordinators::on_loopback(&homes).await;
    let leader = fleet.wait_until_whole().await;
    let mut agent = homes.machine("gpu");
    let address = &fleet.members[leader].address;
    agent.start(&format!("agent --join {address} --device cpu --vram 1GiB"));
    let client = fleet.client(fleet.others(&[leader])[0]);
    let script = Script::begin(&client, "disturbed", "").await;
    let job = script.driver.job();

    // The remaining requests are lost with the leader.
    fleet.members[leader].machine.signal(Signal::SIGSTOP);
    let end = script.end();
    fleet.members[leader].machine.kill_9();
    assert_eq!(end.await, Script::undisturbed(&client).await);
    assert_eq!(client.job(job).await.unwrap().attempt, Attempt(1));
}
