//! Decoding after images, against transformers and against each request alone.

use std::fs;
use std::sync::Arc;

use candle_core::Tensor;
use fleetune_data::chat::images::question_with_images;
use fleetune_data::tokens::Tokens;
use fleetune_data::{Conversation, Question};
use fleetune_images::encode::png;
use fleetune_images::image::Image;
use fleetune_model::decode::{Decoder, Event, Request, ResidentAdapter, Sampling, Token};
use fleetune_model::generate::TextCodec;
use fleetune_model::{Model, adapter};
use fleetune_spec::DecodeLimits;
use fleetune_spec::vision::Size;
use fleetune_test_support::VISION_FAMILIES;
use serde_json::{Map, json};

use crate::{fixture, tensors};

/// Most alternatives that a request gets. Their log-probabilities determine a hidden state of less than
/// half as many elements, and so all other logits. The tests of whole rows compare each row of the head.
const ALTERNATIVES: usize = 100;

struct Family {
    name: &'static str,
    model: Model,
    codec: TextCodec,
}

/// Events of one request.
#[derive(Debug, Default)]
struct Heard {
    tokens: Vec<Token>,
    cached_tokens: usize,
    error: Option<String>,
}

impl Family {
    fn load(name: &'static str) -> Self {
        let folder = fixture(&format!("vision/{name}/model"));
        let model = Model::load(&folder).unwrap();
        Self { name, codec: TextCodec::load(&folder, model.spec()).unwrap(), model }
    }

    fn image(&self, number: usize) -> Image {
        let path = fixture(&format!("vision/{}/images/rows-{number}.png", self.name));
        Image::of_bytes(fs::read(path).unwrap()).unwrap()
    }

    fn adapter(&self, name: &str) -> Arc<ResidentAdapter> {
        let adapter = adapter::load(&fixture(&format!("vision/{}/{name}", self.name))).unwrap();
        Arc::new(ResidentAdapter::new(&self.model, adapter).unwrap())
    }

    /// Returns the question of the fixture's row 2.
    fn question(&self) -> Question {
        let part = |number| json!({"type": "image_url", "image_url": self.image(number).to_data_url().unwrap()});
        let content = json!(["Compare ", part(1), "with ", part(2), "and name the shapes."]);
        let messages = [json!({"role": "user", "content": content})];
        Question::Chat(Conversation::read(&messages, &[], Map::new()).unwrap())
    }

    fn request(&self, question: Question) -> Tokens<Request> {
        self.codec.prompt(question, None).unwrap().map(|prompt| Request {
            prompt,
            max_new_tokens: 8,
            logprobs: Some(ALTERNATIVES),
            ..Request::default()
        })
    }

    fn decoder(&self, batch_tokens: usize) -> Decoder {
        let context_tokens = self.model.spec().max_position_embeddings.min(512);
        let limits =
            DecodeLimits { context_tokens, cache_tokens: 2048, batch_tokens, sequences: 4 };
        Decoder::new(&self.model, limits).unwrap()
    }

    fn together(&self, decoder: &mut Decoder, requests: Vec<Tokens<Request>>) -> Vec<Heard> {
        let submit = |request| decoder.submit_for(None, &self.model, request).unwrap();
        let ids = Vec::from_iter(requests.into_iter().map(submit));
        let mut all = Vec::from_iter(ids.iter().map(|_| Heard::default()));
        while !decoder.is_idle() {
            for (id, event) in decoder.step(&self.model) {
                let heard = &mut all[ids.iter().position(|own| *own == id).unwrap()];
                match event {
                    Event::Started { cached_tokens } => heard.cached_tokens = cached_tokens,
                    Event::Token(token) => heard.tokens.push(token),
                    Event::Failed(error) => heard.error = Some(error.to_string()),
                    Event::Prompt(_) | Event::Finished(_) => {}
                }
            }
        }
        all
    }

    fn alone(&self, request: Tokens<Request>) -> Vec<Token> {
        let heard = self.together(&mut self.decoder(512), vec![request]).remove(0);
        assert_eq!((heard.error, heard.tokens.len()), (None, 8), "{}", self.name);
        heard.tokens
    }
}

fn ids_of(tensor: &Tensor) -> Vec<u32> {
    tensor.to_vec1::<i64>().unwrap().into_iter().map(|id| id as u32).collect()
}

/// Passes of 3 and 7 tokens end inside images, and a repeated prompt comes from the prefix cache.
#[test]
#[ignore = "slow"]
fn greedy_tokens_are_those_of_transformers_in_passes_of_any_size() {
    for name in VISION_FAMILIES {
        let family = Family::load(name);
        assert!(2 * family.model.spec().hidden_size < ALTERNATIVES, "{name}");
        let reference = tensors(&format!("vision/{name}/reference.safetensors"));
        let expected = candle_nn::ops::log_softmax(&reference["greedy.logits"], 1).unwrap();
        let expected = expected.to_vec2::<f32>().unwrap();
        for (batch_tokens, times) in [(3, 1), (7, 2), (512, 1)] {
            let mut decoder = family.decoder(batch_tokens);
            for _ in 0..times {
                let what = format!("{name} in passes of {batch_tokens}");
                let request = family.request(family.question());
                assert_eq!(request.prompt, ids_of(&reference["greedy.prompt_ids"]), "{what}");
                let heard = family.together(&mut decoder, vec![request]).remove(0);
                let ids = Vec::from_iter(heard.tokens.iter().map(|token| token.id));
                assert_eq!(ids, ids_of(&reference["greedy.ids"]), "{what}: {:?}", heard.error);
                for (token, expected) in heard.tokens.iter().zip(&expected) {
                    assert_eq!(token.top.len(), ALTERNATIVES.min(expected.len()));
                    for (id, found) in &token.top {
                        let error = (found - expected[*id as usize]).abs();
                        assert!(error <= 2e-4, "{what}: token {id} is off by {error}");
                    }
                }
            }
        }
    }
}

#[test]
fn the_prefix_cache_tells_images_with_the_same_ids_apart() {
    let family = Family::load("qwen3_vl");
    let size = Size { width: 32, height: 32 };
    let request = |level| {
        let image = Image::of_bytes(png(size, &vec![level; 3 * size.area()]).unwrap()).unwrap();
        family.request(question_with_images(&"Name the shape. ".repeat(12), vec![image]))
    };
    assert_eq!(request(0).prompt, request(255).prompt);
    let mut decoder = family.decoder(512);
    let [black, white, again] =
        [0, 255, 0].map(|level| family.together(&mut decoder, vec![request(level)]).remove(0));
    assert!(white.cached_tokens < again.cached_tokens, "{}", white.cached_tokens);
    assert_ne!(white.tokens, black.tokens);
    assert_eq!(white.tokens, family.alone(request(255)));
    assert_eq!(again.tokens, black.tokens);
}

#[test]
fn adapters_in_one_pass_each_see_an_image_through_their_own_tower() {
    for name in ["qwen3_vl", "gemma3"] {
        let family = Family::load(name);
        // The same weights at another scale.
        let scaled = tempfile::tempdir().unwrap();
        let from = fixture(&format!("vision/{name}/tower.init"));
        let weights = "adapter_model.safetensors";
        fs::copy(from.join(weights), scaled.path().join(weights)).unwrap();
        let config = fs::read(from.join("adapter_config.json")).unwrap();
        let mut config: serde_json::Value = serde_json::from_slice(&config).unwrap();
        config["lora_alpha"] = json!(3 * config["lora_alpha"].as_f64().unwrap() as u64);
        fs::write(scaled.path().join("adapter_config.json"), config.to_string()).unwrap();
        let scaled = ResidentAdapter::new(&family.model, adapter::load(scaled.path()).unwrap());
        let adapters = [Some(family.adapter("tower.init")), Some(Arc::new(scaled.unwrap())), None];
        let requests = || {
            adapters.each_ref().map(|adapter| {
                let mut request = family.request(family.question());
                request.holder_mut().adapter = adapter.clone();
                request
            })
        };
        let alone = requests().map(|request| family.alone(request));
        assert!(alone[0] != alone[1] && alone[1] != alone[2], "{name}");
        let together = family.together(&mut family.decoder(512), requests().into());
        assert_eq!(Vec::from_iter(together.into_iter().map(|heard| heard.tokens)), alone, "{name}");
    }
}

#[test]
fn a_generated_image_token_is_text() {
    for name in ["qwen3_vl", "gemma3"] {
        let family = Family::load(name);
        let mut request = family.request(family.question());
        let id = request.prompt[request.image_runs()[0].tokens.start];
        let logit_bias = vec![(id, 100.0)];
        request.holder_mut().sampling = Sampling { logit_bias, ..Sampling::default() };
        assert!(family.alone(request).iter().all(|token| token.id == id), "{name}");
    }
}

#[test]
fn a_damaged_image_fails_only_its_own_answer() {
    let family = Family::load("qwen3_vl");
    let whole = family.image(0).bytes().unwrap();
    let cut = Image::of_bytes(whole[..whole.len() * 3 / 4].to_vec()).unwrap();
    let damaged = family.request(question_with_images("What is it?", vec![cut]));
    let requests = vec![damaged, family.request(family.question())];
    let heard = family.together(&mut family.decoder(512), requests);
    assert!(heard[0].error.is_some() && heard[0].tokens.is_empty());
    assert_eq!(heard[1].tokens, family.alone(family.request(family.question())));
}
