//! The other commands with a loop, its result and its named checkpoints.

use std::fs;

use fleetune_tests::Sandbox;

use super::script::Script;
use crate::PROGRAM;

const EARLY: &str = "tinker://1/weights/early";

#[test]
#[ignore = "slow"]
fn commands_take_the_weights_of_a_loop_and_refuse_to_run_it_again() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "1GiB");
    sandbox.ask(async |client| Ok(Script::undisturbed(client).await));
    sandbox.kill_agent("desk");
    let path = |name: &str| sandbox.folder().join(name).display().to_string();
    let refused = |args: &[&str], expected: &str| {
        let output = sandbox.cli(args);
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && said.contains(expected), "{args:?}: {said}");
    };
    // All that follows reads a restored backup.
    let (backup, data) = (path("backup"), path("coordinator"));
    sandbox.json(&["coordinator", "backup", &backup]).unwrap();
    sandbox.kill_coordinator();
    fs::remove_dir_all(&data).unwrap();
    sandbox.json(&["coordinator", "restore", &backup, "--data-dir", &data]).unwrap();
    sandbox.start_coordinator();
    assert_eq!(sandbox.show(1)["saves"][0]["path"], EARLY);
    for job in [&sandbox.show(1), &sandbox.json(&["jobs", "--all"]).unwrap()[0]] {
        assert_eq!([&job["kind"], &job["job_kind"]], ["train", "loop"]);
    }

    let [early, last] = [(EARLY, 1), ("1", 4)].map(|(name, step)| {
        let out = path(&format!("step-{step}"));
        assert_eq!(sandbox.json(&["adapters", "pull", name, "--out", &out]).unwrap()["step"], step);
        assert!(fs::read_to_string(format!("{out}/README.md")).unwrap().contains("fleetune loop"));
        fs::read(format!("{out}/adapter_model.safetensors")).unwrap()
    });
    assert_ne!(early, last);

    let (recipe, out) = (path("loop.yaml"), path("out"));
    fs::write(&recipe, format!("task: loop\ninit_adapter: {EARLY}")).unwrap();
    for args in
        [&["submit", &recipe][..], &["train", &recipe, "--out", &out], &["job", "clone", "1"]]
    {
        refused(args, "start it with `fleetune loop");
    }
    refused(&["loop", "--set", "max_steps=3", "true"], "`max_steps` is set");
    refused(&["job", "resume", "1"], "only a script resumes");
    sandbox.ask(async |client| client.delete_checkpoint(&EARLY.parse().unwrap()).await);
    refused(&["adapters", "pull", EARLY, "--out", &out], "was deleted");
}
