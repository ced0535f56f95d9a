use std::ffi::OsString;

use clap::Command;
use fleetune_shared::recipe::keys::Key;

use super::choices::NOUNS;
use super::*;
use crate::Failure;
use crate::commands::command_line;

/// Returns the readings of a line in a folder with one `file`.
fn readings_beside(file: &str, text: &str) -> Vec<Vec<OsString>> {
    let typed = Vec::from_iter(format!("fleetune {text}").split(' ').map(OsString::from));
    readings(&typed, |path| path.as_os_str() == file)
}

/// Returns all values that a line has in a folder with one `file`.
fn parsed(file: &str, text: &str) -> Option<String> {
    crate::parse(&readings_beside(file, text)).ok().map(|cli| format!("{cli:?}"))
}

/// Returns the command that a line runs, or the hint of its error.
fn outcome(line: &mut Command, text: &str) -> String {
    let args = readings_beside("", text).remove(0);
    match line.try_get_matches_from_mut(&args) {
        Ok(found) => {
            let path = std::iter::successors(found.subcommand(), |(_, it)| it.subcommand());
            path.map(|(name, _)| name).collect::<Vec<_>>().join(" ")
        }
        Err(error) => match explain(line, &args, &error) {
            Some(Failure::Error(report)) => report.hint.unwrap(),
            _ => error.to_string(),
        },
    }
}

#[test]
fn the_nouns_share_their_verbs() {
    let mut line = command_line();
    let verbs = [
        "logs wait stop cancel remove",
        "logs wait stop cancel remove",
        "logs wait stop cancel remove",
        "wait cancel",
        "remove",
        "remove",
    ];
    for (noun, verbs) in NOUNS.into_iter().zip(verbs) {
        let singular = noun.trim_end_matches('s');
        for typed in [singular.to_owned(), format!("{singular}s")] {
            assert_eq!(outcome(&mut line, &format!("{typed} list")), format!("{noun} list"));
            assert_eq!(outcome(&mut line, &format!("{typed} status 1")), format!("{noun} show"));
            for verb in verbs.split(' ').chain(["show"]) {
                let found = outcome(&mut line, &format!("{typed} {verb} 1"));
                assert_eq!(found, format!("{noun} {verb}"));
            }
        }
    }
}

#[test]
fn a_spelling_of_an_earlier_release_is_refused() {
    for (earlier, current) in [
        ("chat --model m", "chat m"),
        ("chat --adapter 23", "chat 23"),
        ("generate --model m Hello", "generate m Hello"),
        ("generate --adapter a Hello", "generate a Hello"),
        ("eval --model m --data d", "eval m --data d"),
        ("eval --adapter a --adapter b --data d", "eval a b --data d"),
        ("eval --job 7 --data d", "eval 7 --fleet --data d"),
        ("merge --adapter a --out o", "merge a --out o"),
        ("merge --job 7", "merge 7 --fleet"),
        ("merge 7 --fleet --weights best", "merge 7@best --fleet"),
        ("adapters pull 7 --weights best --out o", "adapters pull 7@best --out o"),
        ("export m --gguf f", "export m --out f"),
        ("bench --model m", "bench m"),
        ("bench m --method dpo", "bench m --task dpo"),
        ("job wait --sweep s", "sweep wait s"),
        ("booking end 1", "booking cancel 1"),
        ("agent forget a", "agent remove a"),
        ("submit r --card A100", "submit r --gpu A100"),
        ("estimate r --card A100", "estimate r --gpu A100"),
        ("estimate r --method grpo", "estimate r --task grpo"),
        ("estimate r --quantization nf4-double", "estimate r --quantization nf4-dq"),
        ("estimate r --quantization gptq-int4", "estimate r --quantization gptq"),
        ("estimate r --runtime axolotl", "estimate r --runtime hf"),
        ("estimate r --runtime litgpt", "estimate r --runtime hf"),
        ("estimate r --runtime torchtune", "estimate r --runtime hf"),
        ("estimate r --precision half", "estimate r"),
        ("estimate r --meter allocated", "estimate r"),
    ] {
        assert_eq!(parsed("", earlier), None, "{earlier}");
        assert!(parsed("", current).is_some(), "{current}");
    }
}

#[test]
fn the_flags_of_an_installed_agent_keep_their_earlier_names() {
    let earlier = parsed("", "agent --join a --card T4 --max-jobs-per-card 2").unwrap();
    assert_eq!(earlier, parsed("", "agent --join a --gpu-name T4 --max-jobs-per-gpu 2").unwrap());
}

#[test]
fn every_list_of_owned_things_filters_by_user() {
    let mut line = command_line();
    for noun in NOUNS.into_iter().filter(|noun| *noun != "agent") {
        for flag in ["--mine", "--user ann"] {
            assert_eq!(outcome(&mut line, &format!("{noun} list {flag}")), format!("{noun} list"));
        }
    }
}

#[test]
fn a_mistyped_command_is_offered_no_destructive_one() {
    let mut line = command_line();
    for text in ["adapters move 1", "job remote 1", "sweep top x", "agent forge a", "logot"] {
        let hint = outcome(&mut line, text);
        let is_list =
            hint.starts_with("its verbs are list, ") || hint.ends_with("lists the commands");
        assert!(is_list, "{text}: {hint}");
    }
    let hint = outcome(&mut line, "agent resme a");
    assert_eq!(
        hint,
        "did you mean `fleetune agent resume`? The verbs include list, show, history, resume"
    );
}

#[test]
fn an_unknown_word_gets_the_choices() {
    let mut line = command_line();
    for (text, end) in [
        ("booking extend 1 1h", "; `fleetune book DURATION` books more time, as a new booking"),
        (
            "pipeline resume p",
            "; `fleetune pipeline FILE` runs the unfinished stages from their start",
        ),
        ("job pause 1", ", explain, remove"),
    ] {
        let hint = outcome(&mut line, text);
        assert!(hint.starts_with("its verbs are list, show, ") && hint.ends_with(end), "{hint}");
    }
    for text in ["agent drain a --now", "agent drain a -z"] {
        assert_eq!(outcome(&mut line, text), "`fleetune agent drain NAME` takes --undo, --json");
    }
}

#[test]
fn the_names_of_other_tools_work() {
    let mut line = command_line();
    line.clone().debug_assert();
    for (text, expected) in [
        ("job submit r", "submit"),
        ("usage --mine", "usage"),
        ("sweep submit r", "sweep"),
        ("sweep run --wait r", "sweep"),
        ("pipelines submit p", "pipeline"),
        ("booking create 2h", "book"),
        ("adapters tag 1 a", "job tag"),
        ("job rerun 1 --set r=4", "job clone"),
        ("job list --mine --state failed", "job list"),
        ("job logs 1 --tail 5", "job logs"),
        ("serve 1 --host ::1 --port 80", "serve"),
        ("serve 1 --host localhost", "serve"),
        ("generate 1 Hi --max-tokens 8", "generate"),
        ("export 1 --out f --quantize q8_0", "export"),
    ] {
        assert_eq!(outcome(&mut line, text), expected);
    }
}

#[test]
fn only_an_agent_that_starts_reads_its_variables() {
    for (text, expected) in [("agent --json list", false), ("agent --join a", true)] {
        let args = readings_beside("", text).remove(0);
        let line = without_unused_variables(command_line(), &args);
        let mut flags = line.find_subcommand("agent").unwrap().get_arguments();
        let token = flags.find(|it| it.get_id() == "token").unwrap();
        assert_eq!(token.get_env().is_some(), expected, "{text}");
    }
}

#[test]
fn a_file_may_have_the_name_of_a_verb() {
    assert_eq!(parsed("s", "sweep s remove"), None);
    assert_eq!(parsed("", "sweep stop --dry-run"), None);
    for (file, typed, plain) in [
        ("logs", "sweep logs --dry-run", "sweep --dry-run -- logs"),
        ("status", "sweep status", "sweep -- status"),
        ("run", "sweep run --wait", "sweep --wait -- run"),
        ("stop", "pipeline stop", "pipeline -- stop"),
        ("wait", "pipeline run wait", "pipeline -- wait"),
        ("list", "sweep --json list", "--json sweep -- list"),
        ("list", "agent --json list", "--json agent list"),
        ("stop", "sweep --json stop x", "--json sweep stop x"),
    ] {
        assert_eq!(parsed(file, typed).expect(typed), parsed("", plain).unwrap());
    }
}

#[test]
fn a_global_option_may_stand_before_a_verb() {
    for (typed, plain) in [
        ("sweep --output json stop x", "--output json sweep stop x"),
        ("sweep --json list", "--json sweep list"),
        ("pipeline --output=quiet list", "--output quiet pipeline list"),
        ("sweep --json run r", "--json sweep r"),
        ("jobs --coordinator a show 1", "--coordinator a job show 1"),
        ("--json job --json list", "--json job list"),
        ("sweep --name list r", "sweep r --name=list"),
    ] {
        assert_eq!(parsed("", typed).expect(typed), parsed("", plain).unwrap());
    }
}

#[test]
fn a_habit_works_or_gets_its_hint() {
    let mut line = command_line();
    for (text, expected) in [
        ("job list --all --json", "job list"),
        ("--output json gpus", "agent list"),
        ("job untag 3 a", "use `fleetune job tag` with --remove"),
        ("agent undrain a", "use `fleetune agent drain` with --undo"),
        ("agent history a", "agent history"),
        ("--json sweeps", "sweep list"),
        ("jobs --all --state failed", "job list"),
        ("agents --json", "agent list"),
        ("bookings --all", "booking list"),
        ("logs 1 -f", "job logs"),
        ("status --all", "job list"),
        ("status 1", "job show"),
        ("submit status", "submit"),
        ("train r --output-dir o", "train"),
        ("adapters pull 1 --output_dir=o", "adapters pull"),
        ("train r --output o", "--out names"),
        ("serve --model m", "the model is an argument"),
        ("eval --job 7 --data d", "the model is an argument"),
        ("adapters merge a b --out c", "`fleetune adapters combine`"),
        ("sweep shwo x", "did you mean `fleetune sweep show`?"),
        ("sumbit r", "did you mean `fleetune submit`?"),
        ("submit r --output-dir o", "the fleet stores results"),
        ("cancel 1", "the command is `fleetune job cancel`"),
        ("submit r --learning_rate 1e-4", "`--set learning_rate=1e-4`"),
        ("job clone 1 --lora-alpha=8", "`--set lora_alpha=8`"),
        ("sweep r --lr 0.1", "`--set lr=0.1`"),
        ("sweep r --lr 1e-4,3e-4", "`--set 'learning_rate=[1e-4, 3e-4]'` searches"),
        ("sweep r --r 4 8 --wait", "`--set 'r=[4, 8]'` searches"),
        ("sweep extend s --lr 0.1", "`--set lr=0.1` adds"),
        ("submit r --lr=1e-4,3e-4", "`fleetune sweep RECIPE --set 'learning_rate=[1e-4, 3e-4]'`"),
        ("submit r --lr --wait", "`--set lr=VALUE`"),
        ("submit r --target_modules q,v", "`--set 'target_modules=[q, v]'` changes"),
        ("submit r --system_prompt Hi,$USER", "`--set 'system_prompt=Hi,$USER'` changes"),
        ("nodes", "agent list"),
        ("node drain a", "agent drain"),
        ("squeue --me", "job list"),
        ("get jobs", "job list"),
        ("--json get nodes", "agent list"),
        ("describe job 7", "job show"),
        ("get adapters --mine", "adapters list"),
        ("get pods", "`fleetune job list` lists"),
        ("run r", "`fleetune submit RECIPE` trains"),
        ("dashboard", "`fleetune top`"),
        ("hold 7", "a job cannot be held; `fleetune job priority JOB -1`"),
        ("job hold 7", "a job cannot be held"),
        ("cancel --all", "`fleetune job cancel --mine`"),
        ("job cancel --all", "`fleetune job cancel --mine`"),
        ("job cancel --me --state pending", "job cancel"),
        ("train --model m", "`fleetune init MODEL DATA` writes"),
        ("submit r --dependency afterok:7", "`fleetune pipeline FILE`"),
        ("submit r --time 1:00:00", "a job needs no time limit"),
        ("cordon desk", "`fleetune agent drain AGENT`"),
        ("scontrol show job 7", "`fleetune job show JOB`"),
        ("train r --packing --out o", "`--set packing=true`"),
        ("train r --resume_from_checkpoint x", "--resume continues"),
        ("submit --config r", "the file is an argument"),
        ("submit r --local_rank 0", "`fleetune submit RECIPE` takes --"),
        ("job pause 1", "its verbs are"),
        ("book 2h --at 09:00", "a booking has no start time"),
        ("adapters --mine", "`fleetune adapters list` takes it"),
        ("job --json logs 1 --since 1h", "`fleetune job logs JOB` takes --"),
        ("sweep show s --csv", "`fleetune compare --csv`"),
        ("job show 1 --recipe", "`fleetune job clone JOB --print`"),
        ("submit r --bf16", "`--set bf16=true`"),
        ("submit r lr=1e-4", "`--set lr=1e-4`"),
        ("sweep r lr=1e-4", "`--set lr=1e-4`"),
        ("pipeline run p", "pipeline"),
        ("submit r --dry_run", "write it as --dry-run"),
        ("submit r --wiat", "did you mean --wait?"),
        ("--output", "error: a value is required"),
    ] {
        let found = outcome(&mut line, text);
        assert!(found.starts_with(expected), "{text}: {found}");
    }
    for key in Key::all() {
        let found = outcome(&mut line, &format!("train r --out o --{} 1", key.name()));
        assert!(found.starts_with(&format!("`--set {}=", key.name())), "{found}");
    }
}
