//! Tests of external rewards, with shell scripts as trainer and reward.

use std::fs;
use std::path::Path;
use std::time::Duration;

use fleetune_proto::v1::report::Change;
use fleetune_proto::v1::{FailureKind, StopReason};
use fleetune_shared::{JobSpec, Recipe, Work};

use crate::fleet::{Agent, Fleet, job, until};

/// Shell function of a trainer that asks for the score of an answer of `$1` bytes.
const ASK: &str = r#"ask() {
    { printf '{"step":0,"steps_total":1,"answers":[{"prompt":"p","completion_ids":[],"columns":{},'
      printf '"completion":"'; head -c $1 /dev/zero | tr '\0' x; printf '"}]}'; } > out/request
    echo "score bytes=$(wc -c < out/request)"; cat out/request; read -r reply
}
"#;

fn scored_by(fleet: &Fleet, script: &str) -> JobSpec {
    let keys = format!("task: grpo\nrewards: [{{command: [sh, {script}]}}]");
    let recipe = Recipe::read(&format!("model_name_or_path: base\ndataset_name: a.jsonl\n{keys}"));
    JobSpec { work: Work::Train { recipe: Box::new(recipe.unwrap()) }, ..job(fleet) }
}

/// Starts an agent that allows the script `reward` as `sh score.sh`, and gives it a job.
async fn start(
    fleet: &mut Fleet,
    folder: &Path,
    (trainer, reward): (&str, &str),
    silence_max: Duration,
) -> Agent {
    fs::write(folder.join("score.sh"), reward).unwrap();
    let agent = Agent::join_with(fleet, folder, &format!("{ASK}{trainer}"), |settings| {
        settings.allowed_rewards.commands.insert("sh score.sh".parse().unwrap());
        settings.reward_folder = folder.to_owned();
        settings.silence_max = silence_max;
    });
    assert_eq!(fleet.hello().await.offer.unwrap().allowed_reward_commands, ["sh score.sh"]);
    fleet.start_job(1, 1, scored_by(fleet, "score.sh"), None);
    agent
}

const PATIENT: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_large_request_is_scored_and_another_program_is_not_run() {
    let (mut fleet, folder) = (Fleet::start(), crate::session::folder());
    // The program gets the text three times: as completion, reply and raw text.
    let trainer = r#"ask 20000000; [ "$reply" = '{"Ok":[[60.0]]}' ] && finished"#;
    let reward = r#"echo "{\"rewards\": [$(($(head -n 1 | wc -c) / 1000000))]}""#;
    let agent = start(&mut fleet, folder.path(), (trainer, reward), PATIENT).await;
    let change = fleet.report().await.1;
    assert!(matches!(change, Change::Finished(_)), "{change:?}");

    fleet.start_job(2, 1, scored_by(&fleet, "other.sh"), None);
    let Change::Released(released) = fleet.report().await.1 else { panic!("it ran") };
    assert!(released.message.contains("--allow-reward-command COMMAND"), "{released:?}");
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trainer_hangs_only_after_its_reward_has_replied() {
    // On a busy machine, a short limit can end the trainer before it asks.
    for silence_max in [400, 2_000, 10_000].map(Duration::from_millis) {
        let (mut fleet, folder) = (Fleet::start(), crate::session::folder());
        let (trainer, seconds) = ("ask 1; exec sleep 600", 2.0 * silence_max.as_secs_f64());
        let reward = format!(
            r#"read -r _; sleep {seconds}; touch replied; echo '{{"rewards": [1]}}'; read -r _"#
        );
        let agent = start(&mut fleet, folder.path(), (trainer, &reward), silence_max).await;
        let Change::Failed(failed) = fleet.report().await.1 else { panic!("it did not fail") };
        assert_eq!(failed.kind(), FailureKind::Hung);
        let has_replied = folder.path().join("replied").exists();
        agent.shut_down().await.unwrap();
        if has_replied {
            return;
        }
    }
    panic!("the trainer was ended before its reward replied");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_reward_ends_with_its_cancelled_job() {
    let (mut fleet, folder) = (Fleet::start(), crate::session::folder());
    let reward = "echo $$ > new; mv new pid; exec sleep 600";
    let agent = start(&mut fleet, folder.path(), ("ask 1", reward), PATIENT).await;
    let pid = folder.path().join("pid");
    until("the reward runs", || pid.exists()).await;
    let process = Path::new("/proc").join(fs::read_to_string(pid).unwrap().trim());
    assert!(process.exists());
    fleet.stop_job(1, 1, StopReason::Cancelled);
    until("the reward has ended", || !process.exists()).await;
    agent.shut_down().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_does_not_wait_for_a_slow_reward() {
    let (mut fleet, folder) = (Fleet::start(), crate::session::folder());
    let trainer = r#"started; ask 1; [ "$reply" = stop ] && checkpoint 8; exit 3"#;
    let reward = "echo $$ > new; mv new pid; exec sleep 600";
    let agent = start(&mut fleet, folder.path(), (trainer, reward), PATIENT).await;
    let pid = folder.path().join("pid");
    until("the reward runs", || pid.exists()).await;
    let process = Path::new("/proc").join(fs::read_to_string(pid).unwrap().trim());
    fleet.stop_job(1, 1, StopReason::Yield);
    let Change::Checkpoint(checkpoint) = fleet.report().await.1 else { panic!("no checkpoint") };
    assert_eq!(checkpoint.step, 8);
    let Change::Released(released) = fleet.report().await.1 else { panic!("it was not released") };
    assert_eq!(released.message, "the coordinator has asked it to stop");
    until("the reward has ended", || !process.exists()).await;
    agent.shut_down().await.unwrap();
}
