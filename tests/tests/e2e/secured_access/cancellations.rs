//! Cancelling and extending in bulk stay within the work of their user.

use serde_json::json;

use super::Home;

#[test]
#[ignore = "slow"]
fn only_an_admin_reaches_the_work_of_others_and_only_by_their_name() {
    let home = Home::new();
    let [ann, bob] = ["--user ann", "--user bob"].map(|it| home.token(it));
    let admin = home.token("--user root --role admin");
    let status = |token: &str, line: &str| home.run_as(token, line).status.code();
    let cancelled = || home.json("job list --phase cancelled").as_array().unwrap().len();
    home.recipe("r", json!({"test_split_size": 2}));
    for user in [&ann, &bob, &admin] {
        assert_eq!(status(user, "submit r.json"), Some(0));
    }
    assert_eq!(status(&ann, "sweep r.json --set r=[2] --name s"), Some(0));

    for line in ["job cancel --user ann", "sweep extend s --set r=4"] {
        let output = home.run_as(&bob, line);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("belongs to `ann`"), "{line}: {said}");
    }
    assert_eq!(cancelled(), 0);
    for (user, rank) in [(&ann, 4), (&admin, 8)] {
        assert_eq!(status(user, &format!("sweep extend s --set r={rank}")), Some(0));
    }
    assert_eq!(home.json("sweep show s")["user"], "ann");

    assert_eq!((status(&admin, "job cancel --phase queued"), cancelled()), (Some(0), 1));
    assert_eq!((status(&bob, "job cancel --mine"), cancelled()), (Some(0), 2));
    assert_eq!(status(&admin, "job cancel --user ann"), Some(0));
    assert_eq!(home.json("job list --phase queued"), json!([]));
    assert_eq!(home.json("sweep show s")["phase"], "cancelled");
}
