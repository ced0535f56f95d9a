//! `fleetune chat`.

use std::io::{BufRead, IsTerminal};
use std::path::PathBuf;

use clap::Args;
use fleetune_data::{Conversation, Message, Role};
use fleetune_model::generate::{ConversationCache, Generator, Settings};

use crate::Failure;
use crate::context::Context;
use crate::output::{Colour, Output, sanitize};
use crate::recipe::{adapter_path, local_path};

/// Chats with a model. Each line is a message; the model sees the whole conversation.
///
/// /adapter NAME switches to another adapter, /adapter alone to the base model. /system TEXT sets the
/// system message, /reset begins a new conversation, /quit or Ctrl-D leaves.
#[derive(Debug, Args)]
pub(crate) struct Chat {
    /// A model folder, a GGUF file, a model of the Hugging Face hub such as Qwen/Qwen2.5-0.5B, or
    /// the result of a job such as job:12
    #[arg(long, value_name = "NAME")]
    model: PathBuf,
    /// An adapter's folder, or the result of a job such as job:last
    #[arg(long, value_name = "NAME")]
    adapter: Option<PathBuf>,
    /// Print the answers of several adapters to each message; `base` is the model without an adapter
    #[arg(long, value_name = "NAME", num_args = 2.., conflicts_with = "adapter")]
    compare: Vec<String>,
    /// System message
    #[arg(long, value_name = "TEXT")]
    system: Option<String>,
    /// Maximum number of tokens in an answer
    #[arg(long, default_value_t = 1024)]
    max_new_tokens: usize,
    /// Sampling temperature; 0 always selects the most likely token
    #[arg(long, default_value_t = 0.7)]
    temperature: f64,
    /// Random seed for sampling
    #[arg(long, default_value_t = 42)]
    seed: u64,
}

/// Model with one adapter, and its conversation.
struct ChatSession {
    name: String,
    generator: Generator,
    messages: Vec<Message>,
    memory: ConversationCache,
}

impl ChatSession {
    fn load(context: &Context, model: &std::path::Path, adapter: &str) -> Result<Self, Failure> {
        let path = match adapter {
            "" | "base" => None,
            name => Some(adapter_path(context, name.as_ref())?),
        };
        let generator = Generator::load(model, path.as_deref())?;
        if let Some(warning) = generator.warning() {
            context.output.note(&format!("warning: {}", sanitize(warning)));
        }
        let name = if adapter.is_empty() { "base" } else { adapter };
        Ok(Self {
            name: name.into(),
            generator,
            messages: Vec::new(),
            memory: ConversationCache::default(),
        })
    }

    fn begin(&mut self, system: Option<&str>) {
        self.messages = system.iter().map(|text| Message::new(Role::System, *text)).collect();
    }

    /// Answers a message and prints the answer as it is generated.
    fn answer(&mut self, text: &str, settings: &Settings, output: &Output) -> Result<(), Failure> {
        self.messages.push(Message::new(Role::User, text));
        let conversation = Conversation::new(self.messages.clone())
            .map_err(|error| Failure::new("input", error))?;
        let mut printed = Ok(());
        let answer =
            self.generator.answer_next(&conversation, settings, &mut self.memory, |fragment| {
                if printed.is_ok() {
                    printed = output.raw(&sanitize(fragment));
                }
            })?;
        printed?;
        self.messages.push(Message::new(Role::Assistant, answer.text));
        output.raw("\n")
    }
}

impl Chat {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let output = &context.output;
        let model = local_path(context, &self.model)?;
        let adapters = match self.compare.as_slice() {
            [] => vec![self.adapter.map(|name| name.display().to_string()).unwrap_or_default()],
            several => several.to_vec(),
        };
        let load = |name: &String| ChatSession::load(context, &model, name);
        let mut speakers = adapters.iter().map(load).collect::<Result<Vec<_>, _>>()?;
        let mut system = self.system;
        speakers.iter_mut().for_each(|speaker| speaker.begin(system.as_deref()));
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
                "/reset" => speakers.iter_mut().for_each(|one| one.begin(system.as_deref())),
                "/system" => {
                    system = Some(rest.to_owned()).filter(|text| !text.is_empty());
                    speakers.iter_mut().for_each(|one| one.begin(system.as_deref()));
                }
                "/adapter" => match ChatSession::load(context, &model, rest) {
                    Ok(mut speaker) => {
                        // The conversation continues with the other adapter.
                        speaker.messages = std::mem::take(&mut speakers[0].messages);
                        output.note(&format!("now answering: {}", speaker.name));
                        speakers = vec![speaker];
                    }
                    Err(failure) => drop(output.fail(&failure)),
                },
                _ if word.starts_with('/') => {
                    output.note("commands: /adapter NAME, /system TEXT, /reset, /quit");
                }
                _ => {
                    let several = speakers.len() > 1;
                    for speaker in &mut speakers {
                        if several {
                            let name = output.style().paint(Colour::Strong, &speaker.name);
                            output.line(&format!("── {name}"))?;
                        }
                        speaker.answer(&line, &settings, output)?;
                    }
                    settings.seed = settings.seed.wrapping_add(1);
                }
            }
            prompt()?;
        }
        Ok(())
    }
}
