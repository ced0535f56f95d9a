//! `fleetune answers`.

use std::path::Path;

use clap::Args;
use fleetune_analysis::contrast::Contrast;
use fleetune_analysis::score::{Score, UnknownScore};
use fleetune_analysis::selection::RowOrder;
use fleetune_analysis::{Answers, Filter, Verdict};
use fleetune_shared::JobRef;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::registry::ModelRef;
use fleetune_shared::view::JobView;

use super::stored::{BASE, Source, Stored, leading_score, names_path, summary_led_by};
use crate::Failure;
use crate::commands::options::length::Length;
use crate::context::Context;
use crate::fleet::{
    Selector, Version, answered_tests, scratch_folder, test_of_version, version_unless_job,
    warn_of_incomparable,
};
use crate::output::{ErrorAnalysis, Mode, sanitize_line};

/// Number of classes in a table without `--all`.
const CLASSES: usize = 20;

/// List the wrong answers of an evaluation, with scores by class and confusions.
///
/// It shows the scores beside those of the base, the scores by class, the commonest confusions, and
/// the rows that were wrong. With scorers or rewards, it lists the worst rows by one of them.
/// JSON and quiet output follow a reward only with --metric or --best.
/// A table has the 20 worst classes, unless you give --all, and 4,000 characters of each text.
/// Without colours, words that an answer lacks are marked as `[-…-]`, and its own as `{+…+}`.
///
/// A registered version stands for its newest evaluation that you can read. With --against, it is
/// the newest one on rows that both models were evaluated on. For other rows, name the job of
/// their evaluation, as in `answers 14 --against model:qtype@1`. `model show --output json` has
/// these jobs.
#[derive(Debug, Args)]
pub(crate) struct ListAnswers {
    /// A training or an evaluation job, such as 7, last or 7@best; model:NAME@VERSION; the folder of a
    /// result; or a file that `eval` wrote
    source: String,
    /// Score by which rows are listed and models are compared, such as `rougeL` [default: in a
    /// table the main score; else the first scorer, else `reward`, else the verdicts]
    #[arg(long, value_name = "NAME")]
    metric: Option<String>,
    /// List the rows with the best scores instead of the worst
    #[arg(long, conflicts_with = "against")]
    best: bool,
    /// wrong, right or any, by exact match. Without --metric, rows then have the order of the file
    /// [default: wrong; any with a score, with --against, or if there are no verdicts]
    #[arg(long, value_name = "WHICH", value_parser = parse_verdict)]
    verdict: Option<Verdict>,
    /// Only rows that expect this label
    #[arg(long, value_name = "LABEL")]
    expected: Option<String>,
    /// Only rows that got this answer
    #[arg(long, value_name = "TEXT")]
    answered: Option<String>,
    /// Only rows on which this one disagrees: `base`, another source, or an adapter in the same file
    #[arg(long, value_name = "SOURCE")]
    against: Option<String>,
    /// One of several adapters in a file [default: the first that is not `base`]
    #[arg(long, value_name = "NAME")]
    adapter: Option<String>,
    #[command(flatten)]
    length: Length,
}

fn parse_verdict(word: &str) -> Result<Verdict, &'static str> {
    serde_json::from_value(word.into()).map_err(|_| "expected wrong, right or any")
}

/// Returns the registered version that a source names. A path or a job of that name comes first.
async fn version_named(context: &Context, name: &str) -> Result<Option<Version>, Failure> {
    if ModelRef::prefixed(name).is_none() || names_path(name) {
        return Ok(None);
    }
    Box::pin(version_unless_job(&context.client()?, name)).await
}

/// Returns the evaluation jobs that a source can stand for.
async fn evaluations_named(context: &Context, name: &str) -> Result<Vec<JobView>, Failure> {
    let client = context.client()?;
    if let Some(version) = version_named(context, name).await? {
        return answered_tests(&client, &version.id).await;
    }
    // Only a training has a choice of weights, and `Source::find` reports an invalid name.
    let reference =
        name.parse::<JobRef>().ok().filter(|it| it.weights().is_none() && !names_path(name));
    let Some(reference) = reference else { return Ok(Vec::new()) };
    let job = client.job(Selector::of_job(reference).resolve_one(&client).await?).await?;
    Ok(Vec::from_iter(job.kind().makes_scores().then_some(job)))
}

/// Returns the answers of a version, on the rows of one of the `partners` if there are any.
async fn source_of_version(
    context: &Context,
    (version, partners): (&Version, &[JobView]),
    scratch: &Path,
) -> Result<Source, Failure> {
    let (job, rows) = Box::pin(test_of_version(&context.client()?, &version.id, partners)).await?;
    let source = Box::pin(Source::find(context, &job.to_string(), scratch)).await?;
    Ok(Source { name: format!("{} (evaluation {job} on {rows})", version.id), ..source })
}

impl ListAnswers {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (output, folders) = (&context.output, [scratch_folder()?, scratch_folder()?]);
        let source = Box::pin(self.own_source(context, folders[0].path())).await?;
        let Source { name, own, base, directions, main } =
            source.with_adapter(self.adapter.as_deref())?;
        let named = Box::pin(self.named_other(context, &name, &own, folders[1].path())).await?;
        let (against, compared) =
            named.as_ref().map_or((BASE, base.as_ref()), |it| (&it.0, Some(&it.1)));
        let no_base = || {
            Failure::new("not_found", format!("{name} has no answers of its base")).hint(
                "`fleetune eval ADAPTER --data FILE` keeps the answers of the base too, unless \
                 you give --no-base",
            )
        };
        let other = self.against.as_ref().map(|_| compared.ok_or_else(no_base)).transpose()?;

        let partner = other.map(|it| &it.answers);
        // Scripts rely on the first scorer.
        let main = main.as_ref().filter(|_| output.mode == Mode::Table);
        let score = self.score(&own.answers, partner, main)?;
        let order = if self.best { RowOrder::Best } else { RowOrder::Worst };
        let is_ranked = score.is_some_and(|it| self.is_ranked_by(&it, output.mode));
        let ranking = if is_ranked { score } else { None };
        let usual = if other.is_none() && !is_ranked && own.answers.analysis().metric.is_some() {
            Verdict::Wrong
        } else {
            Verdict::Any
        };
        let is_narrowed = other.is_some() || self.expected.is_some() || self.answered.is_some();
        let mut filter = Filter::from(self.verdict.unwrap_or(usual));
        (filter.expected, filter.answered) = (self.expected, self.answered);
        let limit = self.length.limit(output.mode).map_or(usize::MAX, |it| it as usize);
        let selection = match ranking {
            Some(score) => {
                let theirs = partner.map(|it| Score::named(it, score.name())).transpose();
                let lacks =
                    |error: UnknownScore| Failure::usage(&format!("--against {against}: {error}"));
                score.select(
                    &filter,
                    order,
                    directions.is_higher_better(&score),
                    theirs.map_err(lacks)?.as_ref(),
                )
            }
            None => own.answers.select(&filter, partner),
        };
        let page = selection
            .part(0, limit, usize::MAX)
            .read(own.open()?, other.map(Stored::open).transpose()?);
        let shown = ErrorAnalysis {
            name,
            analysis: summary_led_by(&own.answers, main),
            base: base.as_ref().map(|it| summary_led_by(&it.answers, main)),
            against: against.into(),
            other: named.as_ref().map(|(_, it)| summary_led_by(&it.answers, main)),
            difference: compared.and_then(|it| own.answers.difference(&it.answers, None)),
            contrasts: compared.zip(score).map_or_else(Vec::new, |(other, score)| {
                Contrast::usual(&own.answers, &other.answers, score.name())
            }),
            listed_by: ranking.map(|it| it.name().into()),
            page: page.map_err(|error| Failure::io(Path::new(&self.source), &error))?,
            listed: match (ranking, filter.verdict) {
                (Some(score), _) if other.is_some() => {
                    format!("largest differences in {}", sanitize_line(score.name()))
                }
                (Some(score), _) => ErrorAnalysis::heading_by(&score, order, &directions),
                _ if other.is_some() => "disagreements".into(),
                (_, Verdict::Any) => "answers".into(),
                (_, Verdict::Right) => "right answers".into(),
                (_, Verdict::Wrong) => "wrong answers".into(),
            },
            classes_max: match self.length.all {
                _ if is_narrowed => 0,
                true => usize::MAX,
                false => CLASSES,
            },
        };
        output.show(&shown)?;
        if let (Some(own), Some(other)) =
            (&own.evaluation, other.and_then(|it| it.evaluation.as_ref()))
        {
            let both = [own, other].map(|job| (job.id, (**job).clone()));
            Box::pin(warn_of_incomparable(&context.client()?, both.into(), output)).await;
        }
        if output.mode == Mode::Table && shown.page.next.is_some() {
            output.note("`--all` lists every row");
        }
        Ok(())
    }

    /// Returns whether `score` chooses and orders the rows, and not their verdicts.
    fn is_ranked_by(&self, score: &Score<'_>, mode: Mode) -> bool {
        if self.best {
            true
        } else if self.metric.is_some() {
            // The worst rows by their verdicts include no right one.
            !score.is_of_verdicts() || matches!(self.verdict, None | Some(Verdict::Wrong))
        } else {
            // If the score is a reward, scripts get the rows by their verdicts.
            let is_reward = score.name() == "reward" || score.name().starts_with("rewards/");
            !score.is_of_verdicts() && self.verdict.is_none() && (mode == Mode::Table || !is_reward)
        }
    }

    /// Returns the score of `--metric`, or else the main one that `other` has too.
    fn score<'a>(
        &self,
        own: &'a Answers,
        other: Option<&Answers>,
        main: Option<&MainScore>,
    ) -> Result<Option<Score<'a>>, Failure> {
        let Some(name) = &self.metric else { return Ok(leading_score(own, other, main)) };
        let found = Score::named(own, name);
        found.map(Some).map_err(|error| Failure::usage(&format!("--metric: {error}")))
    }

    async fn own_source(&self, context: &Context, scratch: &Path) -> Result<Source, Failure> {
        let Some(version) = version_named(context, &self.source).await? else {
            return Box::pin(Source::find(context, &self.source, scratch)).await;
        };
        let partners = match self.against.as_deref().filter(|name| *name != BASE) {
            Some(name) => Box::pin(evaluations_named(context, name)).await?,
            None => Vec::new(),
        };
        source_of_version(context, (&version, &partners), scratch).await
    }

    /// Returns the name and the answers of `--against`, unless that is the base.
    async fn named_other(
        &self,
        context: &Context,
        own_name: &str,
        own: &Stored,
        scratch: &Path,
    ) -> Result<Option<(String, Stored)>, Failure> {
        let Some(name) = self.against.as_ref().filter(|it| *it != BASE) else { return Ok(None) };
        if let Some(found) = own.of_adapter(name)? {
            return Ok(Some((name.clone(), found)));
        }
        let partners = own.evaluation.as_deref().map_or(&[][..], std::slice::from_ref);
        let other = match version_named(context, name).await? {
            Some(version) => source_of_version(context, (&version, partners), scratch).await?,
            None => Source::find(context, name, scratch).await?,
        };
        // Two sources can use one name for different models.
        let is_ambiguous = other.name == BASE || other.name == own_name;
        Ok(Some((if is_ambiguous { name.clone() } else { other.name }, other.own)))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        list: ListAnswers,
    }

    fn is_ranked(keys: &str, flags: &str, mode: Mode) -> bool {
        let line = format!(r#"{{"answer": "a", "correct": false, {keys}}}"#);
        let answers = Answers::read(line.as_bytes(), None).unwrap();
        let list = Command::parse_from(format!("answers 1 {flags}").split_whitespace()).list;
        list.is_ranked_by(&Score::main(&answers, None).unwrap(), mode)
    }

    #[test]
    fn scripts_get_the_rows_of_a_file_with_rewards_by_their_verdicts() {
        let rewards = r#""reward": 0.5, "rewards": {"runs": 0.5}"#;
        assert!(is_ranked(rewards, "", Mode::Table) && !is_ranked(rewards, "", Mode::Json));
        assert!(is_ranked(rewards, "--metric reward", Mode::Json));
        assert!(is_ranked(r#""scores": {"runs": 0.5}"#, "", Mode::Json));
    }

    #[test]
    fn the_scorer_exact_match_lists_by_verdicts() {
        let scores = r#""scores": {"exact_match": 0}"#;
        assert!(!is_ranked(scores, "", Mode::Table));
        assert!(!is_ranked(scores, "--metric exact_match --verdict right", Mode::Table));
    }
}
