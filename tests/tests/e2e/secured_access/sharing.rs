//! A colleague finds the results that are shared with her.

use serde_json::json;

use super::Home;

#[test]
#[ignore = "slow"]
fn shared_results_are_listed_on_request() {
    let home = Home::new();
    let _agent = home.agent(&format!("--token {}", home.token("--agent")));
    let [ann, bob] = ["--user ann", "--user bob"].map(|it| home.token(it));
    let says = |token: &str, line: &str| {
        let output = home.run_as(token, line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    home.recipe("r", json!({}));
    for user in [&bob, &ann, &bob, &bob] {
        says(user, "submit r.json --wait");
    }
    assert!(!says(&bob, "job share 1 3 --with ann").contains("warning"));
    let refused = home.run_as(&bob, "job share 1 4 --with anne");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("no user `anne`"), "{refused:?}");
    let card = says(&bob, "job show 1");
    assert!(card.lines().any(|it| it.contains("readers") && it.ends_with("ann")), "{card}");
    says(&bob, "job tag 1 prod");
    for (options, ids) in [
        ("", "2"),
        ("--shared", "321"),
        ("--shared --limit 2", "32"),
        ("--shared --tag prod", "1"),
        ("--shared --kind report", ""),
        ("--user bob", "31"),
        ("--mine", "2"),
    ] {
        let listed = says(&ann, &format!("adapters list --output quiet {options}"));
        assert_eq!(listed.replace('\n', ""), ids, "{options}");
    }
    let table = says(&ann, "adapters list --shared");
    assert!(table.lines().any(|it| it.contains("bob") && it.contains("prod")), "{table}");
    assert_eq!(home.json("adapters list --shared").as_array().unwrap().len(), 4);
    let plan = home.json("adapters remove --ended-before 0s --dry-run");
    let first = json!({"jobs": [1], "user": "bob", "tags": ["prod"], "readers": ["ann"],
        "best_of": null, "served": false});
    assert_eq!(plan["kept"][0], first);
}
