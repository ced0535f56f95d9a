//! Open questions, on tables in the layouts of public data sets.

use super::super::doubts::image_folder;
use super::super::first_rows::remedy;
use super::super::question::{Flag, Question};
use super::roles::of;

/// Returns the flags of some candidates in the notation of [`of`].
fn flags(question: &Question, chosen: &[usize]) -> Vec<String> {
    let word = |flag| match flag {
        Flag::Prompt(name) => format!("prompt={name}"),
        Flag::Answer(name) => format!("answer={name}"),
        Flag::Score(entry) => format!("scorers=[{entry}]"),
        Flag::Set(pair) => pair,
    };
    question.flags(chosen).into_iter().map(word).collect()
}

fn borrowed(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

#[test]
fn standard_layouts_and_single_candidates_leave_no_question() {
    for columns in [
        "messages:chat id:word category:team",
        "text:document url:word",
        "instruction:sentence input:phrase output:word",
        "instruction:sentence context:document response:phrase category:team",
        "prompt:phrase chosen:word rejected:sentence score:fraction",
        "prompt:phrase completion:word label:truth",
        "premise:sentence hypothesis:phrase label:code idx:number",
        "id:word title:phrase context:document question:sentence answers:squad",
        "question:phrase subject:team choices:choices answer:code",
        "text:phrase label:code label_text:class",
        "id:word dialogue:document summary:sentence",
    ] {
        let questions = of(columns, &[]).questions;
        assert!(questions.is_empty(), "{columns}: {questions:?}");
    }
}

#[test]
fn the_flags_of_a_guess_keep_its_roles_and_settle_it() {
    for (columns, doubt) in [
        ("translation:wmt", "the answer `translation.de` is a guess"),
        ("problem:sentence solution:document answer:number", "the answer `answer` is a guess"),
        ("dialogue:document summary:sentence topic:team", "the answer `topic` is a guess"),
        ("prompt:phrase response:sentence is_safe:truth", "the answer `response` is a guess"),
        ("question:phrase response_j:sentence response_k:document", "is a guess"),
        ("question:phrase evidence:document answer:word", "not see the column `evidence`"),
        ("sentence:sentence aspect:word label:class", "not see the column `aspect`"),
        ("prompt:phrase response:sentence reward:fraction", "ignores the column `reward`"),
        ("question:phrase answer:sentence verdict:twin", "ignores the column `verdict`"),
        ("messages:chat correct:truth", "ignores the column `correct`"),
        ("messages:chat notes:document", "not see the column `notes`"),
        ("prompt:phrase chosen:word rejected:sentence facts:document", "the column `facts`"),
        ("question:phrase answers:records", "`answers` is learned whole"),
        ("post:document one:sentence two:sentence labels:code", "`labels` is a guess"),
        ("text:sentence keyword:word", "plain text, without the column `keyword`"),
    ] {
        let guessed = of(columns, &[]);
        assert!(guessed.questions[0].doubt.contains(doubt), "{:?}", guessed.questions);
        let all = Vec::from_iter(guessed.questions.iter().flat_map(|it| flags(it, &it.guess())));
        let settled = of(columns, &borrowed(&all));
        assert_eq!(settled.roles, guessed.roles);
        assert!(settled.questions.is_empty(), "{columns}: {:?}", settled.questions);
    }
}

#[test]
fn a_part_of_a_nested_answer_can_be_learned_alone() {
    let columns = "question:phrase answers:records";
    let chosen = flags(&of(columns, &[]).questions[0], &[1]);
    let found = of(columns, &borrowed(&chosen));
    assert!(found.read.ends_with("phrase 0 => w0"), "{}", found.read);
    assert_eq!(found.keys["scorers"][0], "rougeL");
    let found = of("text:phrase captions:captions", &["answer=captions"]);
    assert!(found.read.ends_with("=> A dog sits on step 0."), "{}", found.read);
    assert_eq!(found.keys["scorers"][0], "rougeL");
}

#[test]
fn labels_among_lines_of_text_are_doubted() {
    let found = of("text:lines", &[]).questions;
    assert!(found[0].doubt.contains("only a number"), "{found:?}");
}

#[test]
fn an_id_with_two_values_can_rank_a_pair() {
    let sides = ["task=dpo", "dataset_columns={chosen: output, rejected: right}"];
    let found =
        of("instruction:phrase output:sentence right:document best_id:side", &sides).questions;
    assert!(found[0].doubt.contains("ignores the column `best_id`"), "{found:?}");
}

#[test]
fn a_second_conversation_is_offered_as_a_side_of_pairs() {
    let found = of("messages:chat other:retort", &[]).questions;
    assert_eq!(flags(&found[0], &[1]), ["task=dpo"]);
}

#[test]
fn a_second_text_beside_options_is_doubted() {
    let found = of("question:sentence exp:document choices:choices cop:code", &["answer=cop"]);
    assert!(found.questions[0].doubt.contains("explains the right"), "{:?}", found.questions);
}

#[test]
fn pairs_get_their_question() {
    let found = of("system:sentence input:phrase chosen:word rejected:document", &[]);
    assert_eq!(found.keys["dataset_columns"]["instruction"], "input");
    assert!(found.read.contains("phrase 0") && found.questions.is_empty(), "{}", found.read);
    let found = of("post:phrase chosen:word rejected:document", &["task=dpo", "prompt=post"]);
    assert_eq!([&found.keys["task"], &found.keys["prompt_template"]], ["dpo", "{{ post }}"]);
}

#[test]
fn renamed_pairs_name_a_column_that_can_say_which_is_better() {
    let sides = ["task=dpo", "dataset_columns={chosen: output, rejected: right}"];
    let found =
        of("instruction:phrase output:sentence right:document winner:letter", &sides).questions;
    assert!(found[0].doubt.contains("ignores the column `winner`"), "{found:?}");
    assert_eq!(flags(&found[0], &found[0].guess()), ["dataset_format=preference"]);
}

#[test]
fn a_single_image_folder_is_a_guess_outside_the_folder_of_the_rows() {
    assert!(image_folder(&["images".into()]).is_none());
    let question = image_folder(&["../images".into()]).unwrap();
    assert_eq!(flags(&question, &question.guess()), ["image_folder=../images"]);
}

#[test]
fn splits_that_share_an_image_folder_get_a_remedy() {
    assert!(remedy(true).ends_with("--set test_split_size=0.1"));
    assert!(remedy(false).ends_with("gives other keys"));
}

#[test]
fn turns_with_other_keys_are_offered_as_messages() {
    let offered = |columns: &str| {
        let question = of(columns, &[]).questions.remove(0);
        let at = question.candidates.iter().position(|it| it.name == "(chats)").unwrap();
        flags(&question, &[at])
    };
    let expected = [
        "dataset_columns.messages=call",
        r#"message_property_mappings={"role":"by","content":"says"}"#,
        r#"message_roles={"user":"caller","assistant":"clerk"}"#,
    ];
    assert_eq!(offered("situation:sentence topic:team call:calls"), expected);
    let expected = [
        "task=dpo",
        "dataset_columns.messages=context",
        r#"message_property_mappings={"content":"text"}"#,
    ];
    assert_eq!(offered("context:opening chosen:word rejected:chosen"), expected);
}

#[test]
fn rows_that_are_numbered_within_groups_can_be_turns() {
    let doubt = |ids: &str| {
        let columns = format!("{ids} dialogue:document summary:sentence topic:team");
        of(&columns, &[]).questions.remove(0).doubt
    };
    let found = doubt("conv_id:thread idx:position");
    assert!(found.contains("`idx` numbers the rows of each `conv_id`"), "{found}");
    for ids in ["conv_id:thread idx:number", "conv_id:word idx:position"] {
        assert!(!doubt(ids).contains("numbers the rows"), "{ids}");
    }
}
