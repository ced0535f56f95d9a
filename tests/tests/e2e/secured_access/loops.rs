//! Access to a user's own loop.

use fleetune_gateway::driver::{Driver, DriverError};
use fleetune_proto::tls::Token;
use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::ScriptEnd;
use serde_json::Value;

use super::Home;
use crate::loops::script::{Script, sample};

#[tokio::test(flavor = "multi_thread")]
async fn no_user_reaches_the_loop_or_the_snapshots_of_another() {
    let home = Home::new();
    let _agent = home.agent(&format!("--token {}", home.token("--agent")));
    let [ann, bob] = ["ann", "bob"].map(|name| {
        let token: Token = home.token(&format!("--user {name} --role submitter")).parse().unwrap();
        Client::connect_with(&home.address, token.into()).unwrap()
    });
    let script = Script::begin(&ann, "private", "").await;
    let job = script.driver.job();

    assert_eq!(bob.loop_job(job).await.unwrap_err().code, ErrorCode::Denied);
    let saved = ann.loop_job(job).await.unwrap().saves.remove(0);
    let mut files = saved.artifact.files.iter();
    let file = files.find(|it| it.name.as_str().ends_with("adapter_model.safetensors")).unwrap();
    let download = bob.download(file.blob, file.bytes, &home.path("copy"), |_, _| {}).await;
    assert_eq!(download.err().map(|error| error.code), Some(ErrorCode::Denied));

    // The agent of a job is public.
    let explain = format!("job explain {job} --output json");
    let why = home.run_as(&home.token("--user vic --role viewer"), &explain);
    assert_eq!(serde_json::from_slice::<Value>(&why.stdout).unwrap()["placed_on"], "desk");

    // A reader sends no requests either.
    ann.share(job, &"bob".parse().unwrap(), false).await.unwrap();
    let error = Driver::start(&bob, job).sample(sample(script.snapshots[0])).await.unwrap_err();
    assert!(error.to_string().contains("belongs to `ann`"), "{error}");
    assert_eq!(bob.finish_loop(job, ScriptEnd::Success).await.unwrap_err().code, ErrorCode::Denied);
    assert_eq!(bob.delete_checkpoint(&saved.path).await.unwrap_err().code, ErrorCode::Denied);

    // An open stream ends with its token.
    script.driver.snapshot().await.unwrap();
    home.json("token revoke --user ann");
    assert!(matches!(script.driver.snapshot().await, Err(DriverError::Ended(_))));
}
