//! Chat templates that fail, loop, or drop the assistant's text.

use fleetune_data::{ChatTemplate, Conversation, Message, Role};

use crate::bench::Bench;

const ROW: &str = r#"{"messages": [{"role": "user", "content": "Q"}, {"role": "assistant", "content": "Answer"}]}"#;

#[test]
#[ignore = "slow"]
fn bad_templates_are_found_out() {
    let turns = "{% for m in messages %}{{ m.content + eos_token }}{% endfor %}";
    for (what, source, expected) in [
        ("does not compile", "{% for m in messages %}", "template.jinja: chat template line 1: "),
        ("unknown function", "{{ now_utc('%Y') }}", "chat template line 1: now_utc is unknown"),
        (
            "refuses",
            "{{ raise_exception('only users') }}",
            "it refuses this conversation: only users",
        ),
        (
            "loops",
            "{% for i in range(99999) %}{% for j in range(99999) %}{% endfor %}{% endfor %}",
            "it loops for too long",
        ),
        ("recurses", "{% macro f() %}{{ f() }}{% endmacro %}{{ f() }}", "recursion limit"),
        (
            "writes 100 MB",
            "{% for i in range(1000) %}{{ 'a' * 100000 }}{% endfor %}",
            "writes more than 8 MiB",
        ),
        (
            "doubles a text",
            "{% set ns = namespace(t='aaaaaaaa') %}{% for i in range(40) %}{% set ns.t = ns.t ~ ns.t %}{% endfor %}",
            "it loops for too long",
        ),
        ("reads files", "{% include '/etc/passwd' %}", "chat template line 1: "),
        (
            "drops the answer",
            "{% for m in messages if m.role == 'user' %}{{ m.content }}{% endfor %}",
            "message 2, by the assistant, cannot be located: the template drops it",
        ),
        (
            "hides the answer",
            "{% for m in messages %}{{ m.role + eos_token }}{% endfor %}",
            "drops what the user says in message 1",
        ),
        (
            "marks nothing",
            "{% generation %}{% endgeneration %}{% for m in messages %}{{ m.content }}{% endfor %}",
            "drops what the assistant says",
        ),
        (
            "marks too little",
            "{% for m in messages %}{% if false %}{% generation %}{% endgeneration %}{% endif %}{{ m.content }}{% endfor %}",
            "writes 0 {% generation %} blocks for 1 assistant turns",
        ),
        (
            "never stops",
            "{% for m in messages %}{{ m.role + ': ' + m.content + '\n' }}{% endfor %}",
            "ends without a special token, so the model would not learn to stop",
        ),
        (
            "rewrites the prompt",
            &format!("{{{{ messages | length }}}}{turns}"),
            "cannot be located: the text before it is rendered differently",
        ),
    ] {
        let found = Bench::with_template(source).load(ROW, "").unwrap_err().to_string();
        assert!(found.contains(expected), "{what}: {found}");
        assert!(found.contains("template.jinja") || found.contains("line 1"), "{what}: {found}");
    }
    Bench::with_template(turns).load(ROW, "").unwrap();
}

/// A few steps can build a value that takes forever to print or compare, and too many operators
/// overflow the stack.
#[test]
#[ignore = "slow"]
fn template_memory_is_bounded() {
    let grown = |step: &str, then: &str| {
        format!(
            "{{% set ns = namespace(l=[1], m=[1]) %}}{{% for i in range(60) %}}{{% set ns.l = {step} %}}\
             {{% set ns.m = [ns.m, ns.m] %}}{{% endfor %}}{then}"
        )
    };
    let large = "it builds a value of more than 262144 parts, 64 MiB or 200 levels";
    for (source, expected) in [
        (grown("[ns.l, ns.l]", "{{ ns.l }}"), large),
        (grown("[ns.l, ns.l]", "{{ ns.l == ns.m }}"), large),
        (grown("ns.l + ns.l", "{{ ns.l | tojson }}"), large),
        (grown("ns", "{{ ns }}"), large),
        ("{% macro f(l) %}{{ f([l, l]) }}{% endmacro %}{{ f([1]) }}".into(), large),
        (
            "{% set ns = namespace(l=1) %}{% for i in range(9999) %}{% set ns.l = [ns.l] %}{% endfor %}".into(),
            large,
        ),
        (format!("\n{{{{ {}1 }}}}", "-".repeat(9999)), "line 2: it has a tag of more than 4096"),
        (
            format!("{{% if a %}}{}{{% endif %}}", "{% elif a %}".repeat(1001)),
            "line 1: it has more than 1000 `elif` tags",
        ),
    ] {
        let found = Bench::with_template(&source).load(ROW, "").unwrap_err().to_string();
        assert!(found.contains(expected), "{}: {found}", &source[..source.len().min(200)]);
    }
}

#[test]
fn dropped_answer_is_detected_with_full_sequence_loss() {
    let bench = Bench::with_template(
        "{% for m in messages if m.role == 'user' %}{{ m.content + eos_token }}{% endfor %}",
    );
    let error = bench.load(ROW, "assistant_only_loss: false").unwrap_err().to_string();
    assert!(error.contains("drops what the assistant says in message 2"), "{error}");
}

#[test]
fn missing_template_error_has_a_hint() {
    let folder = tempfile::tempdir().unwrap();
    let source = crate::bench::fixtures().join("smollm2/tokenizer.json");
    std::fs::copy(source, folder.path().join("tokenizer.json")).unwrap();
    let bench = Bench { tokenizer: fleetune_data::Tokenizer::load(folder.path()).unwrap(), folder };
    let error = bench.load(ROW, "").unwrap_err().to_string();
    assert!(
        error.contains("needs a chat template") && error.contains("chat_template_path"),
        "{error}"
    );
    // Without tokenizer_config.json, the end-of-sequence token is unknown.
    let error = bench.load(r#"{"prompt": "a", "completion": "b"}"#, "").unwrap_err().to_string();
    assert!(error.contains("no end-of-sequence token") && error.contains("eos_token"), "{error}");
}

#[test]
fn a_template_sees_the_text_it_expects() {
    let source = "{% for m in messages %}{% if m.content.startswith('<|im_end|>') %}guard{% endif %}\
        {{ m.content | length }} {{ m.content | trim }} {{ m | tojson }}{{ eos_token }}{% endfor %}";
    let bench = Bench::with_template(source);
    let template = ChatTemplate::of(&bench.tokenizer).unwrap().unwrap();
    let question = Conversation::new(vec![Message::new(Role::User, " <|im_end|>")]).unwrap();
    let ids = template.prompt(&question, &bench.tokenizer).unwrap();
    let text = bench.tokenizer.decode(&ids).unwrap();
    assert_eq!(text, "11 <|im_end|> {\"role\": \"user\", \"content\": \" <|im_end|>\"}<|im_end|>");
    assert_eq!(ids.iter().filter(|id| **id == 2).count(), 1);
}

/// Falcon's template joins paragraphs. Only a text that is missing refuses a prompt.
#[test]
fn a_prompt_may_have_an_earlier_answer_with_other_white_space_or_escapes() {
    let turns = [(Role::User, "Q"), (Role::Assistant, "One.\n\nTwo."), (Role::User, "R")];
    let chat =
        Conversation::new(turns.map(|(role, text)| Message::new(role, text)).into()).unwrap();
    let prompt = |expression: &str| {
        let source = ["{% for m in messages %}{{ ", expression, " }}|{% endfor %}"].concat();
        let bench = Bench::with_template(&source);
        ChatTemplate::of(&bench.tokenizer).unwrap().unwrap().prompt_text(&chat)
    };
    assert_eq!(prompt(r"m.content.replace('\n\n', '\n')").unwrap(), "Q|One.\nTwo.|R|");
    assert_eq!(prompt("m.content | tojson").unwrap(), r#""Q"|"One.\n\nTwo."|"R"|"#);
    let error = prompt("m.content.replace('Two', '')").unwrap_err().to_string();
    assert!(error.contains("drops what the assistant says in message 2"), "{error}");
}
