//! Limits, usage and `whoami`, with real processes.

use std::fs;

use fleetune_tests::Sandbox;
use serde_json::{Value, json};

use super::{STEP_FROZEN, recipe};
use crate::PROGRAM;

fn json_of(sandbox: &Sandbox, line: &str) -> Value {
    sandbox.json(&line.split(' ').collect::<Vec<_>>()).unwrap_or_else(|| panic!("`{line}` failed"))
}

#[test]
#[ignore = "slow"]
fn a_limited_user_waits_for_a_gpu_and_keeps_the_weights_at_the_time_limit() {
    let mut sandbox = Sandbox::new(PROGRAM);
    let path = recipe(&sandbox, 100_000);
    let text = fs::read_to_string(&path).unwrap().replace("batch_size: 4", "batch_size: 1");
    fs::write(&path, text).unwrap();
    json_of(&sandbox, "limits set --default --max-priority 2 --max-gpus 9");
    let limits = json_of(&sandbox, "limits set --user ann --max-gpus 1");
    let in_force = json!({"max_priority": 2, "max_gpus": 1, "max_hours": null});
    assert_eq!(limits["users"][0]["limits"], in_force);
    let me = json_of(&sandbox, "whoami");
    assert_eq!((&me["credential"]["source"], &me["limits"]), (&json!("none"), &limits["default"]));

    let refused = sandbox.cli(&["submit", "short.yaml", "--user", "ann", "--priority", "3"]);
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && message.contains("limit of 2 for `ann`"), "{message}");
    for _ in 0..2 {
        json_of(&sandbox, "submit short.yaml --user ann --priority 2");
    }
    sandbox.start_agent_with("desk", &["--vram", "1GiB"], &[]);
    let trainer = sandbox.freeze(1, STEP_FROZEN);
    let why = json_of(&sandbox, "job explain 2");
    assert_eq!(why["summary"], "limit of 1 GPU for `ann`, 1 in use");
    json_of(&sandbox, "job cancel 2");

    json_of(&sandbox, "limits set --user ann --max-hours 0.0003 --max-priority 1");
    sandbox.job_when(1, "to reach its limit", |job| job.stop.is_some());
    trainer.thaw();
    let stopped = sandbox.wait_job(1);
    assert_eq!(stopped["artifact"]["kind"], "adapter");
    assert_eq!(stopped["stop"]["reason"], "stopped at its time limit of 1 s");
    assert!(sandbox.json(&["job", "resume", "1"]).is_none(), "its priority is above the limit");
    json_of(&sandbox, "limits set --user ann --max-gpus 0");
    let says_no_gpus = |user: &str| {
        let plan = sandbox.cli(&["submit", "short.yaml", "--user", user, "--dry-run"]);
        assert!(plan.status.success(), "{plan:?}");
        String::from_utf8_lossy(&plan.stdout).contains("the user's limit of GPUs is 0")
    };
    assert_eq!(["ann", "bob"].map(says_no_gpus), [true, false], "a dry run has its user's limit");
    json_of(&sandbox, "job resume 1 --priority 1");

    let usage = json_of(&sandbox, "usage");
    let hours = usage["gpu_hours"].as_f64().unwrap();
    assert!(hours >= 1.0 / 3600.0, "{usage}");
    let row = json!({"machine": "desk", "gpu_hours": hours, "on_cpu_hours": hours});
    assert_eq!((&usage["users"][0]["user"], &usage["machines"]), (&json!("ann"), &json!([row])));
    json_of(&sandbox, "job remove 1");
    assert_eq!(json_of(&sandbox, "usage")["users"], usage["users"]);
    let desk = json_of(&sandbox, "agent show desk");
    assert_eq!((&desk["hours"]["jobs"], &desk["now"]["name"]), (&json!(hours), &json!("desk")));
    assert_eq!(json_of(&sandbox, "agent history")[0]["hours"]["jobs"], hours);
}
