//! Totals of tokenised tasks, and the notices about rows that do not fit their limits.

use std::collections::BTreeSet;

use fleetune_shared::Notice;
use fleetune_shared::score_rules::Correction;

use super::encode::Encoded;

/// Most tokens of an answer, with the setting that a user changes.
#[derive(Clone, Copy)]
pub(super) struct TokenLimit {
    pub(super) tokens: usize,
    pub(super) key: &'static str,
}

/// Number of some rows, and the place of the first.
type Rows = Option<(usize, String)>;

#[derive(Default)]
pub(super) struct Workload {
    rows: usize,
    /// Number of generated answers.
    pub(super) answers: usize,
    /// Number of these, of their prompts and of the tasks with likelihoods, in which progress is counted.
    /// Prompts count because a batch can compute all of them before its first answer ends.
    pub(super) units: usize,
    /// Tokens of the longest task with its answer.
    pub(super) tokens_max: usize,
    /// Rows for `exact_match` other than long free text.
    matchable: usize,
    /// Rows of long free text that would each get a higher limit for it.
    essays: usize,
    pub(super) corrections: BTreeSet<Correction>,
    /// Whether a row has a higher token limit than the usual one.
    pub(super) has_raised_limits: bool,
    /// Rows that expect more tokens than their limit.
    too_long: Rows,
    /// Most tokens that a row needs beyond the usual limit; 0 if none does.
    tokens_needed: usize,
    /// Whether a row that is too long counts for `exact_match`, and whether scorers read one.
    judges_too_long: bool,
    scores_too_long: bool,
    /// Whether the user has set the limit that such a row exceeds.
    is_limit_given: bool,
    beyond_context: Rows,
}

/// Totals of tasks for both outcomes of [`Workload::has_exact_match`], which only the last task decides.
#[derive(Default)]
pub(super) struct Workloads {
    judged: Workload,
    unjudged: Workload,
}

impl Workloads {
    pub(super) fn add(&mut self, mut task: Encoded, max_new_tokens: usize) {
        self.judged.add(&task, max_new_tokens);
        task.leave_unjudged();
        self.unjudged.add(&task, max_new_tokens);
    }

    pub(super) fn finish(self) -> Workload {
        if self.judged.has_exact_match() { self.judged } else { self.unjudged }
    }
}

impl Workload {
    /// Returns the totals of tasks in memory.
    pub(super) fn of(tasks: &[Encoded], max_new_tokens: usize) -> Self {
        let mut workload = Self::default();
        tasks.iter().for_each(|task| workload.add(task, max_new_tokens));
        workload
    }

    fn add(&mut self, task: &Encoded, max_new_tokens: usize) {
        let count =
            |rows: &mut Rows| rows.get_or_insert_with(|| (0, task.item.place.clone())).0 += 1;
        let answers = usize::from(task.prompt.is_some());
        let is_judged = task.prompt.is_some() && task.item.is_judged();
        self.rows += 1;
        self.answers += answers;
        self.units += 2 * answers + task.measured().count();
        self.tokens_max = self.tokens_max.max(task.tokens(max_new_tokens));
        self.matchable += usize::from(is_judged && !task.may_stay_unjudged);
        self.essays +=
            usize::from(is_judged && task.may_stay_unjudged && task.item.limit_follows_answer);
        self.corrections.extend(&task.corrections);
        self.tokens_needed = self.tokens_needed.max(task.tokens_needed.unwrap_or(0));
        self.has_raised_limits |= task.raised_limit.is_some();
        if task.is_cut_off() {
            count(&mut self.too_long);
            self.judges_too_long |= is_judged;
            self.scores_too_long |= task.item.is_scored;
            self.is_limit_given |= !task.item.limit_follows_answer;
        }
        if task.is_beyond_context {
            count(&mut self.beyond_context);
        }
    }

    /// Returns whether `exact_match` is measured. If most rows are essays, it would be near 0 for every model,
    /// replace the loss as the main score, and cost a long answer to each row.
    pub(super) fn has_exact_match(&self) -> bool {
        self.matchable >= self.essays.max(1)
    }

    /// Prepares one of its tasks for the measurement.
    pub(super) fn restrict(&self, task: &mut Encoded) {
        if !self.has_exact_match() {
            task.leave_unjudged();
        }
    }

    /// Returns notices about the rows that are not measured, or only in part.
    pub(super) fn notices(&self, limit: TokenLimit) -> Vec<Notice> {
        let mut notices = Vec::from_iter(self.too_long_notice(limit));
        if let Some((count, first)) = &self.beyond_context {
            notices.push(Notice::warning(format!(
                "rows that exceed the model's context despite `shorten_prompts_to` are not \
                 measured: {count} of {} (first: {first})",
                self.rows
            )));
        }
        notices
    }

    /// Returns the advice that makes all expected answers fit, if some do not.
    pub(super) fn limit_advice(&self, limit: TokenLimit) -> Option<String> {
        let advice = format!("raise {} to {}", limit.key, self.tokens_needed);
        (self.tokens_needed > 0).then_some(advice)
    }

    fn too_long_notice(&self, limit: TokenLimit) -> Option<Notice> {
        let (count, first) = self.too_long.as_ref()?;
        let advice = self.limit_advice(limit)?;
        let text = |effect: &str| {
            format!(
                "rows that expect more than {} tokens {effect}: {count} of {} (first: {first}); {advice}",
                limit.tokens, self.rows
            )
        };
        Some(if self.judges_too_long {
            Notice::warning(text("are cut off, and count as wrong"))
        } else if self.scores_too_long {
            Notice::note(text("are cut off, which lowers their scores"))
        } else {
            let text = text("count for the loss, but get no `exact_match`");
            if self.is_limit_given { Notice::warning(text) } else { Notice::note(text) }
        })
    }
}
