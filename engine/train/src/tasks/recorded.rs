//! The tokens of every shape of row in every use are those of `tests/fixtures/tokens/rows.txt`.
//!
//! A case has a `row` and the `keys` of a recipe. Labelled tokens stand in brackets.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;

use fleetune_data::tokens::Tokens;
use fleetune_data::{
    Conversation, IGNORED, ModelFormat, PromptEnd, Question, RecipeData, Row, RowReader, RowRules,
    ScoredTexts,
};
use fleetune_model::generate::TextCodec;
use fleetune_shared::{ModelSpec, Recipe, RewardInput};
use fleetune_test_support::{RecordedTokens, token_models};
use serde_json::{Value, json};

use super::encode::Encoded;
use super::options::EvalOptions;
use super::read::TaskSet;

type Shown = Result<String, Box<dyn Error>>;

fn shown_ids(ids: &[u32]) -> String {
    Vec::from_iter(ids.iter().map(u32::to_string)).join(" ")
}

fn shown_rows(rows: &[Row]) -> String {
    let shown = |row: &Row| {
        let tokens = row.input_ids.iter().zip(&row.labels);
        let tokens = tokens.map(|(id, label)| match *label {
            IGNORED => id.to_string(),
            _ => format!("[{label}]"),
        });
        Vec::from_iter(tokens).join(" ").replace("] [", " ")
    };
    Vec::from_iter(rows.iter().map(shown)).join(" | ")
}

/// Returns the recipe of each task that accepts the `keys`. All accept a case without keys.
fn recipes(keys: &Value, spec: &ModelSpec) -> BTreeMap<&'static str, Recipe> {
    let of_task = |task: &'static str| {
        let mut all = json!({"model_name_or_path": "base", "dataset_name": "rows", "task": task});
        if task == "grpo" {
            all["rewards"] = json!(["json"]);
        }
        if matches!(task, "grpo" | "generate") {
            all["max_completion_length"] = json!(8);
        }
        for (key, value) in keys.as_object().into_iter().flatten() {
            all[key] = value.clone();
        }
        let recipe = Recipe::read(&all.to_string()).and_then(|recipe| recipe.fit_model(spec));
        assert!(recipe.is_ok() || keys.is_object(), "{recipe:?}");
        Some((task, recipe.ok()?))
    };
    ["sft", "dpo", "reward", "kto", "grpo", "generate"].into_iter().filter_map(of_task).collect()
}

/// A file with one row, on one model.
struct Case<'a> {
    recipes: &'a BTreeMap<&'static str, Recipe>,
    path: &'a Path,
    base: &'a ModelFormat,
    spec: &'a ModelSpec,
}

impl Case<'_> {
    fn recipe(&self, task: &str) -> Result<Recipe, Box<dyn Error>> {
        Ok(self.recipes.get(task).ok_or("the task refuses a key")?.clone())
    }

    fn format(&self, recipe: &Recipe) -> ModelFormat {
        self.base.clone().with_recipe(&recipe.data).unwrap()
    }

    /// Returns the format of a result of supervised training with the keys.
    fn trained(&self) -> Result<ModelFormat, Box<dyn Error>> {
        Ok(self.format(&self.recipe("sft")?))
    }

    fn learned(&self, task: &str) -> Shown {
        let recipe = self.recipe(task)?;
        let format = self.format(&recipe);
        let files = self.path.to_owned().into();
        let data = RecipeData::new(&files, &recipe, self.spec, Some(&format));
        Ok(shown_rows(&data.rows(RowRules::Current, None)?.train.sequence(0)?))
    }

    /// Returns the prompt, and with `answer` what a reward model reads.
    fn prompt(&self, task: &str, answer: Option<&str>) -> Shown {
        let recipe = self.recipe(task)?;
        let format = self.format(&recipe);
        let files = self.path.to_owned().into();
        let data = RecipeData::new(&files, &recipe, self.spec, Some(&format));
        let prompt = data.prompts(RowRules::Current, None)?.train.get(0)?;
        let Some(answer) = answer else { return Ok(shown_ids(&prompt.input_ids)) };
        let texts = ScoredTexts::new(&recipe.data, Some(format.tokenizer()), self.spec)?;
        let answer = RewardInput {
            completion: answer.into(),
            completion_ids: vec![9],
            ..RewardInput::default()
        };
        Ok(shown_ids(&texts.ids_of(&prompt, &answer)?))
    }

    /// Returns the rows whose likelihoods are measured, and the prompt that is answered.
    fn evaluated(
        &self,
        format: ModelFormat,
        recipe: Option<Recipe>,
    ) -> Result<Encoded, Box<dyn Error>> {
        let options = EvalOptions { recipe, ..EvalOptions::default() };
        let item = TaskSet::read(self.path, &format, &options)?.items()?.remove(0);
        Ok(Encoded::new(item, &TextCodec::of(format, self.spec)?, self.spec, 64)?)
    }

    /// Returns the prompt of a request with the row as its `columns`.
    fn requested(&self, row: &Value) -> Shown {
        let format = self.trained()?;
        let question = RowReader::of(&format)?.question(row.as_object().unwrap())?;
        Ok(shown_ids(&TextCodec::of(format, self.spec)?.prompt(question, None)?))
    }

    fn uses_of_row(&self, row: &Value) -> Vec<(&'static str, Shown)> {
        std::fs::write(self.path, row.to_string()).unwrap();
        let mut uses = vec![
            ("sft", self.learned("sft")),
            ("dpo", self.learned("dpo")),
            ("reward", self.learned("reward")),
            ("kto", self.learned("kto")),
            ("grpo", self.prompt("grpo", None)),
            ("reward model", self.prompt("grpo", Some("a<|im_end|>"))),
            ("generate", self.prompt("generate", None)),
            ("columns", self.requested(row)),
        ];
        let plain = self.trained().and_then(|format| self.evaluated(format, None));
        let with_rewards =
            self.recipe("grpo").and_then(|it| self.evaluated(self.format(&it), Some(it)));
        let after_rewards = self.trained().and_then(|format| {
            let mut prompting = format.prompting().clone();
            prompting.layout.reward_columns = Some(vec!["answer".into(), "context".into()]);
            self.evaluated(format.with(prompting), None)
        });
        for (loss, prompt, task) in [
            ("eval loss", "eval", plain),
            ("eval loss with rewards", "eval with rewards", with_rewards),
            ("eval loss after rewards", "eval after rewards", after_rewards),
        ] {
            let Ok(task) = task else { continue };
            if !task.rows.is_empty() {
                uses.push((
                    loss,
                    Ok(shown_rows(&Vec::from_iter(task.rows.into_iter().map(Tokens::into_holder)))),
                ));
            }
            uses.extend(task.prompt.map(|ids| (prompt, Ok(shown_ids(&ids)))));
        }
        uses
    }

    /// Returns the tokens of a text that a user types, or that a program passes.
    fn uses_of_text(&self, text: &str) -> Vec<(&'static str, Shown)> {
        let codec = TextCodec::of(self.trained().unwrap(), self.spec).unwrap();
        let chat = Question::Chat(Conversation::question(text));
        let new_turn = codec.prompt(chat.clone(), Some(PromptEnd::NewTurn));
        let literal = Question::Literal(text.into());
        let prompts = [
            ("chat", new_turn),
            ("Question::Chat", codec.prompt(chat, None)),
            ("Question::Text", codec.prompt(Question::Text(text.into()), None)),
            ("Question::Literal", codec.prompt(literal.clone(), None)),
            ("text_prompt", codec.prompt(literal.clone(), None)),
        ];
        let mut uses = Vec::from(prompts.map(|(name, ids)| (name, Ok(shown_ids(&ids.unwrap())))));
        let row = codec.encoder().continuation(&literal, " a").unwrap().into_holder();
        uses.push(("continuation", Ok(shown_rows(&[row]))));
        uses
    }
}

#[test]
#[ignore = "slow"]
fn every_row_has_its_recorded_tokens_in_every_use() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("rows.jsonl");
    let models = token_models(folder.path());
    let config = std::fs::read_to_string(models[0].1.join("config.json")).unwrap();
    let spec = ModelSpec::from_hf_config(&config).unwrap();
    let formats = models.iter().map(|it| (it.0, ModelFormat::resolve(&it.1, None, None).unwrap()));
    let formats = Vec::from_iter(formats);
    let mut recorded = RecordedTokens::open("rows.txt");
    for given in recorded.cases() {
        recorded.begin(&given);
        let recipes = recipes(&given["keys"], &spec);
        for (model, base) in &formats {
            let case = Case { recipes: &recipes, path: &path, base, spec: &spec };
            let uses = match given["typed"].as_str() {
                Some(text) => case.uses_of_text(text),
                None => case.uses_of_row(&given["row"]),
            };
            // A use that refuses the row has no line, so a new refusal is a difference too.
            let accepted = uses.into_iter().filter_map(|(name, tokens)| Some((name, tokens.ok()?)));
            recorded.add(model, accepted.collect());
        }
    }
    recorded.check();
}
