//! A request as sequences of the decoder: its prompts as tokens, and its grammar.

use std::sync::Arc;

use fleetune_data::{ChatTemplate, Function, Markup, PromptEnd, ReplyStart};
use fleetune_model::Model;
use fleetune_model::decode::{Constraint, Request, ResidentAdapter, Sampling};
use fleetune_spec::DecodeLimits;
use serde_json::{Map, Value};

use crate::chat_prompt::chat_prompt;
use crate::error::ApiError;
use crate::request::{ApiRequest, Completion, Input, Prompt};
use crate::text::{Allowed, Codec, Grammar};

/// Model that answers a request.
pub(crate) struct Target<'a> {
    pub(crate) model: &'a Model,
    pub(crate) limits: &'a DecodeLimits,
    pub(crate) codec: &'a Codec,
    pub(crate) adapter: Option<&'a Arc<ResidentAdapter>>,
    pub(crate) cache_salt: u64,
}

/// Prompt as tokens.
#[derive(Debug)]
pub(crate) struct Tokenised {
    pub(crate) ids: Vec<u32>,
    /// Text of a completion's prompt, unless the client sent ids.
    pub(crate) text: Option<String>,
    /// Number of tokens at the start that are not part of the text, such as BOS.
    pub(crate) added: usize,
}

/// What the response needs to know of a request's input.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) prompts: Vec<Tokenised>,
    pub(crate) stop_ids: Vec<u32>,
    /// Markup of the answer; none on the completions route.
    pub(crate) markup: Markup,
    pub(crate) start: ReplyStart,
    /// Functions whose calls are looked for.
    pub(crate) functions: Arc<[Function]>,
    pub(crate) several_calls: bool,
    /// Whether the answer consists of calls, so that any other text is a call that was cut off.
    pub(crate) must_call: bool,
    /// Whether the answer continues a text, so that a space at its start is part of it.
    pub(crate) continues: bool,
}

/// Returns the plan of a request and a sequence for each choice, in the order of the response.
/// Blocks while it renders, tokenises and compiles.
pub(crate) fn plan(
    mut request: ApiRequest,
    target: &Target<'_>,
) -> Result<(Plan, Vec<Request>), ApiError> {
    let codec = target.codec;
    let (prompts, start, chat) = match &mut request.input {
        Input::Completion(completion) => {
            (completion_prompts(completion, codec)?, ReplyStart::Text, None)
        }
        Input::Chat(chat) => {
            let (ids, start) = chat_prompt(chat, codec, target.limits.context_tokens)?;
            (vec![Tokenised { ids, text: None, added: 0 }], start, Some(&*chat))
        }
    };
    let mut stop_ids = request.stop_token_ids;
    stop_ids.extend(codec.text.stop_ids().iter().filter(|_| !request.ignore_eos));
    let functions = chat.iter().flat_map(|chat| &chat.functions);
    let mut plan = Plan {
        prompts,
        stop_ids,
        markup: chat.map(|_| codec.text.markup()).unwrap_or_default(),
        start,
        functions: functions.cloned().collect(),
        several_calls: chat.is_some_and(|chat| chat.several_calls),
        must_call: chat.is_some_and(|chat| chat.must_call),
        continues: chat.is_none_or(|chat| chat.end == PromptEnd::InLastMessage),
    };
    let (format, field) = (&request.format, request.format.route.prompt_field());
    for prompt in &mut plan.prompts {
        prompt.keep_last(request.truncate_prompt_tokens.unwrap_or(usize::MAX));
        check_length(prompt.ids.len(), request.max_tokens, target.limits, field)?;
    }
    check_biases(&request.sampling, target)?;
    let grammar = grammar(codec, request.schema.as_ref(), &plan)?;
    let mut sequences = Vec::with_capacity(plan.prompts.len() * request.n);
    for prompt in &plan.prompts {
        for choice in 0..request.n as u64 {
            let sequence = Request {
                prompt: prompt.ids.clone(),
                adapter: target.adapter.cloned(),
                sampling: Sampling { choice, ..request.sampling.clone() },
                max_new_tokens: request.max_tokens.min(target.limits.context_tokens),
                min_new_tokens: format.min_tokens,
                stop_ids: plan.stop_ids.clone(),
                logprobs: format.logprobs,
                prompt_logprobs: format
                    .prompt_logprobs
                    .max(format.logprobs.filter(|_| format.echo)),
                for_training: false,
                constraint: grammar.clone().map(|it| Box::new(it) as Box<dyn Constraint>),
                cache_salt: salt(target.cache_salt, request.cache_salt.as_deref()),
            };
            sequence
                .check(target.model, target.limits)
                .map_err(|e| ApiError::of_engine(field, e))?;
            sequences.push(sequence);
        }
    }
    Ok((plan, sequences))
}

impl Tokenised {
    fn keep_last(&mut self, tokens: usize) {
        if self.ids.len() > tokens {
            self.ids.drain(..self.ids.len() - tokens);
            (self.text, self.added) = (None, 0);
        }
    }
}

fn completion_prompts(input: &mut Completion, codec: &Codec) -> Result<Vec<Tokenised>, ApiError> {
    let tokenizer = codec.text.tokenizer();
    let prefix = if input.add_special_tokens { tokenizer.prefix_ids() } else { &[] };
    let tokenise = |prompt| match prompt {
        Prompt::Ids(ids) => Ok(Tokenised { ids, text: None, added: 0 }),
        Prompt::Text(text) => {
            codec.text.check_length(&text).map_err(|error| ApiError::too_long("prompt", error))?;
            let ids = tokenizer.encode_with_specials(&text);
            let ids = ids.map_err(|error| ApiError::of_engine("prompt", error))?;
            // A client that applies the chat template by itself has written BOS already.
            let prefix = if ids.starts_with(prefix) { &[] } else { prefix };
            Ok(Tokenised { ids: [prefix, &ids].concat(), text: Some(text), added: prefix.len() })
        }
    };
    input.prompts.drain(..).map(tokenise).collect()
}

fn check_length(
    tokens: usize,
    max_tokens: usize,
    limits: &DecodeLimits,
    field: &'static str,
) -> Result<(), ApiError> {
    let context = limits.context_tokens;
    if tokens == 0 {
        return Err(ApiError::invalid(field, "the prompt is empty"));
    }
    if tokens + max_tokens.min(1) > context {
        let why =
            format!("the prompt has {tokens} tokens, the context {context}; shorten the prompt");
        return Err(ApiError::too_long(field, why));
    }
    Ok(())
}

fn check_biases(sampling: &Sampling, target: &Target<'_>) -> Result<(), ApiError> {
    let tokens = target.adapter.map_or(target.model.spec().vocab_size, |it| it.vocab_size());
    match sampling.logit_bias.iter().find(|(id, _)| *id as usize >= tokens) {
        Some((id, _)) => {
            let why = format!("`logit_bias` has the token {id}, expected one below {tokens}");
            Err(ApiError::invalid("logit_bias", why))
        }
        None => Ok(()),
    }
}

/// Returns the grammar of a request. With a schema and optional tools, an answer either follows the
/// schema or calls a tool.
fn grammar(
    codec: &Codec,
    schema: Option<&Map<String, Value>>,
    plan: &Plan,
) -> Result<Option<Grammar>, ApiError> {
    let Plan { must_call, several_calls, markup, start, .. } = *plan;
    if !must_call && schema.is_none() {
        return Ok(None);
    }
    let (schema, is_bare) = (
        schema.filter(|_| !must_call),
        codec.text.template().is_some_and(ChatTemplate::has_bare_calls),
    );
    let allowed =
        Allowed { schema, functions: &plan.functions, several_calls, is_bare, markup, start };
    let field = if must_call { "tools" } else { "response_format" };
    let grammar = Grammar::compile(codec.grammars()?, allowed);
    let refuse = |why| ApiError::invalid(field, format!("a JSON Schema cannot be enforced: {why}"));
    grammar.map(Some).map_err(refuse)
}

/// Combines the caller's salt with the client's, so that no client can select that of another caller.
fn salt(of_caller: u64, of_client: Option<&str>) -> u64 {
    let Some(text) = of_client else { return of_caller };
    let mut hasher = blake3::Hasher::new();
    let mut salt = [0; 8];
    hasher.update(&of_caller.to_le_bytes()).update(text.as_bytes()).finalize_xof().fill(&mut salt);
    u64::from_le_bytes(salt)
}
