//! The kinds of job, and all that follows from a kind.
//!
//! Released forms have no word for some kinds: a generation and a loop are stored as trainings, and a
//! loop is also named as one. Only the methods `kind` tell them apart.

use serde::{Deserialize, Serialize};

/// Kind of a job, or of a run on this machine. Its serialised form is `job_kind` in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobKind {
    /// Training on a data set.
    Train,
    /// `task: generate`, which answers a data set.
    Generate,
    /// `task: loop`, whose rows, losses and optimizer steps come from a script.
    Loop,
    /// Evaluation of a model on tasks.
    #[serde(rename = "eval")]
    Evaluate,
    /// Merge of an adapter into its base.
    Merge,
    /// Server of a base model and its adapters.
    Serve,
    /// Kind that a recording of `top` does not state, or one of a later version.
    #[serde(other)]
    Unknown,
}

#[derive(PartialEq)]
enum Step {
    Optimizer,
    Prompt,
}

#[derive(PartialEq)]
enum Product {
    Weights,
    Rows,
    Scores,
}

/// Source of a job's work.
#[derive(PartialEq)]
enum Driver {
    Recipe,
    Script,
    Inputs,
    Requests,
}

/// Name in JSON and on the wire, what a step counts, what the result is, and what drives the job.
struct Facts(&'static str, Option<Step>, Option<Product>, Driver);

impl JobKind {
    fn facts(self) -> Facts {
        use Product::{Rows, Scores, Weights};
        match self {
            Self::Train => Facts("train", Some(Step::Optimizer), Some(Weights), Driver::Recipe),
            Self::Generate => Facts("generate", Some(Step::Prompt), Some(Rows), Driver::Recipe),
            Self::Loop => Facts("train", Some(Step::Optimizer), Some(Weights), Driver::Script),
            Self::Evaluate => Facts("eval", None, Some(Scores), Driver::Inputs),
            Self::Merge => Facts("merge", None, Some(Weights), Driver::Inputs),
            Self::Serve => Facts("serve", None, None, Driver::Requests),
            Self::Unknown => Facts("unknown", None, None, Driver::Inputs),
        }
    }

    /// Returns the kind with this [name](Self::name); `Train` also for a loop.
    pub fn named(name: &str) -> Self {
        let named = [Self::Train, Self::Generate, Self::Evaluate, Self::Merge, Self::Serve];
        named.into_iter().find(|kind| kind.name() == name).unwrap_or(Self::Unknown)
    }

    /// Returns the `kind` in views of a job.
    pub fn name(self) -> &'static str {
        self.facts().0
    }

    /// Returns what a step counts, as a noun; `None` for a job without steps.
    pub fn step(self) -> Option<&'static str> {
        self.facts().1.map(|step| match step {
            Step::Optimizer => "step",
            Step::Prompt => "prompt",
        })
    }

    /// Returns whether it takes optimizer steps, and so has a loss, gradients and a learning rate.
    pub fn trains(self) -> bool {
        self.facts().1 == Some(Step::Optimizer)
    }

    /// Returns whether the result is an adapter or a model.
    pub fn makes_weights(self) -> bool {
        self.facts().2 == Some(Product::Weights)
    }

    /// Returns whether the result is a data set.
    pub fn makes_rows(self) -> bool {
        self.facts().2 == Some(Product::Rows)
    }

    /// Returns whether the result is the scores of other weights.
    pub fn makes_scores(self) -> bool {
        self.facts().2 == Some(Product::Scores)
    }

    /// Returns whether a new job can continue it from its checkpoint, without a script.
    pub fn resumes(self) -> bool {
        self.facts().3 == Driver::Recipe
    }

    /// Returns whether runs of it can be the trials of a sweep.
    pub fn can_be_swept(self) -> bool {
        self.trains() && self.resumes()
    }

    /// Returns whether a script drives it. It then has no data set and no total of steps.
    pub fn is_scripted(self) -> bool {
        self.facts().3 == Driver::Script
    }

    /// Returns whether requests start it and keep it running. It counts as no user's job.
    pub fn serves(self) -> bool {
        self.facts().3 == Driver::Requests
    }

    /// Returns whether it passes once over its inputs, so that its peak is that of its whole estimate.
    pub fn is_one_pass(self) -> bool {
        self.facts().3 == Driver::Inputs
    }

    /// Returns whether it merges. The CPU computes that, also on an agent with a GPU.
    pub fn merges(self) -> bool {
        self.is_one_pass() && self.makes_weights()
    }

    /// Returns whether its rewards are in a file of options among its inputs, and not in a recipe.
    pub fn has_rewards_in_file(self) -> bool {
        self.makes_scores()
    }
}
