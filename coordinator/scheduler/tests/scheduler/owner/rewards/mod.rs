//! Jobs whose rewards need the permission of an agent's owner.

use fleetune_scheduler::state::{Command, Reply, Report, Submitted};
use fleetune_shared::view::Verdict;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, FailureKind, JobId, JobSpec, Offer,
    RequestId, RewardPermissions,
};

use crate::scenario::{Fleet, asks, name, offer};

const EXTERNAL: &str = "{command: [sh, score.sh]}, {http: 'http://judge.example:9000/score'}";

fn learns(gib: f64, rewards: &str) -> JobSpec {
    asks(gib, &format!("task: grpo\nrewards: [{rewards}]"))
}

fn allowing(gib: f64, commands: &[&str], hosts: &[&str]) -> Offer {
    let allowed_rewards = RewardPermissions {
        commands: commands.iter().map(|text| text.parse().unwrap()).collect(),
        hosts: hosts.iter().map(|text| text.parse().unwrap()).collect(),
        python: false,
    };
    Offer { allowed_rewards, ..offer(gib) }
}

#[test]
fn a_job_waits_until_one_owner_allows_all_its_rewards() {
    let mut fleet = Fleet::new();
    fleet.join_with("desk", allowing(8.0, &["sh score.sh"], &["judge.example"]), &[]);
    fleet.join_with("small", allowing(2.0, &["sh *"], &["judge.example:9000"]), &[]);
    let job = fleet.submit(learns(4.0, EXTERNAL));
    let later = fleet.submit(learns(6.0, "{expression: '1'}"));
    fleet.settle();
    assert_eq!((fleet.place(job), fleet.place(later)), (None, Some("desk")));
    fleet.finish(later);

    let why = fleet.explain(job);
    assert_eq!(
        why.summary,
        "`desk` is large enough but does not allow the job's rewards or tools; its owner can start it with \
         --allow-reward-host judge.example:9000"
    );
    let verdicts: Vec<_> = why.gpus.iter().map(|gpu| gpu.verdict).collect();
    assert_eq!(verdicts, [Verdict::Unsuitable, Verdict::TooSmall]);
    assert!(why.hint.unwrap().ends_with("--allow-reward-host judge.example:9000"));
    let vram_bytes = ByteSize(4 << 30);
    let forced = Command::Assign { job, agent: name("desk"), vram_bytes, now_ms: fleet.now_ms };
    assert!(fleet.apply(forced).reply.is_err());

    fleet.join_with("desk", allowing(8.0, &["sh score.sh"], &["judge.example:9000"]), &[]);
    fleet.settle();
    assert_eq!(fleet.place(job), Some("desk"));
}

#[test]
fn a_job_that_no_permission_helps_is_refused() {
    let refusal = |fleet: &mut Fleet, rewards| match fleet.try_submit(learns(4.0, rewards)) {
        Submitted::Refused(why) => why.summary,
        Submitted::Accepted(_) => panic!("accepted"),
    };
    let mut fleet = Fleet::new();
    fleet.join_with("small", allowing(2.0, &[], &[]), &[]);
    assert!(refusal(&mut fleet, EXTERNAL).contains("too little"));
}

#[test]
fn a_failed_job_keeps_its_checkpoint_for_a_new_job() {
    let mut fleet = Fleet::new();
    fleet.join_with("desk", allowing(8.0, &[], &[]), &[]);
    let name_of_file = "state".to_owned().try_into().unwrap();
    let file = ArtifactFile { name: name_of_file, blob: BlobHash([7; 32]), bytes: ByteSize(1) };
    let checkpoint = Artifact { kind: ArtifactKind::Checkpoint, step: 2, files: vec![file] };
    let spec = learns(1.0, "{expression: '1'}");
    for spec in [asks(1.0, ""), spec.clone()] {
        let job = fleet.submit(spec);
        fleet.settle();
        let (agent, attempt, now_ms) = (name("desk"), fleet.job(job).attempt, fleet.now_ms);
        let (kind, message) = (FailureKind::Input, "NaN".into());
        let failed = Report::Failed { kind, message, vram_bytes_peak: None };
        for report in [Report::Checkpoint { artifact: checkpoint.clone() }, failed] {
            fleet.apply(Command::Report { agent: agent.clone(), job, attempt, report, now_ms });
        }
        assert!(fleet.job(job).is_final());
        assert_eq!(fleet.job(job).files().count(), 1);
    }
    let (request, now_ms) = (RequestId("again".into()), fleet.now_ms);
    let resume = Command::Resume { request, spec: Box::new(spec), checkpoint, from: None, now_ms };
    for _ in 0..2 {
        let accepted = Reply::Submitted(vec![Submitted::Accepted(JobId(3))]);
        assert_eq!(fleet.apply(resume.clone()).reply, Ok(accepted));
    }
    assert_eq!(fleet.job(JobId(3)).checkpoint.as_ref(), fleet.job(JobId(2)).resumable_checkpoint());
    fleet.apply(Command::RemoveFiles { jobs: [JobId(2)].into(), now_ms });
    assert_eq!(fleet.job(JobId(2)).resumable_checkpoint(), None);
    assert_eq!(fleet.job(JobId(3)).files().count(), 1);
}

#[test]
fn an_offer_without_permissions_is_stored_as_in_the_releases() {
    let stored = serde_json::to_string(&offer(8.0)).unwrap();
    assert!(!stored.contains("rewards") && !stored.contains("online"), "{stored}");
}
