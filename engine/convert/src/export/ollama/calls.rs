//! Layout of tool calls and their results: the fixed texts that a chat template puts around them.

use serde_json::{Value, json};

use super::layout::{PromptLayout, around};

/// Returns the prompt of messages in OpenAI's form, or why the template refuses it.
type Render<'a> = &'a dyn Fn(&[Value]) -> Result<String, String>;

const QUESTIONS: [&str; 2] = ["Sample \"question\" 1", "Sample \"question\" 2"];
const ANSWER: &str = "Sample \"answer\" 3";
const NAMES: [&str; 2] = ["sample_function_4", "sample_function_5"];
const ARGUMENTS: &str = r#"{"sample": 6}"#;
const RESULTS: [&str; 2] = ["Sample \"result\" 7", "Sample \"result\" 8"];

/// Fixed texts of calls whose arguments are JSON, which is all that Ollama parses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CallLayout {
    /// Names of the functions whose schemas the prompt has.
    pub(super) names: Vec<String>,
    /// Text before the first name in an answer without text.
    pub(super) before_call: String,
    /// Text between that of an answer and its first name.
    pub(super) after_text: String,
    pub(super) before_arguments: String,
    pub(super) between_calls: String,
    /// Text between the last arguments and the first result.
    pub(super) before_results: String,
    pub(super) between_results: String,
    /// Text between the last result and the answer after it.
    pub(super) after_results: String,
    /// Text after a result that ends the prompt.
    pub(super) closing: String,
}

impl CallLayout {
    /// Finds the layout of calls in a template whose other messages have `layout`.
    ///
    /// # Errors
    /// The reason why no layout gives the template's prompts.
    pub(super) fn infer(
        render: Render<'_>,
        layout: &PromptLayout,
        schemas: &[Value],
    ) -> Result<Self, String> {
        const OTHER: &str = "it writes calls or results in a notation that Ollama lacks";
        let [first, second] = QUESTIONS.map(|text| json!({"role": "user", "content": text}));
        let text = render(&[first.clone(), calling(ANSWER, 2), result(0), result(1)])?;
        let calls = [NAMES[0], ARGUMENTS, NAMES[1], ARGUMENTS];
        let parts = [QUESTIONS[0], ANSWER].into_iter().chain(calls).chain(RESULTS);
        let [
            _,
            _,
            after_text,
            before_arguments,
            between_calls,
            _,
            before_results,
            between_results,
            closing,
        ] = around(&text, parts).ok_or(OTHER)?;

        let answer = json!({"role": "assistant", "content": ANSWER});
        let text = render(&[first, calling("", 1), result(0), answer, second])?;
        let parts = [QUESTIONS[0], NAMES[0], ARGUMENTS, RESULTS[0], ANSWER, QUESTIONS[1]];
        let [_, before_name, after_name, after_arguments, after_results, after_answer, _] =
            around(&text, parts).ok_or(OTHER)?;
        let is_regular = after_name == before_arguments
            && after_arguments == before_results
            && after_answer == layout.before_question;
        let before_call = before_name.strip_prefix(&layout.before_answer).filter(|_| is_regular);
        let before_call = before_call.ok_or("the text around a call depends on its place")?;
        let name = |schema: &Value| Some(schema["function"]["name"].as_str()?.to_owned());
        Ok(Self {
            names: schemas.iter().filter_map(name).collect(),
            before_call: before_call.to_owned(),
            after_text,
            before_arguments,
            between_calls,
            before_results,
            between_results,
            after_results,
            closing,
        })
    }

    /// Returns the text by which Ollama finds calls in an answer. It is empty for bare JSON.
    pub(super) fn tag(&self) -> &str {
        self.before_call.split('{').next().unwrap_or_default().trim()
    }
}

/// Returns an answer with a text and `count` calls.
fn calling(text: &str, count: usize) -> Value {
    let call = |at: usize| {
        let function = json!({"name": NAMES[at], "arguments": ARGUMENTS});
        json!({"id": id(at), "type": "function", "function": function})
    };
    let calls: Value = (0..count).map(call).collect();
    json!({"role": "assistant", "content": text, "tool_calls": calls})
}

fn result(at: usize) -> Value {
    json!({"role": "tool", "tool_call_id": id(at), "content": RESULTS[at]})
}

/// Returns the id of a call. Mistral's templates take only nine characters.
fn id(at: usize) -> String {
    format!("sample00{at}")
}
