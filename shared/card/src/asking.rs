//! One question to a result, as the card's Python code asks it and as the model reads it.

use std::collections::BTreeSet;

use fleetune_shared::job::EVAL_NEW_TOKENS;
use fleetune_shared::labels::SetFilter;
use fleetune_shared::prompt_text::text_in;
use fleetune_shared::recipe::PromptStyle;
use serde_json::Value;

use crate::card::ModelCard;
use crate::quoting::quoted;

const QUESTION: &str = "Your question";
/// Filters of training's templates that Jinja lacks or defines otherwise, in Python. Its own `tojson`
/// sorts the keys and escapes for HTML.
const FILTERS: [(&str, &str); 2] = [
    ("tojson", r#"lambda cell, **options: json.dumps(cell, **{**options, "ensure_ascii": False})"#),
    ("fromjson", "lambda cell: json.loads(cell) if isinstance(cell, str) else cell"),
];

/// The filter `labels` in Python, which writes a cell as `LabelSet` does.
const LABELS: &str = r#"
def labels(cell, separator=","):
    if isinstance(cell, (list, tuple, set)):
        items = [it for it in cell if it is not None and it == it]
    elif (text := str(cell).strip()) in ("", "nan", "NaN"):
        return ""
    elif re.match(r"""\[|\(\)|[({]['"]""", text):
        words = re.findall(r""" "(?:\\.|[^"\\])*" | '(?:\\.|[^'\\])*' | [^\s,\[\](){}]+ """, text, re.VERBOSE)
        items = [ast.literal_eval(it) if it[0] in "'\"" else it for it in words if it not in ("None", "null", "nan", "NaN")]
    else:
        end = re.escape(separator or ",")
        parts = re.findall(rf'\s*(?:("(?:\\.|[^"\\])*")\s*|(.*?))(?:{end}|$)', text, re.DOTALL)
        items = [json.loads(quoted) if quoted else bare for quoted, bare in parts if text != "(none)"]
    names = {unicodedata.normalize("NFC", str(it).strip()) for it in items} - {""}
    names = {it.lower() if it.lower() in ("true", "false") else re.sub(r"^(-?[0-9]+)\.0+$", r"\1", it) for it in names}
    names = sorted(names, key=lambda it: (int(it) if re.fullmatch(r"[-+]?[0-9]+", it) else float("inf"), it))
    return ", ".join(json.dumps(it, ensure_ascii=False) if re.search(r'^["\[({]|,', it) else it for it in names) or "(none)"
"#;
const IMPORTS_OF_LABELS: &str = "import ast, json, re, unicodedata";
const READING_TOOLS: &str = r#"import json

tools = json.load(open("prompt_format.json", encoding="utf-8"))["tools"]"#;

/// The parts of a result's format that make the prompt of a single question.
pub(crate) struct Asking<'a> {
    style: PromptStyle,
    system: Option<&'a str>,
    template: Option<&'a str>,
}

impl<'a> Asking<'a> {
    /// Returns `None` for a result that answers no text with text, or whose style is unknown.
    pub(crate) fn of(card: &'a ModelCard) -> Option<Self> {
        if card.scores_texts() || card.is_scripted() || card.has_images {
            return None;
        }
        let template = card.prompting.layout.prompt_template.as_deref().filter(|it| !it.is_empty());
        Some(Self { style: card.prompting.style?, system: card.prompting.system(), template })
    }

    /// Returns the texts before and after the question; `None` if a chat template writes them.
    fn frame(&self) -> Option<(String, String)> {
        // The question is the last part that a user's text can be, so the last mark is this one.
        let text = text_in(self.style, self.system, "\0", None);
        let (before, after) = text.rsplit_once('\0').filter(|_| self.style != PromptStyle::Chat)?;
        Some((before.into(), after.into()))
    }

    /// Returns the whole prompt as a block of Markdown, with the tags of the template in the places of
    /// the cells; `None` for a conversation.
    pub(crate) fn text_prompt(&self) -> Option<String> {
        let (before, after) = self.frame()?;
        // Jinja removes one line break at the end.
        let question = self.template.map_or(QUESTION, |it| it.strip_suffix('\n').unwrap_or(it));
        let text = [&before, question, &after].concat();
        let text =
            text.replace(|it: char| it.is_control() && !matches!(it, '\n' | '\t'), "\u{fffd}");
        let longest = text.split(|letter| letter != '`').map(str::len).max().unwrap_or(0);
        let fence = "`".repeat(longest.max(2) + 1);
        Some(format!("{fence}text\n{text}\n{fence}"))
    }

    /// Returns the lines that ask the loaded `model` greedily, as `fleetune eval` does.
    pub(crate) fn python(&self, card: &ModelCard) -> Vec<String> {
        let mut lines = vec![String::new()];
        match self.template {
            None => lines.push(format!("question = {}", quoted(QUESTION))),
            Some(template) => lines.extend(filling(template)),
        }
        match self.frame() {
            Some((before, after)) => {
                let text = |text: String| (!text.is_empty()).then(|| quoted(&text));
                let parts = [text(before), Some("question".into()), text(after)];
                let prompt = Vec::from_iter(parts.into_iter().flatten()).join(" + ");
                lines.push(format!("prompt = {prompt}"));
                lines.push(r#"inputs = tokenizer(prompt, return_tensors="pt")"#.into());
            }
            // The saved chat template adds the system prompt.
            None => {
                let tools = if card.tools.is_empty() { "" } else { "tools=tools, " };
                lines.extend((!tools.is_empty()).then(|| READING_TOOLS.to_owned()));
                lines.extend([
                    r#"messages = [{"role": "user", "content": question}]"#.into(),
                    "inputs = tokenizer.apply_chat_template(".into(),
                    format!(r#"    messages, {tools}add_generation_prompt=True, return_dict=True, return_tensors="pt""#),
                    ")".into(),
                ]);
            }
        }
        let tokens = card.recipe.get("eval_max_new_tokens").and_then(Value::as_u64);
        let tokens = tokens.unwrap_or(EVAL_NEW_TOKENS as u64);
        lines.extend([
            "ends = model.generation_config.eos_token_id or []".into(),
            "ends = [tokenizer.eos_token_id] + (ends if isinstance(ends, list) else [ends])".into(),
            "output = model.generate(".into(),
            format!("    **inputs, max_new_tokens={tokens}, do_sample=False, repetition_penalty=1.0, eos_token_id=ends"),
            ")".into(),
            r#"answer = output[0, inputs["input_ids"].shape[1] :]"#.into(),
            "print(tokenizer.decode(answer, skip_special_tokens=True).strip())".into(),
        ]);
        lines
    }
}

/// Returns the lines that make `question` of a row, by the rules of training's templates.
fn filling(template: &str) -> Vec<String> {
    let columns = plain_columns(template);
    let cell = |name| format!("{}: {}", quoted(name), quoted(&format!("Your {name}")));
    let row = match &columns {
        Some(names) => {
            format!("{{{}}}", Vec::from_iter(names.iter().copied().map(cell)).join(", "))
        }
        None => "{}  # the columns of your row".into(),
    };
    let is_used = |name: &str| columns.is_none() && template.contains(name);
    let mut filters = Vec::from_iter(FILTERS.into_iter().filter(|(name, _)| is_used(name)));
    let has_labels = uses_labels(template);
    filters.extend(has_labels.then_some((SetFilter::NAME, "labels")));
    let imports = if has_labels { IMPORTS_OF_LABELS } else { "import json" };
    let mut lines = Vec::from_iter((!filters.is_empty()).then(|| imports.to_owned()));
    let definition = if has_labels { LABELS } else { "" };
    lines.extend([
        format!("from jinja2.sandbox import SandboxedEnvironment\n{definition}"),
        format!("row = {row}"),
        format!("template = {}", quoted(template)),
        "jinja = SandboxedEnvironment(trim_blocks=True, lstrip_blocks=True)".into(),
    ]);
    if is_used("break") || is_used("continue") {
        lines.push(r#"jinja.add_extension("jinja2.ext.loopcontrols")"#.into());
    }
    lines.extend(
        filters.iter().map(|(name, code)| format!("jinja.filters[{}] = {code}", quoted(name))),
    );
    lines.extend([
        r#"cells = {name: "" if cell is None else cell for name, cell in row.items()}"#.into(),
        "question = jinja.from_string(template).render(cells, row=cells)".into(),
    ]);
    lines
}

/// Returns whether any tag of a template has the filter `labels`. A column often has that name too.
fn uses_labels(template: &str) -> bool {
    let before = |(at, _): (usize, _)| template[..at].trim_end();
    let mut places = template.match_indices(SetFilter::NAME).map(before);
    places.any(|text| text.ends_with('|') || text.ends_with("filter"))
}

/// Returns the columns of a template whose tags all have the form `{{ name }}`. Any other would
/// have to be compiled, which needs the engine's sandbox.
pub(crate) fn plain_columns(template: &str) -> Option<BTreeSet<&str>> {
    let is_column = |name: &&str| {
        name.starts_with(char::is_alphabetic)
            && name.chars().all(|c| c.is_alphanumeric() || c == '_')
            && *name != "row"
    };
    let tags = template.split("{{").skip(1);
    let names = tags.map(|tag| Some(tag.split_once("}}")?.0.trim()).filter(is_column));
    let names = names.collect::<Option<BTreeSet<_>>>()?;
    let has_other_tags = template.contains("{%") || template.contains("{#");
    (!names.is_empty() && !has_other_tags).then_some(names)
}

#[cfg(test)]
mod tests {
    use fleetune_shared::labels::LabelSet;
    use fleetune_shared::model_files::PROMPTING;

    use super::*;
    use crate::card::ResultFiles;

    #[test]
    fn the_code_defines_the_filters_that_a_template_uses() {
        let code = filling("Check {{ fields | fromjson | tojson }}").join("\n");
        let (start, _) = code.split_once("question = ").unwrap();
        assert!(start.starts_with("import json\n") && start.contains("json.loads(cell)"), "{code}");
        assert!(start.contains(r#"jinja.filters["tojson"] = lambda cell, **options: json.dumps("#));
        assert!(!filling("Write tojson: {{ text }}").concat().contains("import json"));
    }

    #[test]
    fn only_a_template_with_the_filter_labels_gets_its_definition() {
        let defines = |template| {
            let code = filling(template).join("\n");
            code.contains("def labels(") && code.contains(r#"jinja.filters["labels"] = labels"#)
        };
        let templates = ["{{ a|labels }}", "{% set b = a | labels(';') %}", "{{ labels | upper }}"];
        assert_eq!(templates.map(defines), [true, true, false]);
    }

    #[test]
    #[ignore = "slow"]
    fn python_writes_labels_as_training_does() {
        let cells = serde_json::json!([
            "b, a,,b",
            "17;3;x",
            "",
            " NaN ",
            "(none)",
            "[]",
            [],
            "['b' 'a c']",
            "{'b', \"it's\"}",
            "[2.0, 10, None]",
            ["nan", null, "TRUE", false, 1.5, "a, b", "(c)"],
            "\"a, b\", c",
            7.0,
            "e\u{301}, \u{e9}, -1, 01, 1",
            "(\"b\", \"a\")",
        ]);
        let program = format!(
            "{IMPORTS_OF_LABELS}, sys\n{LABELS}\n\
             print(json.dumps([labels(cell, it) for cell in json.loads(sys.argv[1]) for it in ',;']))"
        );
        let python = std::env::var_os("FLEETUNE_PYTHON").unwrap_or_else(|| "python3".into());
        let arguments = ["-X", "utf8", "-c", &program, &cells.to_string()];
        let output = std::process::Command::new(python).args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let of_training = |cell| {
            let sets = [",", ";"].map(|it| LabelSet::of_cell(cell, Some(it)).unwrap());
            sets.map(|set| set.map(|it| it.to_string()).unwrap_or_default())
        };
        let expected = Vec::from_iter(cells.as_array().unwrap().iter().flat_map(of_training));
        assert_eq!(serde_json::from_slice::<Vec<String>>(&output.stdout).unwrap(), expected);
    }

    #[test]
    fn the_code_passes_the_tools_of_the_saved_format() {
        let code = |saved: &str| {
            let files = ResultFiles([(PROMPTING, saved.as_bytes().to_vec())].into());
            let card = ModelCard::default().with_files(true, &files);
            Asking::of(&card).unwrap().python(&card).join("\n")
        };
        let with = code(r#"{"style": "chat", "tools": [{"function": {"name": "f"}}]}"#);
        assert!(with.contains(READING_TOOLS) && with.contains("messages, tools=tools, "), "{with}");
        assert!(!code(r#"{"style": "chat", "tools": []}"#).contains("tools"));
    }

    #[test]
    fn a_plain_prompt_begins_with_the_system_prompt() {
        let template = Some("Text: {{ text }} ```\nLabel:\n");
        let asking = Asking { style: PromptStyle::Plain, system: Some("Sort {it}."), template };
        let shown = "````text\nSort {it}.\n\nText: {{ text }} ```\nLabel:\n````";
        assert_eq!(asking.text_prompt().as_deref(), Some(shown));
        let code = asking.python(&ModelCard::default());
        assert!(code.contains(&r#"prompt = "Sort {it}.\n\n" + question"#.to_owned()), "{code:?}");
        assert_eq!(Asking { style: PromptStyle::Chat, ..asking }.text_prompt(), None);
    }
}
