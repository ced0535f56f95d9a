//! The choice of columns, on tables in the layouts of public data sets.

use fleetune_data::RowReader;
use fleetune_shared::Recipe;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::asking::prompting_of_recipe;
use serde_json::{Value, json};

use super::super::choice::Role;
use super::super::column_args::ColumnArgs;
use super::super::question::Undecided;
use super::super::readings::Readings;
use super::super::table::{Row, Table};
use super::super::{labels, rows, score};
use super::{draft, qwen};

/// Returns the cell of row `n` in a column of some kind.
fn cell(kind: &str, n: usize) -> Value {
    let class = ["negative", "positive"][n % 2];
    let set = [&["joy", "love"][..], &["love", "fear"], &["fear"], &["joy"]][n % 4];
    match kind {
        "phrase" => json!(format!("phrase {n}")),
        "sentence" => json!(format!("This is the sentence with number {n} here.")),
        "rendered" => json!(format!("### This is the sentence with number {n} here. ###")),
        "document" => json!(format!("{n} {}", "word ".repeat(200))),
        "chinese" => json!(format!("这是第{n}个句子")),
        "word" => json!(format!("w{n}")),
        "class" => json!(class),
        "team" => json!(["Mail", "VPN", "Wiki"][n % 3]),
        "comma" => json!(["Arts, Culture", "Law, Crime", "Sport"][n % 3]),
        "code" => json!(n % 2),
        "bit3" => json!(usize::from(n.is_multiple_of(3))),
        "point" => json!(["1.0", "0.0", "1", "0"][n % 4]),
        "truth" => json!(n.is_multiple_of(2)),
        "number" => json!(n),
        "fraction" => json!(n as f64 / 8.0),
        "time" => json!(format!("Mon Apr 06 22:19:{n:02} PDT 2009")),
        "sql" => json!(format!("SELECT name FROM city WHERE id = {n}")),
        "object" => json!({"city": format!("c{n}")}),
        "objects" => json!(vec![json!({"city": format!("c{n}")}); (n + 1) % 3]),
        "json" => json!(format!("{{\"city\": \"c{n}\"}}")),
        "python" => json!(format!("{{'city': 'c{n}'}}")),
        "wmt" => json!({"en": format!("day {n}"), "de": format!("Tag {n}")}),
        "wmt_text" => json!(format!("{{'en': 'day {n}', 'de': 'Tag {n}'}}")),
        "list" => json!(set),
        "pandas" => json!(format!("['{}']", set.join("', '"))),
        "semicolons" => json!(set.join(";")),
        "choices" => json!(["dry", format!("wet {n}")]),
        "listed" => json!(format!("A. dry\nB. wet {n}")),
        "chosen" => json!(format!("wet {n}")),
        "from1" => json!(1 + n % 2),
        "letter" => json!(["A", "B"][n % 2]),
        "arc" => json!({"text": ["dry", "wet"], "label": ["A", "B"]}),
        "stem" => json!({"stem": format!("Why {n}?"), "choices": [
            {"label": "A", "text": "dry"}, {"label": "B", "text": "wet"}]}),
        "gsm8k" => json!(format!("She has {n} + 1000 = <<{n}+1000>> of them.\n#### 1,{n:03}")),
        "squad" => json!({"text": [format!("w{n}")], "answer_start": [0]}),
        "squad2" => json!({"text": set[1..], "answer_start": [0]}),
        "accepted" => json!([format!("w{n}"), "other"]),
        "captions" => json!([format!("A dog sits on step {n}."), format!("Stair {n} has a dog.")]),
        "single" => json!([format!("w{n}")]),
        "abstract" => json!(vec![format!("We show in part {n} that it works well."); 5]),
        "records" => json!([{"answer": format!("w{n}"), "answer_id": 1}]),
        "chat" => json!([{"role": "user", "content": "a"}, {"role": "assistant", "content": "b"}]),
        "retort" => json!([
            {"role": "user", "content": "a"}, {"role": "assistant", "content": format!("No, {n}.")}]),
        "calls" => json!([
            {"by": "caller", "says": format!("Why {n}?")}, {"by": "clerk", "says": "Because."}]),
        "lines" => json!([format!("This is line {n} of the file."), "1".to_owned()][n % 2]),
        "asking" => json!([{"role": "user", "content": format!("Why {n}?")}]),
        "part" => json!(if n % 9 == 8 { "TRIAL" } else { "TRAIN" }),
        "verdict" => json!(["True", "False"][n % 2]),
        "opening" => json!([{"role": "human", "text": format!("Why {n}?")}]),
        "reason" => json!([format!("late by {n} hours"), String::new()][n % 2]),
        "empty" => json!(""),
        "user" => json!("a"),
        "assistant" => json!("b"),
        "stop" => json!("stop"),
        "twin" => json!(["bad", "good"][n % 2]),
        "telling" => json!(format!("number {n} was judged {class}")),
        _ => panic!("no kind {kind}"),
    }
}

/// Result of the decision on a table.
pub(super) struct Outcome {
    /// Columns that are used, as in `question options(A) -> answer`.
    pub(super) roles: String,
    pub(super) keys: Value,
    /// Notices, and the reasons of all columns.
    said: String,
    /// Prompt and answer of the first row, as training reads them.
    pub(super) read: String,
}

/// Decides on `count` rows of columns `NAME:KIND`. A flag is `prompt=NAME`, `answer=NAME`,
/// `label=NAME`, or else a value of `--set`.
pub(super) fn decide(count: usize, columns: &str, flags: &[&str]) -> Result<Outcome, Undecided> {
    let mut table = Table::default();
    for n in 0..count {
        let columns = columns.split(' ').filter_map(|it| it.split_once(':'));
        table.add(Row::from_iter(columns.map(|(name, kind)| (name.to_owned(), cell(kind, n)))));
    }
    table.mark_split();
    let mut args = ColumnArgs::default();
    let mut pairs = Vec::new();
    for flag in flags {
        match flag.split_once('=').unwrap() {
            ("prompt", name) => args.prompt_column.push(name.into()),
            ("answer", name) => args.answer_column.push(name.into()),
            ("label", name) => args.label_column = Some(name.into()),
            _ => pairs.push(*flag),
        }
    }
    let reader_of = |recipe: Recipe| RowReader::new(&prompting_of_recipe(&recipe), true).unwrap();
    let mut draft = draft(&pairs);
    let reader = reader_of(draft.recipe().unwrap());
    let given = draft.written().unwrap();
    let choice = args.choose(&table, &given, &reader)?;
    assert_eq!(choice.columns.len(), table.columns.len());
    let readings = Readings { table: &table, args: &args, given: &given };
    if let Some(question) = readings.of_format(&choice) {
        return Err(Undecided::Open(question));
    }
    for (key, value, comment) in &choice.keys {
        draft.put(key, value.clone(), comment);
    }
    rows::describe_templates(&mut draft, &choice, true);
    if let Some(answer) = &choice.answer {
        labels::describe(&mut draft, answer, None, choice.prompt.is_some().then(qwen).as_ref())
            .unwrap();
        score::describe(&mut draft, &answer.kind).unwrap();
    }
    let row = reader_of(draft.recipe().unwrap()).read(&table.first).unwrap();
    let question = row.question.map(|it| it.text().to_string()).unwrap_or_default();
    let answer = row.answer.unwrap_or_default();
    let names = |role: Role| {
        let all = choice.columns.iter().filter(|it| it.role == role);
        Vec::from_iter(all.map(|it| it.name.as_str())).join(" ")
    };
    let roles = [Role::Conversation, Role::Text, Role::Prompt, Role::Options, Role::Answer];
    let marked = roles.into_iter().filter(|role| !names(*role).is_empty()).map(|role| match role {
        Role::Prompt => names(role),
        Role::Answer => format!("-> {}", names(role)),
        _ => format!("{}({})", role.key(), names(role)),
    });
    Ok(Outcome {
        roles: Vec::from_iter(marked).join(" "),
        keys: json!(RecipeKeys::read(&draft.yaml("").unwrap()).unwrap()),
        said: format!("{:?} {:?}", choice.notices, choice.columns),
        read: format!("{question} => {}", answer["content"].as_str().unwrap_or_default()),
    })
}

pub(super) fn of(columns: &str, flags: &[&str]) -> Outcome {
    decide(40, columns, flags).unwrap_or_else(|why| panic!("{columns}: {why:?}"))
}

#[test]
fn two_columns_get_their_roles_and_a_score() {
    for (columns, score) in [
        ("question:sentence answer:word", "normalized_match"),
        ("question:sentence answer:number", "normalized_match"),
        ("question:sentence answer:gsm8k", "numeric"),
        ("input:sentence output:sentence", "rougeL"),
        ("problem:sentence solution:sentence", "rougeL"),
        ("query:sentence response:sentence", "rougeL"),
        ("instruction:sentence output:sentence", ""),
        ("prompt:sentence completion:sentence", ""),
        ("prompt:sentence response:sentence", ""),
        ("instruction:sentence output:object", "json_fields"),
        ("text:document summary:sentence", "rougeL"),
        ("question:sentence answer:fraction", "normalized_match"),
        ("text:sentence sentiment:fraction", ""),
        ("text:sentence json:json", "json_fields"),
        ("question:sentence sql:sql", "chrf"),
        ("source:sentence target:sentence", "chrf"),
        ("source:word target:word", "normalized_match"),
        ("src:sentence tgt:sentence", "chrf"),
        ("article:document highlights:sentence", "rougeL"),
        ("dialogue:document summary:sentence", "rougeL"),
        ("user:sentence assistant:sentence", "rougeL"),
    ] {
        let found = of(columns, &[]);
        let names = Vec::from_iter(columns.split([' ', ':']).step_by(2));
        assert_eq!(found.roles, names.join(" -> "));
        assert_eq!(found.keys["scorers"][0].as_str().unwrap_or_default(), score, "{columns}");
        assert!(!found.read.ends_with("=> "), "{columns}: {}", found.read);
    }
    let scorers = &of("en:sentence zh:chinese", &["answer=zh"]).keys["scorers"];
    assert_eq!(*scorers, json!(["chrf", {"bleu": {"tokenize": "zh"}}]));
}

#[test]
fn a_list_of_sentences_or_of_one_answer_is_its_text() {
    let found = of("source:abstract summary:sentence", &[]);
    assert_eq!(found.roles, "source -> summary");
    assert!(found.read.starts_with("We show in part 0 that it works well. We"), "{}", found.read);
    let found = of("question:sentence answer:single", &[]);
    assert!(found.read.ends_with("=> w0"), "{}", found.read);
    let beside = of("source:abstract title:sentence summary:sentence", &[]);
    assert_eq!(beside.roles, "source title -> summary");
}

#[test]
fn names_and_values_give_the_roles() {
    for (columns, expected) in [
        ("id:word text:phrase category:class", "text -> category"),
        (
            "premise:sentence hypothesis:phrase explanation:phrase label:code",
            "premise hypothesis -> label",
        ),
        (
            "sentence1:sentence sentence2:sentence label:code idx:number",
            "sentence1 sentence2 -> label",
        ),
        ("text:phrase label:code label_text:class", "text -> label_text"),
        ("Body:phrase team:class split:team", "Body -> team"),
        ("question:phrase answer:word train:truth", "question -> answer"),
        ("v1:class v2:sentence", "v2 -> v1"),
        ("headline:phrase category:team", "headline -> category"),
        ("word:word id:word channel_id:team y:code", "word -> y"),
        ("Body:phrase ShopID:team IntentName:class LabelExplanation:phrase", "Body -> IntentName"),
        ("label:code sent:time user:word tweet:sentence likes:number", "tweet -> label"),
        ("question:sentence table:object sql:object", "question table -> sql"),
        ("problem:sentence level:team type:team solution:document", "problem -> solution"),
        (
            "question:phrase subject:team choices:choices answer:code",
            "question options(choices) -> answer",
        ),
        (
            "instruction:sentence context:document response:phrase category:team",
            "instruction context -> response",
        ),
        ("question:sentence passage:document answer:truth", "question passage -> answer"),
        ("Question:sentence A:word B:word Answer:letter", "Question options(A B) -> Answer"),
        ("id:word context:document question:sentence answers:squad", "context question -> answers"),
        ("text:sentence id:word toxic:code rude:bit3 spam:code", "text -> toxic rude spam"),
        (
            "instruction:sentence input:phrase output:sentence text:rendered",
            "instruction input -> output",
        ),
        ("messages:chat id:word category:team", "conversation(messages)"),
        ("prompt:phrase chosen:word rejected:phrase score:fraction", "prompt -> chosen rejected"),
        ("text:sentence source:word url:word meta:object", "text(text)"),
        ("id:number poem:sentence", "text(poem)"),
    ] {
        assert_eq!(of(columns, &[]).roles, expected, "{columns}");
    }
}

#[test]
fn training_reads_the_rows_as_their_roles_say() {
    for (columns, expected) in [
        ("text:phrase json:object", "phrase 0 => {\"city\": \"c0\"}"),
        ("text:phrase json:python", "phrase 0 => {\"city\": \"c0\"}"),
        ("question:phrase A:word B:phrase answer:code", "A: w0\nB: phrase 0 => A"),
        ("question:phrase choices:choices answer:code", "phrase 0\nA. dry\nB. wet 0\n => A"),
        ("question:phrase choices:choices answer:from1", "B. wet 0\n => A"),
        ("question:phrase choices:choices answer:letter", "B. wet 0\n => A"),
        ("question:phrase choices:choices answer:chosen", "- dry\n- wet 0\n => wet 0"),
        ("question:phrase choices:arc answerKey:letter", "A. dry\nB. wet\n => A"),
        ("answerKey:letter id:word question:stem", "Why 0?\nA. dry\nB. wet\n => A"),
        ("question:phrase answer:chosen options:listed", "options: A. dry\nB. wet 0 => wet 0"),
        ("question:stem answer:letter", "Why 0?\nA. dry\nB. wet\n => A"),
        ("context:sentence question:phrase answers:squad", "question: phrase 0 => w0"),
        ("text:phrase intents:list", "phrase 0 => joy, love"),
        ("text:phrase labels:pandas", "phrase 0 => joy, love"),
        ("text:phrase tags:semicolons", "phrase 0 => joy, love"),
        ("text:phrase toxic:code rude:bit3 spam:code", "phrase 0 => rude"),
    ] {
        let read = of(columns, &[]).read;
        assert!(read.ends_with(expected), "{columns}: {read:?}");
    }
    for columns in ["translation:wmt", "translation:wmt_text"] {
        assert!(
            of(columns, &["answer=translation.de"]).read.ends_with("day 0 => Tag 0"),
            "{columns}"
        );
    }
    let read = of("e-mail:phrase not:phrase label:class", &["prompt=e-mail", "prompt=not"]).read;
    assert!(read.ends_with("e-mail: phrase 0\nnot: phrase 0 => negative"), "{read:?}");
}

#[test]
fn the_keys_follow_from_the_columns() {
    for (columns, key, expected) in [
        ("prompt:phrase chosen:word rejected:phrase", "task", json!("dpo")),
        ("prompt:phrase completion:word label:truth", "task", json!("kto")),
        ("instruction:phrase output:phrase", "dataset_columns", Value::Null),
        (
            "Query:phrase context:phrase Response:phrase",
            "dataset_columns",
            json!({"instruction": "Query", "output": "Response", "input": "context"}),
        ),
        ("poem:phrase", "dataset_text_field", json!("poem")),
        ("text:phrase labels:list", "scorers", json!(["label_f1"])),
        (
            "text:phrase labels:list",
            "system_prompt",
            json!("Answer with all that apply of: fear, joy, love."),
        ),
        ("spam:code text:sentence", "system_prompt", json!("Answer with the value of `spam`.")),
        ("text:sentence label:code", "system_prompt", json!("Answer with the label.")),
        ("text:phrase label:comma", "completion_template", json!("{{ label }}")),
        ("text:phrase label:point", "id2label", json!({"0": "0", "1": "1"})),
        ("text:phrase label:class", "scorers", Value::Null),
        ("messages:chat", "scorers", Value::Null),
        ("system:team body:phrase category:class", "dataset_columns", json!({"input": "system"})),
        (
            "system:team input:phrase category:class",
            "dataset_columns",
            json!({"history": "system"}),
        ),
    ] {
        assert_eq!(of(columns, &[]).keys[key], expected, "{columns}");
    }
    let tickets = "system:team body:phrase category:class";
    assert_eq!(
        of(tickets, &["answer=system", "prompt=body"]).keys["dataset_columns"],
        json!({"label": "system"})
    );
    let asked = of(tickets, &["prompt=system", "prompt=body"]);
    assert!(asked.keys["dataset_columns"].is_null() && asked.read.contains("system: Mail"));
}

#[test]
fn every_accepted_answer_counts_unless_rows_would_go_unscored() {
    let any_of = |list: &str| json!({"normalized_match": {"column": list}});
    let own = ["completion_template={{ answers.text[0] }}"];
    for (answer, flags, expected) in [
        ("answers:squad", &[][..], any_of("answers.text")),
        ("answer:accepted", &[], any_of("answer")),
        ("answers:squad2", &[], json!("normalized_match")),
        ("answers:squad", &own[..], json!("normalized_match")),
    ] {
        let found = of(&format!("context:sentence question:phrase {answer}"), flags);
        assert_eq!(found.keys["scorers"][0], expected, "{answer}");
    }
}

#[test]
fn flags_and_keys_go_before_names() {
    for (columns, flags, expected) in [
        (
            "text:phrase intent:class topic:team",
            &["label=Topic", "prompt=text"][..],
            "text -> topic",
        ),
        ("a:word b:word label:class", &["prompt=b", "prompt=a"], "a b -> label"),
        ("text:document summary:sentence", &["answer=text"], "summary -> text"),
        ("translation:wmt", &["answer=translation.en"], "translation.de -> translation.en"),
        ("en:sentence de:sentence", &["prompt=de"], "de -> en"),
        ("text:phrase x:code z:bit3", &["answer=x", "answer=z"], "text -> x z"),
        ("text:phrase label:class", &["dataset_format=text"], "text(text)"),
        ("a:phrase b:phrase label:class", &["prompt_template=Sort {{ b }}"], "b -> label"),
        ("body:phrase kind:class", &["completion_template=It is {{ kind }}"], "body -> kind"),
    ] {
        assert_eq!(of(columns, flags).roles, expected, "{columns}");
    }
    let free = of("question:sentence sql:sql", &["label=sql"]);
    assert!(
        free.keys["system_prompt"].is_null() && !free.said.contains("classes"),
        "{}",
        free.said
    );
    for flag in ["scorers=null", "scorers=[json]", "predict_with_generate=false"] {
        assert_ne!(of("text:document summary:sentence", &[flag]).keys["scorers"][0], "rougeL");
    }
}

#[test]
fn messages_without_a_reply_are_the_prompt() {
    for flags in [&[][..], &["answer=target"]] {
        let found = of("input:asking target:word", flags);
        assert_eq!(
            found.keys["dataset_columns"],
            json!({"prompt": "input", "completion": "target"})
        );
        assert!(found.keys["prompt_template"].is_null() && found.read.ends_with("=> w0"));
    }
    assert_eq!(of("talk:asking gold:word", &[]).roles, "talk -> gold");
}

#[test]
fn truth_values_are_names() {
    let found = of("question:sentence passage:document answer:verdict", &[]);
    assert_eq!(found.keys["system_prompt"], "Answer with one of: False, True.");
}

#[test]
fn a_refusal_names_the_flags() {
    for (columns, flags, expected) in [
        ("text:empty label:class", &[][..], "`text` is empty in every row"),
        ("question:empty answer:word", &[], "`question` is empty in every row"),
        ("text:phrase label:class", &["answer=lable"], "one of the columns `text`, `label`"),
        ("text:phrase a:word b:word", &["answer=a", "answer=b"], "0 or 1"),
    ] {
        let why = format!("{:?}", decide(40, columns, flags).err().expect(columns));
        assert!(why.contains(expected) && why.contains("--answer-column"), "{why}");
    }
}

#[test]
fn a_chosen_column_that_gives_the_label_away_is_warned_of() {
    let flags = ["answer=sentiment", "prompt=text", "prompt=note"];
    for (kind, evidence) in [
        ("reason", "never for `positive`"),
        ("twin", "goes with one class"),
        ("telling", "contains the label"),
    ] {
        let columns = format!("text:sentence sentiment:class note:{kind}");
        let found = of(&columns, &flags);
        assert!(found.said.contains("`note` may give") && found.said.contains(evidence));
        assert!(!decide(6, &columns, &flags).unwrap().said.contains("may give"), "{kind}");
    }
    let innocent = of("text:sentence sentiment:class note:phrase", &flags);
    assert!(!innocent.said.contains("may give"), "{}", innocent.said);
}

#[test]
fn a_first_row_that_was_read_as_the_header_is_pointed_out() {
    let said = |columns: &[(&str, &str)]| {
        let mut table = Table::default();
        for n in 0..40 {
            let cells = columns.iter().map(|(name, kind)| ((*name).to_owned(), cell(kind, n)));
            table.add(Row::from_iter(cells));
        }
        let recipe = draft(&[]).recipe().unwrap();
        let reader = RowReader::new(&prompting_of_recipe(&recipe), true).unwrap();
        let choice = ColumnArgs::default().choose(&table, &RecipeKeys::default(), &reader);
        format!("{:?}", choice.map(|it| it.notices))
    };
    let question = "What did you like best?";
    for (columns, doubts) in [
        (&[("Hi.", "sentence"), ("嗨。", "chinese")][..], 1),
        (&[(question, "sentence"), ("1", "code")], 1),
        (&[("Thanks", "phrase"), ("positive", "class")], 1),
        (&[(question, "sentence"), ("bank", "word"), ("mall", "word")], 1),
        (&[("Timestamp", "time"), (question, "sentence"), ("mood", "class")], 0),
        (&[(question, "sentence"), ("Ticket Category", "class")], 0),
        (&[("No.", "number"), ("frage", "sentence"), ("antwort", "sentence")], 0),
    ] {
        let said = said(columns);
        assert_eq!(said.matches("has no header").count(), doubts, "{columns:?}: {said}");
    }
}

#[test]
fn a_model_without_a_chat_template_gets_a_cue_for_its_answer() {
    let mut table = Table::default();
    for n in 0..4 {
        table.add(Row::from_iter(["text", "summary"].map(|it| (it.into(), cell("sentence", n)))));
    }
    let mut draft = draft(&[]);
    let reader = RowReader::new(&prompting_of_recipe(&draft.recipe().unwrap()), false).unwrap();
    let choice = ColumnArgs::default().choose(&table, &RecipeKeys::default(), &reader).unwrap();
    rows::describe_templates(&mut draft, &choice, false);
    let file = draft.written().unwrap();
    assert_eq!(file.prompt_template.unwrap(), "{{ text }}\nAnswer:");
    assert_eq!(file.completion_template.unwrap(), " {{ summary }}");
}

#[test]
fn a_generated_conversation_is_read_from_its_messages_alone() {
    let columns = "question:user answer:assistant completion:assistant finish_reason:stop \
                   reward:fraction rewards:object messages:chat";
    assert_eq!(of(columns, &["dataset_format=messages"]).roles, "conversation(messages)");
}
