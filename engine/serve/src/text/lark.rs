//! Grammars of answers in llguidance's dialect of Lark, in the markup of a model. Names and schemas enter them as JSON,
//! which keeps them apart from Lark's syntax.

use fleetune_data::{CallSyntax, Function, Markup, ReasoningMarks, ReplyStart};
use serde_json::{Map, Value, json};

use crate::schema_options::{OPTIONS, indent_levels, with_short_gaps};
use crate::schema_references::{DEFINITIONS, SEPARATE_PROPERTIES_MAX, references, standalone};

const ANY_TEXT: &str = "/(?s:.*)/";
/// Keywords that say nothing about a value.
const NOTES: [&str; 6] = ["description", "title", "default", "examples", "$schema", OPTIONS];
/// Keywords of an object whose properties can be enforced one by one.
const OF_OBJECTS: [&str; 4] = ["type", "properties", "required", "additionalProperties"];

/// Answers that a grammar allows: those that follow `schema`, and calls of `functions`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowed<'a> {
    pub(crate) schema: Option<&'a Map<String, Value>>,
    pub(crate) functions: &'a [Function],
    pub(crate) several_calls: bool,
    /// Whether calls in JSON have no tags, as Llama 3's.
    pub(crate) is_bare: bool,
    /// Whether calls are one JSON list, as Mistral 7B's.
    pub(crate) is_list: bool,
    /// Whether any text may stand around the calls, or in their place.
    pub(crate) has_free_text: bool,
    pub(crate) markup: Markup,
    pub(crate) start: ReplyStart,
}

/// Rules of a grammar, named by their numbers.
struct Rules {
    lines: Vec<String>,
    indent_levels: usize,
}

impl Allowed<'_> {
    /// Returns the marks of the reasoning that may come first. A model that would open `<think>` by itself answers at once.
    pub(super) fn reasoning(&self) -> Option<ReasoningMarks> {
        self.markup.reasoning.filter(|marks| match self.start {
            ReplyStart::Beginning => *marks != ReasoningMarks::Think,
            ReplyStart::Reasoning => true,
            ReplyStart::Text => false,
        })
    }

    /// Returns the indentation of the deepest schema. All share it, because llguidance has one rule
    /// for white space at each position.
    pub(super) fn indent_levels(&self) -> usize {
        let parameters = self.functions.iter().map(|function| &function.parameters);
        parameters.chain(self.schema).map(indent_levels).max().unwrap_or(0)
    }

    pub(super) fn lark(&self) -> String {
        let mut rules = Rules { lines: Vec::new(), indent_levels: self.indent_levels() };
        let start = if self.has_free_text { self.free(&mut rules) } else { self.bound(&mut rules) };
        format!("start: {start}\n{}\n", rules.lines.join("\n"))
    }

    /// Returns an answer that follows the schema or consists of calls.
    fn bound(&self, rules: &mut Rules) -> String {
        let reasoning = self.reasoning().map_or_else(String::new, |marks| {
            let [open, close] = marks.pair();
            let gap = if marks == ReasoningMarks::Think { r" /\n{1,2}/?" } else { "" };
            match (self.start, rules.until(close)) {
                (ReplyStart::Reasoning, rest) => format!("{rest}{gap}"),
                (_, rest) => format!("({} {rest})?", text(open)),
            }
        });
        let mut answers = Vec::new();
        if let Some(schema) = self.schema {
            let has_header =
                self.markup.calls == CallSyntax::Harmony && self.start == ReplyStart::Beginning;
            let header =
                if has_header { text("<|channel|>final<|message|>") } else { String::new() };
            answers.push(format!("{header} {}", rules.json(schema)));
        }
        if !self.functions.is_empty() {
            answers.push(self.calls(rules));
        }
        format!("{reasoning} ({})", answers.join(" | "))
    }

    /// Returns any text in which all that begins as a call is a valid one. A lazy rule ends the text where it matches.
    fn free(&self, rules: &mut Rules) -> String {
        let rest = rules.add("", ANY_TEXT);
        if self.markup.calls == CallSyntax::Harmony {
            return format!("{} | {rest}", self.addressed_calls(rules));
        }
        let reasoning = match (self.markup.reasoning.map(ReasoningMarks::pair), self.start) {
            (Some([_, close]), ReplyStart::Reasoning) => rules.until(close),
            (Some([open, close]), ReplyStart::Beginning) => {
                let open = rules.add("[lazy]", &format!(r"/\s*/ {}", text(open)));
                format!("({open} {})?", rules.until(close))
            }
            _ => String::new(),
        };
        let opening = rules.until(self.markup.calls.pair()[0]);
        let group = Self { is_bare: false, ..*self }.group(rules);
        let mut answers = vec![format!("({opening} {group})* {rest}")];
        if self.markup.calls == CallSyntax::Json {
            answers.push(self.bare_calls(rules));
        }
        format!("{reasoning} ({})", answers.join(" | "))
    }

    /// Returns an answer of gpt-oss that ends with a message to a function.
    fn addressed_calls(&self, rules: &mut Rules) -> String {
        let mark = r"<\|(channel|constrain)\|>";
        let header = format!(r"/((\s|{mark})([\sa-z]|{mark})*)?<\|message\|>/");
        let call = |function: &Function| {
            let to = text(&format!("to=functions.{}", function.name));
            let head = rules.add("[lazy]", &format!("{ANY_TEXT} {to} {header}"));
            format!("{head} {}", rules.json(&function.parameters))
        };
        self.functions.iter().map(call).collect::<Vec<_>>().join(" | ")
    }

    /// Returns calls without tags. An answer in JSON counts as one from a function's name or the key of arguments on.
    fn bare_calls(&self, rules: &mut Rules) -> String {
        const GAP: &str = r"\s{0,16}";
        const KEY: &str = r#""(arguments|parameters)""#;
        let start = format!(r#"/\s*\{{\s*("type"\s*:\s*"function"\s*,\s*)?{KEY}\s*:/"#);
        let unnamed = rules.add("[lazy]", &start);
        let call = |function: &Function| {
            let name = text(&text(&function.name));
            let named = rules.add("[lazy]", &format!(r#"/\s*\{{[^{{}}]*"name"\s*:\s*/ {name}"#));
            let arguments = rules.json(&function.parameters);
            format!(
                r#"{named} /,{GAP}{KEY}: ?/ {arguments} | {unnamed} " "? {arguments} /,{GAP}"name": ?/ {name}"#
            )
        };
        let first = self.functions.iter().map(call).collect::<Vec<_>>().join(" | ");
        let more = self.more("; ", &Self { is_bare: true, ..*self }.group(rules));
        format!(r"({first}) /{GAP}\}}/ {more}")
    }

    /// Returns the calls of an answer that has nothing else.
    fn calls(&self, rules: &mut Rules) -> String {
        let (open, group) = (text(self.markup.calls.pair()[0]), self.group(rules));
        let marked = format!("{open} {group}");
        let (first, gap) = match self.markup.calls {
            // A call ends the answer.
            CallSyntax::Harmony => return group,
            CallSyntax::Lfm | CallSyntax::Olmo => return marked,
            CallSyntax::Mistral if self.is_list => return marked,
            CallSyntax::Json if self.is_bare => (group, "; "),
            CallSyntax::Json | CallSyntax::Xml => (marked, "\n"),
            CallSyntax::Gemma | CallSyntax::Mistral => (marked, ""),
        };
        format!("{first} {}", self.more(gap, &first))
    }

    /// Returns what follows an opening mark: one call, or all in a notation that lists them.
    fn group(&self, rules: &mut Rules) -> String {
        let calls: Vec<_> = self.functions.iter().map(|it| self.call(it, rules)).collect();
        let (call, close) = (rules.add("", &calls.join(" | ")), text(self.markup.calls.pair()[1]));
        let list = format!(r#""[" {call} {} "]""#, self.more(", ", &call));
        match self.markup.calls {
            CallSyntax::Lfm => format!("{list} {close}"),
            CallSyntax::Mistral if self.is_list => format!(r#"" "? {list}"#),
            CallSyntax::Olmo => format!("{call} {} {close}", self.more("\n", &call)),
            _ => call,
        }
    }

    /// Returns the calls after the first.
    fn more(&self, gap: &str, call: &str) -> String {
        if self.several_calls { format!("({} {call})*", text(gap)) } else { String::new() }
    }

    /// Returns one call without its opening mark. Arguments are JSON where the model's notation cannot keep to their schema.
    fn call(&self, function: &Function, rules: &mut Rules) -> String {
        let (syntax, name) = (self.markup.calls, &function.name);
        let [_, close] = syntax.pair();
        let in_json = |key| format!("{{\"name\": {}, \"{key}\": ", json!(name));
        let own = rules.arguments(function, syntax);
        let (head, tail) = match (syntax, own.is_some()) {
            (CallSyntax::Json, _) if self.is_bare => (in_json("parameters"), "}".into()),
            (CallSyntax::Xml, true) => {
                (format!("\n<function={name}>\n"), format!("</function>\n{close}"))
            }
            (CallSyntax::Json | CallSyntax::Xml, _) => {
                (format!("\n{}", in_json("arguments")), format!("}}\n{close}"))
            }
            (CallSyntax::Gemma, true) => (format!("call:{name}{{"), format!("}}{close}")),
            (CallSyntax::Gemma, false) => (format!("call:{name}"), close.into()),
            (CallSyntax::Lfm | CallSyntax::Olmo, true) => (format!("{name}("), ")".into()),
            (CallSyntax::Lfm | CallSyntax::Olmo, false) => (format!("{name}(**"), ")".into()),
            (CallSyntax::Mistral, _) if self.is_list => (in_json("arguments"), "}".into()),
            (CallSyntax::Mistral, _) => {
                (format!("{name}{}", CallSyntax::MISTRAL_ARGUMENTS), String::new())
            }
            (CallSyntax::Harmony, _) => {
                // The model writes the first header, its template the second.
                let headers = [
                    format!(
                        "<|channel|>commentary to=functions.{name} <|constrain|>json<|message|>"
                    ),
                    format!(" to=functions.{name}<|channel|>commentary json<|message|>"),
                ];
                let [first, second] = headers.map(|header| text(&header));
                return format!("({first} | {second}) {}", rules.json(&function.parameters));
            }
        };
        let arguments = own.unwrap_or_else(|| rules.json(&function.parameters));
        format!("{} {arguments} {}", text(&head), text(&tail))
    }
}

impl Rules {
    /// Adds a rule, and returns its name.
    fn add(&mut self, options: &str, body: &str) -> String {
        let name = format!("rule_{}", self.lines.len());
        self.lines.push(format!("{name}{options}: {body}"));
        name
    }

    fn json(&mut self, schema: &Map<String, Value>) -> String {
        self.add("", &format!("%json {}", with_short_gaps(schema, self.indent_levels)))
    }

    /// Adds a rule for any text up to and with the first `end`.
    fn until(&mut self, end: &str) -> String {
        self.add("[lazy]", &format!("{ANY_TEXT} {}", text(end)))
    }

    /// Returns the arguments one by one in the notation `syntax`, in the order of `properties`. Returns `None` if the
    /// notation is JSON, or if the schema says more than what each property is.
    fn arguments(&mut self, function: &Function, syntax: CallSyntax) -> Option<String> {
        let gap = match syntax {
            CallSyntax::Xml => "",
            CallSyntax::Gemma => ",",
            CallSyntax::Lfm | CallSyntax::Olmo => ", ",
            CallSyntax::Json | CallSyntax::Mistral | CallSyntax::Harmony => return None,
        };
        let (root, none) = (&function.parameters, Map::new());
        let properties = root.get("properties").map_or(Some(&none), Value::as_object)?;
        let required =
            root.get("required").map_or(Some(&[][..]), |it| Some(it.as_array()?.as_slice()))?;
        let is_known =
            |key: &str| NOTES.iter().chain(&OF_OBJECTS).chain(&DEFINITIONS).any(|it| *it == key);
        let is_word = |key: &String| {
            !key.is_empty() && key.chars().all(|it| it.is_alphanumeric() || "_-".contains(it))
        };
        let is_closed = root
            .get("additionalProperties")
            .map_or(root.contains_key("properties"), |it| *it == false);
        let is_plain = is_closed
            && root.keys().all(|key| is_known(key))
            && properties.len() <= SEPARATE_PROPERTIES_MAX
            && properties.keys().all(is_word)
            && required
                .iter()
                .all(|key| key.as_str().is_some_and(|key| properties.contains_key(key)))
            && !properties
                .values()
                .chain(DEFINITIONS.iter().filter_map(|key| root.get(*key)))
                .any(refers_to_root);
        if !is_plain {
            return None;
        }
        // `first` and `later` are the remaining properties before and after one was written.
        let (mut first, mut later) = (text(""), text(""));
        for (key, schema) in properties.iter().rev() {
            let one = self.argument(function, key, schema.as_object()?, syntax)?;
            let one = self.add("", &one);
            let (begun, again) = (format!("{one} {later}"), format!("{} {one}", text(gap)));
            let bodies = match required.iter().any(|it| it == key) {
                true => [begun, format!("{again} {later}")],
                false => [format!("{begun} | {first}"), format!("({again})? {later}")],
            };
            [first, later] = bodies.map(|body| self.add("", &body));
        }
        Some(first)
    }

    fn argument(
        &mut self,
        function: &Function,
        key: &str,
        schema: &Map<String, Value>,
        syntax: CallSyntax,
    ) -> Option<String> {
        let (head, quote, tail) = match syntax {
            CallSyntax::Xml => (format!("<parameter={key}>\n"), Some(""), "\n</parameter>\n"),
            CallSyntax::Gemma => (format!("{key}:"), Some(CallSyntax::GEMMA_QUOTE), ""),
            _ => (format!("{key}="), None, ""),
        };
        let is_simple = |key: &str| NOTES.contains(&key) || key == "type" || key == "enum";
        let is_raw = schema.get("type").is_some_and(|it| it == "string")
            && schema.keys().all(|key| is_simple(key));
        if let Some(quote) = quote.filter(|_| is_raw) {
            let end = format!("{quote}{tail}");
            let value = match schema.get("enum") {
                None => self.until(&end),
                Some(choices) => {
                    let choices = choices.as_array().filter(|all| !all.is_empty())?.iter();
                    let choices = choices.map(|it| Some(text(&format!("{}{end}", it.as_str()?))));
                    format!("({})", choices.collect::<Option<Vec<_>>>()?.join(" | "))
                }
            };
            return Some(format!("{} {value}", text(&format!("{head}{quote}"))));
        }
        // Quotation marks would become part of the text.
        if syntax == CallSyntax::Xml && function.takes_text(key) {
            return None;
        }
        let schema = standalone(schema, &function.parameters);
        Some(format!("{} {} {}", text(&head), self.json(&schema), text(tail)))
    }
}

/// Returns whether a schema refers to anything but a definition, which a property's schema alone lacks.
fn refers_to_root(schema: &Value) -> bool {
    let is_definition =
        |target: &str| target.split('/').nth(1).is_some_and(|it| DEFINITIONS.contains(&it));
    !references(schema).into_iter().all(is_definition)
}

/// Returns a text as a literal.
fn text(text: &str) -> String {
    json!(text).to_string()
}
