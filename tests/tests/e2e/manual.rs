//! `fleetune docs`, in a folder that has no part of the repository.

use fleetune_tests::Sandbox;

use crate::PROGRAM;

#[test]
#[ignore = "slow"]
fn the_manual_is_read_and_searched_without_a_fleet() {
    let sandbox = Sandbox::new(PROGRAM);
    let printed = |args: &[&str]| {
        let output = sandbox.cli(&[&["--output", "table", "docs"], args].concat());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    assert!(printed(&[]).contains("(start/faq.md)"));
    assert!(printed(&["start/faq.md"]).starts_with("# FAQ"));
    let key = printed(&["recipe-keys#lora_alpha"]);
    assert!(key.starts_with("### ") && key.matches("\n#").count() == 0, "{key}");

    let best = |args: &[&str]| {
        let found = sandbox.json(&[&["docs"], args].concat()).expect("matches");
        found[0]["topic"].as_str().expect("a topic").to_owned()
    };
    let topic = best(&["model", "never", "stops"]);
    assert_eq!(topic, "faq#my-model-never-stops");
    assert!(printed(&[&topic]).contains("never stops"));
    assert!(best(&["--search", "backup"]).contains("backup"));

    for (topic, message) in [("faq#nowhere", "has no section"), ("zzyzx", "has nothing on")] {
        let output = sandbox.cli(&["--output", "table", "docs", topic]);
        assert_eq!(output.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{output:?}");
    }
}
