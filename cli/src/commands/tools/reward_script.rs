//! `fleetune reward-script`.

use clap::Args;

use crate::Failure;
use crate::context::Context;

/// Prints the Python script that runs a reward function with TRL's signature.
#[derive(Debug, Args)]
#[command(
    after_help = "Save it with `fleetune reward-script > reward.py`, and name it in a recipe:

  rewards:
    - command: [python3, reward.py, my_rewards.py:function]

`python: my_rewards.py:function` needs no script, and sends the file with the job."
)]
pub(crate) struct RewardScript {}

impl RewardScript {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        context.output.raw(fleetune_rewards::PYTHON_SCRIPT)
    }
}
