//! Tags and notes through every way to make a job.

use fleetune_tests::{Sandbox, wait_until};
use serde_json::json;

use crate::PROGRAM;
use crate::hub::User;

#[test]
#[ignore = "slow"]
fn tags_and_notes_reach_all_jobs_of_a_submission_and_their_successors() {
    let fleet = Sandbox::new(PROGRAM);
    let user = User::of(&fleet);
    let of = |id: u64| {
        let job = user.json(&format!("job show {id}"));
        json!([job["tags"], job["note"]])
    };
    user.recipe(
        "lab/tiny",
        "dataset_name: lab/talks\neval_dataset: lab/talks\nsweep: {parameters: {r: [2]}}",
    );
    user.says("submit recipe.yaml --tag b,a --note x\u{1b}[2J\ny", true);
    for line in ["jobs", "job show 1"] {
        let text = user.says(line, true);
        assert!(text.contains("a, b") && text.contains(r"x\u{1b}[2J\ny"), "{text}");
    }
    for line in ["cancel 1", "tag 1 c --remove b", "note 1 first", "clone 1 --tag d", "retry 1"] {
        user.says(&format!("job {line}"), true);
    }
    let first = json!([["a", "c"], "first"]);
    assert_eq!([1, 2, 3].map(of), [first.clone(), json!([["a", "c", "d"], ""]), first]);

    user.write("all.yaml", "stages: {one: {recipe: recipe.yaml}, two: {sweep: recipe.yaml}}");
    user.says("sweep recipe.yaml --name s --tag group --note trial", true);
    fleet.wait_submitted(4);
    user.says("pipeline all.yaml --tag group --tag staged", true);
    let listed = |tags: &str| user.says(&format!("--output quiet jobs --tag {tags}"), true);
    wait_until("the stages", || listed("group") == "6\n5\n4\n");
    user.says("job tag --sweep s a", true);
    fleet.kill_coordinator();
    fleet.start_coordinator();
    assert_eq!((listed("group,a"), of(4)), ("4\n".into(), json!([["a", "group"], "trial"])));

    let many = Vec::from_iter((0..19).map(|it| it.to_string())).join(",");
    for (line, why) in [
        ("submit recipe.yaml --tag =1+1", "`=1+1` is not a tag"),
        (&format!("job tag 1 {many}"), "job 1 would have 21 tags"),
        (&format!("job clone 1 --dry-run --tag {many}"), "21 tags"),
        (&format!("job note 1 {}", "é".repeat(1001)), "1001 characters"),
        ("job tag 1", "expected a tag"),
    ] {
        let text = user.says(line, false);
        assert!(text.contains(why), "{text}");
    }
}
