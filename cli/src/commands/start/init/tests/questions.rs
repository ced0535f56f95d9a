//! Open questions, on tables in the layouts of public data sets.

use super::super::first_rows::remedy;
use super::super::question::{Flag, Question, Undecided};
use super::super::readings::of_image_folder;
use super::roles::{Outcome, decide, of};
use crate::Failure;

fn question(columns: &str, flags: &[&str]) -> Question {
    match decide(40, columns, flags) {
        Err(Undecided::Open(question)) => question,
        other => panic!("{columns}: {:?}", other.map(|it| it.roles)),
    }
}

/// Returns the result of each reading of a table, none of which may leave a question.
fn outcomes(columns: &str, given: &[&str]) -> Vec<Outcome> {
    let word = |flag| match flag {
        Flag::Prompt(name) => format!("prompt={name}"),
        Flag::Answer(name) => format!("answer={name}"),
        Flag::Score(entry) => format!("scorers=[{entry}]"),
        Flag::Set(pair) => pair,
    };
    Vec::from_iter(question(columns, given).readings().into_iter().map(|flags| {
        let words = Vec::from_iter(flags.into_iter().map(word));
        let added = Vec::from_iter(words.iter().map(String::as_str));
        of(columns, &[given, &added[..]].concat())
    }))
}

#[test]
fn an_ambiguous_table_has_complete_flags_for_the_reading_that_its_authors_mean() {
    for (columns, meant) in [
        ("translation:wmt", "translation.de -> translation.en"),
        ("frage:sentence antwort:sentence", "frage -> antwort"),
        ("text:sentence simplified:sentence", "text -> simplified"),
        ("problem:sentence solution:document answer:number", "problem -> answer"),
        ("dialogue:document summary:sentence topic:team", "dialogue -> summary"),
        ("db_id:team query:sql question:sentence", "question -> query"),
        ("Body:phrase intent:class topic:team", "Body -> topic"),
        ("sentence1:sentence sentence2:sentence score:fraction", "sentence1 sentence2 -> score"),
        ("tweet:sentence target:team stance:class", "tweet target -> stance"),
        ("text:sentence language:team", "text -> language"),
        ("id:word title:phrase text:document", "text(text)"),
        ("text:sentence sentiment:class negativereason:reason", "text -> sentiment"),
        ("sentence:sentence aspect:word label:class", "sentence aspect -> label"),
        ("a:word b:word label:class", "a b -> label"),
        ("question:phrase evidence:document answer:word", "question evidence -> answer"),
        (
            "question:sentence exp:document choices:choices cop:code",
            "question options(choices) -> cop",
        ),
        (
            "text:sentence author_note:document toxic:code rude:bit3 spam:code",
            "text -> toxic rude spam",
        ),
        ("prompt:phrase response:sentence is_safe:truth", "prompt -> response"),
        ("question:phrase answer:sentence label:code", "question -> answer"),
        (
            "question:phrase response_j:sentence response_k:document",
            "question -> response_j response_k",
        ),
        ("messages:chat correct:truth", "conversation(messages)"),
        ("messages:chat notes:document", "conversation(messages)"),
        (
            "prompt:phrase chosen:word rejected:sentence facts:document",
            "prompt facts -> chosen rejected",
        ),
        (
            "prompt:phrase chosen:word rejected:sentence context:document",
            "prompt -> chosen rejected",
        ),
        ("text:lines", "text(text)"),
    ] {
        let found = Vec::from_iter(outcomes(columns, &[]).into_iter().map(|it| it.roles));
        assert!(found.iter().any(|it| it == meant), "{columns}: {found:?}");
    }
}

#[test]
fn no_command_reads_a_split_or_a_column_that_tells_the_label() {
    let columns = "left:sentence right:sentence label:class score:fraction ab:twin set:part";
    let Err(Undecided::Open(few)) = decide(12, columns, &["answer=label"]) else { panic!() };
    let [left, right] = ["left", "right"].map(|name| Flag::Prompt(name.into()));
    assert_eq!(few.readings(), [vec![left.clone(), right.clone()], vec![left], vec![right]]);
    assert!(few.candidates.iter().all(|it| it.name != "set"));
}

#[test]
fn texts_with_names_of_metadata_get_their_commands() {
    let found = outcomes("source_language:sentence split:part target_language:sentence", &[]);
    assert!(found.iter().any(|it| it.roles == "source_language -> target_language"));
    assert!(found.iter().all(|it| !it.roles.contains("split")));
}

#[test]
fn no_reading_asks_with_other_ratings_or_with_an_answer() {
    assert_eq!(
        of("V:fraction A:fraction D:fraction text:sentence", &["answer=V"]).roles,
        "text -> V"
    );
    let pairs = of("instruction:phrase output:document chosen:word rejected:sentence", &[]);
    assert_eq!(pairs.roles, "instruction -> chosen rejected");
}

#[test]
fn a_question_names_what_it_is_about() {
    for (columns, doubt) in [
        ("en:sentence de:sentence", "which of the columns `en`, `de` has the answer"),
        ("text:sentence sentiment:class note:reason", "should read `note`"),
        ("question:phrase answer:sentence verdict:twin", "`verdict` can rate the answers"),
        ("prompt:phrase response:sentence reward:fraction", "`reward` can rate the answers"),
        ("messages:chat notes:document", "would not see `notes`"),
        ("instruction:phrase output:sentence options:listed", "should read `options`"),
        ("text:sentence score:fraction", "which of the columns `text`, `score` has the answer"),
        ("text:lines", "only a number"),
    ] {
        let found = question(columns, &[]).doubt;
        assert!(found.contains(doubt), "{columns}: {found}");
    }
}

#[test]
fn a_refusal_has_the_whole_command_of_each_reading() {
    let arguments = ["init", "--", "m", "my rows.csv"].map(String::from);
    let answered = [Flag::Score("chrf".into())];
    let failure = question("en:sentence de:sentence", &[]).refusal(&arguments, &answered);
    let Failure::Error(report) = failure else { panic!("{failure:?}") };
    let commands = report.detail.unwrap().json;
    for (at, answer) in ["en", "de"].into_iter().enumerate() {
        let expected =
            format!("fleetune init --score chrf --answer-column {answer} -- m 'my rows.csv'");
        assert_eq!(commands[at], expected);
    }
}

#[test]
fn a_part_of_a_nested_answer_can_be_learned_alone() {
    let found = outcomes("question:phrase answers:records", &[]);
    assert_eq!(found[0].keys["scorers"][0], "json_fields");
    assert!(found[1].read.ends_with("phrase 0 => w0"), "{}", found[1].read);
    assert_eq!(found[1].keys["scorers"][0], "rougeL");
    let found = of("text:phrase captions:captions", &[]);
    assert!(found.read.ends_with("=> A dog sits on step 0."), "{}", found.read);
    assert_eq!(found.keys["scorers"][0], "rougeL");
}

#[test]
fn pairs_with_other_names_are_offered_in_both_orders() {
    let found = outcomes("question:phrase good:sentence bad:document", &["task=dpo"]);
    let better = Vec::from_iter(found.iter().map(|it| &it.keys["dataset_columns"]["chosen"]));
    assert_eq!(better, ["good", "bad"]);
    let readings = question("messages:chat other:retort", &[]).readings();
    assert_eq!(readings[1][0], Flag::Set("task=dpo".into()));
}

#[test]
fn pairs_get_their_question() {
    let found = of("system:sentence input:phrase chosen:word rejected:document", &[]);
    assert!(found.read.contains("phrase 0"), "{}", found.read);
    let found = of("post:phrase chosen:word rejected:document", &["task=dpo", "prompt=post"]);
    assert_eq!([&found.keys["task"], &found.keys["prompt_template"]], ["dpo", "{{ post }}"]);
}

#[test]
fn a_single_image_folder_is_uncertain_outside_the_folder_of_the_rows() {
    assert!(of_image_folder(&[]).is_none() && of_image_folder(&["images".into()]).is_none());
    let folder = of_image_folder(&["../images".into()]).unwrap();
    let both = folder.followed_by(&question("en:sentence de:sentence", &[])).readings();
    assert_eq!(both[1], [Flag::Set("image_folder=../images".into()), Flag::Answer("de".into())]);
}

#[test]
fn splits_that_share_an_image_folder_get_a_remedy() {
    assert!(remedy(true).ends_with("--set test_split_size=0.1"));
    assert!(remedy(false).ends_with("gives other keys"));
}

#[test]
fn turns_with_other_keys_are_offered_as_messages() {
    let offered = |columns: &str| {
        let mut candidates = question(columns, &[]).candidates.into_iter();
        candidates.find(|it| it.name == "(chats)").unwrap().flags
    };
    let expected = [
        "dataset_columns.messages=call",
        r#"message_property_mappings={"role":"by","content":"says"}"#,
        r#"message_roles={"user":"caller","assistant":"clerk"}"#,
    ];
    let set = |pair: &str| Flag::Set(pair.into());
    assert_eq!(offered("situation:sentence topic:team call:calls"), expected.map(set));
    let expected = [
        "task=dpo",
        "dataset_columns.messages=context",
        r#"message_property_mappings={"content":"text"}"#,
    ];
    assert_eq!(offered("context:opening chosen:word rejected:chosen"), expected.map(set));
}
