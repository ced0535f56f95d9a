//! A `chat_template_path` whose file begins with a byte-order mark.

use serde_json::json;

use crate::Scenario;
use crate::ends::Base;

const TEMPLATE: &str = "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n\
    {% endfor %}{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}";

fn write_template(base: &Base, marks: usize) -> std::path::PathBuf {
    base.write("own.jinja", "\u{FEFF}".repeat(marks) + TEMPLATE)
}

fn scenario(base: &Base, marks: usize) -> Scenario {
    let row = json!({"messages": [
        {"role": "user", "content": "one"},
        {"role": "assistant", "content": "two"},
    ]});
    let path = write_template(base, marks);
    base.scenario(&row, &json!({"max_steps": 2, "max_length": 64, "chat_template_path": path}))
}

fn tokens(marks: usize) -> u64 {
    let base = Base::new();
    scenario(&base, marks).run().0.unwrap().tokens
}

#[test]
fn the_mark_enters_no_prompt() {
    assert_eq!(tokens(1), tokens(0));
}

/// Writes two marks. The second is text, so the first step has the tokens that 0.8.0 made of one mark.
#[test]
fn a_run_that_began_with_the_mark_resumes_with_it() {
    let base = Base::new();
    let mut run = scenario(&base, 2);
    run.run_until(Some(1)).0.unwrap_err();
    write_template(&base, 1);
    run.order.resume_from = Some(run.order.out.clone());
    let (summary, watch) = run.run();
    let resumed = summary.unwrap().tokens;
    assert_eq!(resumed, tokens(2));
    assert!(resumed > tokens(0));
    assert!(watch.logged("chat template are read as by the earlier version"));
}
