//! The coordinator checks the sweeps of a client that checks nothing.

use std::collections::BTreeMap;

use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, Input, InputRole, ModelSpec, PipelineSpec, RequestId,
    StageSpec, StageWork, SweepInputs, SweepSpec,
};
use fleetune_tests::{Sandbox, demo_asset};

use crate::PROGRAM;

#[tokio::test]
async fn coordinator_refuses_a_bad_sweep_alone_and_as_a_stage() {
    let sandbox = Sandbox::new(PROGRAM);
    let client = Client::connect(&sandbox.url()).unwrap();
    let config = std::fs::read_to_string(demo_asset("model/config.json")).unwrap();
    let name = "rows.jsonl".to_owned().try_into().unwrap();
    let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
    let input = Input { role: InputRole::Data, file };
    let model = Input { role: InputRole::Model, ..input.clone() };
    for (keys, files, expected) in [
        ("sweep: {metric: bleu, parameters: {r: [2]}}", 0, "`sweep.metric`"),
        ("sweep: {parameters: {notify: [/a/program]}}", 0, "`notify`"),
        ("notify: /a/program\nsweep: {parameters: {notify: [null]}}", 0, "`notify`"),
        ("sweep: {parameters: {r: [2, 4000]}}", 0, "`r` is 4000"),
        ("sweep: {parameters: {r: [2]}}", 2, "two input files"),
        (
            "task: grpo\nmax_length: 64\nmax_completion_length: 8\nrewards: [{model: judge}]\n\
             sweep: {parameters: {r: [2]}}",
            1,
            "lacks the files of reward model \"judge\"",
        ),
    ] {
        let text = format!("model_name_or_path: m\ndataset_name: d\ntest_split_size: 2\n{keys}");
        let inputs = vec![SweepInputs {
            values: BTreeMap::new(),
            files: [vec![model.clone()], vec![input.clone(); files]].concat(),
            model: ModelSpec::from_hf_config(&config).unwrap(),
        }];
        let recipe = RecipeKeys::read(&text).unwrap();
        let spec =
            SweepSpec { name: "s".into(), user: String::new(), recipe, inputs, dtype_for: None };
        let work = StageWork::Sweep { spec: Box::new(spec.clone()) };
        let stages = vec![StageSpec { name: "a".into(), needs: Vec::new(), work }];
        let pipeline = PipelineSpec { name: "p".into(), user: String::new(), stages };
        let request = RequestId("one".into());
        for reply in [
            client.start_sweep(&request, spec).await,
            client.start_pipeline(&request, pipeline).await,
        ] {
            let error = reply.expect_err(keys);
            assert!(
                error.code == ErrorCode::Invalid && error.message.contains(expected),
                "{error}"
            );
        }
    }
}
