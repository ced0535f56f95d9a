//! `fleetune chat`.

mod fleet;
mod sessions;
mod speaker;

use std::io::{BufRead, IsTerminal};
use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_compute::device::latest_gpu;
use fleetune_model::generate::Settings;
use serde_json::{Value, json};

use super::image_file::read_image;
use super::storage::{BaseStorage, LocalRun, results_among};
use crate::Failure;
use crate::commands::options::device::DeviceArg;
use crate::commands::options::model::{BASE_HELP, MODEL_HELP, OTHER_BASE_HELP, model_and_adapter};
use crate::commands::options::prompt::PromptArgs;
use crate::commands::options::storage::{STORAGE_HELP, StorageArg};
use crate::commands::options::tools::ToolArgs;
use crate::context::Context;
use crate::large_model::FleetForm;
use crate::output::{Colour, Output};
use crate::recipe::{BaseModel, require_named_tools, start_tools};
use sessions::{Sessions, Source};
use speaker::{BASE, in_fleet};

/// Chat with a model, with one adapter or several.
///
/// Each line is a message, and the model sees the whole conversation. The completion and its tool
/// calls go to stdout, and reasoning goes to stderr.
///
/// With --tools or --environment-factory the calls are run on this machine, also with --fleet, and
/// their results go to stderr. Each message gets a new environment.
///
/// `/image FILE` adds an image to the next message.
/// `/adapter NAME` switches to another adapter, and `/adapter` alone to the base model.
/// `/system TEXT` sets the system message, `/reset` begins a new conversation, and `/quit` or
/// Ctrl-D leaves.
#[derive(Debug, Args)]
pub(crate) struct Chat {
    #[arg(value_name = "MODEL", help = MODEL_HELP, conflicts_with = "compare")]
    #[arg(required_unless_present_any = ["fleet", "compare"])]
    named: Option<PathBuf>,
    #[arg(long, value_name = "MODEL", help = BASE_HELP)]
    base: Option<PathBuf>,
    #[arg(long, help = OTHER_BASE_HELP, conflicts_with = "fleet")]
    allow_other_base: bool,
    // The roles of MODEL and `--base`, which `run` assigns.
    #[arg(skip)]
    model: Option<PathBuf>,
    #[arg(skip)]
    adapter: Option<PathBuf>,
    /// Print the completions of several adapters for each message
    ///
    /// `base` is the model without an adapter. The base is loaded once for all of them. With
    /// --fleet, `base` is the base of the first job or sweep among them, or else --base, which is
    /// then a job reference too.
    #[arg(long, value_name = "NAME", num_args = 2..)]
    compare: Vec<String>,
    /// Let a GPU of the fleet answer, and download nothing. Names are jobs, sweep:NAME and base:12
    #[arg(long, conflicts_with_all = ["device", "quantization", "prompt_style"])]
    fleet: bool,
    /// An image file for the first message; may be given several times
    #[arg(long = "image", value_name = "FILE")]
    images: Vec<PathBuf>,
    #[command(flatten)]
    format: PromptArgs,
    #[command(flatten)]
    tools: ToolArgs,
    /// Device that computes
    #[arg(long, default_value = "cpu")]
    device: DeviceArg,
    #[arg(long, value_name = "FORMAT", help = STORAGE_HELP)]
    quantization: Option<StorageArg>,
    /// Maximum number of tokens in a completion
    #[arg(long, default_value_t = 1024)]
    max_new_tokens: usize,
    /// Sampling temperature; 0 always selects the most likely token
    #[arg(long, default_value_t = 0.7)]
    temperature: f64,
    /// Random seed for sampling
    #[arg(long, default_value_t = 42)]
    seed: u64,
}

/// Returns an image file as a part of a message.
fn image_part(path: &Path, output: &Output) -> Result<Value, Failure> {
    let url = read_image(path, output)?.to_data_url().map_err(|why| Failure::new("input", why))?;
    Ok(json!({"type": "image_url", "image_url": {"url": url}}))
}

/// Returns the `content` of a message, with its images before its text.
fn content_of(mut parts: Vec<Value>, text: &str) -> Value {
    if parts.is_empty() {
        return text.into();
    }
    parts.push(json!({"type": "text", "text": text}));
    parts.into()
}

/// Returns whether a name on the command line stands for more than the base.
fn is_adapter(name: &str) -> bool {
    !name.is_empty() && name != BASE
}

/// Returns whether every later answer of this process would fail too.
fn has_lasting_fault() -> bool {
    latest_gpu().is_some_and(|gpu| gpu.health().is_err())
}

impl Chat {
    /// Finds the base on this machine, and chooses its storage. A model that is an adapter becomes the
    /// only one of `adapters`.
    fn storage(
        &self,
        context: &Context,
        adapters: &mut Vec<String>,
    ) -> Result<BaseStorage, Failure> {
        let fleet_form = FleetForm::FLAG;
        let first = adapters.iter().find(|name| is_adapter(name)).map(Path::new);
        let base = BaseModel::of(&context.offering(fleet_form), self.model.as_deref(), first)?;
        if let Some(model) =
            base.adapter.filter(|_| self.adapter.is_none() && self.compare.is_empty())
        {
            *adapters = vec![model.display().to_string()];
        }
        if let Some(name) = self.model.as_deref()
            && !adapters.iter().any(|name| is_adapter(name))
        {
            require_named_tools(context, self.tools.keys().names_tools(), name, Some(&base.path))?;
        }
        let named = adapters.iter().filter(|name| is_adapter(name));
        let results = results_among(named, self.model.as_deref());
        let (device, flag) = (self.device.resolve(&context.output), self.quantization);
        let run = LocalRun { model: &base.path, results, device, flag, fleet_form };
        BaseStorage::choose(context, &run)
    }

    /// Returns the name of the base in the fleet.
    fn fleet_base(
        &self,
        context: &Context,
        adapters: &[String],
    ) -> Result<Option<String>, Failure> {
        let first = adapters.iter().find(|name| is_adapter(name));
        let base = first.map(|name| in_fleet(context, name)).transpose()?.map(|(base, _)| base);
        let model = || self.model.as_ref().map(|name| name.display().to_string());
        Ok(base.or_else(model))
    }

    pub(crate) fn run(mut self, context: &Context) -> Result<(), Failure> {
        let (named, base) = (self.named.take(), self.base.take());
        // The fleet knows the base of each result.
        (self.model, self.adapter) =
            if self.fleet { (base, named) } else { model_and_adapter(named, base) };
        let output = &context.output;
        let mut adapters = match self.compare.as_slice() {
            [] => vec![self.adapter.iter().map(|name| name.display().to_string()).collect()],
            several => several.to_vec(),
        };
        let images = self.images.iter().map(|path| image_part(path, output));
        let mut images = images.collect::<Result<Vec<_>, _>>()?;
        let tools = start_tools(self.tools.settings()?.as_ref(), Path::new("."), output)?;
        let source = if self.fleet {
            Source::Fleet(self.fleet_base(context, &adapters)?)
        } else {
            let storage = self.storage(context, &mut adapters)?;
            Source::Local { storage, allows_other_base: self.allow_other_base }
        };
        let mut format = self.format.prompting();
        // A system message is a turn, which /system replaces. An empty one removes the model's own.
        let mut system = format.system_prompt.take_if(|text| self.fleet || !text.is_empty());
        let tools = (tools, self.tools.keys().names_tools());
        let mut sessions = Sessions::load(context, source, format, tools, &adapters)?;
        sessions.begin(system.as_deref());
        let mut settings = Settings {
            max_new_tokens: self.max_new_tokens,
            temperature: self.temperature,
            seed: self.seed,
            ..Settings::default()
        };
        let is_terminal = std::io::stdin().is_terminal();
        let prompt = || if is_terminal { output.raw("> ") } else { Ok(()) };
        prompt()?;
        for line in std::io::stdin().lock().lines() {
            let line = line.map_err(|error| Failure::new("io", format!("stdin: {error}")))?;
            let (word, rest) = line.trim().split_once(' ').unwrap_or((line.trim(), ""));
            match word {
                "" => {}
                "/quit" | "/exit" => break,
                "/reset" => sessions.begin(system.as_deref()),
                "/system" => {
                    system = Some(rest.to_owned()).filter(|text| !text.is_empty());
                    sessions.begin(system.as_deref());
                }
                "/adapter" => match sessions.switch_to(context, rest) {
                    Ok(name) => output.note(&format!("now answering: {name}")),
                    Err(failure) if has_lasting_fault() => return Err(failure),
                    Err(failure) => drop(output.fail(&failure)),
                },
                "/image" => match image_part(Path::new(rest.trim()), output) {
                    Ok(part) => images.push(part),
                    Err(failure) if is_terminal => drop(output.fail(&failure)),
                    // A script would go on to ask about an image that the model does not see.
                    Err(failure) => return Err(failure),
                },
                _ if word.starts_with('/') => {
                    output
                        .note("commands: /image FILE, /adapter NAME, /system TEXT, /reset, /quit");
                }
                _ => {
                    let content = content_of(std::mem::take(&mut images), &line);
                    let names = sessions.names();
                    for (index, name) in names.iter().enumerate() {
                        if names.len() > 1 {
                            let name = output.style().paint(Colour::Strong, name);
                            output.line(&format!("── {name}"))?;
                        }
                        match sessions.answer(context, index, &content, &settings) {
                            // A person can ask again, or choose another adapter.
                            Err(failure @ Failure::Error(_))
                                if is_terminal && !has_lasting_fault() =>
                            {
                                let _ = output.fail(&failure);
                            }
                            answered => answered?,
                        }
                    }
                    settings.seed = settings.seed.wrapping_add(1);
                }
            }
            prompt()?;
        }
        Ok(())
    }
}
