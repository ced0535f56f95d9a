//! A booking, with real processes.

use fleetune_tests::{Sandbox, TIMEOUT, webhook};
use serde_json::json;

use crate::PROGRAM;

#[test]
fn a_booking_names_its_machine_and_ends_when_the_owner_pauses_the_agent() {
    let mut fleet = Sandbox::new(PROGRAM);
    let (url, messages) = webhook(200);
    fleet.start_coordinator_with(&["--notify", &url], &[]);
    fleet.start_agent_with("desk", &["--vram", "1GiB", "--label", "bookable"], &[]);
    let json = |line: &str| fleet.json(&Vec::from_iter(line.split(' '))).expect(line);
    let message = || messages.recv_timeout(TIMEOUT).unwrap();

    let refused = fleet.cli(&["book", "1h", "--vram", "2GiB"]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("the booking asks for"),
        "{refused:?}"
    );
    let booking = json("book 1h --user ann --note plots --wait");
    assert_eq!(json!([booking["phase"], booking["agent"]]), json!(["active", "desk"]));
    assert!(booking["host"].is_string() && booking["end"].is_string(), "{booking}");
    assert_eq!(message()["text"], "booking 1 of ann has started on desk, for 1 h");
    assert_eq!(json("bookings")[0]["note"], "plots");
    assert_eq!(json("agent show desk")["now"]["booking"]["id"], 1);
    let usage = fleet.cli(&["usage"]);
    assert!(String::from_utf8_lossy(&usage.stderr).contains("booking 1 of ann"), "{usage:?}");

    assert!(fleet.cli(&["agent", "pause", "desk"]).status.success());
    assert_eq!(message()["phase"], "ended");
    assert_eq!(json("booking show 1")["end_reason"], "its agent was paused");
    assert_eq!(json("bookings"), json!([]));
}
