//! The page runs a job again with the files that its new recipe names, or refuses it.

use fleetune_shared::InputRole::{Adapter, Model};
use fleetune_shared::{InputSlot, JobId, JobSpec, RequestId, Role};
use serde_json::{Value, json};

use super::Sender;
use crate::rig::{Rig, spec, submit, sweep, variant};

pub(super) async fn send(user: &Sender, route: &str, body: &str) -> Value {
    serde_json::from_slice(&user.send(route, body.as_bytes(), &[]).await.rest().await).unwrap()
}

/// Plans and submits a recipe with the files of a job. Returns the new job, or the error of both.
async fn again(user: &Sender, from: u64, keys: &str, as_written: bool) -> Result<JobSpec, String> {
    let recipe = format!("model_name_or_path: base\ndataset_name: rows.jsonl\n{keys}");
    let body = json!({"from": from, "recipe": recipe, "as_written": as_written}).to_string();
    let plan = send(user, "POST /api/plan", &body).await;
    let reply = send(user, "POST /api/jobs", &body).await;
    assert_eq!(plan["error"], reply["error"]);
    assert_eq!(plan["accepted"] == true, reply["id"].is_u64());
    let id = reply["id"].as_u64().ok_or_else(|| reply["error"]["message"].to_string())?;
    Ok(user.client.job_spec(JobId(id)).await.unwrap())
}

#[tokio::test]
async fn inputs_follow_the_changed_recipe() {
    const TEMPLATE: &str = "chat_template_path: my/t.jinja";
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let plain = spec(&ann.client, rig.folder.path(), "job").await;
    let upload = (Model, InputSlot::TEMPLATE_FILE);
    let jobs = [
        variant(&plain, "", &[]),
        variant(&plain, "init_adapter: a", &[(Adapter, "adapter_config.json")]),
        variant(&plain, TEMPLATE, &[upload]),
        variant(&plain, TEMPLATE, &[(Model, "chat_template.jinja"), upload]),
    ];
    for (request, job) in jobs.iter().enumerate() {
        submit(&ann.client, &request.to_string(), job.clone()).await.unwrap();
    }
    for (from, keys, expected) in [
        (1, "init_adapter: a", "other files of `init_adapter`"),
        (2, "init_adapter: b", "other files of `init_adapter`"),
        (1, "add_tokens: [x]", "other files of `model_name_or_path`"),
        (1, TEMPLATE, "other files of `chat_template_path`"),
        (4, "", "other files of `model_name_or_path`"),
        (1, "load_in_4bit: true\ninit_lora_weights: loftq", "is loftq, which this version"),
        (1, "notify: /a/program", "`notify`"),
    ] {
        let error = again(&ann, from, keys, true).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    for (from, keys, as_written, like) in [
        (2, "init_adapter: a\nr: 2", true, 2),
        (2, "", true, 1),
        (3, "", true, 1),
        (3, "", false, 3),
        (4, TEMPLATE, true, 4),
    ] {
        let job = again(&ann, from, keys, as_written).await.unwrap();
        assert_eq!(job.inputs, jobs[like - 1].inputs, "job {from} with `{keys}`");
    }
    let copy =
        again(&ann, 1, "name: other\nmax_length: 64\nweight_decay: 0.25", true).await.unwrap();
    assert_eq!(copy.sweep_keys, [("weight_decay".into(), "0.25".into())].into());
    let of_page = again(&ann, 3, "chat_template: other", true).await.unwrap();
    let of_script = again(&ann, 3, "chat_template: other", false).await.unwrap();
    assert_eq!(of_script.sweep_keys, of_page.sweep_keys, "both have given up the template");
    let page = send(&ann, "GET /api/jobs/3", "").await;
    assert!(page["written_recipe_json"].as_str().unwrap().contains("my/t.jinja"));
    assert!(!page["job"]["recipe_json"].as_str().unwrap().contains("chat_template_path"));
    rig.stop().await;
}

#[tokio::test]
async fn a_viewer_starts_no_preflight_and_learns_no_names_or_swept_keys() {
    let rig = Rig::start_secured().await;
    let ann = Sender::user(&rig, "ann", Role::Submitter).await;
    let vic = Sender::user(&rig, "vic", Role::Viewer).await;
    let plain = spec(&ann.client, rig.folder.path(), "tone").await;
    let id = submit(&ann.client, "one", plain.clone()).await.unwrap();
    ann.client.share(id, &"vic".parse().unwrap(), false).await.unwrap();
    let recipe = "model_name_or_path: base\ndataset_name: rows.jsonl\nname: bad rows";
    let body = json!({"from": id, "recipe": recipe}).to_string();
    assert_eq!(send(&ann, "POST /api/plan", &body).await["error"]["message"], "row 1 is bad");
    assert_eq!(send(&vic, "POST /api/plan", &body).await["accepted"], true);

    let trials = sweep(&plain, "sweep: {parameters: {r: [2, 4], save_steps: [1, 2]}}");
    ann.client.start_sweep(&RequestId("s".into()), trials).await.unwrap();
    for (user, named, idle) in [(&ann, Some(1), &["save_steps"][..]), (&vic, None, &[])] {
        assert_eq!(send(user, "GET /api/jobs/tone", "").await["job"]["id"].as_u64(), named);
        assert_eq!(send(user, "GET /api/sweeps/sweep", "").await["idle_keys"], json!(idle));
        assert_eq!(user.client.sweep("sweep").await.unwrap().idle_keys, idle);
    }
    let many = format!("GET /api/compare?jobs={}", "1-9999,".repeat(101));
    assert!(send(&vic, &many, "").await["error"].to_string().contains("names and ranges"));
    rig.stop().await;
}
