//! Trainer process: reads an order, writes JSON lines to stdout and accepts `stop` on stdin.
//! It gets the scores of external rewards and the results of tools from its parent, over the same pipes.
//!
//! It is a separate process, so a failure such as lack of memory or a driver crash affects only one
//! attempt. The kernel ends it together with its agent. `crate::runner` is the agent's side.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{fs, thread};

use fleetune_compute::gpu::Fault;
use fleetune_compute::gpu::fault::latest_fault;
use fleetune_compute::gpu::late_bans::take_late_bans;
use fleetune_compute::{EngineError, memory, threads};
use fleetune_convert::merge;
use fleetune_estimate::streaming::Streaming;
use fleetune_images::known;
use fleetune_model::decode::Constraint;
use fleetune_model::generate::TextCodec;
use fleetune_model::write_quantized_base;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_serve::SchemaGrammars;
use fleetune_shared::job_kind::JobKind;
use fleetune_shared::phase::PhaseLog;
use fleetune_shared::progress;
use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::recipe::settings::scorer::ScorerRole;
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::{ByteSize, FailureKind, RewardRequest, Scores, TrainSummary, TrainerEvent};
use fleetune_system::memory::{DataLimit, prefer_for_oom_kill};
use fleetune_train::Observer;
use fleetune_train::links::Links;
use fleetune_train::run::{train_with, work};
use fleetune_train::tasks::job::evaluate_with_cache;
use fleetune_train::tasks::options::{set_streaming, set_toolbox};
use nix::sys::signal::{SigSet, Signal};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::isolation::isolate;
use crate::order::{
    BANNED, EventLine, Order, OrderedWork, REQUEST_BYTES_MAX, SCORE, STOP, STOPPED, Scored,
    ScoresReply, ScoresRequest, TOOLS, ToolsReply, TrainerRole, write_request,
};
use crate::peers::pipes::TrainerEnds;
use crate::rlimits::set_limits;
use crate::server::serve;
use crate::{loop_socket, memory_advice, tool_pipe};

/// Interval at which the phases of the engine are looked at.
const TICK: Duration = Duration::from_millis(500);

/// Ticks between two [`TrainerEvent::Progress`] events.
const TICKS_PER_COUNTER: u64 = 10;

/// Runs the order in `order_file`. This is the command `fleetune trainer ORDER`.
pub fn run_child(order_file: &Path) -> ExitCode {
    // Slurm and others signal all processes of a job. The agent then asks for a checkpoint.
    let _ = SigSet::from(Signal::SIGTERM).thread_block();
    memory::pool_large_blocks();
    let stop = Arc::new(AtomicBool::new(false));
    let (to_observer, replies) = mpsc::channel();
    let (to_tools, tool_replies) = mpsc::channel();
    let mut observer = StdoutObserver::new(Arc::clone(&stop), replies);
    let order = match read(order_file) {
        Ok(order) => order,
        Err(message) => return observer.fail(FailureKind::Machine, message),
    };
    observer.parent_protocol = order.protocol;
    match set_limits(order.agent_pid, order.memory_bytes_limit) {
        Ok(DataLimit::Enforced) => {}
        Ok(DataLimit::Refused) => {
            observer.log("this system sets no limit of memory: only the trainer checks its use");
        }
        Err(error) => return observer.fail(FailureKind::Machine, error.to_string()),
    }
    // If memory runs out, the kernel should kill the trainer and not its agent.
    prefer_for_oom_kill();
    if let Some(folders) = &order.folders {
        // Also without Landlock, the rows of a job reach only the images of its packs.
        known::confine();
        if let Some(writable) = folders.last() {
            known::spool_in(writable);
        }
    }
    let pipe_fault = |error| format!("the pipes to the job's other trainers: {error}");
    let pipes = match order.role.map(|_| TrainerEnds::open()).transpose() {
        Ok(pipes) => pipes,
        Err(error) => return observer.fail(FailureKind::Machine, pipe_fault(error)),
    };
    let uses_gpu = !matches!(order.work, OrderedWork::Preflight { .. });
    if let Some(folders) = &order.folders
        && let Err(why) = isolate(order.inputs.as_deref(), folders, uses_gpu)
        && !order.may_lack_sandbox
    {
        let message = format!("the machine has no sandbox for other people's files, as {why}");
        return observer.fail(FailureKind::Machine, message);
    }
    // Only threads that start after the isolation have it.
    observer.links = match pipes.map(TrainerEnds::into_links).transpose() {
        Ok(links) => links,
        Err(error) => return observer.fail(FailureKind::Machine, pipe_fault(error)),
    };
    thread::spawn(report_progress);
    // A server and a loop read stdin themselves.
    if !matches!(order.work, OrderedWork::Serve(_) | OrderedWork::Loop(_)) {
        thread::spawn(move || listen(&stop, to_observer, to_tools));
    }
    // A server computes on a thread of its own.
    if !matches!(order.work, OrderedWork::Serve(_)) {
        threads::join_pool();
    }
    // The panic hook writes to stderr, which the agent adds to the job's log.
    match panic::catch_unwind(AssertUnwindSafe(|| execute(&order, tool_replies, &mut observer))) {
        Ok(Ok(summary)) => observer.finish(summary),
        Ok(Err(EngineError::Stopped { .. })) => {
            observer.report_peak();
            ExitCode::from(STOPPED)
        }
        Ok(Err(error)) => {
            observer.report_peak();
            observer.fail(error.kind(), memory_advice::message(&error, kind_of(&order.work)))
        }
        Err(panic) => {
            let text = panic
                .downcast_ref::<String>()
                .map(String::as_str)
                .or_else(|| panic.downcast_ref::<&str>().copied())
                .unwrap_or("no message");
            observer.fail(FailureKind::Machine, format!("a defect in the trainer: {text}"))
        }
    }
}

/// Returns the kind of job whose remedies apply to the work.
fn kind_of(work: &OrderedWork) -> JobKind {
    match work {
        OrderedWork::Train(order) => order.recipe.kind(),
        OrderedWork::Loop(_) => JobKind::Loop,
        OrderedWork::Eval { .. } => JobKind::Evaluate,
        OrderedWork::Serve(_) => JobKind::Serve,
        OrderedWork::Merge(_) => JobKind::Merge,
        OrderedWork::Preflight { .. } | OrderedWork::Quantize { .. } => JobKind::Train,
    }
}

fn read(order_file: &Path) -> Result<Order, String> {
    let at = |error: &dyn std::fmt::Display| format!("{}: {error}", order_file.display());
    let text = fs::read_to_string(order_file).map_err(|error| at(&error))?;
    serde_json::from_str(&text).map_err(|error| at(&error))
}

/// Passes on replies until a stop request or the end of the agent. Then sets `stop` and closes
/// both channels, which ends a wait for scores or for a tool.
fn listen(stop: &AtomicBool, replies: mpsc::Sender<ScoresReply>, tools: mpsc::Sender<ToolsReply>) {
    let mut asked = false;
    for line in io::stdin().lock().lines().map_while(Result::ok) {
        asked = line.trim() == STOP;
        if asked {
            break;
        }
        // A send fails only if the run has ended.
        if let Some(json) = line.strip_prefix(TOOLS) {
            let unreadable = |error| ToolsReply::Failed(format!("the reply of a tool: {error}"));
            let _ = tools.send(serde_json::from_str(json).unwrap_or_else(unreadable));
        } else if let Ok(reply) = serde_json::from_str(&line) {
            let _ = replies.send(reply);
        }
    }
    if !asked {
        tracing::warn!("the agent has ended, stopping");
    }
    stop.store(true, Ordering::Relaxed);
    drop((replies, tools));
}

/// Sends the engine's progress counter and the progress of its phases until stdout is closed. This
/// needs a separate thread, because one call into the engine can take hours.
fn report_progress() {
    let (begun, mut phases) = (Instant::now(), PhaseLog::default());
    for tick in 1_u64.. {
        thread::sleep(TICK);
        let lines = phases.lines(begun.elapsed()).into_iter();
        let counter = tick.is_multiple_of(TICKS_PER_COUNTER).then(progress::units);
        let mut events = lines
            .map(|message| TrainerEvent::Log { message })
            .chain(counter.map(|units| TrainerEvent::Progress { units }));
        if events.any(|event| write_event(&event).is_err()) {
            return;
        }
    }
}

/// Writes an event as one line, after any new bans, so that those precede a failure. Lines of different threads are not mixed.
fn write_event(event: &impl Serialize) -> io::Result<()> {
    let line = serde_json::to_string(event)?;
    let mut stdout = io::stdout().lock();
    let bans = Vec::from_iter(take_late_bans());
    if !bans.is_empty() {
        writeln!(stdout, "{BANNED}{}", bans.join(","))?;
    }
    writeln!(stdout, "{line}")?;
    stdout.flush()
}

/// Starts the tools of some work, if it has any.
fn toolbox(
    work: &impl HasTools,
    replies: mpsc::Receiver<ToolsReply>,
) -> fleetune_compute::Result<Option<Toolbox>> {
    work.tools().map(|settings| tool_pipe::start(settings, replies)).transpose()
}

fn execute(
    order: &Order,
    tool_replies: mpsc::Receiver<ToolsReply>,
    observer: &mut StdoutObserver,
) -> fleetune_compute::Result<TrainSummary> {
    match &order.work {
        OrderedWork::Train(training) => {
            let tools = toolbox(&training.recipe, tool_replies)?;
            match observer.links.take_if(|_| order.role == Some(TrainerRole::Worker)) {
                Some(links) => Err(work(training, links, tools.as_ref(), observer)),
                None => train_with(training, &order.hashes, tools.as_ref(), observer),
            }
        }
        OrderedWork::Loop(order) => loop_socket::run(order, Arc::clone(&observer.stop), observer),
        OrderedWork::Eval { order: evaluation, options, cache, streamed_blocks } => {
            let mut options = options.read(evaluation)?;
            let tools = toolbox(&options, tool_replies)?;
            set_toolbox(&mut options, tools);
            if *streamed_blocks > 0 {
                let spec = fleetune_model::spec_of(&evaluation.model)?;
                let levels = Streaming::of_answers(&spec, evaluation.quantization);
                let level = levels.map(|it| it.with_blocks(*streamed_blocks));
                set_streaming(&mut options, level.unwrap_or_default());
            }
            evaluate_with_cache(evaluation, &options, cache.as_deref(), &order.hashes, observer)
        }
        OrderedWork::Serve(order) => serve(order, observer),
        OrderedWork::Preflight { jobs, out } => {
            let warn =
                |index, text: String| observer.event(crate::preflight::warning_event(index, &text));
            crate::preflight_here(&mut Default::default(), jobs, out, warn)
                .map(|()| TrainSummary::default())
        }
        OrderedWork::Quantize { model, how, out } => {
            let _retain_blocks = memory::RetainBlocks::begin();
            write_quantized_base(model, *how, out).map(|()| TrainSummary::default())
        }
        OrderedWork::Merge(merge_order) => {
            memory::set_limit(Some(order.memory_bytes_limit));
            // A merge counts as one step.
            observer.event(TrainerEvent::Started { step: 0, steps_total: 1 });
            merge::merge(merge_order, observer)
        }
    }
}

/// Writer of events to stdout, one JSON line each.
struct StdoutObserver {
    stop: Arc<AtomicBool>,
    /// Replies to requests for scores; closed after a stop request.
    replies: mpsc::Receiver<ScoresReply>,
    /// `true` after the final event was written.
    ended: bool,
    parent_protocol: Option<u32>,
    epoch: f64,
    reward_metrics: BTreeMap<String, f64>,
    grammars: SchemaGrammars,
    links: Option<Links>,
}

impl StdoutObserver {
    fn new(stop: Arc<AtomicBool>, replies: mpsc::Receiver<ScoresReply>) -> Self {
        Self {
            stop,
            replies,
            ended: false,
            parent_protocol: None,
            epoch: 0.0,
            reward_metrics: BTreeMap::new(),
            grammars: SchemaGrammars::default(),
            links: None,
        }
    }

    fn log(&mut self, message: &str) {
        self.event(TrainerEvent::Log { message: message.into() });
    }

    fn finish(&mut self, summary: TrainSummary) -> ExitCode {
        if !self.ended {
            self.event(TrainerEvent::Finished { summary });
        }
        ExitCode::SUCCESS
    }

    /// Reports the peak memory use of a run that ends without a summary.
    fn report_peak(&mut self) {
        let memory_bytes = memory::peak();
        if memory_bytes.0 > 0 {
            self.event(TrainerEvent::Peak { memory_bytes });
        }
    }

    /// Lets the parent score answers with the external entries of one list.
    fn ask(
        &mut self,
        request: &RewardRequest,
        role: ScorerRole,
    ) -> fleetune_compute::Result<Option<Vec<Scores>>> {
        // Such a parent would score without the parts of the request that it does not know.
        if self.parent_protocol != Some(PROTOCOL) {
            return Err(EngineError::machine(
                "the agent's program was replaced by another version; restart the agent",
            ));
        }
        let is_for_scorers = role == ScorerRole::Metric;
        let json =
            serde_json::to_vec(&ScoresRequest { request, epoch: self.epoch, is_for_scorers })
                .map_err(|error| EngineError::internal(error.to_string()))?;
        if json.len() > REQUEST_BYTES_MAX {
            let [found, most] = [json.len(), REQUEST_BYTES_MAX].map(|bytes| ByteSize(bytes as u64));
            let key = role.key();
            let lower = if is_for_scorers { "" } else { "lower generation_batch_size, or " };
            return Err(EngineError::input(format!(
                "{key}: {} answers with their prompts and columns have {found}, expected at most \
                 {most}; {lower}remove large columns from the data",
                request.answers.len()
            )));
        }
        if write_request(SCORE, &json).is_err() {
            self.stop.store(true, Ordering::Relaxed);
            return Ok(None);
        }
        drop(json);
        // Another machine would not help with a reward that fails, so it counts as an input.
        let reply = self.replies.recv().ok().transpose().map_err(EngineError::input)?;
        self.reward_metrics.clear();
        Ok(reply.map(|reply| match reply {
            Scored::Plain(scores) => scores,
            Scored::WithMetrics { scores, metrics } => {
                self.reward_metrics = metrics;
                scores
            }
        }))
    }

    fn fail(&mut self, kind: FailureKind, message: String) -> ExitCode {
        if !self.ended {
            let event = TrainerEvent::Failed { kind, message };
            let needs_banned_kernel = latest_fault() == Some(Fault::Banned);
            // The exit status remains if the agent no longer reads.
            let _ = write_event(&EventLine { event, needs_banned_kernel });
        }
        ExitCode::FAILURE
    }
}

impl Observer for StdoutObserver {
    fn event(&mut self, event: TrainerEvent) {
        self.ended |= matches!(
            event,
            TrainerEvent::Finished { .. }
                | TrainerEvent::Paused { .. }
                | TrainerEvent::Failed { .. }
        );
        if write_event(&event).is_err() {
            self.stop.store(true, Ordering::Relaxed);
        }
    }

    fn stop_requested(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn grammar(
        &mut self,
        format: &Map<String, Value>,
        codec: &TextCodec,
        prompt: &[u32],
    ) -> fleetune_compute::Result<Box<dyn Constraint>> {
        self.grammars.get(format, codec, prompt)
    }

    fn external_rewards(
        &mut self,
        request: &RewardRequest,
    ) -> fleetune_compute::Result<Option<Vec<Scores>>> {
        self.ask(request, ScorerRole::Reward)
    }

    fn external_scorers(
        &mut self,
        request: &RewardRequest,
    ) -> fleetune_compute::Result<Option<Vec<Scores>>> {
        self.ask(request, ScorerRole::Metric)
    }

    fn links(&mut self) -> Option<Links> {
        self.links.take()
    }

    fn set_epoch(&mut self, epoch: f64) {
        self.epoch = epoch;
    }

    fn reward_metrics(&self) -> BTreeMap<String, f64> {
        self.reward_metrics.clone()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_parent_of_another_protocol_is_asked_for_no_scores() {
        let merge = json!({"kind": "merge", "model": "m", "adapter": "a", "out": "o"});
        let unnumbered = json!({"agent_pid": 1, "memory_bytes_limit": 1, "work": merge});
        let mut later = unnumbered.clone();
        later["protocol"] = json!(PROTOCOL + 1);
        for order in [unnumbered, later] {
            let order: Order = serde_json::from_value(order).unwrap();
            let mut observer = StdoutObserver::new(Arc::default(), mpsc::channel().1);
            observer.parent_protocol = order.protocol;
            let request = RewardRequest::default();
            for reply in [observer.external_rewards(&request), observer.external_scorers(&request)]
            {
                let error = reply.unwrap_err();
                // The job itself is sound, so another attempt may run it.
                assert_eq!(error.kind(), FailureKind::Machine);
                assert!(error.to_string().contains("restart the agent"), "{error}");
            }
        }
    }
}
