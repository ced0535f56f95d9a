//! Metrics for Prometheus, with vLLM's names after the prefix `fleetune_`.

use std::collections::HashSet;

use fleetune_model::decode::Stats;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};

/// Number of adapters with a label of their own. Each label is a time series that never ends.
const ADAPTER_LABELS_MAX: usize = 100;
/// Label of all further adapters. No adapter's name has a slash.
const OTHERS: &str = "/others";

type Labels<const N: usize> = [(&'static str, String); N];

/// Metrics that are counted as requests run.
pub(crate) struct Metrics {
    model: String,
    labelled: Mutex<HashSet<String>>,
    prompt_tokens: Family<Labels<1>, Counter>,
    generation_tokens: Family<Labels<1>, Counter>,
    finished: Family<Labels<2>, Counter>,
    errors: Family<Labels<1>, Counter>,
    pub(crate) first_token_seconds: Histogram,
    pub(crate) inter_token_seconds: Histogram,
    pub(crate) request_seconds: Histogram,
    pub(crate) queue_seconds: Histogram,
    pub(crate) prefill_seconds: Histogram,
    pub(crate) decode_seconds: Histogram,
    request_prompt_tokens: Histogram,
    request_generation_tokens: Histogram,
    pub(crate) adapter_hits: Counter,
    pub(crate) adapter_loads: Counter,
    pub(crate) adapter_evictions: Counter,
    pub(crate) adapter_load_seconds: Histogram,
    pub(crate) adapter_bytes: Gauge,
    pub(crate) adapters_resident: Gauge,
}

/// Value of the label `adapter`; empty for the base.
#[derive(Clone, Debug, Default)]
pub(crate) struct AdapterLabel(String);

impl Metrics {
    pub(crate) fn new(model: &str) -> Self {
        let seconds = || Histogram::new(exponential_buckets(0.001, 2.0, 20));
        let tokens = || Histogram::new(exponential_buckets(1.0, 2.0, 18));
        Self {
            model: model.to_owned(),
            labelled: Mutex::default(),
            prompt_tokens: Family::default(),
            generation_tokens: Family::default(),
            finished: Family::default(),
            errors: Family::default(),
            first_token_seconds: seconds(),
            inter_token_seconds: seconds(),
            request_seconds: seconds(),
            queue_seconds: seconds(),
            prefill_seconds: seconds(),
            decode_seconds: seconds(),
            request_prompt_tokens: tokens(),
            request_generation_tokens: tokens(),
            adapter_hits: Counter::default(),
            adapter_loads: Counter::default(),
            adapter_evictions: Counter::default(),
            adapter_load_seconds: seconds(),
            adapter_bytes: Gauge::default(),
            adapters_resident: Gauge::default(),
        }
    }

    /// Returns the label of an adapter that was loaded.
    pub(crate) fn label(&self, adapter: &str) -> AdapterLabel {
        let mut labelled = self.labelled.lock();
        if labelled.len() < ADAPTER_LABELS_MAX {
            labelled.insert(adapter.to_owned());
        }
        AdapterLabel(if labelled.contains(adapter) { adapter } else { OTHERS }.to_owned())
    }

    /// Counts the prompt of a request.
    pub(crate) fn count_prompt(&self, adapter: &AdapterLabel, tokens: usize) {
        self.prompt_tokens.get_or_create(&[("adapter", adapter.0.clone())]).inc_by(tokens as u64);
        self.request_prompt_tokens.observe(tokens as f64);
    }

    /// Counts an answer that has ended.
    pub(crate) fn count_answer(&self, adapter: &AdapterLabel, reason: &str, tokens: usize) {
        let label = ("adapter", adapter.0.clone());
        self.finished.get_or_create(&[label.clone(), ("finished_reason", reason.into())]).inc();
        self.generation_tokens.get_or_create(&[label]).inc_by(tokens as u64);
        self.request_generation_tokens.observe(tokens as f64);
    }

    pub(crate) fn count_error(&self, code: &'static str) {
        self.errors.get_or_create(&[("code", code.into())]).inc();
    }

    /// Returns all metrics in the OpenMetrics text format. `in_flight` counts the answers that have a
    /// place, also those that have not reached the decoder.
    pub(crate) fn encode(&self, stats: &Stats, in_flight: usize, bytes: usize) -> String {
        let labels = [("model".into(), self.model.clone().into())];
        let mut all = Registry::with_prefix_and_labels("fleetune", labels.into_iter());
        let usage = stats.blocks_used as f64 / stats.blocks_total.max(1) as f64;
        let waiting = in_flight.saturating_sub(stats.running).max(stats.waiting);
        for (name, help, value) in [
            ("num_requests_running", "Answers in the passes", stats.running as f64),
            (
                "num_requests_waiting",
                "Answers that wait for an adapter, a pass or their client",
                waiting as f64,
            ),
            ("kv_cache_usage_perc", "Share of the KV cache in use, from 0 to 1", usage),
            ("request_bytes", "Host memory that open requests have reserved", bytes as f64),
        ] {
            all.register(name, help, ConstGauge::new(value));
        }
        for (name, help, value) in [
            ("passes", "Forward passes", stats.passes),
            (
                "prefix_cache_queries",
                "Prompt tokens looked up in the KV cache",
                stats.prompt_tokens,
            ),
            ("prefix_cache_hits", "Prompt tokens found in the KV cache", stats.cached_tokens),
            ("num_preemptions", "Answers that gave up their blocks for a while", stats.preemptions),
        ] {
            all.register(name, help, ConstCounter::new(value));
        }
        add(&mut all, "prompt_tokens", "Tokens of prompts", &self.prompt_tokens);
        add(&mut all, "generation_tokens", "Tokens of ended answers", &self.generation_tokens);
        add(&mut all, "request_success", "Ended answers", &self.finished);
        add(&mut all, "request_errors", "Refused and failed requests", &self.errors);
        add(&mut all, "adapter_hits", "Requests whose adapter was resident", &self.adapter_hits);
        add(&mut all, "adapter_loads", "Adapters that were loaded", &self.adapter_loads);
        add(&mut all, "adapter_evictions", "Adapters that made room", &self.adapter_evictions);
        add(&mut all, "adapter_bytes", "Memory of adapters", &self.adapter_bytes);
        add(&mut all, "adapters_resident", "Adapters in memory", &self.adapters_resident);
        for (name, help, histogram) in [
            (
                "time_to_first_token_seconds",
                "From arrival to the first token",
                &self.first_token_seconds,
            ),
            ("inter_token_latency_seconds", "Between two tokens", &self.inter_token_seconds),
            (
                "e2e_request_latency_seconds",
                "From arrival to the last token",
                &self.request_seconds,
            ),
            ("request_queue_time_seconds", "From arrival to the first pass", &self.queue_seconds),
            (
                "request_prefill_time_seconds",
                "From the first pass to the first token",
                &self.prefill_seconds,
            ),
            (
                "request_decode_time_seconds",
                "From the first token to the last",
                &self.decode_seconds,
            ),
            ("request_prompt_tokens", "Tokens of a prompt", &self.request_prompt_tokens),
            ("request_generation_tokens", "Tokens of an answer", &self.request_generation_tokens),
            ("adapter_load_seconds", "Time to load an adapter", &self.adapter_load_seconds),
        ] {
            add(&mut all, name, help, histogram);
        }
        let mut text = String::new();
        // Writing to a `String` cannot fail.
        let _ = prometheus_client::encoding::text::encode(&mut text, &all);
        text
    }
}

/// Registers a metric. Its clones share their values.
fn add(registry: &mut Registry, name: &str, help: &str, metric: &(impl Metric + Clone)) {
    registry.register(name, help, metric.clone());
}
