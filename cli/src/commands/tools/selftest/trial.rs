//! A short job on a fleet inside this process, so that it takes the path of every job: estimate,
//! reservation, sandbox and upload.

use std::sync::Arc;
use std::time::Duration;

use fleetune_agent::{DeviceChoice, GpuSettings};
use fleetune_compute::gpu::Gpu;
use fleetune_compute::ops::Cuda;
use fleetune_compute::tensor::DType;
use fleetune_data::{MicroBatch, Row};
use fleetune_model::Model;
use fleetune_proto::Client;
use fleetune_shared::recipe::{Quantization, RecipeFile};
use fleetune_shared::{AgentName, Submission, TrainSummary};
use fleetune_train::bench::write_rows;
use serde_json::json;
use tempfile::TempDir;

use crate::Failure;
use crate::commands::submission::{SendArgs, Submitter, require_success};
use crate::context::block_on_to_the_end;
use crate::fleet::{FollowMode, LocalAgent, LocalCoordinator, follow, init_logging};
use crate::output::Output;
use crate::output::selftest::Training;
use crate::recipe::{RecipeOnDisk, ResolvedRecipe};

/// Rows of a step; every step has the same ones.
const ROWS: usize = 4;
/// Time for the job, which only catches an agent that never starts it.
const TIME_LIMIT: Duration = Duration::from_secs(600);

/// Full fine-tuning in bf16 of a model with random weights.
pub(super) struct Trial {
    folder: TempDir,
    planned: ResolvedRecipe,
    tokens: usize,
}

impl Trial {
    /// Writes the configuration of a model with 75 million parameters, or a tiny one, and its rows.
    pub(super) fn new(tiny: bool) -> Result<Self, Failure> {
        let (layers, heads, vocab, tokens, steps) =
            if tiny { (1, 1, 128, 16, 3) } else { (4, 16, 8192, 2048, 30) };
        let folder = tempfile::tempdir()
            .map_err(|error| Failure::new("io", format!("a temporary folder: {error}")))?;
        let (model, rows) = (folder.path().join("model"), folder.path().join("rows.jsonl"));
        let config = json!({
            "model_type": "llama", "num_hidden_layers": layers, "num_attention_heads": heads,
            "hidden_size": 64 * heads, "intermediate_size": 256 * heads, "vocab_size": vocab,
            "max_position_embeddings": tokens, "rms_norm_eps": 1e-5, "tie_word_embeddings": true,
        });
        std::fs::create_dir(&model)
            .and_then(|()| std::fs::write(model.join("config.json"), config.to_string()))
            .map_err(|error| Failure::io(&model, &error))?;
        let disk = RecipeOnDisk::in_memory(RecipeFile::from_value(json!({
            "name": "selftest", "model_name_or_path": model, "dataset_name": rows,
            "dataset_format": "tokenized", "use_peft": false, "dtype": "bfloat16",
            "max_length": tokens, "per_device_train_batch_size": ROWS, "max_steps": steps,
            "gradient_checkpointing": false, "learning_rate": 1e-3, "save_steps": 0,
        }))?);
        let recipe = disk.recipe()?;
        write_rows(&rows, &recipe.objective, ROWS, tokens, vocab)?;
        Ok(Self { planned: ResolvedRecipe::new(&disk, recipe)?, folder, tokens })
    }

    /// Predicts the job's speed, gives up the GPU, and runs the job.
    pub(super) fn run(self, gpu: Arc<Gpu>, output: &Output) -> Result<Training, Failure> {
        // The job must run on the GPU that this process has checked.
        let settings = GpuSettings {
            gpu: crate::commands::operate::agent::first_visible_gpu()?,
            device: DeviceChoice::Cuda,
            vram: Some(gpu.free()?),
            name: Some(gpu.name().to_owned()),
            ..GpuSettings::default()
        };
        let tokens_per_second_predicted = self.predict(&gpu)?;
        drop(gpu);
        init_logging("error");
        let summary = block_on_to_the_end(Box::pin(self.train(settings, output)))?;
        Ok(Training { summary, tokens_per_second_predicted })
    }

    /// Returns the tokens per second that the launches of a forward and backward pass amount to.
    fn predict(&self, gpu: &Arc<Gpu>) -> Result<f64, Failure> {
        let mut model = Model::random_as(&self.planned.model.path, 0, Quantization::Bfloat16)?;
        model.train_full_bf16()?;
        model.move_to_device(Arc::new(Cuda::new(gpu.clone(), DType::BF16)))?;
        let row = Row { input_ids: vec![1; self.tokens], labels: vec![1; self.tokens] };
        gpu.account(true);
        model.forward_backward(&MicroBatch::of(&[&row; ROWS]), 1.0)?;
        let seconds = gpu.account(false).unwrap_or_default().seconds_by_kernel(&gpu.rates()?);
        Ok((ROWS * self.tokens) as f64 / seconds.values().sum::<f64>())
    }

    async fn train(&self, gpu: GpuSettings, output: &Output) -> Result<TrainSummary, Failure> {
        let folder = self.folder.path();
        let listen = ([127, 0, 0, 1], 0).into();
        let settings = fleetune_coordinator::Settings::new(folder.join("coordinator"));
        let coordinator =
            LocalCoordinator::start(fleetune_coordinator::Settings { listen, ..settings }).await?;
        let client = Client::connect(&coordinator.address())?;
        let name = AgentName::try_from("selftest".to_owned())
            .map_err(|error| Failure::new("internal", error.to_string()))?;
        let settings =
            fleetune_agent::Settings::new(name, coordinator.address(), folder.join("agent"))
                .map_err(|error| Failure::new("io", format!("this program's own path: {error}")))?;
        let mut agent = LocalAgent::start(fleetune_agent::Settings { gpu, ..settings });
        let unavailable = |text| Failure::new("unavailable", text);
        let summary = tokio::select! {
            summary = Box::pin(self.job(&client, output)) => summary,
            ended = agent.ended() => ended.and(Err(unavailable("the agent ended early"))),
            () = tokio::time::sleep(TIME_LIMIT) => Err(unavailable("the job did not end in 10 minutes")),
        };
        let stopped = agent.stop().await.and(coordinator.stop().await);
        summary.and_then(|summary| stopped.map(|()| summary))
    }

    async fn job(&self, client: &Client, output: &Output) -> Result<TrainSummary, Failure> {
        let quiet = output.silent();
        let mut submitter = Submitter::new(&SendArgs::default(), &quiet);
        // The model has no weights, which the preflight would refuse.
        let spec = self.planned.job(&mut submitter.uploads)?;
        while !client.agents().await?.iter().any(|agent| agent.connected) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let submitted = submitter.send(client, Submission::Jobs(vec![spec])).await?;
        let (job, _) = follow(client, submitted.ids()[0], FollowMode::Progress, &quiet).await?;
        // The hint names a command for this fleet, which is about to end.
        require_success(&job).map_err(|failure| failure.hint("report it with the file"))?;
        job.summary.ok_or_else(|| Failure::new("internal", "the job has no summary"))
    }
}
