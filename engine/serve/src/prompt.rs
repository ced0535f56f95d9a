//! A request as sequences of the decoder: its prompts as tokens, and its grammar.

use std::collections::HashMap;
use std::sync::Arc;

use fleetune_data::tokens::Tokens;
use fleetune_data::{ChatTemplate, Function, Markup, PromptEnd, Question, ReplyStart};
use fleetune_model::decode::{Request, ResidentAdapter, Sampling};
use fleetune_model::{Model, WholeRewardModel};
use fleetune_spec::DecodeLimits;
use fleetune_spec::recipe::TruncationMode;
use serde_json::{Map, Value};

use crate::admission::{Lease, cost};
use crate::chat_prompt::chat_prompt;
use crate::error::ApiError;
use crate::images::{LoggedLosses, check_images};
use crate::request::{ApiRequest, Completion, Input, Prompt};
use crate::text::{Allowed, Codec, Grammar};

/// Model that answers a request.
pub(crate) struct Target<'a> {
    pub(crate) model: &'a Model,
    /// Present if the base is a reward model.
    pub(crate) reward_model: Option<&'a WholeRewardModel>,
    pub(crate) limits: &'a DecodeLimits,
    pub(crate) codec: &'a Codec,
    pub(crate) adapter: Option<&'a Arc<ResidentAdapter>>,
    pub(crate) cache_salt: u64,
    /// Memory of the request, whose caller also pays for checking its images.
    pub(crate) memory: &'a Lease,
    pub(crate) image_losses: &'a LoggedLosses,
}

/// Prompt as tokens.
#[derive(Debug)]
pub(crate) struct Tokenised {
    pub(crate) tokens: Tokens,
    /// Text of a completion's prompt, unless the client sent ids.
    pub(crate) text: Option<String>,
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
    /// Names of the functions that stand for custom tools.
    pub(crate) custom: Vec<String>,
    /// Namespace of each function that has one. Its name begins with that and a dot.
    pub(crate) namespaces: HashMap<String, String>,
    /// Whether the answer continues a text, so that a space at its start is part of it.
    pub(crate) continues: bool,
}

/// Grammar of a request, before it is compiled.
pub(crate) struct GrammarSource {
    /// Field of the request that its errors name.
    pub(crate) field: &'static str,
    /// Peak memory of compiling it. Admission could not count the model's saved tools.
    pub(crate) compiling_bytes: usize,
    schema: Option<Map<String, Value>>,
    functions: Arc<[Function]>,
    several_calls: bool,
    must_call: bool,
    markup: Markup,
    start: ReplyStart,
}

pub(crate) struct Planned {
    pub(crate) plan: Plan,
    /// One for each choice, in the order of the response, and still without its constraint.
    pub(crate) sequences: Vec<Tokens<Request>>,
    pub(crate) grammar: Option<GrammarSource>,
}

/// Plans a request. Blocks while it renders and tokenises.
pub(crate) fn plan(mut request: ApiRequest, target: &Target<'_>) -> Result<Planned, ApiError> {
    request.default_tools_to(target.codec.text.format().tool_schemas())?;
    let compiling_bytes = cost::grammar(&request);
    let (codec, has_grammar) = (target.codec, request.has_grammar());
    let (prompts, start, chat) = match &mut request.input {
        Input::Completion(completion) => {
            let mut prompts = completion_prompts(completion, codec)?;
            if request.format.scoring.is_some() && completion.add_special_tokens {
                prompts.iter_mut().try_for_each(|prompt| prompt.end_plain_text(codec))?;
            }
            (prompts, ReplyStart::Text, None)
        }
        Input::Chat(chat) => {
            let (tokens, start) = chat_prompt(
                chat,
                request.format.prompt_field(),
                codec,
                target.limits.context_tokens,
            )?;
            (vec![Tokenised { tokens, text: None }], start, Some(&*chat))
        }
    };
    let mut stop_ids = request.stop_token_ids;
    stop_ids.extend(codec.text.stop_ids().iter().filter(|_| !request.ignore_eos));
    let functions = chat.iter().flat_map(|chat| &chat.tools.functions);
    let mut plan = Plan {
        prompts,
        stop_ids,
        markup: chat.map(|_| codec.text.markup()).unwrap_or_default(),
        start,
        functions: functions.cloned().collect(),
        several_calls: chat.is_some_and(|chat| chat.tools.several_calls),
        must_call: chat.is_some_and(|chat| chat.tools.must_call),
        custom: chat.map(|chat| chat.tools.custom.clone()).unwrap_or_default(),
        namespaces: chat.map(|chat| chat.tools.namespaces.clone()).unwrap_or_default(),
        continues: chat.is_none_or(|chat| chat.end == PromptEnd::InLastMessage),
    };
    let (format, field) = (&request.format, request.format.prompt_field());
    for prompt in &mut plan.prompts {
        let tokens_max = request.truncate_prompt_tokens.unwrap_or(usize::MAX);
        if !prompt.tokens.keeps_images(tokens_max, TruncationMode::KeepEnd) {
            let why = format!(
                "the last {tokens_max} of the prompt's {} tokens lack an image or a part of one; \
                 raise `truncate_prompt_tokens`, or leave the image out",
                prompt.tokens.len()
            );
            return Err(ApiError::invalid("truncate_prompt_tokens", why));
        }
        if prompt.tokens.truncate(tokens_max, TruncationMode::KeepEnd) {
            prompt.text = None;
        }
        check_length(prompt.tokens.ids().len(), request.max_tokens, target.limits, field)?;
        check_images(&prompt.tokens, target.memory, field, target.image_losses)?;
    }
    check_biases(&request.sampling, target)?;
    let schema = request.schema.filter(|_| !plan.must_call);
    let grammar = has_grammar.then(|| GrammarSource {
        field: if schema.is_some() { format.schema_field() } else { "tools" },
        compiling_bytes,
        schema,
        functions: plan.functions.clone(),
        several_calls: plan.several_calls,
        must_call: plan.must_call,
        markup: plan.markup,
        start: plan.start,
    });
    let mut sequences = Vec::with_capacity(plan.prompts.len() * request.n);
    for prompt in &plan.prompts {
        let tokens_left = target.limits.context_tokens - prompt.tokens.len();
        let mut tokens = prompt.tokens.clone();
        if let Some(whole) = target.reward_model {
            tokens.truncate(whole.scored(&tokens).len(), TruncationMode::KeepStart);
        }
        for choice in 0..request.n as u64 {
            let sequence = tokens.clone().map(|prompt| Request {
                prompt,
                adapter: target.adapter.cloned(),
                sampling: Sampling { choice, ..request.sampling.clone() },
                max_new_tokens: request.max_tokens.min(tokens_left),
                min_new_tokens: format.min_tokens,
                stop_ids: plan.stop_ids.clone(),
                logprobs: format.logprobs,
                prompt_logprobs: format
                    .prompt_logprobs
                    .max(format.logprobs.filter(|_| format.echo)),
                for_training: false,
                constraint: None,
                cache_salt: salt(target.cache_salt, request.cache_salt.as_deref()),
            });
            sequence
                .check(target.model, target.limits)
                .map_err(|e| ApiError::of_engine(field, e))?;
            sequences.push(sequence);
        }
    }
    Ok(Planned { plan, sequences, grammar })
}

impl Tokenised {
    /// Tokenises a completion's prompt of any length.
    pub(crate) fn of(prompt: Prompt, adds_bos: bool, codec: &Codec) -> Result<Self, ApiError> {
        let question = match prompt {
            Prompt::Ids(ids) => return Ok(Self { tokens: ids.into(), text: None }),
            Prompt::Text(text) => Question::Text(text),
        };
        let tokens = Tokens::of_text(&question, adds_bos, codec.text.tokenizer());
        let tokens = tokens.map_err(|error| ApiError::of_engine("prompt", error))?;
        Ok(Self { tokens, text: Some(question.text().into()) })
    }

    /// Ends a text for a reward model. Token ids stay as they are.
    fn end_plain_text(&mut self, codec: &Codec) -> Result<(), ApiError> {
        if self.text.is_none() {
            return Ok(());
        }
        let why = "the model has no EOS token to end a text; set `add_special_tokens` to false";
        let ended = codec.text.encoder().end_plain_text(&mut self.tokens);
        ended.map_err(|_| ApiError::invalid("input", why))
    }
}

fn completion_prompts(input: &mut Completion, codec: &Codec) -> Result<Vec<Tokenised>, ApiError> {
    let tokenise = |prompt| {
        if let Prompt::Text(text) = &prompt {
            codec.text.check_length(text).map_err(|error| ApiError::too_long("prompt", error))?;
        }
        Tokenised::of(prompt, input.add_special_tokens, codec)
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
    let tokens = target.adapter.map_or(target.model.spec().head_rows(), |it| it.head_rows());
    match sampling.logit_bias.iter().find(|(id, _)| *id as usize >= tokens) {
        Some((id, _)) => {
            let why = format!("`logit_bias` has the token {id}, expected one below {tokens}");
            Err(ApiError::invalid("logit_bias", why))
        }
        None => Ok(()),
    }
}

impl GrammarSource {
    /// Blocks while it compiles. With a schema and optional tools, an answer either follows the schema
    /// or calls a tool.
    pub(crate) fn compile(&self, codec: &Codec) -> Result<Grammar, ApiError> {
        let (schema, template) = (self.schema.as_ref(), codec.text.template());
        let allowed = Allowed {
            schema,
            functions: &self.functions,
            several_calls: self.several_calls,
            has_free_text: !self.must_call && schema.is_none(),
            is_bare: template.is_some_and(ChatTemplate::has_bare_calls),
            is_list: template.is_some_and(ChatTemplate::has_listed_calls),
            markup: self.markup,
            start: self.start,
        };
        let grammar = Grammar::compile(codec.grammars()?, allowed);
        grammar.map_err(|why| ApiError::unenforceable(self.field, &why))
    }
}

/// Combines the caller's salt with the client's, so that no client can select that of another caller.
fn salt(of_caller: u64, of_client: Option<&str>) -> u64 {
    let Some(text) = of_client else { return of_caller };
    let mut hasher = blake3::Hasher::new();
    let mut salt = [0; 8];
    hasher.update(&of_caller.to_le_bytes()).update(text.as_bytes()).finalize_xof().fill(&mut salt);
    u64::from_le_bytes(salt)
}
