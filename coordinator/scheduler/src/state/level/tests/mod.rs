//! Tests of levels. They assume tables in which existing keys are new.

mod agents;
mod entries;
mod frozen;
mod schema;
mod source;

use std::cell::Cell;

use fleetune_shared::{ByteSize, Device, Estimate, JobSpec, ModelSpec, Recipe, RequestId, Work};

use super::pattern::Prefilter;
use super::table::Level;
use super::{ADDITIONS, Addition};
use crate::state::Command;

thread_local! {
    /// Additions in the test of this thread.
    pub(super) static TABLE: Cell<&'static [(Addition, Prefilter)]> =
        Cell::new(ADDITIONS.as_slice());
}

/// Sets the additions of the levels from 2. Level 2 begins with version 0.9.0, level 3 with 0.10.0.
fn assume(additions: &[&[&'static str]]) {
    let additions = std::iter::once(&[][..]).chain(additions.iter().map(|it| &*it.to_vec().leak()));
    let levels = ["0.1.0", "0.9.0", "0.10.0"].into_iter().zip(additions);
    let levels: Vec<_> = levels.map(|(version, additions)| Level { version, additions }).collect();
    TABLE.set(Addition::newest_first(levels.leak()).leak());
}

/// Returns a job of 4 GiB with these recipe keys.
fn job(keys: &str) -> JobSpec {
    let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":96,
        "num_hidden_layers":1,"num_attention_heads":4,"vocab_size":512,
        "max_position_embeddings":2048,"rms_norm_eps":1e-5}"#;
    let recipe = Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}")).unwrap();
    let estimate = Estimate { weights: ByteSize(4 << 30), ..Estimate::default() };
    JobSpec {
        name: "job".into(),
        priority: 0,
        user: String::new(),
        sweep: None,
        sweep_keys: Default::default(),
        work: Work::Train { recipe: Box::new(recipe) },
        inputs: Vec::new(),
        model: ModelSpec::from_hf_config(config).unwrap(),
        estimates: [(Device::Cpu, estimate)].into(),
    }
}

fn submit(specs: Vec<JobSpec>) -> Command {
    Command::Submit { request: RequestId("request".into()), specs, now_ms: 1 }
}
