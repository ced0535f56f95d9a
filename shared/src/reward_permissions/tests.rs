use super::*;

fn allowing(commands: &[&str], hosts: &[&str]) -> RewardPermissions {
    RewardPermissions {
        commands: commands.iter().map(|text| text.parse().unwrap()).collect(),
        hosts: hosts.iter().map(|text| text.parse().unwrap()).collect(),
        python: false,
    }
}

fn command(words: &[&str]) -> Target {
    Target::Command(words.iter().map(ToString::to_string).collect::<Vec<_>>().into())
}

#[test]
fn a_command_allows_its_exact_words() {
    let allowed = allowing(&["python3 /opt/r/reward.py 'my file.py:score'", "./judge -q *"], &[]);
    for (words, expected) in [
        (&["python3", "/opt/r/reward.py", "my file.py:score"][..], true),
        (&["python3", "/opt/r/reward.py", "my", "file.py:score"], false),
        (&["python3", "/opt/r/reward.py", "my file.py:score", "more"], false),
        (&["python3", "/opt/r/reward.py", "other.py:score"], false),
        (&["python3", "/opt/r/reward.py"], false),
        (&["/tmp/python3", "/opt/r/reward.py", "my file.py:score"], false),
        (&["./judge", "-q"], true),
        (&["./judge", "-q", "a", "b"], true),
        (&["./judge", "-qx"], false),
        (&["./judge"], false),
    ] {
        assert_eq!(allowed.allows(&command(words)), expected, "{words:?}");
    }
    assert!(!RewardPermissions::default().allows(&command(&["true"])));
}

#[test]
fn a_host_allows_the_urls_that_connect_to_it() {
    let allowed = allowing(&[], &["Judge.example", "127.0.0.1:9000", "[0:0::1]:9000"]);
    for (url, expected) in [
        ("http://judge.example/score", true),
        ("HTTPS://JUDGE.example:443/score?key=1", true),
        ("https://name:secret@judge.example/", true),
        ("http://judge.example:8080/", false),
        ("http://judge.example:99999/", false),
        ("http://judge.example@other.example/", false),
        ("http://judge.example:80@other.example/", false),
        ("http://judge.example\\@other.example/", false),
        ("http://other.example#@judge.example/", false),
        ("http://other.example/judge.example", false),
        ("http://judge.example.other.example/", false),
        ("ftp://judge.example/", false),
        ("judge.example", false),
        ("http://127.0.0.1:9000", true),
        ("http://127.0.0.1/", false),
        ("http://localhost:9000/", false),
        ("http://[::1]:9000/", true),
        ("http://[::1]/", false),
    ] {
        assert_eq!(allowed.allows(&Target::Http(url.into())), expected, "{url}");
    }
}

#[test]
fn invalid_permissions_are_refused() {
    use PermissionError::{Command, Host, Text, Wildcard};
    let long = "x".repeat(TEXT_BYTES_MAX + 1);
    let commands = [("", Command), ("*", Command), ("'' x", Command), ("a 'b", Command)];
    for (text, error) in commands.into_iter().chain([("a * b", Wildcard), ("a\nb", Text)]) {
        assert_eq!(text.parse::<AllowedCommand>(), Err(error), "{text}");
    }
    assert_eq!(long.parse::<AllowedCommand>(), Err(Text));
    for text in ["", "*", "*.lab", "http://a", "a/b", "u@a", "a:", "a:0", "a:65536", "::1", ":80"] {
        assert_eq!(text.parse::<AllowedHost>(), Err(Host), "{text}");
    }
}

#[test]
fn flags_name_what_is_missing_and_no_secret() {
    let urls = ["https://me:secret@judge.example/a?key=secret", "https://judge.example/b"];
    let mut targets = BTreeSet::from(urls.map(|url| Target::Http(url.into())));
    targets.extend([command(&["sh", "score.sh"]), command(&["allowed"])]);
    assert_eq!(
        allowing(&["allowed"], &[]).missing_flags(&targets).unwrap(),
        "--allow-reward-command 'sh score.sh' --allow-reward-host judge.example:443"
    );
    let all = allowing(&["allowed", "sh score.sh"], &["judge.example:443"]);
    assert_eq!(all.missing_flags(&targets), None);
    assert!(!flag_for(&command(&["a\u{1b}[2J\0"])).contains(char::is_control));
}

#[test]
fn the_suggested_flag_allows_any_words_and_survives_storage() {
    let pieces = ["a", " ", "'", "\"", "\\", "$(x)", "#", "!", "é", "-", "`", "a*", ";", "~"];
    let mut seed = 7_u64;
    let mut below = |count: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) as usize % count
    };
    for _ in 0..500 {
        let mut words = vec!["program".to_owned()];
        for _ in 0..below(4) {
            words.push((0..below(5)).map(|_| pieces[below(pieces.len())]).collect());
        }
        let flag = flag_for(&Target::Command(words.clone().into()));
        let public = without_commands(&format!("needs {flag} too"));
        assert_eq!(public, "needs --allow-reward-command COMMAND too", "{flag}");
        let typed = shell_words::split(&flag).unwrap();
        assert_eq!(typed.len(), 2, "{words:?}");
        let allowed = allowing(&[&typed[1]], &[]);
        let stored = serde_json::to_string(&allowed).unwrap();
        assert_eq!(serde_json::from_str::<RewardPermissions>(&stored).unwrap(), allowed);
        assert!(allowed.allows(&Target::Command(words.clone().into())), "{words:?}");
        words.push("more".into());
        assert!(!allowed.allows(&Target::Command(words.into())));
    }
}

#[test]
fn users_see_an_allowed_command_up_to_its_first_key() {
    for (allowed, shown) in [
        ("sh s.sh --key sesame --fast", "sh s.sh --key ..."),
        ("judge sk-1a2b3c4d", "judge ..."),
        ("python3 score_v2.py", "python3 score_v2.py"),
        ("python3 /opt/v2/reward.py mine2.py:score", "python3 /opt/v2/reward.py mine2.py:score"),
    ] {
        let commands = [allowed.parse().unwrap()].into();
        let seen = without_keys(RewardPermissions { commands, ..RewardPermissions::default() });
        assert_eq!(seen.commands.first().unwrap().to_string(), shown);
    }
}
