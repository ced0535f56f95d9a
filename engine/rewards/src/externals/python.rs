//! Python files, and the exchange in which `python/reward.py` runs several of their functions.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use fleetune_spec::recipe::reward::PythonFunction;
use fleetune_spec::{BasicError, ByteSize, Scores};
use serde_json::{Value, json};

use super::protocol::{parse, scores_in};

/// Source of the program that runs Python functions with TRL's signature.
pub const PYTHON_SCRIPT: &str = include_str!("../../python/reward.py");

/// Line of that script which its copies from versions up to 0.3 lack.
const MARK: &str = "TAKES_SEVERAL_FUNCTIONS = True";
const METRIC_CHARS_MAX: usize = 64;
/// Advice for a file that is missing.
const DATA: &str = "its working folder has only the data files that `files` names beside `python`";

/// Python file as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PythonFile {
    /// Last part of the path in the recipe.
    pub(super) name: String,
    pub(super) content: Vec<u8>,
}

impl PythonFile {
    /// Reads the file at `path`, which a recipe calls `name`.
    ///
    /// # Errors
    /// [`BasicError::Input`] if it is missing, too large or no regular file.
    pub fn read(name: &str, path: &Path) -> Result<Self, BasicError> {
        let (most, mut content) = (PythonFunction::FILE_BYTES_MAX, Vec::new());
        let read = fs::metadata(path).and_then(|meta| {
            if !meta.is_file() || meta.len() > most {
                return Err(io::Error::other(format!(
                    "expected a file of at most {}",
                    ByteSize(most)
                )));
            }
            File::open(path)?.take(most).read_to_end(&mut content)
        });
        read.map_err(|why| BasicError::input(format!("Python file {}: {why}", path.display())))?;
        Ok(Self { name: name.rsplit('/').next().unwrap_or(name).into(), content })
    }

    /// Returns the readable Python files that the words of a `command` name, from its `folder`.
    #[must_use]
    pub fn all_in(words: &[String], folder: &Path) -> Vec<Self> {
        let names = words.iter().filter_map(|word| match PythonFunction::parse(word) {
            Some(function) => Some(function.file),
            None => Path::new(word).extension().is_some_and(|it| it == "py").then(|| word.clone()),
        });
        // A word need not be a path on this machine; the program reports what it lacks.
        names.filter_map(|name| Self::read(&name, &folder.join(&name)).ok()).collect()
    }

    /// Returns the name with the start of the BLAKE3 hash, by which a user tells copies apart.
    #[must_use]
    pub fn tag(&self) -> String {
        format!("{}#{:.8}", self.name, blake3::hash(&self.content).to_hex().as_str())
    }
}

/// Splits a command that ends with a current copy of the script and `PLACE:FUNCTION` into its words
/// up to the place, and the function.
pub(super) fn split_command(words: &[String], folder: &Path) -> Option<(Vec<String>, String)> {
    let (last, before) = words.split_last()?;
    let (place, function) = last.rsplit_once(':')?;
    let script = PythonFile::all_in(before.last_chunk::<1>()?, folder).pop()?;
    let is_current = String::from_utf8_lossy(&script.content).lines().any(|line| line == MARK);
    is_current.then(|| ([before, &[place.into()]].concat(), function.into()))
}

/// Adds the script's own keys to the line of a request.
pub(super) fn encode(line: &[u8], functions: &[&str], epoch: f64, states: &Value) -> Vec<u8> {
    let (functions, epoch) = (json!(functions), json!(epoch));
    let keys = format!(r#"{{"functions":{functions},"epoch":{epoch},"states":{states},"#);
    [keys.as_bytes(), &line[1..]].concat()
}

/// Scores of a reward, and what it gave to `log_metric`.
pub(super) type Outcome = (Scores, Vec<(String, f64)>);

/// Reads the outcome of each function. On an error, `culprit` is the index of its function, if known.
pub(super) fn decode(
    reply: &str,
    functions: &[&str],
    answers: usize,
    culprit: &mut Option<usize>,
) -> Result<Vec<Outcome>, String> {
    let message = parse(reply)?;
    if message["error"].is_string() {
        *culprit = functions.iter().position(|name| message["function"] == *name);
        scores_in(&message, reply, answers)?;
    }
    let metric = |(name, value): (&String, &Value)| {
        let plain = |c: char| if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' };
        Some((name.chars().take(METRIC_CHARS_MAX).map(plain).collect(), value.as_f64()?))
    };
    let outcome = |index: usize| {
        let result = &message["results"][index];
        let scores = scores_in(result, reply, answers).inspect_err(|_| *culprit = Some(index))?;
        Ok((
            scores,
            result["metrics"].as_object().into_iter().flatten().filter_map(metric).collect(),
        ))
    };
    (0..functions.len()).map(outcome).collect()
}

/// Returns advice for an error in the user's own interpreter.
pub(super) fn own_hint(cause: &str) -> Option<&'static str> {
    const IMPORT: &str = "install the package, set FLEETUNE_PYTHON to a Python that has it, or name \
                          a module of your own in `files`";
    let hints = [
        ("ModuleNotFoundError", IMPORT),
        ("ImportError", IMPORT),
        ("FileNotFoundError", DATA),
        ("unable to open database file", DATA),
    ];
    hints.into_iter().find(|(sign, _)| cause.contains(sign)).map(|(_, hint)| hint)
}

/// Returns what the sandbox may have to do with an error.
pub(super) fn sandbox_hint(cause: &str) -> Option<&'static str> {
    const WALLS: &str = "in an agent's sandbox, it has no network and only its own temporary files";
    let hints = [
        (
            "ModuleNotFoundError",
            "a job has the modules that `submit` lists, and the packages of the agent's Python",
        ),
        ("MemoryError", "the agent's --reward-python-memory limits it"),
        ("PermissionError", WALLS),
        ("FileNotFoundError", DATA),
        ("unable to open database file", DATA),
        ("[Errno 38]", WALLS),
        ("[Errno -", WALLS),
    ];
    hints.into_iter().find(|(sign, _)| cause.contains(sign)).map(|(_, hint)| hint)
}
