//! The routes of answers: their pages, their rights, and files of every age and size.

use fleetune_images::encode::png;
use fleetune_images::image::Image;
use fleetune_images::pack;
use fleetune_shared::vision::Size;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, EvalSpec, Input, InputRole, JobId, Recipe, Role, Work,
};
use serde_json::{Value, json};

use super::{KEY, Sender};
use crate::agent::{FakeAgent, finished, offer, started};
use crate::rig::{GIB, Rig, artifact, spec, submit, upload};

/// Returns several chunks of answers, of which every `period`th is wrong.
fn lines(period: usize) -> String {
    let line = |row: usize| {
        let is_wrong = row.is_multiple_of(period);
        let [expected, answer] = [row, row + usize::from(is_wrong)].map(|it| ["a", "b"][it % 2]);
        let line = json!({"row": row, "row_hash": row.to_string(), "expected": expected,
            "answer": answer, "correct": !is_wrong, "question": "<b>".repeat(200)});
        format!("{line}\n")
    };
    (1..=3000).map(line).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn answers_are_paged_and_compared_within_the_rights_of_their_jobs() {
    let rig = Rig::start_secured().await;
    let (admin, folder) = (rig.client(), rig.folder.path());
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let desk = Sender::agent(&rig, "desk", KEY).await.client;
    let mut agent = FakeAgent::join_by(&desk, "desk", (KEY, 0), offer(GIB), &[]).await.unwrap();
    let of_release = r#"{"question":"Calm?","answer":"Yes"}"#.to_owned();
    for (text, job) in [lines(1000), lines(500), of_release, "{".into(), lines(7)].iter().zip(1..) {
        let owner = if job == 5 { &admin } else { &ann.client };
        submit(owner, &job.to_string(), spec(owner, folder, "job").await).await.unwrap();
        agent.started().await;
        agent.report(job, 1, started(30)).await;
        let mut result = artifact(&admin, folder, ArtifactKind::Adapter, 30).await;
        result.files.insert(0, upload(&admin, folder, Artifact::ANSWERS, text).await);
        agent.report(job, 1, finished(result)).await;
    }
    let get = async |path: &str, status: u16| {
        let mut reply = ann.send(&format!("GET /api/jobs/{path}"), &[], &[]).await;
        let found: Value = serde_json::from_slice(&reply.rest().await).unwrap();
        assert_eq!(reply.status, status, "{path}: {found}");
        found
    };
    let found = get("1/analysis", 200).await;
    let confusion = json!({"expected": "a", "answer": "b", "count": 3});
    assert_eq!(found["analysis"]["labels"]["confusions"], json!([confusion]));
    let found = get("1/answers?verdict=wrong&expected=a&offset=2", 200).await;
    assert!(found["total"] == 3 && found["next"].is_null() && found["rows"][0]["row"] == 3000);
    assert_eq!(get("1/answers?limit=999", 200).await["next"], 200);
    let found = get("1/answers?against=2", 200).await;
    assert!(found["warnings"].is_array(), "{found}");
    assert!(found["total"] == 3 && found["rows"][2]["other"]["row"] == 2500, "{found}");
    assert_eq!(found["difference"]["within_noise"], true);
    assert_eq!(get("1/analysis", 200).await["analysis"]["metrics"][1]["name"], "macro_f1");
    let found = get("1/answers?metric=exact_match&marks=true", 200).await;
    let marked = json!([{"text": "b", "changed": false}]);
    assert!(found["total"] == 3 && found["rows"][0]["marks"]["answer"] == marked, "{found}");
    assert_eq!(get("1/answers?metric=exact_match&order=best", 200).await["total"], 2997);
    assert!(get("1/answers?metric=bleu", 400).await.to_string().contains("`macro_f1`"));
    assert_eq!(get("3/answers", 200).await["rows"][0]["answer"], "Yes");
    assert!(get("4/analysis", 400).await.to_string().contains("line 1"));
    get("1/answers?against=base", 400).await;
    for path in ["5/analysis", "5/answers", "1/answers?against=5"] {
        get(path, 403).await;
    }
}

#[tokio::test]
async fn an_evaluation_has_the_direction_of_its_training() {
    let rig = Rig::start_secured().await;
    let (admin, folder) = (rig.client(), rig.folder.path());
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let desk = Sender::agent(&rig, "desk", KEY).await.client;
    let mut agent = FakeAgent::join_by(&desk, "desk", (KEY, 0), offer(GIB), &[]).await.unwrap();
    let keys = "model_name_or_path: base\ndataset_name: rows.jsonl\nr: 4\nmax_steps: 30\n\
                max_length: 64\nper_device_train_batch_size: 1\ntest_split_size: 1\n\
                metric_for_best_model: loss\ngreater_is_better: true";
    let evaluation = EvalSpec {
        max_new_tokens: 8,
        task_tokens: Some(8),
        result_of: Some(JobId(1)),
        ..EvalSpec::default()
    };
    let works = [
        (Work::Train { recipe: Box::new(Recipe::read(keys).unwrap()) }, ArtifactKind::Adapter),
        (Work::Eval(evaluation), ArtifactKind::Report),
    ];
    let text = r#"{"answer": "", "scores": {"loss": 0.5, "other_loss": 0.5}}"#;
    for ((work, kind), job) in works.into_iter().zip(1..) {
        let mut submitted = spec(&ann.client, folder, "job").await;
        submitted.work = work;
        submit(&ann.client, &job.to_string(), submitted).await.unwrap();
        agent.started().await;
        agent.report(job, 1, started(30)).await;
        let mut result = artifact(&admin, folder, kind, 30).await;
        result.files.insert(0, upload(&admin, folder, Artifact::ANSWERS, text).await);
        agent.report(job, 1, finished(result)).await;
        let mut reply = ann.send(&format!("GET /api/jobs/{job}/analysis"), &[], &[]).await;
        let found: Value = serde_json::from_slice(&reply.rest().await).unwrap();
        assert_eq!(found["lower_is_better"], json!(["other_loss"]), "{found}");
    }
}

#[tokio::test]
async fn a_thumbnail_needs_a_readable_job_that_has_the_image() {
    let rig = Rig::start_secured().await;
    let folder = rig.folder.path();
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let bob = Sender::user(&rig, "bob", Role::Submitter).await;
    let images = [10, 200].map(|shade| {
        let file = png(Size { width: 768, height: 4 }, &vec![shade; 768 * 4 * 3]).unwrap();
        Image::of_bytes(file).unwrap()
    });
    let path = folder.join("pack");
    pack::write(&images, &mut std::fs::File::create(&path).unwrap()).unwrap();
    let (blob, bytes) = ann.client.upload_file(&path, |_, _| {}).await.unwrap();
    let name = "rows.0.imagepack".to_owned().try_into().unwrap();
    let mut with_images = spec(&ann.client, folder, "job").await;
    with_images
        .inputs
        .push(Input { role: InputRole::Data, file: ArtifactFile { name, blob, bytes } });
    submit(&ann.client, "1", with_images).await.unwrap();
    submit(&bob.client, "2", spec(&bob.client, folder, "job").await).await.unwrap();

    let hash = images[1].hash().to_string();
    let mut reply = ann.send(&format!("GET /api/jobs/1/images/{hash}"), &[], &[]).await;
    assert_eq!(reply.status, 200);
    assert_eq!(reply.headers["content-type"], "image/jpeg");
    let thumbnail = Image::of_bytes(reply.rest().await).unwrap();
    assert_eq!(
        (thumbnail.mime(), thumbnail.size()),
        ("image/jpeg", Size { width: 384, height: 2 })
    );
    for (sender, job, hash, status) in [
        (&bob, 1, hash.clone(), 403),
        (&bob, 2, hash, 404),
        (&ann, 1, blob.to_string(), 404),
        (&ann, 1, "short".to_owned(), 400),
    ] {
        let reply = sender.send(&format!("GET /api/jobs/{job}/images/{hash}"), &[], &[]).await;
        assert_eq!(reply.status, status, "{hash} of job {job}");
    }
}
