//! Single combinations, each with what exactly follows. The promises hold in each too.

use std::collections::BTreeSet;

use fleetune_scheduler::Liveness;
use fleetune_scheduler::admit;
use fleetune_scheduler::admit::pipeline::duplicate_warning;
use fleetune_scheduler::explain::dry_run;
use fleetune_scheduler::state::{Command, Job, Report};
use fleetune_shared::ending::Ending;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::score_rules::ScoreRules;
use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, ByteSize, FailureKind, Input, InputRole, JobId,
    JobSelection, PipelineSpec, StagePhase, StageWork, SweepChange, TrainSummary, Work,
};

use super::lab::{AGENTS, Lab};
use super::promises::{measures_base, tests_of};
use super::study::{Study, file};

fn begun(study: Study) -> Lab {
    let mut lab = Lab::new(study, 0);
    lab.submit();
    lab.work_until(|lab| lab.sweep().is_some());
    lab
}

fn use_first_edition(pipeline: &mut PipelineSpec) {
    change_recipes(pipeline, |keys| keys.defaults_edition = Some(1));
}

fn change_recipes(pipeline: &mut PipelineSpec, change: fn(&mut RecipeKeys)) {
    for stage in &mut pipeline.stages {
        match &mut stage.work {
            StageWork::Sweep { spec } => change(&mut spec.recipe),
            StageWork::Job { spec } => {
                if let Work::Train { recipe } = &mut spec.work {
                    let mut keys = recipe.keys().clone();
                    change(&mut keys);
                    **recipe = keys.into_accepted().unwrap();
                }
            }
            StageWork::Register { .. } => {}
        }
    }
}

fn names(lab: &Lab) -> Vec<String> {
    lab.view().stages.into_iter().map(|stage| stage.name).collect()
}

fn trial_jobs(lab: &Lab) -> Vec<JobId> {
    lab.sweep().unwrap().trials.iter().filter_map(|trial| trial.job).collect()
}

/// Submits the file again, and returns the trainings that this creates.
fn submit_again(lab: &mut Lab) -> Vec<Job> {
    let before = lab.state().last_job();
    lab.submit();
    lab.finish();
    assert_eq!(lab.ending(), Some(Ending::Complete));
    lab.state().jobs().filter(|job| job.id > before && job.spec.kind().trains()).cloned().collect()
}

#[test]
fn a_value_that_is_added_during_the_run_is_tested_after_a_clean_up() {
    let mut lab = begun(Study::new("grid", 3));
    assert_eq!(names(&lab), ["sft", "search", "test"]);
    lab.extend().unwrap();
    lab.work_until(|lab| {
        trial_jobs(lab).iter().any(|job| lab.state().job(*job).unwrap().has_result())
    });
    lab.clean_up().unwrap();
    lab.finish();
    assert_eq!(lab.ending(), Some(Ending::Complete));
    assert_eq!(names(&lab), ["sft", "search", "test-1", "test-2", "test-3", "test-4"]);
}

#[test]
fn the_base_has_its_row_although_the_first_trial_fails_and_only_that_trial_runs_again() {
    let mut lab = begun(Study::new("grid", 3));
    let (kind, message) = (FailureKind::Input, "bad".into());
    lab.report(trial_jobs(&lab)[0], Report::Failed { kind, message, vram_bytes_peak: None });
    lab.finish();
    assert_eq!(
        (lab.ending(), lab.view().stages[2].phase),
        (Some(Ending::Failed), StagePhase::Skipped)
    );
    let with_base =
        trial_jobs(&lab).into_iter().map(|job| tests_of(&lab, job).into_iter().any(measures_base));
    assert_eq!(Vec::from_iter(with_base), [false, true, false]);
    assert_eq!(submit_again(&mut lab).len(), 1);
}

#[test]
fn a_removed_adapter_is_trained_again_only_if_a_stage_needs_it() {
    for (tests_all, trained) in [(true, 1), (false, 0)] {
        let mut lab = begun(Study { tests_all, ..Study::new("grid", 3) });
        lab.finish();
        let jobs = [trial_jobs(&lab)[2]].into();
        lab.remove_files(&JobSelection { jobs, ..JobSelection::default() }).unwrap();
        assert_eq!(submit_again(&mut lab).len(), trained);
    }
}

#[test]
fn a_file_with_one_more_trial_and_renamed_rows_trains_only_that_trial() {
    for strategy in ["grid", "random", "asha"] {
        let mut lab = begun(Study::new(strategy, 3));
        lab.finish();
        (lab.study.size, lab.study.rows) = (4, "other.jsonl".into());
        let trained = submit_again(&mut lab);
        assert_eq!(
            Vec::from_iter(trained.iter().map(|job| job.trial.unwrap().number)),
            [3],
            "{strategy}"
        );
    }
}

#[test]
fn a_stopped_search_resumes_each_trial_and_finds_the_winner_of_a_calm_run() {
    for strategy in ["asha", "hyperband", "pbt"] {
        let winner = |lab: &Lab| lab.details(lab.sweep().unwrap()).best().unwrap().values.clone();
        let mut calm = begun(Study::new(strategy, 9));
        calm.finish();
        let mut lab = begun(Study::new(strategy, 9));
        lab.work_until(|lab| {
            lab.sweep().unwrap().trials.iter().filter(|it| !it.results.is_empty()).count() >= 5
        });
        lab.stop(GroupKind::Pipeline, lab.run.0.clone());
        lab.finish();
        assert!(
            lab.view().stages[1].message.as_ref().unwrap().starts_with("its sweep was stopped")
        );
        let saved = trial_jobs(&lab)
            .into_iter()
            .filter(|job| lab.state().job(*job).unwrap().resumable_checkpoint().is_some());
        let saved = BTreeSet::from_iter(saved);
        assert!(saved.len() >= 3, "{strategy}");
        let resumed = submit_again(&mut lab).into_iter().filter_map(|job| job.resumed_from);
        assert_eq!(BTreeSet::from_iter(resumed), saved, "{strategy}");
        assert_eq!(winner(&lab), winner(&calm), "{strategy}");
    }
}

#[test]
fn a_stopped_job_continues_or_is_awaited_if_its_user_has_resumed_it() {
    for is_resumed in [false, true] {
        let mut lab = Lab::new(Study::new("grid", 1), 0);
        lab.submit();
        lab.turn(|_| false);
        lab.stop(GroupKind::Pipeline, lab.run.0.clone());
        lab.finish();
        if is_resumed {
            lab.resume(JobId(1)).unwrap();
        }
        submit_again(&mut lab);
        assert_eq!(lab.view().stages[0].job, Some(JobId(2)));
        assert_eq!(lab.state().job(JobId(2)).unwrap().resumed_from, Some(JobId(1)));
    }
}

#[test]
fn the_unchanged_file_keeps_added_values_that_have_not_begun_and_ends_a_pause() {
    let mut lab = begun(Study::new("grid", 2));
    lab.finish();
    let file = lab.study.clone();
    (0..5).for_each(|_| lab.extend().unwrap());
    let (sweep, now_ms) = (lab.sweep().unwrap().spec.name.clone(), lab.now_ms());
    let pause = Command::ChangeSweep { sweep, change: SweepChange::Pause, now_ms };
    lab.fleet().apply(pause).reply.unwrap();
    assert!(lab.sweep().unwrap().trials.len() < 7);
    lab.study = file;
    submit_again(&mut lab);
    assert_eq!((trial_jobs(&lab).len(), names(&lab).len()), (7, 9));
}

#[test]
fn a_new_sweep_begins_if_the_base_of_an_added_trial_is_gone() {
    let mut lab = begun(Study { has_own_bases: true, ..Study::new("grid", 2) });
    lab.finish();
    let file = lab.study.clone();
    lab.extend().unwrap();
    lab.work_until(|lab| lab.sweep().unwrap().phase.is_final());
    let added = lab.state().job(trial_jobs(&lab)[2]).unwrap().clone();
    lab.remove_files(&JobSelection { jobs: [added.id].into(), ..JobSelection::default() }).unwrap();
    lab.study = file;
    // The earlier sweep can never be whole again, so its trials do not count.
    lab.history.trials.clear();
    let sweeps = submit_again(&mut lab).into_iter().map(|job| job.spec.sweep.unwrap());
    assert_eq!(Vec::from_iter(sweeps), ["search-2"; 2]);
}

#[test]
fn a_sweep_goes_on_if_no_trial_needs_the_base_that_is_gone() {
    let mut lab = begun(Study { has_own_bases: true, tests_all: false, ..Study::new("grid", 2) });
    lab.finish();
    let (file, first) = (lab.study.clone(), trial_jobs(&lab));
    lab.extend().unwrap();
    lab.work_until(|lab| lab.sweep().unwrap().phase.is_final());
    // The third value is the worst, so only the winner is trained again.
    let jobs = [first[1], trial_jobs(&lab)[2]].into();
    lab.remove_files(&JobSelection { jobs, ..JobSelection::default() }).unwrap();
    lab.study = file;
    let trained = submit_again(&mut lab);
    assert_eq!(Vec::from_iter(trained.iter().map(|job| job.trial.unwrap().number)), [1]);
}

#[test]
fn work_that_read_rows_by_earlier_rules_is_not_reused() {
    let mut lab = Lab::new(Study::new("grid", 2), 0);
    lab.submit_changed(use_first_edition);
    lab.finish();
    let trained = submit_again(&mut lab);
    assert_eq!(trained.iter().filter(|job| job.trial.is_some()).count(), 2);
    assert!(trained.iter().any(|job| job.trial.is_none()), "the stage before the sweep");
}

#[test]
fn a_file_that_runs_already_gets_a_warning_until_it_is_stopped() {
    let mut lab = begun(Study::new("grid", 2));
    let warns = |lab: &Lab, size: usize| {
        let (spec, tests) = Study::new("grid", size).pipeline();
        let spec = admit::pipeline(lab.state(), spec, &tests).unwrap().spec;
        duplicate_warning(lab.state(), &spec).is_some_and(|it| it.contains("`study`"))
    };
    assert!(warns(&lab, 2) && !warns(&lab, 3));
    lab.turn(|_| false);
    lab.stop(GroupKind::Pipeline, lab.run.0.clone());
    assert!(lab.is_running() && !warns(&lab, 2));
}

#[test]
fn the_edition_of_the_defaults_does_not_hide_a_file_that_runs_already() {
    let name_defaults = |pipeline: &mut PipelineSpec| {
        change_recipes(pipeline, |keys| {
            keys.load_best_model_at_end = Some(false);
            keys.split_seed = keys.test_split_size.as_ref().map(|_| 42);
        });
    };
    let mut lab = Lab::new(Study::new("grid", 2), 0);
    lab.submit_changed(name_defaults);
    let (mut spec, tests) = lab.study.pipeline();
    name_defaults(&mut spec);
    let mut spec = admit::pipeline(lab.state(), spec, &tests).unwrap().spec;
    use_first_edition(&mut spec);
    assert!(duplicate_warning(lab.state(), &spec).is_some());
}

#[test]
fn the_settings_files_of_a_stored_evaluation_do_not_hide_a_file_that_runs_already() {
    let add = |pipeline: &mut PipelineSpec, name: &str, content: &str| {
        let StageWork::Job { spec } = &mut pipeline.stages[2].work else { unreachable!() };
        let file = ArtifactFile { bytes: ByteSize(content.len() as u64), ..file(name, content) };
        spec.inputs.push(Input { role: InputRole::Data, file });
    };
    let mut lab = Lab::new(Study::new("grid", 2), 0);
    lab.submit_changed(|pipeline| {
        add(pipeline, "eval_scorers.json", "[]");
        add(pipeline, "eval_options_0.8.json", "same");
    });
    for (options, warns) in [("same", true), ("other", false)] {
        let (mut spec, tests) = lab.study.pipeline();
        add(&mut spec, "eval_options.json", options);
        let spec = admit::pipeline(lab.state(), spec, &tests).unwrap().spec;
        assert_eq!(duplicate_warning(lab.state(), &spec).is_some(), warns, "{options}");
    }
}

#[test]
fn a_submission_during_a_stop_waits_for_the_checkpoints() {
    let mut in_first_stage = Lab::new(Study::new("grid", 2), 0);
    in_first_stage.submit();
    for mut lab in [in_first_stage, begun(Study::new("grid", 2))] {
        lab.turn(|_| false);
        let stopped = BTreeSet::from_iter(lab.placed());
        lab.stop(GroupKind::Pipeline, lab.run.0.clone());
        assert!(lab.is_running() && !stopped.is_empty());
        let resumed = submit_again(&mut lab).into_iter().filter_map(|job| job.resumed_from);
        assert_eq!(BTreeSet::from_iter(resumed), stopped);
    }
}

#[test]
fn a_clean_up_keeps_the_checkpoints_that_trials_wait_for() {
    let mut lab = begun(Study::new("grid", 2));
    lab.turn(|_| false);
    let cancelled = BTreeSet::from_iter(lab.placed());
    lab.cancel(GroupKind::Pipeline, &lab.run.0.clone()).unwrap();
    AGENTS.into_iter().for_each(|agent| lab.gpus.lose(agent));
    lab.submit();
    assert!(lab.sweep().unwrap().trials.iter().any(|trial| trial.job.is_none()));
    lab.clean_up().unwrap();
    AGENTS.into_iter().for_each(|agent| lab.join(agent));
    lab.finish();
    let resumed = lab.state().jobs().filter_map(|job| job.resumed_from);
    assert_eq!(BTreeSet::from_iter(resumed), cancelled);
}

#[test]
fn a_checkpoint_that_cannot_be_resumed_is_tried_once() {
    let mut lab = Lab::new(Study::new("grid", 1), 0);
    lab.submit();
    lab.turn(|_| false);
    lab.stop(GroupKind::Pipeline, lab.run.0.clone());
    lab.finish();
    lab.submit();
    let (kind, message) = (FailureKind::Input, "cannot be resumed".into());
    lab.report(JobId(2), Report::Failed { kind, message, vram_bytes_peak: None });
    lab.finish();
    assert_eq!(submit_again(&mut lab)[0].resumed_from, None);
}

#[test]
fn a_dry_run_promises_a_resume() {
    let mut lab = Lab::new(Study { tests_all: false, ..Study::new("grid", 1) }, 0);
    lab.submit();
    lab.turn(|_| false);
    lab.stop(GroupKind::Pipeline, lab.run.0.clone());
    lab.finish();
    let (spec, tests) = lab.study.pipeline();
    let parts = admit::pipeline(lab.state(), spec, &tests).unwrap().parts;
    let run = dry_run(lab.state(), &Liveness::default(), Vec::new(), parts, lab.now_ms());
    assert!(serde_json::to_string(&run).unwrap().contains("continues job 1"));
}

#[test]
#[ignore = "slow"]
fn one_stage_tests_more_trials_than_a_file_may_have_stages() {
    let mut lab = begun(Study::new("grid", 150));
    lab.finish();
    assert_eq!((lab.ending(), names(&lab).len()), (Some(Ending::Complete), 152));
    assert_eq!(names(&lab)[151], "test-150");
}

#[test]
fn a_template_must_evaluate_a_sweep() {
    let lab = Lab::new(Study::new("grid", 3), 0);
    for stage in [0, 1, 9] {
        let (spec, mut tests) = lab.study.pipeline();
        tests[0].templates[0].stage = stage;
        let refusal = admit::pipeline(lab.state(), spec, &tests).unwrap_err().to_string();
        assert!(refusal.contains("`trials: all`"), "{refusal}");
    }
}

#[test]
fn a_test_runs_again_if_a_correction_may_change_its_scores() {
    for (score, record, phase) in [
        ("exact_match", "results.json", StagePhase::Running),
        ("exact_match", ScoreRules::FILE, StagePhase::Reused),
        ("loss", "results.json", StagePhase::Reused),
    ] {
        let mut lab = begun(Study { tests_all: false, ..Study::new("grid", 1) });
        lab.work_until(|lab| lab.view().stages[2].job.is_some_and(|it| lab.placed().contains(&it)));
        let test = lab.view().stages[2].job.unwrap();
        let files = vec![file(record, &ScoreRules::record(&BTreeSet::new()))];
        let artifact = Artifact { kind: ArtifactKind::Report, step: 0, files };
        let summary =
            TrainSummary { results: [(score.into(), 0.5)].into(), ..TrainSummary::default() };
        lab.report(test, Report::Started { steps_total: 1 });
        lab.report(test, Report::Finished { artifact, summary: Box::new(summary) });
        lab.finish();
        // The promises forbid any second test.
        lab.history.checked = u64::MAX;
        lab.submit();
        let phases = Vec::from_iter(lab.view().stages.iter().map(|it| it.phase));
        assert_eq!(phases, [StagePhase::Reused, StagePhase::Reused, phase], "{score} {record}");
    }
}
