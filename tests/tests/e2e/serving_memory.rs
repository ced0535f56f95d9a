//! Random requests up to all stated limits, at a server whose memory the kernel limits.
//!
//! `FLEETUNE_SERVING_SEEDS=100` draws more of them.

use std::io::Read as _;
use std::{env, thread};

use fleetune_shared::Endpoint;
use fleetune_tests::{Process, command_at_home, fixture, reserved_address, wait_until};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::serving::{Api, read, with};

/// Half of the least that an agent gives to a server.
const DATA_KIB: usize = 512 << 10;
const CONTEXT: usize = 512;
const BODY_BYTES: usize = (4 << 20) - (128 << 10);
/// Bytes of an answer after which its client stops reading.
const READ_BYTES: u64 = 256 << 10;

struct Draw(blake3::OutputReader);

impl Draw {
    fn below(&mut self, count: usize) -> usize {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % count
    }

    fn flag(&mut self) -> bool {
        self.below(2) == 0
    }

    /// Returns the limit in one of four cases, and otherwise a size of any magnitude.
    fn up_to(&mut self, limit: usize) -> usize {
        if self.below(4) == 0 { limit } else { limit >> self.below(limit.ilog2() as usize + 1) }
    }

    fn text(&mut self) -> String {
        let limit = if self.below(4) == 0 { BODY_BYTES / 2 } else { CONTEXT / 4 };
        ["a ", "  ", "é", "1,"][self.below(4)].repeat(self.up_to(limit))
    }

    fn prompts(&mut self) -> Value {
        match self.below(3) {
            0 => self.text().into(),
            1 => json!(vec![7; self.up_to(CONTEXT - 1)]),
            _ => json!(vec![vec![7; self.up_to(CONTEXT - 1)]; self.up_to(288)]),
        }
    }

    /// Returns JSON that is far larger when it is parsed.
    fn tree(&mut self) -> Value {
        let item = [json!(0), json!([[[[0]]]]), json!({"": {}}), json!("a")][self.below(4)].clone();
        let count = self.up_to(BODY_BYTES / (item.to_string().len() + 1));
        vec![item; count].into()
    }

    fn schema(&mut self) -> Value {
        let one = match self.below(5) {
            4 => return product(self.up_to(8), self.up_to(20_000)),
            0 => json!({"type": "string", "pattern": "^[a-z]*a[a-z]{24}$", "minLength": 400}),
            1 => json!({"type": "array", "minItems": self.up_to(100_000)}),
            2 => json!({"enum": Vec::from_iter(0..self.up_to(64))}),
            _ => json!({"type": "string", "maxLength": self.up_to(100_000)}),
        };
        let fields: Value =
            (0..self.up_to(4000)).map(|at| (format!("f{at}"), one.clone())).collect();
        json!({"type": "object", "properties": fields, "required": ["f0"]})
    }

    fn sampling(&mut self) -> Value {
        let biases: Value = (0..self.up_to(512)).map(|id| (id.to_string(), 1)).collect();
        let stream = self.flag();
        json!({
            "n": self.up_to(128), "max_tokens": self.up_to(CONTEXT), "ignore_eos": self.flag(),
            "stream": stream, "prompt_logprobs": (!stream && self.flag()).then_some(20), "seed": 1,
            "stop": vec!["~".repeat(self.up_to(1024)); self.up_to(64)], "logit_bias": biases,
            "return_token_ids": self.flag(), "repetition_penalty": 1.1,
        })
    }

    fn request(&mut self, endpoint: Endpoint) -> Value {
        let messages = json!([{"role": "user", "content": self.text()}]);
        let top = self.up_to(20);
        let mut body = match endpoint {
            Endpoint::Completions => {
                let own = json!({"prompt": self.prompts(), "echo": self.flag(), "logprobs": top});
                with(own, &self.sampling())
            }
            Endpoint::Chat => {
                let own = json!({"messages": messages, "logprobs": true, "top_logprobs": top});
                with(own, &self.sampling())
            }
            Endpoint::Responses => json!({"input": messages, "stream": self.flag()}),
            Endpoint::Tokenize if self.flag() => json!({"messages": messages}),
            Endpoint::Tokenize => json!({"prompt": self.text(), "return_token_strs": true}),
            Endpoint::Detokenize => json!({"tokens": vec![1; self.up_to(BODY_BYTES / 2)]}),
            _ if self.flag() => json!({"model": "reward_adapter", "messages": messages}),
            _ => json!({"model": "reward_adapter", "input": self.prompts()}),
        };
        body["user"] = self.below(4).to_string().into();
        match (self.below(8), endpoint) {
            (0, _) => body["chat_template_kwargs"] = Value::from_iter([("more", self.tree())]),
            (1, Endpoint::Responses) => {
                let text = format!(r#"{{"a":{}}}"#, self.tree());
                body["input"] = json!([{"type": "function_call", "call_id": "a", "name": "f", "arguments": text}]);
            }
            (1, Endpoint::Chat) => {
                let tool = |at| json!({"type": "function", "function": {"name": format!("f{at}")}});
                body["tools"] = (0..self.up_to(128)).map(tool).collect();
                body["tool_choice"] = "required".into();
                body["truncate_prompt_tokens"] = 100.into();
            }
            (2 | 3, Endpoint::Chat | Endpoint::Completions) => {
                let schema = json!({"schema": self.schema()});
                body["response_format"] = json!({"type": "json_schema", "json_schema": schema});
            }
            (2 | 3, Endpoint::Responses) => {
                let format = json!({"type": "json_schema", "name": "s", "schema": self.schema()});
                body["text"] = json!({"format": format});
            }
            _ => {}
        }
        if body.to_string().len() > 4 << 20 { self.request(endpoint) } else { body }
    }
}

/// Returns a schema with 4 to the power of `factors` alternatives, whose names have `letters`.
fn product(factors: usize, letters: usize) -> Value {
    let one = |at| json!({"type": "object", "required": [format!("{at:x>letters$}")]});
    let any = |at| json!({"anyOf": Value::from_iter((4 * at..4 * at + 4).map(one))});
    json!({"allOf": Value::from_iter((0..factors).map(any))})
}

/// Checks that a request gets an answer or a refusal. Returns its status, and the unread rest.
fn ask(api: &Api, path: &str, body: &Value) -> (u16, impl Send + use<>) {
    let mut response = api.send(path, body);
    let (status, mut start) = (response.status().as_u16(), Vec::new());
    response.by_ref().take(READ_BYTES).read_to_end(&mut start).unwrap();
    let text = String::from_utf8_lossy(&start);
    assert!(matches!(status, 200 | 400 | 413 | 429), "{path}: {status} {text}");
    assert!(!text.contains("internal_error"), "{path}: {text}");
    if (start.len() as u64) < READ_BYTES && !text.ends_with("\n\n") {
        let reply: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(reply["error"]["message"].is_string(), status != 200, "{path}: {text}");
    }
    (status, response)
}

#[test]
#[ignore = "slow"]
fn every_request_gets_an_answer_or_a_refusal_and_the_server_lives() {
    let seeds: u64 = env::var("FLEETUNE_SERVING_SEEDS").map_or(1, |it| it.parse().unwrap());
    let (home, address) = (tempfile::tempdir().unwrap(), reserved_address());
    let mut command = command_at_home("sh", home.path());
    command.args(["-c", &format!("ulimit -d {DATA_KIB} && exec \"$@\""), "sh", PROGRAM, "serve"]);
    command.arg(fixture("models/tiny-llama")).arg("--adapters").arg(fixture("rl"));
    command
        .args(["--no-fleet", "--device", "cpu", "--listen", &address])
        .env("RAYON_NUM_THREADS", "2");
    let server = Process::spawn(&mut command, home.path().join("log"));
    wait_until("the server", || server.output().contains("serving "));
    let api = &Api::new(format!("http://{address}"), "unused");

    // As one tree of JSON, this answer alone would take more than the limit.
    let large = json!({
        "messages": [{"role": "user", "content": "Hello"}], "n": 128, "max_tokens": 256,
        "ignore_eos": true, "logprobs": true, "top_logprobs": 20,
    });
    assert_eq!(ask(api, Endpoint::Chat.path(), &large).0, 200);

    // These are small until they are compiled or parsed.
    let format = json!({"type": "json_schema", "name": "s", "schema": product(7, 20_000)});
    let text = format!(r#"{{"a":[{}0]}}"#, "[[[[0]]]],".repeat(400_000));
    let call = json!({"type": "function_call", "call_id": "a", "name": "f", "arguments": text});
    for body in [json!({"input": "Hello", "text": {"format": format}}), json!({"input": [call]})] {
        assert_eq!(ask(api, Endpoint::Responses.path(), &body).0, 413);
    }

    let posted = Endpoint::ALL.iter().copied().filter(|it| it.method() == "POST");
    let routes = Vec::from_iter(posted.chain([Endpoint::Completions, Endpoint::Chat]));
    for seed in 0..seeds {
        let client = |number: usize| {
            let name = format!("{seed} {number}");
            let mut draw = Draw(blake3::Hasher::new().update(name.as_bytes()).finalize_xof());
            let own = routes.iter().cycle().skip(number).take(routes.len());
            Vec::from_iter(own.map(|it| ask(api, it.path(), &draw.request(*it))))
        };
        let open = thread::scope(|scope| {
            [0, 2, 4, 6].map(|number| scope.spawn(move || client(number))).map(|it| it.join())
        });
        let open = open.map(|it| it.unwrap_or_else(|_| panic!("seed {seed}: {}", server.output())));
        let count = |status| open.iter().flatten().filter(|it| it.0 == status).count();
        eprintln!("seed {seed}: {:?}", [200, 400, 413, 429].map(|it| (it, count(it))));
        assert!(count(200) >= routes.len(), "seed {seed}");
        drop(open);
        wait_until("the places to be free", || api.get("/load").1["server_load"] == 0);
        assert_eq!(api.get("/tokenizer_info").0, 200);
    }
    assert_eq!(read(api.send("/v1/completions", &json!({"prompt": "Hello"}))).0, 200);
}
