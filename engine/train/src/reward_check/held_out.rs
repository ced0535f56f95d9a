//! Checks that the rewards can score the held-out prompts, which a run may only reach at its end.

use std::collections::BTreeSet;

use fleetune_data::{Markup, Prompts};
use fleetune_rewards::Builtins;
use fleetune_rewards::text_scores::References;
use fleetune_shared::Recipe;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::recipe::{EvalStrategy, Online};

use super::answers::{compared_column, made_up};
use super::{request, spread};
use crate::answering::tools::has_environment;
use crate::scoring::relayed;
use crate::step_source::Halt;
use crate::{EngineError, Observer, Result};

/// Returns the held-out prompts, if the run evaluates them. Made-up answers say nothing about a run with
/// an environment, whose rewards can read its state.
fn evaluated<'a>(recipe: &Recipe, held_out: Option<&'a Prompts>) -> Option<&'a Prompts> {
    let evaluates = recipe.evaluation.strategy != EvalStrategy::No || recipe.evaluation.on_start;
    held_out.filter(|_| evaluates && !has_environment(recipe))
}

/// Refuses held-out prompts that cannot be scored, since all rewards compare with cells that they lack.
pub(crate) fn check_held_out(recipe: &Recipe, held_out: Option<&Prompts>) -> Result<()> {
    let rewards = recipe.reward_scorers();
    let Some(prompts) = evaluated(recipe, held_out) else { return Ok(()) };
    // `answer` is the usual column of an expected reply.
    let columns =
        rewards.iter().map(|it| compared_column(it).or(it.text_score().and(Some("answer"))));
    let Some(columns) = columns.collect::<Option<Vec<_>>>() else {
        return Ok(());
    };
    let builtins = Builtins::new(rewards)?;
    for i in 0..prompts.len() {
        let prompt = prompts.get(i)?.into_holder();
        let request = request(made_up(&prompt, rewards, None, Markup::default())?.iter());
        let expected = prompts.expected_at(i)?;
        for (index, reward) in rewards.iter().enumerate() {
            let is_scored = match reward.text_score() {
                // Loading the prompts has refused unusable references.
                Some(score) => References::of(score, &prompt.columns, &expected) != Ok(None),
                None => builtins.score(index, &request)?.iter().any(Option::is_some),
            };
            if is_scored {
                return Ok(());
            }
        }
    }
    Err(EngineError::input(format!(
        "`rewards` can score no validation row, since none has a usable `{}`; hold out rows that have one",
        columns.join("` or `")
    )))
}

/// Tries functions, programs, servers and judges on a held-out prompt, if those prompts lack a column.
pub(crate) fn try_held_out(
    recipe: &Recipe,
    online: &Online,
    (train, held_out): (&Prompts, Option<&Prompts>),
    observer: &mut dyn Observer,
) -> Result<(), Halt> {
    let rewards = recipe.reward_scorers();
    let external = rewards.iter().find(|reward| reward.is_relayed());
    let Some(held_out) = external.and(evaluated(recipe, held_out)) else { return Ok(()) };
    let lacking = Vec::from_iter(&filled_columns(train)? - &filled_columns(held_out)?);
    if lacking.is_empty() {
        return Ok(());
    }
    let first = held_out.get(0)?.into_holder();
    let sentence = &made_up(&first, rewards, None, Markup::default())?[1];
    let request = request(std::iter::repeat_n(sentence, online.generation.group_eval));
    let sent = relayed(&request, rewards.iter()).map_err(EngineError::from)?;
    let place = format!("the validation rows have no `{}`", lacking.join("` and no `"));
    observer.external_rewards(&sent).map_err(|error| error.at(place))?.ok_or(Halt::Stop).map(drop)
}

fn filled_columns(prompts: &Prompts) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for i in spread(prompts) {
        let cells = prompts.get(i)?.into_holder().columns.into_iter();
        names.extend(cells.filter(|(_, cell)| !cell.is_null()).map(|(name, _)| name));
    }
    Ok(names)
}
