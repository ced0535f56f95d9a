//! Rewards that a Python file, a program or a server computes. All get the same JSON, once for each
//! generation.

pub(crate) mod command;
pub mod comparison;
mod copies;
mod group;
mod http;
pub mod judge;
pub mod judge_prompt;
pub mod project;
pub(crate) mod protocol;
mod python;
mod source;
pub(crate) mod stderr;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, thread};

use fleetune_spec::recipe::reward::{PythonFunction, Target};
use fleetune_spec::recipe::settings::scorer::{Scorer, ScorerRole};
use fleetune_spec::secret_words::SecretWords;
use fleetune_spec::{BasicError, RewardRequest, Scores};

use self::command::Program;
use self::http::Server;
use self::judge::{Grader, ServedModels};
use self::project::PythonProject;
use self::protocol::Call;
use self::python::Outcome;
pub use self::python::{PYTHON_SCRIPT, PythonFile};
use crate::sandbox::PythonSandbox;
use crate::sandbox::parts::Parts;
use crate::score::failure;

/// Number of the names from `log_metric` that a run keeps.
pub const METRICS_MAX: usize = 64;

/// Variables with tokens of the Hugging Face hub.
const HUB_TOKENS: [&str; 4] =
    ["HF_TOKEN", "HF_TOKEN_PATH", "HUGGING_FACE_HUB_TOKEN", "HUGGINGFACE_HUB_TOKEN"];

#[expect(clippy::large_enum_variant, reason = "a run has few")]
enum Receiver {
    Program(Program),
    Server(Server),
    Judge(Box<Grader>),
}

/// Python code whose functions share a process.
#[derive(PartialEq)]
enum Module {
    /// Equal files in two folders may import different modules.
    File(PythonFile, PathBuf),
    /// Words of a command, without the function.
    Command(Vec<String>),
}

/// Reward that a receiver computes.
struct Member {
    /// Position in the recipe.
    index: usize,
    name: String,
    role: ScorerRole,
    function: Option<String>,
    timeout: Duration,
}

/// Receiver with its rewards, of which only a Python module has several.
struct External {
    receiver: Receiver,
    module: Option<Module>,
    /// Arguments of a command that its errors and its log must not show.
    secrets: SecretWords,
    members: Vec<Member>,
}

impl External {
    fn ask(
        &mut self,
        (line, request, epoch): (&Arc<[u8]>, &RewardRequest, f64),
        stop: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<Vec<Outcome>>, BasicError> {
        let answers = request.answers.len();
        let timeout = self.members.iter().map(|it| it.timeout).sum();
        let mut call = Call::new(Arc::clone(line), answers, timeout, stop);
        let functions = Vec::from_iter(self.members.iter().filter_map(|it| it.function.as_deref()));
        let (alone, mut culprit) = (|scores| vec![(scores, Vec::new())], None);
        let outcomes = match &mut self.receiver {
            Receiver::Server(server) => server.score(&call).map(|scores| scores.map(alone)),
            Receiver::Judge(grader) => grader.score(request, stop).map(|scores| scores.map(alone)),
            Receiver::Program(program) if functions.is_empty() => {
                program.ask(&call, |reply| protocol::decode(reply, answers).map(alone))
            }
            Receiver::Program(program) => {
                call.line =
                    python::encode(line, &functions, epoch, &protocol::states(request)).into();
                program.ask(&call, |it| python::decode(it, &functions, answers, &mut culprit))
            }
        };
        let blamed = culprit.map_or(&self.members[..], |at| &self.members[at..=at]);
        let names = Vec::from_iter(blamed.iter().map(|it| it.name.as_str()));
        let title = format!("{} `{}`", self.members[0].role.noun(), names.join("`, `"));
        outcomes.map_err(|cause| failure(&title, self.secrets.hide(&cause)))
    }
}

/// The `python`, `command`, `http` and `judge` rewards of a recipe. Programs start at the first call, and end
/// with their children when this is dropped or this process dies.
#[derive(Default)]
pub struct Externals {
    all: Vec<External>,
    /// Python files that score, for the log.
    sources: BTreeSet<String>,
    epoch: f64,
    /// Values of the last call, by the names of all calls.
    metrics: BTreeMap<String, Option<f64>>,
}

impl Externals {
    /// Prepares the external ones among the `scorers` of the user's own recipe, without a sandbox.
    ///
    /// Programs run in `working_folder`, with this process's environment except `FLEETUNE_*` and
    /// the tokens of the Hugging Face hub. Python files get that environment too, and run among copies
    /// of their modules and `files`, in `FLEETUNE_PYTHON` or `python3`.
    ///
    /// # Errors
    /// [`BasicError::Input`] for an invalid URL or a missing Python file; [`BasicError::Io`] for an
    /// invalid folder name.
    pub fn new(scorers: &[Scorer], working_folder: &Path) -> Result<Self, BasicError> {
        let folder = absolute(working_folder)?;
        Self::with(scorers, &folder, &|name| folder.join(name), &|name, _| {
            own_program(PYTHON_SCRIPT, name, scorers.iter().filter_map(Scorer::python), &folder)
        })
    }

    /// Prepares the rewards of somebody else's job. Its Python files are at `path_of` their names,
    /// and run only in `sandbox`, among copies of the `parts_of` their names and with temporary files
    /// below `scratch`.
    ///
    /// # Errors
    /// As [`Self::new`], and for a `python` reward without a sandbox.
    pub fn of_job(
        scorers: &[Scorer],
        working_folder: &Path,
        path_of: &dyn Fn(&str) -> PathBuf,
        parts_of: &dyn Fn(&str) -> Parts,
        sandbox: Option<&PythonSandbox>,
        scratch: &Path,
    ) -> Result<Self, BasicError> {
        Self::with(scorers, &absolute(working_folder)?, path_of, &|name, file| {
            let sandbox = sandbox.ok_or("the agent does not allow Python rewards")?;
            Ok(Program::sandboxed(
                PYTHON_SCRIPT,
                sandbox.clone(),
                scratch.into(),
                file.clone(),
                parts_of(name),
            ))
        })
    }

    fn with(
        rewards: &[Scorer],
        folder: &Path,
        path_of: &dyn Fn(&str) -> PathBuf,
        program_of: &dyn Fn(&str, &PythonFile) -> Result<Program, String>,
    ) -> Result<Self, BasicError> {
        let mut externals = Self::default();
        for (index, reward) in rewards.iter().enumerate() {
            if let Some(judge) = reward.judge() {
                let receiver = Receiver::Judge(Box::new(Grader::new(judge.clone())));
                let (name, timeout) = (reward.name.clone(), judge.timeout);
                let member = Member { index, name, role: reward.role, function: None, timeout };
                let (secrets, members) = (SecretWords::default(), vec![member]);
                externals.all.push(External { receiver, module: None, secrets, members });
            }
            let Some(external) = reward.external() else { continue };
            let member = |function| {
                let (name, role, timeout) = (reward.name.clone(), reward.role, external.timeout);
                Member { index, name, role, function, timeout }
            };
            let mut secrets = SecretWords::default();
            let (receiver, function) = match &external.target {
                Target::Http(url) => (Server::new(url.expose()).map(Receiver::Server), None),
                Target::Command(words) => {
                    let words = words.expose();
                    secrets = SecretWords::of_command(words, |it| folder.join(it).exists());
                    for tag in PythonFile::all_in(words, folder).iter().map(PythonFile::tag) {
                        externals.sources.insert(format!("this machine's {tag}"));
                    }
                    let function = python::split_command(words, folder);
                    let function = function.map(|(words, name)| (Module::Command(words), name));
                    (Program::new(words, folder).map(Receiver::Program), function)
                }
                Target::Python(function) => {
                    let path = path_of(&function.file);
                    let file = PythonFile::read(&function.file, &path)?;
                    externals.sources.insert(format!("the recipe's {}", file.tag()));
                    let module = Module::File(file.clone(), path);
                    if let Some(shared) = externals.running(&module) {
                        shared.members.push(member(Some(function.name.clone())));
                        continue;
                    }
                    let program = program_of(&function.file, &file).map(Receiver::Program);
                    (program, Some((module, function.name.clone())))
                }
            };
            let receiver = receiver.map_err(|cause| failure(&reward.title(), cause))?;
            let (module, function) = function.unzip();
            let member = member(function);
            match module.as_ref().and_then(|module| externals.running(module)) {
                Some(shared) => shared.members.push(member),
                None => externals.all.push(External {
                    receiver,
                    module,
                    secrets,
                    members: vec![member],
                }),
            }
        }
        Ok(externals.without_variables(is_secret))
    }

    /// Returns the receiver that runs the functions of a module.
    fn running(&mut self, module: &Module) -> Option<&mut External> {
        self.all.iter_mut().find(|it| it.module.as_ref() == Some(module))
    }

    /// Sends `log` the hashes of the Python files now, and later what their functions print. The
    /// stderr of other programs is their owner's.
    #[must_use]
    pub fn logging(mut self, log: impl Fn(String) + Send + Sync + 'static) -> Self {
        let key = self.members().next().map(|member| member.role.key());
        if let Some(key) = key
            && !self.sources.is_empty()
        {
            let files = Vec::from_iter(self.sources.clone()).join(", ");
            log(format!("{key} use {files} (the hash of the content follows the #)"));
        }
        let log = Arc::new(log);
        for External { receiver, module, secrets, .. } in &mut self.all {
            if let Receiver::Judge(grader) = receiver {
                let log = Arc::clone(&log);
                grader.log = Box::new(move |line| log(line));
            }
            let (Receiver::Program(program), Some(module)) = (receiver, module) else { continue };
            let name = match module {
                Module::File(file, _) => file.name.clone(),
                Module::Command(words) => words.last().cloned().unwrap_or_default(),
            };
            let (log, secrets) = (Arc::clone(&log), secrets.clone());
            program.log = Some(Arc::new(move |line| log(secrets.hide(&format!("{name}: {line}")))));
        }
        self
    }

    /// Returns one part for each process or server, with the positions of its rewards in the recipe.
    pub fn into_parts(self) -> impl Iterator<Item = (Vec<usize>, Self)> {
        self.all.into_iter().map(|external| {
            let positions = external.members.iter().map(|it| it.index).collect();
            (positions, Self { all: vec![external], ..Self::default() })
        })
    }

    /// Sets `trainer_state.epoch` for the next calls.
    pub fn set_epoch(&mut self, epoch: f64) {
        self.epoch = epoch;
    }

    /// Returns what Python functions gave to `log_metric` in the last call, as `rewards/REWARD/NAME`.
    #[must_use]
    pub fn metrics(&self) -> BTreeMap<String, f64> {
        self.metrics.iter().filter_map(|(name, value)| Some((name.clone(), (*value)?))).collect()
    }

    fn members(&self) -> impl Iterator<Item = &Member> {
        self.all.iter().flat_map(|external| &external.members)
    }

    /// Keeps further environment variables from the programs: those whose name `is_hidden`.
    #[must_use]
    pub fn without_variables(mut self, is_hidden: impl Fn(&OsStr) -> bool) -> Self {
        for external in &mut self.all {
            if let Receiver::Program(program) = &mut external.receiver {
                program.hide_variables(&is_hidden);
            }
        }
        self
    }

    /// Asks all programs and servers at once, and returns their scores in the recipe's order.
    ///
    /// Returns `None` soon after `stop` becomes true. A program that was interrupted or has failed
    /// is killed, and the next call starts it again.
    ///
    /// # Errors
    /// [`BasicError::Input`] with the name and the cause, if a reward crashes, exceeds its timeout
    /// or gives anything but one finite number or null for each answer.
    pub fn score(
        &mut self,
        request: &RewardRequest,
        stop: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<Vec<Scores>>, BasicError> {
        self.metrics.values_mut().for_each(|value| *value = None);
        if self.all.is_empty() || request.answers.is_empty() {
            return Ok(Some(vec![Scores::new(); self.members().count()]));
        }
        let line: Arc<[u8]> = protocol::encode(request).into();
        let has_failed = AtomicBool::new(false);
        let stop = || has_failed.load(Ordering::Relaxed) || stop();
        let epoch = self.epoch;
        let ask = |external: &mut External| {
            let outcomes = external.ask((&line, request, epoch), &stop);
            has_failed.fetch_or(outcomes.is_err(), Ordering::Relaxed);
            outcomes
        };
        let results: Vec<_> = thread::scope(|scope| {
            let threads: Vec<_> = self.all.iter_mut().map(|one| scope.spawn(|| ask(one))).collect();
            let panicked = |_| Err(BasicError::internal("the thread of a reward panicked"));
            threads.into_iter().map(|thread| thread.join().unwrap_or_else(panicked)).collect()
        });
        // An error comes first: it has made the other rewards stop.
        let results = results.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok(results.into_iter().collect::<Option<_>>().map(|outcomes| self.record(outcomes)))
    }

    /// Keeps the metrics of all receivers, and returns their scores in the recipe's order.
    fn record(&mut self, outcomes: Vec<Vec<Outcome>>) -> Vec<Scores> {
        let members = self.all.iter().flat_map(|external| &external.members);
        let mut ordered = BTreeMap::new();
        for (member, (scores, metrics)) in members.zip(outcomes.into_iter().flatten()) {
            ordered.insert(member.index, scores);
            for (name, value) in metrics {
                let name = format!("rewards/{}/{name}", member.name);
                if self.metrics.len() < METRICS_MAX || self.metrics.contains_key(&name) {
                    self.metrics.insert(name, crate::score::checked(value).ok());
                }
            }
        }
        ordered.into_values().collect()
    }

    /// Lets the judges ask `models`. Without any, they fail.
    #[must_use]
    pub fn with_models(mut self, models: Option<&Arc<dyn ServedModels>>) -> Self {
        for external in &mut self.all {
            if let Receiver::Judge(grader) = &mut external.receiver {
                grader.models = models.cloned();
            }
        }
        self
    }

    /// Keeps errors from repeating what [`Self::logging`] has shown.
    #[must_use]
    pub fn with_shown_log(mut self) -> Self {
        for external in &mut self.all {
            if let Receiver::Program(program) = &mut external.receiver {
                program.is_log_shown = program.log.is_some();
            }
        }
        self
    }
}

/// Prepares `script` to run the user's own Python `file`, whose recipe is in the absolute path `folder`.
/// The file has some of the `functions`, and gets copies of their `files`.
pub(crate) fn own_program<'a>(
    script: &str,
    file: &str,
    functions: impl IntoIterator<Item = &'a PythonFunction>,
    folder: &Path,
) -> Result<Program, String> {
    let python = own_python().map_err(|error| error.to_string())?;
    let project = PythonProject::find(file, functions, folder).map_err(|it| it.to_string())?;
    let mut program = Program::on_copies(&python, script, &project, folder)?;
    program.hide_variables(&is_secret);
    Ok(program)
}

/// Returns the interpreter of the user's own files: a name, or an absolute path.
fn own_python() -> Result<PathBuf, BasicError> {
    let named = env::var_os("FLEETUNE_PYTHON").filter(|it| !it.is_empty());
    let python = PathBuf::from(named.unwrap_or_else(|| "python3".into()));
    if python.components().count() > 1 { absolute(&python) } else { Ok(python) }
}

impl PythonSandbox {
    /// Runs a file in the sandbox, with temporary files below `scratch`.
    ///
    /// # Errors
    /// The reason why this machine cannot enforce the sandbox, or the interpreter fails in it.
    pub fn check(&self, scratch: &Path) -> Result<(), String> {
        let agent = format!("AGENT_PID = {}", std::process::id());
        let content = include_str!("../../python/check.py").replace("AGENT_PID = 0", &agent).into();
        let file = PythonFile { name: "check.py".into(), content };
        let line = python::encode(
            &protocol::encode(&RewardRequest::default()),
            &[],
            0.0,
            &serde_json::json!([]),
        );
        let call = Call::new(line.into(), 0, Duration::from_secs(60), &|| false);
        let mut program =
            Program::sandboxed(PYTHON_SCRIPT, self.clone(), scratch.into(), file, Parts::new());
        program.ask(&call, |reply| python::decode(reply, &[], 0, &mut None)).map(drop)
    }
}

pub(crate) fn absolute(path: &Path) -> Result<PathBuf, BasicError> {
    path::absolute(Path::new(".").join(path)).map_err(|error| BasicError::io(path, error))
}

impl std::fmt::Debug for Externals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.members().map(|member| &member.name)).finish()
    }
}

fn is_secret(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b"FLEETUNE_")
        || HUB_TOKENS.iter().any(|token| name == *token)
}
