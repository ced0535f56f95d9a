//! Templates over the columns of a row. They run in the sandbox of chat templates, with their limits.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fleetune_spec::labels::{LabelSet, SetFilter};
use minijinja::value::{Enumerator, Kwargs, Object, Serde, Value};
use minijinja::{Error, ErrorKind, State, UndefinedBehavior};
use serde_json::Map;

use super::floats::Floats;
use super::program::Program;
use super::sandbox::Sandbox;
use super::{limits, python};
use crate::column_names::written_name;
use crate::{BasicError, Result};

/// Variable with the whole row, for names that are no identifiers.
const ROW: &str = "row";

/// Parser of the text of a nested cell.
type ParseCell = fn(&str) -> Result<serde_json::Value, String>;

/// A compiled `prompt_template` or `completion_template`.
#[derive(Clone, Debug)]
pub(crate) struct RowTemplate {
    program: Arc<Program>,
    /// Variables that it reads in any of its branches.
    variables: Arc<[String]>,
    sandbox: Arc<Sandbox>,
}

/// Text of a template for one row.
#[derive(Clone, Debug)]
pub(crate) struct RowText {
    pub(crate) text: String,
    /// Columns of the row that the template names.
    pub(crate) columns: BTreeSet<String>,
}

/// Reason why a template gives no text for a row.
#[derive(Clone, Debug)]
pub(crate) enum RowFault {
    /// The row lacks this column.
    Missing(String),
    Other(String),
}

impl RowTemplate {
    /// Compiles the value of a recipe's `key`. `parse` implements the filter `fromjson`.
    pub(crate) fn compile(key: &str, source: &str, parse: ParseCell) -> Result<Self> {
        let sandbox = Sandbox::new().map_err(BasicError::machine)?;
        let (place, source, watch) = (format!("`{key}`"), source.to_owned(), sandbox.watch());
        let compiled = sandbox.run(move || -> Result<_> {
            let mut program = Program::compile(&source, place, &[], watch).map_err(|error| {
                BasicError::input(format!(
                    "{error}; a column `My Text` is written `{{{{ my_text }}}}`"
                ))
            })?;
            let environment = program.environment_mut();
            environment.set_undefined_behavior(UndefinedBehavior::Strict);
            environment.add_filter("fromjson", move |cell: Value| match cell.as_str().map(parse) {
                None => Ok(cell),
                Some(Ok(nested)) => Ok(Value::from(Serde(nested))),
                Some(Err(why)) => {
                    Err(Error::new(ErrorKind::InvalidOperation, format!("`fromjson`: {why}")))
                }
            });
            environment.add_filter(SetFilter::NAME, labels);
            // The filter of chat templates writes an undefined value as null.
            environment.add_filter(
                "tojson",
                |state: &State<'_, '_>, cell: Value, options: Kwargs| {
                    if cell.is_undefined() {
                        return Err(Error::from(ErrorKind::UndefinedError));
                    }
                    python::tojson(state, cell, &options, Floats::Python)
                },
            );
            let templates = environment.templates();
            let variables = templates.flat_map(|(_, it)| it.undeclared_variables(false)).collect();
            Ok((program, variables))
        });
        let (program, variables) =
            compiled.map_err(|why| BasicError::input(format!("`{key}` {why}")))??;
        Ok(Self { program: Arc::new(program), variables, sandbox: Arc::new(sandbox) })
    }

    /// Renders a row. Its cells are values, and never run as templates.
    pub(crate) fn render(&self, row: Map<String, serde_json::Value>) -> Result<RowText, RowFault> {
        let named = self.variables.iter().filter_map(|name| written_name(&row, name));
        let lookups = Lookups { found: named.cloned().collect(), missing: None };
        let cells = Arc::new(Cells { row, lookups: Mutex::new(lookups) });
        let (program, context) = (Arc::clone(&self.program), Arc::clone(&cells));
        let text = self.sandbox.run(move || program.render(Value::from_dyn_object(context)));
        let text = text.unwrap_or_else(|why| Err(self.program.refuse(why)));
        let Lookups { found: columns, missing } = std::mem::take(&mut *cells.lookups());
        let missing = missing.filter(|name| !self.program.has_global(name));
        match (text.map_err(|error| error.to_string()), missing) {
            // All its columns are optional, and the row has none.
            (Ok(_), Some(name)) if columns.is_empty() => Err(RowFault::Missing(name)),
            (Ok(text), _) => Ok(RowText { text, columns }),
            (Err(why), Some(name)) if why.contains("undefined") => Err(RowFault::Missing(name)),
            (Err(why), _) => Err(RowFault::Other(why)),
        }
    }
}

/// Implements the filter `labels`: a cell as the text of a set, or no text if it is unlabelled.
fn labels(state: &State<'_, '_>, cell: Value, separator: Option<String>) -> Result<String, Error> {
    if cell.is_undefined() {
        return Err(Error::from(ErrorKind::UndefinedError));
    }
    let invalid =
        |why: String| Error::new(ErrorKind::InvalidOperation, format!("`labels`: the cell {why}"));
    let cell = limits::bounded(state, cell)?;
    let cell =
        serde_json::to_value(&cell).map_err(|error| invalid(format!("is no data: {error}")))?;
    let set = LabelSet::of_cell(&cell, separator.as_deref()).map_err(invalid)?;
    Ok(set.map(|set| set.to_string()).unwrap_or_default())
}

/// Context of a template, which records the names that are looked up.
#[derive(Debug)]
struct Cells {
    row: Map<String, serde_json::Value>,
    lookups: Mutex<Lookups>,
}

#[derive(Debug, Default)]
struct Lookups {
    found: BTreeSet<String>,
    /// Last name that is no column.
    missing: Option<String>,
}

impl Cells {
    fn lookups(&self) -> MutexGuard<'_, Lookups> {
        self.lookups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Object for Cells {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let key = key.as_str()?;
        if key == ROW && !self.row.contains_key(ROW) {
            return Some(Value::from_dyn_object(Arc::clone(self)));
        }
        let Some(name) = written_name(&self.row, key) else {
            self.lookups().missing = Some(key.to_owned());
            return None;
        };
        self.lookups().found.insert(name.clone());
        Some(match &self.row[name] {
            // An empty cell is null in one kind of file, and empty text in another.
            serde_json::Value::Null => Value::from(""),
            cell => Value::from(Serde(cell)),
        })
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.row.keys().map(|name| Value::from(name.as_str())).collect())
    }
}
