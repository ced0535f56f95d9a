//! Names of adapters, their loading and their cache.

use std::fs;
use std::sync::Arc;

use fleetune_model::{ModelFingerprint, adapter};
use fleetune_serve::{AdapterFiles, AdapterSource, ApiError, Catalog, Lookup, ServerOptions, Site};
use serde_json::{Value, json};

use crate::lab::{CHAT, Lab, Reply, TEXT, chat, copy_folder, fixture, options, text, with};

fn ask(model: &str) -> Value {
    text(json!({"model": model, "logprobs": 0, "ignore_eos": true}))
}

#[tokio::test]
async fn every_adapter_answers_as_in_peft_both_alone_and_among_the_others() {
    let lab = Lab::new();
    let reference: Value =
        serde_json::from_slice(&fs::read(fixture("serving/serve.json")).unwrap()).unwrap();
    let cases = reference["cases"].as_array().unwrap();
    let body = |case: &Value| {
        case["adapter"].as_str().inspect(|name| lab.install(name, name));
        let answer = case["tokens"].as_array().unwrap().iter().map(|token| &token["id"]);
        let ids: Vec<&Value> = case["prompt"].as_array().unwrap().iter().chain(answer).collect();
        text(
            json!({"model": case["adapter"], "prompt": ids, "echo": true, "logprobs": 0, "max_tokens": 2}),
        )
    };
    let bodies: Vec<Value> = cases.iter().map(body).collect();
    let together = lab.choices(TEXT, &bodies).await;
    assert_eq!(lab.metric("adapter_loads_total", ""), 8.0, "concurrent requests share a load");
    for ((case, body), choice) in cases.iter().zip(bodies).zip(together) {
        let found = &choice["logprobs"]["token_logprobs"].as_array().unwrap()
            [case["prompt"].as_array().unwrap().len()..];
        for (token, found) in case["tokens"].as_array().unwrap().iter().zip(found) {
            let difference = token["logprob"].as_f64().unwrap() - found.as_f64().unwrap();
            assert!(difference.abs() < 1e-4, "{}: {difference}", case["adapter"]);
        }
        assert_eq!(lab.choice(TEXT, body).await, choice);
    }
}

#[tokio::test]
async fn a_folder_with_new_content_answers_anew() {
    let lab = Lab::new();
    // Both have files of the same sizes. The prompt is long enough for the prefix cache.
    let ask = |model| with(ask(model), json!({"prompt": vec![9; 40]}));
    lab.install("run", "same_a");
    lab.install("other", "same_b");
    let old = lab.choice(TEXT, ask("run")).await;
    let other = lab.choice(TEXT, ask("other")).await;
    assert_ne!(old, other);
    lab.install("run", "same_b");
    assert_eq!(lab.choice(TEXT, ask("run")).await, other);
    assert_eq!(lab.metric("adapters_resident", ""), 2.0);
}

#[tokio::test]
async fn an_answer_outlives_the_removal_of_its_adapter() {
    let lab = Lab::new();
    lab.install("run", "lora");
    let long = with(ask("run"), json!({"max_tokens": 200, "stream": true, "logprobs": null}));
    let running = lab.open(TEXT, &long).await;
    let unloaded = lab.post("/v1/unload_lora_adapter", json!({"lora_name": "run"})).await;
    assert_eq!(unloaded.body, "Success: LoRA adapter 'run' removed successfully.");
    fs::remove_dir_all(lab.folder("run")).unwrap();
    assert_eq!(
        Reply::of(running).await.chunks().pop().unwrap()["choices"][0]["finish_reason"],
        "length"
    );
    lab.post(TEXT, ask("run")).await.error(404, "model_not_found");
    crate::lab::until("its memory is free", || lab.metric("adapter_bytes", "") == 0.0).await;
}

/// Returns a server with room for two of the adapters `a`, `b` and `c`, and the size of that room.
async fn small_lab() -> (Lab, f64) {
    let probe = Lab::new();
    probe.install("a", "same_a");
    probe.choice(TEXT, ask("a")).await;
    let room = 2.5 * probe.metric("adapter_bytes", "");
    let lab = Lab::with(ServerOptions { adapter_bytes: room as u64, ..options() });
    ["a", "b", "c"].iter().for_each(|name| lab.install(name, &format!("same_{name}")));
    (lab, room)
}

#[tokio::test]
async fn the_least_recently_used_adapter_makes_room() {
    let (lab, _) = small_lab().await;
    for (name, loads) in [("a", 1), ("b", 2), ("a", 2), ("c", 3), ("a", 3), ("b", 4)] {
        lab.choice(TEXT, ask(name)).await;
        assert_eq!(lab.metric("adapter_loads_total", ""), f64::from(loads), "{name}");
    }
    assert_eq!(lab.metric("adapter_evictions_total", ""), 2.0);
}

#[tokio::test]
#[ignore = "slow"]
async fn popular_adapters_that_fill_the_cache_do_not_starve_a_rare_one() {
    let (lab, room) = small_lab().await;
    let alone = lab.choices(TEXT, &["a", "b", "c"].map(ask)).await;
    // Three clients for each, so that the two are in use all the time. They never stop by themselves.
    let popular = (0..6).map(|client| {
        let (lab, expected) = (lab.clone(), alone[client % 2].clone());
        tokio::spawn(async move {
            loop {
                assert_eq!(lab.choice(TEXT, ask(["a", "b"][client % 2])).await, expected);
                assert!(lab.metric("adapter_bytes", "") <= room);
            }
        })
    });
    let popular: Vec<_> = popular.collect();
    for _ in 0..5 {
        let hits = lab.metric("adapter_hits_total", "");
        crate::lab::until("the others run", || lab.metric("adapter_hits_total", "") > hits + 12.0)
            .await;
        let rare =
            tokio::time::timeout(std::time::Duration::from_secs(60), lab.choice(TEXT, ask("c")));
        assert_eq!(rare.await.unwrap(), alone[2]);
    }
    for client in popular {
        client.abort();
        assert!(client.await.unwrap_err().is_cancelled());
    }
    lab.until_idle().await;
}

#[tokio::test]
async fn adapters_that_do_not_fit_are_refused_without_their_paths() {
    let lab = Lab::with(ServerOptions { adapter_bytes: 40 << 10, ..options() });
    lab.install("large", "lora");
    lab.install("shapes", "ia3");
    lab.install("cut", "ia3");
    let tensors = lab.folder("cut").join("adapter_model.safetensors");
    fs::write(&tensors, &fs::read(&tensors).unwrap()[..100]).unwrap();
    for (name, model) in [("foreign", "tiny-mistral"), ("own", "tiny-llama")] {
        let base = ModelFingerprint::of(&fixture(&format!("models/{model}"))).unwrap();
        fs::create_dir(lab.folder(name)).unwrap();
        adapter::write(
            &lab.folder(name),
            &adapter::load(&lab.folder("shapes")).unwrap().with_base(Some(base)),
        )
        .unwrap();
    }
    lab.choice(TEXT, ask("own")).await;
    let refused = async |lab: &Lab, name, why| {
        let error = lab.post(TEXT, ask(name)).await.error(400, "invalid_adapter");
        let message = error["message"].as_str().unwrap();
        assert!(
            message.contains(why) && !message.contains(lab.root.path().to_str().unwrap()),
            "{message}"
        );
    };
    refused(&lab, "large", "for all adapters").await;
    refused(&lab, "cut", "cut/adapter_model.safetensors").await;
    refused(&lab, "foreign", "another base").await;
    let lab = Lab::new();
    lab.install("shapes", "tiny-phi3-long");
    refused(&lab, "shapes", "_proj").await;
}

#[tokio::test]
async fn no_name_leads_out_of_the_folder() {
    let lab = Lab::new();
    let outside = lab.root.path().join("outside");
    for folder in [&outside, &lab.folder(".hidden"), &lab.folder("run"), &lab.folder("run/step")] {
        copy_folder(&fixture("merge/lora.adapter"), folder);
    }
    fs::write(lab.folder("notes.txt"), "").unwrap();
    let long = "a".repeat(5000);
    for name in [
        "../outside",
        "tiny:../outside",
        outside.to_str().unwrap(),
        "run/../run",
        "run/step",
        ".hidden",
        "..",
        "notes.txt",
        "a\0",
        &long,
    ] {
        lab.post(TEXT, ask(name)).await.error(404, "model_not_found");
        lab.post("/v1/load_lora_adapter", json!({"lora_name": name}))
            .await
            .error(404, "model_not_found");
    }
    lab.get("/v1/models/..%2Foutside").await.error(404, "model_not_found");
    let by_path = json!({"lora_name": "run", "lora_path": outside});
    lab.post("/v1/load_lora_adapter", by_path).await.error(400, "invalid_value");
    assert_eq!(lab.metric("adapter_loads_total", ""), 0.0);

    let cards = lab.get("/v1/models").await.json()["data"].take();
    assert_eq!(
        cards.as_array().unwrap().iter().map(|it| &it["id"]).collect::<Vec<_>>(),
        ["tiny", "run"]
    );
    let loaded =
        lab.post("/v1/load_lora_adapter", json!({"lora_name": "run", "lora_path": "run"})).await;
    assert_eq!(loaded.body, "Success: LoRA adapter 'run' added successfully.");
    assert_eq!(lab.post(TEXT, ask("tiny:run")).await.json()["model"], "tiny:run");
    assert_eq!(lab.metric("adapter_loads_total", ""), 1.0);
}

#[tokio::test]
async fn a_source_answers_for_its_names() {
    struct Jobs;
    impl AdapterSource for Jobs {
        fn find(&self, name: &str) -> Option<Lookup> {
            let found = match name.strip_prefix("job:")? {
                "1" => Ok(AdapterFiles { key: "1".into(), folder: fixture("merge/lora.adapter") }),
                _ => Err(ApiError::model_not_found(name, "no such job")),
            };
            Some(Box::pin(async { found }))
        }
    }
    let mut lab = Lab::new();
    lab.install("run", "lora");
    let expected = lab.choice(TEXT, ask("run")).await;
    lab.site = Site::new(Catalog { folder: None, source: Some(Arc::new(Jobs)) }, None, "");
    lab.site.open(lab.server.clone());
    assert_eq!(lab.choice(TEXT, ask("job:1")).await, expected);
    assert_eq!(lab.get("/v1/models/job:1").await.json()["parent"], "tiny");
    lab.post(TEXT, ask("job:2")).await.error(404, "model_not_found");
}

#[tokio::test]
async fn an_adapter_brings_its_chat_template() {
    let lab = Lab::new();
    let template = "{% if messages | length > 1 %}{{ raise_exception('one only') }}{% endif %}a";
    let messages = json!([{"role": "user", "content": "a"}]);
    for name in ["ann", "bob"] {
        lab.install(name, "ia3");
        fs::write(lab.folder(name).join("chat_template.jinja"), template).unwrap();
        assert_eq!(
            lab.post(CHAT, chat(json!({"model": name, "messages": messages}))).await.json()["usage"]
                ["prompt_tokens"],
            1
        );
    }
    let two = json!({"model": "bob", "messages": vec![json!({"role": "user", "content": "a"}); 2]});
    let error = lab.post(CHAT, chat(two)).await.error(400, "invalid_value").to_string();
    assert!(error.contains("one only") && !error.contains("ann"), "{error}");
}

#[tokio::test]
#[ignore = "slow"]
async fn many_names_make_few_time_series() {
    let lab = Lab::new();
    lab.install("first", "ia3");
    for number in 0..120 {
        let name = format!("run \"{number}\"");
        std::os::unix::fs::symlink(lab.folder("first"), lab.folder(&name)).unwrap();
        lab.choice(TEXT, text(json!({"model": name, "max_tokens": 1}))).await;
        lab.post(TEXT, ask(&format!("unknown-{number}"))).await.error(404, "model_not_found");
    }
    let metrics = lab.get("/metrics").await.body;
    assert_eq!(metrics.matches("\nfleetune_generation_tokens_total{").count(), 101);
    assert!(metrics.contains(r#"adapter="run \"7\"""#) && !metrics.contains("unknown"));
    assert_eq!(lab.metric("generation_tokens_total", "/others"), 20.0);
    assert_eq!(lab.metric("time_to_first_token_seconds_count", ""), 120.0);
    assert_eq!(lab.metric("request_errors_total", "model_not_found"), 120.0);
}

#[tokio::test]
async fn only_adapters_with_a_vocabulary_of_their_own_count_towards_the_limit_of_tokenizers() {
    for (file, resident) in [("chat_template.jinja", 17.0), ("tokenizer.json", 16.0)] {
        let lab = Lab::new();
        let content = fs::read_to_string(fixture("models/tiny-llama").join(file)).unwrap();
        let answer = async |name: &str| {
            lab.choice(TEXT, text(json!({"model": name, "max_tokens": 1}))).await
        };
        for number in 0..17 {
            let name = number.to_string();
            lab.install(&name, "same_a");
            fs::write(lab.folder(&name).join(file), " ".repeat(number) + &content).unwrap();
            assert_eq!(answer(&name).await, answer("0").await);
        }
        crate::lab::until(file, || lab.metric("adapters_resident", "") == resident).await;
        assert_eq!(lab.metric("adapter_loads_total", ""), 17.0, "the one in use stays");
    }
}
