//! Rewards that a program or a server computes. Both get the same JSON, once for each generation.

mod command;
mod group;
mod http;
mod protocol;

use std::ffi::OsStr;
use std::path::{self, Path};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use fleetune_spec::recipe::reward::{Reward, Target};
use fleetune_spec::{BasicError, RewardRequest, Scores};

use self::command::Program;
use self::http::Server;
use self::protocol::Call;
use crate::score::failure;

/// Variables with tokens of the Hugging Face hub.
const HUB_TOKENS: [&str; 4] =
    ["HF_TOKEN", "HF_TOKEN_PATH", "HUGGING_FACE_HUB_TOKEN", "HUGGINGFACE_HUB_TOKEN"];

enum Receiver {
    Program(Program),
    Server(Server),
}

struct External {
    name: String,
    timeout: Duration,
    receiver: Receiver,
}

/// The `command` and `http` rewards of a recipe. Programs start at the first call, and end with
/// their children when this is dropped or this process dies.
pub struct Externals(Vec<External>);

impl Externals {
    /// Prepares the programs and servers among all `rewards` of a recipe.
    ///
    /// Programs run in `working_folder`, with this process's environment except `FLEETUNE_*` and
    /// the tokens of the Hugging Face hub.
    ///
    /// # Errors
    /// [`BasicError::Input`] for an invalid URL; [`BasicError::Io`] for an invalid folder name.
    pub fn new(rewards: &[Reward], working_folder: &Path) -> Result<Self, BasicError> {
        let mut externals = Vec::new();
        for reward in rewards {
            let Some(external) = reward.external() else { continue };
            let receiver = match &external.target {
                Target::Command(args) => {
                    let folder = path::absolute(Path::new(".").join(working_folder));
                    let folder = folder.map_err(|error| BasicError::io(working_folder, error))?;
                    Program::new(args, &folder).map(Receiver::Program)
                }
                Target::Http(url) => Server::new(url).map(Receiver::Server),
            };
            let receiver = receiver.map_err(|cause| failure(&reward.name, cause))?;
            externals.push(External {
                name: reward.name.clone(),
                timeout: external.timeout,
                receiver,
            });
        }
        Ok(Self(externals).without_variables(is_secret))
    }

    /// Keeps further environment variables from the programs: those whose name `is_hidden`.
    #[must_use]
    pub fn without_variables(mut self, is_hidden: impl Fn(&OsStr) -> bool) -> Self {
        for external in &mut self.0 {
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
        if self.0.is_empty() || request.answers.is_empty() {
            return Ok(Some(vec![Scores::new(); self.0.len()]));
        }
        let line: Arc<[u8]> = protocol::encode(request).into();
        let has_failed = AtomicBool::new(false);
        let stop = || has_failed.load(Ordering::Relaxed) || stop();
        let ask = |External { name, timeout, receiver }: &mut External| {
            let call = Call::new(line.clone(), request.answers.len(), *timeout, &stop);
            let scores = match receiver {
                Receiver::Program(program) => program.score(&call),
                Receiver::Server(server) => server.score(&call),
            };
            has_failed.fetch_or(scores.is_err(), Ordering::Relaxed);
            scores.map_err(|cause| failure(name, cause))
        };
        let results: Vec<_> = thread::scope(|scope| {
            let threads: Vec<_> = self.0.iter_mut().map(|one| scope.spawn(|| ask(one))).collect();
            let panicked = |_| Err(BasicError::internal("the thread of a reward panicked"));
            threads.into_iter().map(|thread| thread.join().unwrap_or_else(panicked)).collect()
        });
        // An error comes first: it has made the other rewards stop.
        Ok(results.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().collect())
    }
}

impl std::fmt::Debug for Externals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.iter().map(|external| &external.name)).finish()
    }
}

fn is_secret(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b"FLEETUNE_")
        || HUB_TOKENS.iter().any(|token| name == *token)
}
