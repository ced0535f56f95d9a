//! `job cancel` selects by owner and phase, and asks a person first.

use serde_json::{Value, json};

use crate::removals::{in_terminal, typed};
use crate::sweeps::commands::Lab;

fn ids(lab: &Lab, phase: &str) -> String {
    lab.run(&format!("--output quiet job list --phase {phase}"), 0, "").replace('\n', "")
}

/// Returns a fleet in which all work waits: Ann's job 1, her trial 2, her stage 3, and Bob's job 4.
fn waiting() -> Lab {
    let lab = Lab::new();
    lab.json("agent drain desk");
    lab.recipe("r", &json!({"test_split_size": 2}));
    lab.write("p.yaml", "stages: {one: {recipe: r.yaml, set: {r: 3}}}");
    for (line, last) in [
        ("submit r.yaml --user ann", 1),
        ("sweep r.yaml --set r=[2,4] --set sweep.max_concurrent=1 --name s --user ann", 2),
        ("pipeline p.yaml --user ann", 3),
        ("submit r.yaml --user bob", 4),
    ] {
        lab.json(line);
        lab.0.wait_submitted(last);
    }
    lab
}

#[test]
#[ignore = "slow"]
fn a_typed_cancellation_by_owner_asks_and_ends_sweeps_and_pipelines() {
    let lab = waiting();
    let as_ann =
        |answer| in_terminal(&lab, "USER=ann exec \"$0\" job cancel --mine", &[("[y/N]", answer)]);
    let (is_done, screen) = as_ann("\n");
    let question = "Cancel jobs 1-3, sweep `s` and pipeline `p`? [y/N]";
    assert!(!is_done && screen.contains(question), "{screen}");
    assert!(screen.contains("nothing was cancelled") && ids(&lab, "cancelled").is_empty());

    assert!(as_ann("y\n").0);
    assert_eq!((ids(&lab, "cancelled"), ids(&lab, "queued")), ("321".into(), "4".into()));
    for group in ["sweep show s", "pipeline show p"] {
        assert_eq!(lab.json(group)["phase"], "cancelled", "{group}");
    }
    let (is_done, screen) = as_ann("n\n");
    assert!(is_done && screen.contains("no unfinished job of `ann` matches"), "{screen}");
    let (is_done, screen) = typed(&lab, "job cancel --user bob --yes", "n\n");
    assert!(is_done && ids(&lab, "queued").is_empty(), "{screen}");
}

#[test]
#[ignore = "slow"]
fn a_phase_selects_jobs_and_spares_their_groups() {
    let lab = waiting();
    assert_eq!(lab.json("job cancel --user ann --phase running"), json!([]));
    assert_eq!(lab.json("job cancel --phase queued"), json!([]), "the others' jobs stay");
    let cancelled = lab.json("job cancel 3-4 --user bob");
    assert_eq!(
        Value::from_iter(cancelled.as_array().unwrap().iter().map(|it| it["id"].clone())),
        json!([4])
    );

    lab.run("job cancel --sweep s --phase queued", 0, "sweep `s` may begin further trials");
    lab.0.wait_submitted(5);
    assert_eq!(ids(&lab, "queued"), "531");
    lab.run(
        "job cancel --user ann --phase queued",
        0,
        "pipeline `p` fails without its stage `one`",
    );
    assert_eq!(ids(&lab, "cancelled"), "54321");
    lab.run("job cancel --phase failed", 2, "queued, assigned, running, paused");
}
