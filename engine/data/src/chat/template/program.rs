//! Compiles and runs the source of a template with minijinja. Settings are those of Jinja2 in transformers
//! (`trim_blocks`, `lstrip_blocks`, loop controls, Python's string methods and JSON, `raise_exception`), without a loader
//! and within fixed limits.

use std::fmt::Write as _;
use std::io;
use std::string::FromUtf8Error;
use std::sync::Arc;

use minijinja::value::{Kwargs, Value};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, State};

use super::floats::Floats;
use super::watch::Watch;
use super::{generation, limits, python};
use crate::{BasicError, Result};

/// Maximum size of the text that a template writes for one conversation.
pub const OUTPUT_BYTES_MAX: usize = 8 << 20;
/// Fuel of minijinja: one unit per instruction and per 64 bytes created. This is about a second of
/// work, far above any real template.
pub const FUEL: u64 = 5_000_000;
const NAME: &str = "chat";

/// Compiled template. It is compiled and rendered only on the threads of a [`super::sandbox`].
#[derive(Debug)]
pub(super) struct Program {
    env: Environment<'static>,
    /// File of the template, for error messages.
    pub(super) place: Arc<str>,
    pub(super) marks_generation: bool,
    watch: Arc<Watch>,
}

impl Program {
    /// Compiles `source`. `names` are the special tokens that it can print.
    pub(super) fn compile(
        source: &str,
        place: String,
        names: &[(String, String)],
        watch: Arc<Watch>,
    ) -> Result<Self> {
        let place = Arc::<str>::from(place);
        let refuse = |why: String| BasicError::input(format!("{place} {why}"));
        let (source, marks_generation) = generation::rewrite(source).map_err(refuse)?;
        let env = watch.time(&place, || environment(source, names.to_vec()));
        let env = env.map_err(|e| to_error(&place, &e))?;
        Ok(Self { env, place, marks_generation, watch })
    }

    /// Renders the template with a context.
    pub(super) fn render(&self, context: Value) -> Result<String> {
        self.watch.time(&self.place, || render(&self.env, context)).map_err(|stop| match stop {
            Stop::TooLong => self.refuse(format!(
                "writes more than {} MiB for one conversation; it repeats itself, use another template",
                OUTPUT_BYTES_MAX >> 20
            )),
            Stop::Fault(error) => to_error(&self.place, &error),
        })
    }

    pub(super) fn environment_mut(&mut self) -> &mut Environment<'static> {
        &mut self.env
    }

    /// Returns whether every context has this name, such as the function `range`.
    pub(super) fn has_global(&self, name: &str) -> bool {
        self.env.globals().any(|(global, _)| global == name)
    }

    pub(super) fn refuse(&self, why: impl std::fmt::Display) -> BasicError {
        BasicError::input(format!("{}: {why}", self.place))
    }
}

fn environment(
    source: String,
    names: Vec<(String, String)>,
) -> Result<Environment<'static>, Error> {
    let mut env = Environment::new();
    let mut syntax = minijinja::syntax::SyntaxConfig::builder();
    syntax.trim_blocks(true).lstrip_blocks(true);
    env.set_syntax(syntax.build()?);
    env.set_auto_escape_callback(|_| AutoEscape::None);
    env.set_unknown_method_callback(minijinja_contrib::pycompat::unknown_method_callback);
    env.set_fuel(Some(FUEL));
    spell(&mut env, Floats::Python);
    env.add_filter(limits::FILTER, limits::bounded);
    env.add_test("iterable", python::is_iterable);
    env.add_function("strftime_now", python::strftime_now);
    env.add_function("raise_exception", |message: String| -> Result<Value, Error> {
        Err(Error::new(
            ErrorKind::InvalidOperation,
            format!("it refuses this conversation: {message}"),
        ))
    });
    for (name, text) in names {
        env.add_global(name, text);
    }
    env.add_template_owned(NAME, source)?;
    Ok(env)
}

/// Sets the spelling of floats for all that prints them.
pub(super) fn spell(env: &mut Environment<'static>, floats: Floats) {
    floats.install(env);
    env.add_filter("tojson", move |state: &State<'_, '_>, value: Value, options: Kwargs| {
        python::tojson(state, value, &options, floats)
    });
}

/// Reason why rendering ended without a text.
enum Stop {
    TooLong,
    Fault(Error),
}

fn render(env: &Environment<'static>, context: Value) -> Result<String, Stop> {
    let template = env.get_template(NAME).map_err(Stop::Fault)?;
    let mut output = Bounded::default();
    let result = template.render_captured_to(context, &mut output).map(drop);
    if output.overflowed {
        return Err(Stop::TooLong);
    }
    result.map_err(Stop::Fault)?;
    let lossy = |e: FromUtf8Error| String::from_utf8_lossy(e.as_bytes()).into_owned();
    Ok(String::from_utf8(output.bytes).unwrap_or_else(lossy))
}

fn to_error(place: &str, error: &Error) -> BasicError {
    let mut text = place.to_owned();
    if let Some(line) = error.line() {
        // Writing to a `String` cannot fail.
        let _ = write!(text, " line {line}");
    }
    let why = match error.kind() {
        ErrorKind::OutOfFuel => "it loops for too long; use another template".to_owned(),
        kind => error.detail().map_or_else(|| kind.to_string(), str::to_owned),
    };
    BasicError::input(format!("{text}: {why}"))
}

/// Collects the output of a template up to a limit.
#[derive(Debug, Default)]
struct Bounded {
    bytes: Vec<u8>,
    overflowed: bool,
}

impl io::Write for Bounded {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        if self.bytes.len() + more.len() > OUTPUT_BYTES_MAX {
            self.overflowed = true;
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.bytes.extend_from_slice(more);
        Ok(more.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chat::template::sandbox::Sandbox;

    /// A stack overflow would end the process of this test.
    #[test]
    fn the_deepest_templates_within_the_limits_fit_the_stack() {
        let chain = |part: &str| part.repeat(4000 / part.len());
        let nested = |open: &str, close: &str, count| open.repeat(count) + &close.repeat(count);
        let sandbox = Sandbox::new().unwrap();
        for source in [
            format!("{{{{ {}1 }}}}", chain("-")),
            format!("{{{{ {}1 }}}}", chain("not ")),
            format!("{{{{ 1{} }}}}", chain("+1")),
            format!("{{{{ a{} }}}}", chain(".b")),
            format!("{{{{ [1]{} }}}}", chain("|list")),
            format!("{{{{ [1]{} }}}}", chain("|batch(1)")),
            format!("{{{{ {}1 }}}}", chain("1 if 0 else ")),
            format!("{{{{ {} }}}}", nested("[", "]", 140)),
            nested("{% if true %}", "{% endif %}", 140),
            format!("{{% if false %}}{}{{% endif %}}", "{% elif false %}".repeat(1000)),
            "{% macro f(x) %}{{ f([[[[[x|list|batch(1)|list]]]]]) }}{% endmacro %}{{ f([1]) }}"
                .into(),
            "{% for x in [[1]] recursive %}{{ loop([x]) }}{% endfor %}".into(),
            "{% include 'chat' %}".into(),
        ] {
            let watch = sandbox.watch();
            let _ = sandbox.run(move || {
                Program::compile(&source, "test".into(), &[], watch)?.render(Value::from(()))
            });
        }
    }
}
