//! Servers as jobs of the fleet, with real processes and a small model.
//!
//! `FLEETUNE_SERVING_REQUESTS=10000` makes the test under load a long one, which prints its figures.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use fleetune_shared::view::JobPhase;
use fleetune_stub_nvml::{ANSWERS, Answers, GpuAnswer, Stub};
use fleetune_tests::lab::{Lab, peak_and_reserved, qlora};
use fleetune_tests::{
    Process, Sandbox, TIMEOUT, command_at_home, reserved_address, wait_for, wait_until,
};
use reqwest::Certificate;
use reqwest::blocking::{Client, Response};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::full_size::EIGHT_LAYERS;
use crate::small_model::small_model;

const CHAT: &str = "/chat/completions";
const QUESTION: &str = "What is Fleetune?";

/// Client of OpenAI's routes.
pub(crate) struct Api {
    client: Client,
    url: String,
    authorization: String,
}

impl Api {
    pub(crate) fn new(url: String, key: &str) -> Self {
        Self::trusting(url, key, &[])
    }

    /// Returns a client that trusts the certificate authorities of a `bundle` in PEM.
    pub(crate) fn trusting(url: String, key: &str, bundle: &[u8]) -> Self {
        let roots = Certificate::from_pem_bundle(bundle).unwrap();
        let builder = Client::builder().no_proxy().http1_only().timeout(TIMEOUT);
        let client = builder.tls_certs_only(roots).build().unwrap();
        Self { client, url, authorization: format!("Bearer {key}") }
    }

    pub(crate) fn of(sandbox: &Sandbox) -> Self {
        Self::new(format!("{}/v1", sandbox.url()), "unused")
    }

    pub(crate) fn get(&self, path: &str) -> (u16, Value) {
        read(self.fetch(path))
    }

    pub(crate) fn fetch(&self, path: &str) -> Response {
        let request = self.client.get(format!("{}{path}", self.url));
        request.header("authorization", &self.authorization).send().unwrap()
    }

    pub(crate) fn send(&self, path: &str, body: &Value) -> Response {
        let request = self.client.post(format!("{}{path}", self.url));
        let request = request.header("authorization", &self.authorization);
        request.json(body).send().unwrap()
    }

    /// Posts the content of a file, as `curl --data-binary` does.
    pub(crate) fn upload(&self, path: &str, content: &str) -> Response {
        let request = self.client.post(format!("{}{path}", self.url));
        let request = request.header("authorization", &self.authorization);
        let request = request.header("content-type", "application/x-www-form-urlencoded");
        request.body(content.to_owned()).send().unwrap()
    }

    /// Sends a request that declares a body of `bytes`, and returns its connection.
    fn post_raw(&self, bytes: usize, body: &str) -> TcpStream {
        let address = self.url.split('/').nth(2).unwrap();
        let mut socket = TcpStream::connect(address).unwrap();
        let head = format!("POST /v1{CHAT} HTTP/1.1\r\nhost: {address}\r\nconnection: close");
        write!(socket, "{head}\r\ncontent-length: {bytes}\r\n\r\n{body}").unwrap();
        socket
    }

    fn chat(&self, model: &str) -> (u16, Value) {
        read(self.send(CHAT, &question(model, &json!({}))))
    }

    fn answer(&self, model: &str) -> String {
        let (status, reply) = self.chat(model);
        assert_eq!((status, &reply["model"]), (200, &json!(model)), "{reply}");
        reply["choices"][0]["message"]["content"].as_str().unwrap().to_owned()
    }

    /// Returns the events of a stream.
    fn stream(&self, body: &Value) -> impl Iterator<Item = String> + use<> {
        let response = self.send(CHAT, body);
        assert_eq!(response.status(), 200);
        events(response)
    }
}

pub(crate) fn read(response: Response) -> (u16, Value) {
    let status = response.status().as_u16();
    (status, serde_json::from_reader(BufReader::new(response)).unwrap())
}

fn events(response: Response) -> impl Iterator<Item = String> {
    let lines = BufReader::new(response).lines();
    lines.filter_map(|line| Some(line.unwrap().strip_prefix("data: ")?.to_owned()))
}

/// Returns the status and the code of an error, which must have OpenAI's shape.
fn error((status, reply): &(u16, Value)) -> (u16, &str) {
    let error = &reply["error"];
    assert!(error["message"].is_string() && error["type"].is_string(), "{reply}");
    assert!(error.get("param").is_some(), "{reply}");
    (*status, error["code"].as_str().unwrap())
}

pub(crate) fn with(mut object: Value, more: &Value) -> Value {
    object.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    object
}

fn question(model: &str, more: &Value) -> Value {
    let messages = json!([{"role": "user", "content": QUESTION}]);
    with(json!({"model": model, "messages": messages, "temperature": 0, "max_tokens": 8}), more)
}

/// Returns a request whose answer is larger than all buffers on its way.
fn endless(model: &str) -> Value {
    let more = json!({
        "stream": true, "n": 64, "max_tokens": 220, "ignore_eos": true, "logprobs": true,
        "top_logprobs": 20,
    });
    question(model, &more)
}

/// Writes a recipe that teaches `answer`, and returns its path.
pub(crate) fn recipe(folder: &Path, answer: &str, more: &Value) -> PathBuf {
    let turn = |role, content| json!({"role": role, "content": content});
    let row = json!({"messages": [turn("user", QUESTION), turn("assistant", answer)]});
    fs::write(folder.join("rows.jsonl"), format!("{row}\n")).unwrap();
    let recipe = json!({
        "name": "secret-project", "model_name_or_path": small_model(), "max_length": 64,
        "dataset_name": "rows.jsonl", "max_steps": 12, "learning_rate": 0.02,
        "per_device_train_batch_size": 1,
    });
    fs::write(folder.join("recipe.json"), with(recipe, more).to_string()).unwrap();
    folder.join("recipe.json")
}

fn train(sandbox: &Sandbox, answer: &str, more: &Value) -> String {
    let path = recipe(sandbox.folder(), answer, more);
    let id = sandbox.submit(&path);
    assert_eq!(sandbox.wait_job(id)["phase"], "succeeded");
    format!("job:{id}")
}

/// Returns the answer of `fleetune generate` with these options.
fn generated(sandbox: &Sandbox, options: &[&str]) -> String {
    let line = [&["generate", "--max-new-tokens", "8"], options, &[QUESTION]].concat();
    sandbox.json(&line).unwrap()["answer"].as_str().unwrap().to_owned()
}

/// Returns all servers, newest first.
fn servers(sandbox: &Sandbox) -> Vec<Value> {
    let jobs = sandbox.json(&["jobs", "--all"]).unwrap();
    jobs.as_array().unwrap().iter().filter(|job| job["kind"] == "serve").cloned().collect()
}

fn restart_coordinator(sandbox: &Sandbox, options: &[&str]) {
    sandbox.kill_coordinator();
    sandbox.start_coordinator_with(options, &[]);
}

fn wait_until_no_server_runs(sandbox: &Sandbox) {
    wait_until("the servers to end", || sandbox.trainers().is_empty());
}

#[test]
#[ignore = "slow"]
fn one_server_answers_for_all_adapters_of_a_base_as_generate_does() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "2GiB");
    let (api, base) = (Api::of(&sandbox), small_model().display().to_string());
    let lora = train(&sandbox, "A ship.", &json!({}));
    let dora = train(&sandbox, "The sea.", &json!({"use_dora": true, "r": 4}));
    let names = [&*lora, &dora, "base:1", "job:last"];
    let answers = thread::scope(|scope| {
        names.map(|name| scope.spawn(|| api.answer(name))).map(|it| it.join().unwrap())
    });
    let own = Api::new(format!("{}/models/{lora}", sandbox.url()), "unused");
    let input = json!({"input": QUESTION, "temperature": 0, "max_output_tokens": 8});
    let response = read(own.send("/v1/responses", &input)).1;
    assert_eq!(response["output"][0]["content"][0]["text"], answers[0], "{response}");
    let tokens = read(own.send("/tokenize", &json!({"prompt": QUESTION}))).1;
    assert_eq!(read(own.send("/detokenize", &tokens)).1["prompt"], QUESTION);
    assert!(own.get("/tokenizer_info").1["eos_token"].is_string());
    let with_adapter = |name| generated(&sandbox, &[name, "--base", &base]);
    let plain = generated(&sandbox, &[&base]);
    assert_eq!(answers[..3], [with_adapter(&lora), with_adapter(&dora), plain]);
    assert!(
        answers[0] != answers[1] && answers[0] != answers[2] && answers[1] == answers[3],
        "{answers:?}"
    );
    let [server] = &servers(&sandbox)[..] else { panic!("expected one server") };
    assert_eq!(sandbox.json(&["job", "show", "last"]).unwrap()["id"], 2);

    // Together, these would fill the server's queue if it did not learn of their hang-ups.
    for _ in 0..20 {
        assert!(api.stream(&endless(&lora)).next().is_some());
    }
    // A client that reads nothing holds up nobody, and an answer may exceed the window.
    let unread = api.stream(&endless(&lora));
    let long = with(endless(&dora), &json!({"stream": false, "n": 2}));
    let (status, long) = read(api.send(CHAT, &long));
    assert_eq!((status, &long["usage"]["completion_tokens"]), (200, &json!(440)));
    assert!(long.to_string().len() > 512 << 10);
    let text = json!({"model": lora, "prompt": "A ship", "max_tokens": 3, "ignore_eos": true});
    assert_eq!(read(api.send("/completions", &text)).1["usage"]["completion_tokens"], 3);
    assert_eq!(api.get("/models").1["data"][1]["id"], lora);
    assert_eq!(api.get("/models/job%3A1").1["name"], "secret-project");
    assert_eq!(error(&api.chat("job:99")), (404, "model_not_found"));
    assert_eq!(error(&api.get("/embeddings")), (404, "unknown_route"));
    assert_eq!(error(&read(api.send(CHAT, &json!({"model": 1})))), (400, "invalid_value"));
    assert_eq!(error(&read(api.send(CHAT, &json!({"model": lora})))).0, 400);

    let (mut socket, mut refusal) = (api.post_raw(33 << 20, ""), String::new());
    socket.read_to_string(&mut refusal).unwrap();
    assert!(refusal.starts_with("HTTP/1.1 413") && refusal.contains("request_too_large"));

    // Cancelling ends a stream with an error event.
    sandbox.json(&["job", "cancel", &server["id"].to_string()]).unwrap();
    let last: Value = serde_json::from_str(&unread.last().unwrap()).unwrap();
    assert_eq!(error(&(200, last)).1, "server_unavailable");
    wait_until_no_server_runs(&sandbox);

    // A whole model is a base of its own. Its server outlasts the coordinator, and ends when idle.
    let whole = train(&sandbox, "The sea.", &json!({"use_peft": false, "learning_rate": 0.001}));
    let expected = generated(&sandbox, &[&whole]);
    assert_eq!(api.answer(&whole), expected);
    let process = sandbox.trainers();
    restart_coordinator(&sandbox, &[]);
    assert_eq!((Api::of(&sandbox).answer(&whole), sandbox.trainers()), (expected, process));
    restart_coordinator(&sandbox, &["--server-idle", "1s"]);
    wait_until_no_server_runs(&sandbox);
    let id = servers(&sandbox)[0]["id"].to_string();
    let log = String::from_utf8(sandbox.cli(&["job", "logs", &id]).stdout).unwrap();
    assert!(log.contains("the server ends: no request for 1"), "{log}");
}

#[test]
#[ignore = "slow"]
fn a_request_that_ends_servers_is_refused_and_one_that_loses_them_is_not() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "2GiB");
    let (api, name) = (Api::of(&sandbox), train(&sandbox, "A ship.", &json!({"max_steps": 1})));
    for fails in [false, true, true] {
        let events = api.stream(&endless(&name));
        if fails {
            assert!(sandbox.kill_trainer());
        } else {
            sandbox.json(&["job", "cancel", &servers(&sandbox)[0]["id"].to_string()]).unwrap();
        }
        assert!(events.last().unwrap().contains("server_unavailable"));
    }
    assert_eq!(error(&read(api.send(CHAT, &endless(&name)))), (422, "request_ends_servers"));
    api.answer(&name);
}

#[test]
fn a_reward_model_and_its_merge_score_as_its_validation_did() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "2GiB");
    let chat = |answer| json!([{"role": "user", "content": QUESTION}, {"role": "assistant", "content": answer}]);
    let pair = json!({"chosen": chat("A ship."), "rejected": chat("The sea.")});
    fs::write(sandbox.folder().join("pairs.jsonl"), format!("{pair}\n")).unwrap();
    let keys = json!({
        "task": "reward", "dataset_name": "pairs.jsonl", "eval_dataset": "pairs.jsonl",
        "max_steps": 1, "learning_rate": 0.001,
    });
    train(&sandbox, "", &keys);
    let loss = sandbox.show(1)["eval_loss"].as_f64().unwrap();
    sandbox.json(&["merge", "1", "--fleet"]).unwrap();
    assert_eq!(sandbox.wait_job(2)["phase"], "succeeded");
    let api = Api::new(sandbox.url(), "unused");
    for model in ["job:1", "job:2"] {
        let [chosen, rejected] = ["chosen", "rejected"].map(|side| {
            let (_, reply) =
                read(api.send("/pooling", &json!({"model": model, "messages": pair[side]})));
            reply["data"][0]["data"][0].as_f64().unwrap_or_else(|| panic!("{reply}"))
        });
        assert!(
            ((rejected - chosen).exp().ln_1p() - loss).abs() < 1e-4,
            "{model}: {chosen} {rejected} {loss}"
        );
        assert_eq!(error(&Api::of(&sandbox).chat(model)), (400, "invalid_adapter"));
    }
}

#[test]
#[ignore = "slow"]
fn a_server_moves_when_the_owner_returns() {
    let mut sandbox = Sandbox::new(PROGRAM);
    let machine = |gpu| Answers { gpus: vec![gpu], ..Answers::default() };
    let desk = Stub::write(sandbox.folder(), &machine(GpuAnswer::rtx_3080())).unwrap();
    let library = fleetune_stub_nvml::library().unwrap().display().to_string();
    let answers = desk.answers().display().to_string();
    let driver = [("FLEETUNE_NVML", &*library), (ANSWERS, &answers)];
    sandbox.start_agent_with("desk", &["--idle-after", "1h", "--yield-within", "1h"], &driver);
    let name = train(&sandbox, "The sea.", &json!({"load_in_4bit": true}));
    let expected = Api::of(&sandbox).answer(&name);
    restart_coordinator(&sandbox, &["--server-wait", "1s"]);
    let api = Api::of(&sandbox);

    desk.answer(&machine(GpuAnswer::rtx_3080().with("/usr/bin/blender", 4_190_000, 6 << 30)))
        .unwrap();
    wait_until_no_server_runs(&sandbox);
    wait_for("the reason", || {
        let response = api.send(CHAT, &question(&name, &json!({})));
        assert!(response.headers().contains_key("retry-after"));
        let reply = read(response);
        assert_eq!(error(&reply), (503, "server_unavailable"));
        reply.1.to_string().contains("its owner uses it: blender").then_some(())
    });
    sandbox.start_agent("rack", "2GiB");
    wait_until("an answer", || api.chat(&name).0 == 200);
    assert_eq!(api.answer(&name), expected);
    let [server] = &servers(&sandbox)[..] else { panic!("expected one server") };
    assert_eq!((&server["agent"], &server["attempt"]), (&json!("rack"), &json!(2)));
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_server_on_a_gpu_stays_within_its_reservation() {
    let mut lab = Lab::new(PROGRAM);
    lab.add_gpu("desk", GpuAnswer::rtx_3080());
    let trained = lab.run(&lab.recipe("nf4", EIGHT_LAYERS, 16, &qlora(&json!({}))));
    let body =
        json!({"model": "job:1", "prompt": vec![5; 600], "max_tokens": 2, "ignore_eos": true});
    let (status, reply) = read(Api::of(&lab.fleet).send("/completions", &body));
    assert_eq!((status, &reply["usage"]["total_tokens"]), (200, &json!(602)), "{reply}");
    lab.fleet.json(&["agent", "pause", "desk"]).unwrap();
    lab.fleet.job_when(2, "to leave", |job| job.phase == JobPhase::Queued);
    let server = lab.fleet.show(2);
    let [peak, reserved] = peak_and_reserved(&server);
    assert!(0 < peak && peak <= reserved, "{server:#}");
    assert_eq!(server["estimate"]["weights"], trained["estimate"]["weights"]);
}

/// Sends one request of the test under load, and returns how it ended.
fn load_request(api: &Api, number: usize, name: &str, expected: &str) -> &'static str {
    if number.is_multiple_of(10) {
        let body = question(name, &json!({"max_tokens": 200, "ignore_eos": true})).to_string();
        let mut socket = api.post_raw(body.len(), &body);
        socket.set_read_timeout(Some(Duration::from_millis(1 + number as u64 % 7))).unwrap();
        let _ = socket.read(&mut [0]);
        return "hung up before the answer";
    }
    if number % 10 == 5 {
        let more = json!({"stream": true, "max_tokens": 200, "ignore_eos": true});
        assert_eq!(api.stream(&question(name, &more)).take(2).count(), 2);
        return "hung up in the stream";
    }
    if number.is_multiple_of(2) {
        assert_eq!(api.answer(name), expected);
        return "answered";
    }
    let mut text = String::new();
    for event in api.stream(&question(name, &json!({"stream": true}))) {
        if event == "[DONE]" {
            assert_eq!(text, expected);
            return "streamed";
        }
        let event: Value = serde_json::from_str(&event).unwrap();
        if event.get("error").is_some() {
            assert_eq!(error(&(200, event)).1, "server_unavailable");
            return "got an error event";
        }
        text += event["choices"][0]["delta"]["content"].as_str().unwrap_or_default();
    }
    panic!("a stream ended without a reason");
}

/// Returns the resident memory of a process without mapped files, in MiB.
fn resident_mib(pid: u32) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<f64>().unwrap() / 1024.0
}

#[test]
#[ignore = "slow: a soak test"]
fn under_hang_ups_and_a_killed_agent_every_request_ends_clearly_and_memory_stays_flat() {
    let count = env::var("FLEETUNE_SERVING_REQUESTS").map_or(100, |it| it.parse().unwrap());
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("desk", "2GiB");
    let api = Api::of(&sandbox);
    let names = [
        train(&sandbox, "A ship.", &json!({})),
        train(&sandbox, "The sea.", &json!({"r": 2})),
        "base:1".into(),
    ];
    let expected = names.each_ref().map(|name| api.answer(name));
    sandbox.start_agent("rack", "2GiB");
    let (begun, ends) = (Instant::now(), Mutex::new(BTreeMap::new()));
    let run = |from: usize, to: usize, meanwhile: &mut dyn FnMut(&AtomicUsize)| {
        let next = AtomicUsize::new(from);
        let client = || {
            let numbers = std::iter::repeat_with(|| next.fetch_add(1, Relaxed));
            for at in numbers.take_while(|at| *at < to) {
                let end = load_request(&api, at, &names[at % 3], &expected[at % 3]);
                *ends.lock().unwrap().entry(end).or_insert(0) += 1;
            }
        };
        thread::scope(|scope| {
            (0..8).for_each(|_| drop(scope.spawn(client)));
            meanwhile(&next);
        });
    };
    let fifth = count / 5;
    run(0, fifth, &mut |next| {
        wait_until("requests", || next.load(Relaxed) > fifth / 2);
        sandbox.kill_agent("desk");
    });
    let memory = [1, 2, 3, 4].map(|part| {
        run(part * fifth, (part + 1) * fifth, &mut |_| {});
        let server = sandbox.trainers_of("rack")[0].unsigned_abs();
        [sandbox.coordinator_pid(), sandbox.agent_pid("rack"), server].map(resident_mib)
    });
    eprintln!("{count} requests in {:?}: {:?}", begun.elapsed(), ends.lock().unwrap());
    eprintln!("MiB of coordinator, agent and server after 2/5 to 5/5 of them: {memory:.1?}");
    assert!((0..3).all(|process| memory[3][process] < memory[0][process] + 8.0));
    assert_eq!(servers(&sandbox).len(), 1);

    sandbox.json(&["agent", "drain", "rack"]).unwrap();
    wait_until_no_server_runs(&sandbox);
}

#[test]
fn no_user_reaches_the_adapter_of_another() {
    let (home, address) = (tempfile::tempdir().unwrap(), reserved_address());
    let command = |line: &str| {
        let mut command = command_at_home(PROGRAM, home.path());
        command.args(line.split(' '));
        command
    };
    let start =
        |name: &str, line: &str| Process::spawn(&mut command(line), home.path().join(name)).ready();
    let run = |token: Option<&str>, line: &str| {
        let mut command = command(&format!("{line} --output json"));
        if let Some(token) = token {
            command
                .env("FLEETUNE_TOKEN", token)
                .env("FLEETUNE_COORDINATOR", format!("https://{address}"));
        }
        let output = command.output().unwrap();
        let printed = serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default();
        if output.status.success() { Ok(printed) } else { Err(output) }
    };
    let listen = address.replace("127.0.0.1", "0.0.0.0");
    let _coordinator = start("coordinator.log", &format!("coordinator --listen {listen}"));
    let token = |options: &str| {
        run(None, &format!("token create {options}")).unwrap()["token"].as_str().unwrap().to_owned()
    };
    let options = format!("--data-dir desk --device cpu --vram 2GiB --token {}", token("--agent"));
    let _agent = start("agent.log", &format!("agent --join {address} {options}"));
    let tokens = ["ann --role submitter", "bob --role submitter", "vic --role viewer"]
        .map(|user| token(&format!("--user {user}")));
    for (token, answer) in tokens.iter().zip(["A ship.", "The sea."]) {
        recipe(home.path(), answer, &json!({}));
        run(Some(token), "submit recipe.json --wait").unwrap();
    }
    let variables = run(Some(&tokens[0]), "env").unwrap();
    let bundle = fs::read(variables["SSL_CERT_FILE"].as_str().unwrap()).unwrap();
    let api = |key: &str| Api::trusting(format!("https://{address}/v1"), key, &bundle);
    let [ann, bob, vic] = tokens.each_ref().map(|token| api(token));

    let anns = ann.answer("job:last");
    assert_ne!(bob.answer("job:last"), anns);
    let respond = |api: &Api, fields: Value| {
        let body =
            json!({"model": "job:last", "input": "Go.", "temperature": 0, "max_output_tokens": 4});
        read(api.send("/responses", &with(body, &fields)))
    };
    let first = respond(&ann, json!({})).1;
    let (said, go) = (&first["output"][0], json!({"role": "user", "content": "Go."}));
    let whole = respond(&ann, json!({"input": [go, said, go]})).1;
    for (short, code) in [
        (
            json!({"input": [go, {"type": "item_reference", "id": said["id"]}, go]}),
            "item_not_found",
        ),
        (json!({"previous_response_id": first["id"]}), "previous_response_not_found"),
    ] {
        let (status, own) = respond(&ann, short.clone());
        assert_eq!((status, &own["usage"]["input_tokens"]), (200, &whole["usage"]["input_tokens"]));
        assert_eq!(error(&respond(&bob, short)), (400, code));
    }
    let stray = json!({"type": "function_call_output", "call_id": "lost", "output": "3"});
    respond(&ann, json!({"input": [go, stray]}));
    wait_until("the server's log names the result without a call", || {
        let log = command("job logs 3").output().unwrap().stdout;
        String::from_utf8_lossy(&log).contains("the id `lost` of no call")
    });
    for (private, missing) in [("job:1", "job:99"), ("base:1", "base:99"), ("job:3", "job:99")] {
        let [hidden, absent] = [private, missing].map(|name| {
            let (status, reply) = bob.chat(name);
            assert!(reply.to_string().contains(&format!("`{name}`: ")), "{reply}");
            (status, reply.to_string().replace(&format!("`{name}`"), ""))
        });
        assert_eq!(hidden, absent);
        assert_eq!(error(&bob.get(&format!("/models/{private}"))), (404, "model_not_found"));
    }
    assert_eq!(bob.get("/models").1["data"].as_array().unwrap().len(), 1);
    assert_eq!(error(&vic.chat("job:1")), (403, "permission_denied"));
    assert_eq!(error(&api("wrong").chat("job:1")), (401, "invalid_api_key"));

    // Both use job 3. Neither reads it, and neither sees what the other has asked.
    assert_eq!(run(None, "jobs --all").unwrap().as_array().unwrap().len(), 3);
    for line in ["job show 3", "job logs 3", "job cancel 3"] {
        assert!(run(Some(&tokens[0]), line).is_err(), "{line}");
    }
    let cached = |api: &Api, model| {
        let body = json!({"model": model, "prompt": QUESTION.repeat(8), "max_tokens": 1});
        let (_, reply) = read(api.send("/completions", &body));
        reply["usage"]["prompt_tokens_details"]["cached_tokens"].as_u64().unwrap() > 0
    };
    let asked = [cached(&ann, "base:1"), cached(&ann, "base:1"), cached(&bob, "base:2")];
    assert_eq!(asked, [false, true, false]);

    run(Some(&tokens[0]), "job share 1 --with bob").unwrap();
    assert_eq!(bob.answer("job:1"), anns);
    run(Some(&tokens[0]), "job share 1 --with bob --undo").unwrap();
    assert_eq!(bob.chat("job:1").0, 404);
}
