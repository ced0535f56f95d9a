//! The reference of the metrics that runs report.

use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::known_metrics::{KnownMetric, METRIC_GROUPS, MetricGroup};
use fleetune_shared::recipe::{Ranking, SweepGoal, task_metrics};

use super::keys::{in_code, tasks};

pub(super) fn markdown() -> String {
    let sections = METRIC_GROUPS.iter().map(section).chain([rankings()]);
    Vec::from_iter(sections).join("\n\n")
}

fn section(MetricGroup { title, scope, metrics }: &MetricGroup) -> String {
    let item = |KnownMetric { names, goal, meaning }: &KnownMetric| {
        let direction = match goal {
            Some(SweepGoal::Maximize) => " (higher is better)",
            Some(SweepGoal::Minimize) => " (lower is better)",
            None => "",
        };
        format!("- {}{direction}: {meaning}", in_code(names))
    };
    format!("## {title}\n\n{scope}\n\n{}", Vec::from_iter(metrics.iter().map(item)).join("\n"))
}

/// Returns the section with the metrics by which the runs of each task can be ranked.
fn rankings() -> String {
    let mut rows: Vec<(Vec<String>, &[&str])> = Vec::new();
    for (word, task) in tasks() {
        if Key::named("sweep").is_some_and(|key| key.belongs_to(task)) {
            match rows.iter_mut().find(|(_, metrics)| *metrics == task.eval_metrics()) {
                Some((words, _)) => words.push(word),
                None => rows.push((vec![word], task.eval_metrics())),
            }
        }
    }
    let mut rows =
        Vec::from_iter(rows.iter().map(|(words, metrics)| row(&in_code(words), metrics)));
    rows.push(row("any task with `rewards`, for each reward", &["eval_rewards/NAME/mean"]));
    rows.push(row("any task with `scorers`, for each scorer", &["eval_NAME"]));
    rows.push(row("any task with `eval_tasks`", &Vec::from_iter(task_metrics().map(|it| it.0))));
    format!(
        "## Metrics that rank a sweep\n\n\
         `sweep.metric` and `metric_for_best_model` take these names, with or without `eval_`.\n\
         The directions are the defaults of a sweep.\n\n\
         | task | higher is better | lower is better |\n|---|---|---|\n{}",
        rows.join("\n")
    )
}

fn row(tasks: &str, metrics: &[&str]) -> String {
    let with = |goal| {
        in_code(&Vec::from_iter(metrics.iter().filter(|name| Ranking::by(name).goal == goal)))
    };
    format!("| {tasks} | {} | {} |", with(SweepGoal::Maximize), with(SweepGoal::Minimize))
}

#[cfg(test)]
mod tests {
    use fleetune_scheduler::compare::usual_goal;
    use fleetune_shared::recipe::eval_metric_name;

    use super::*;

    #[test]
    fn comparisons_use_the_directions_of_the_table() {
        for metric in METRIC_GROUPS.iter().flat_map(|group| group.metrics) {
            let Some(goal) = metric.goal else { continue };
            for name in metric.names {
                assert_eq!(usual_goal(&eval_metric_name(name)), goal, "{name}");
            }
        }
    }

    #[test]
    fn each_metric_that_ranks_a_sweep_has_its_direction_in_the_table() {
        let of_tasks = tasks().into_iter().flat_map(|(_, task)| task.eval_metrics()).copied();
        for name in of_tasks.chain(task_metrics().map(|it| it.0)) {
            let goal = KnownMetric::named(name).and_then(|metric| metric.goal);
            assert_eq!(goal, Some(Ranking::by(name).goal), "{name}");
        }
    }

    #[test]
    fn the_page_has_meanings_directions_and_the_metrics_of_each_task() {
        let page = markdown();
        for part in [
            "## Reward models\n\nThe task `reward` reports these.\n\n- `accuracy` (higher is better): ",
            "\n- `logps/chosen`, `logps/rejected`: Mean",
            "\n| `reward` | `eval_accuracy`, `eval_margin` | `eval_loss` |\n",
            "\n| `grpo`, `rloo`, `online_dpo`, `ppo` | `eval_reward` |  |\n",
        ] {
            assert!(page.contains(part), "{part}");
        }
    }
}
