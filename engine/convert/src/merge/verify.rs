//! Comparison of the merged model's logits with those of its inputs.

use std::path::Path;

use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices;
use fleetune_data::Row;
use fleetune_data::batch::TokenBatch;
use fleetune_data::tokens::Tokens;
use fleetune_model::adapter::Adapter;
use fleetune_model::{EMBEDDING, Model, WeightFiles, reference};
use fleetune_shared::model_spec::EMBEDDING_MODULE;
use fleetune_shared::phase::Phase;
use fleetune_shared::{MERGE_PROMPT_TOKENS, MergeOnto, MergeOrder, Notice};
use safetensors::tensor::Dtype;

use super::image_prompt::{self, DrawnImage};
use super::rounding::MergeRounding;
use crate::{EngineError, Result};

/// Maximum difference of a logit caused by rounding in f32.
const DIFFERENCE_MAX: f64 = 1e-2;

/// Maximum difference for weights stored in 16 bits, as a fraction of the largest logit. bf16
/// stores a weight with an error of up to 0.2 %. Stochastic rounding doubles both.
const DIFFERENCE_MAX_16_BITS: f64 = 3e-2;

/// Returns the largest difference of a logit between base + adapter and the model in `merged`, for
/// a fixed text, and lines for the user. With a `score`, both are reward models. With an `image`, it
/// also compares them after that.
pub(super) fn difference(
    merged: &Path,
    base: &WeightFiles,
    (order, rounding): (&MergeOrder, MergeRounding),
    adapter: Adapter,
    score: Option<Tensor>,
    image: Option<Result<DrawnImage>>,
) -> Result<(f64, Vec<Notice>)> {
    let open = if score.is_some() { Model::open_reward_model } else { Model::open_unread };
    let _phase = Phase::begin("comparing logits", 0);
    if score.is_none() {
        check_embedding(merged, &adapter)?;
    }
    let (text, expected, with_image) = {
        let mut model = match order.onto.quantization() {
            how if how.quantizes() => Model::load_as(&order.model, how)?,
            _ => Model::open_unread(&order.model)?,
        };
        model.attach(adapter)?;
        if score.is_some() {
            model.add_score_head(score, 0)?;
        }
        let text = Tokens::from(reference::prompt(model.spec(), MERGE_PROMPT_TOKENS));
        let expected = outputs(&model, &text)?;
        let with_image = image.map(|image| -> Result<(Tensor, Tokens)> {
            let prompt = image_prompt::with_image(text.ids(), image?.image);
            Ok((outputs(&model, &prompt)?, prompt))
        });
        (text, expected, with_image)
    };
    let model = open(merged)?;
    let is_halved = base.tensors().iter().any(|(name, _)| base.dtype(name) != Dtype::F32);
    let rounded =
        order.onto == MergeOnto::Bfloat16 || (order.onto != MergeOnto::Float32 && is_halved);
    let on_text = Comparison::of(&outputs(&model, &text)?, &expected, rounded.then_some(rounding))?;
    let mut notices = Vec::from_iter(of_text(&on_text)?);
    let pair = with_image.map(|of_base| -> Result<[Tensor; 2]> {
        let (expected, prompt) = of_base?;
        Ok([outputs(&model, &prompt)?, expected])
    });
    notices.extend(match pair {
        None => None,
        // A tower keeps its type, whatever the text model gets.
        Some(Ok([found, expected])) => {
            let rounding = (rounded || is_halved).then_some(rounding);
            Some(of_image(&Comparison::of(&found, &expected, rounding)?)?)
        }
        // A tower that Fleetune cannot run, or has no memory for, is still merged.
        Some(Err(why)) => Some(Notice::warning(format!("no image is compared: {why}"))),
    });
    Ok((on_text.difference, notices))
}

/// Compares each row of an embedding that the adapter replaces with the merged one. The fixed text has
/// too few tokens to meet a few trained rows.
fn check_embedding(merged: &Path, adapter: &Adapter) -> Result<()> {
    let saved = adapter.saved_modules().find(|(name, _)| *name == EMBEDDING).map(|(_, it)| it);
    let table = saved.or_else(|| adapter.tables().get(EMBEDDING));
    // A layer on the embedding changes all rows, so the text shows its errors.
    let Some(table) = table.filter(|_| adapter.layer(EMBEDDING_MODULE).is_none()) else {
        return Ok(());
    };
    let (files, width, expected) =
        (WeightFiles::open(merged)?, table.dim(1)?, slices::view(table)?);
    // bf16 has 8 significant bits, and f16 has steps of 6e-8 near 0.
    let is_rounded = |a: f32, b: f32| (a - b).abs() <= b.abs() / 128.0 + 1e-7;
    for rows in files.pieces(EMBEDDING)? {
        let piece = files.read_rows(EMBEDDING, rows.clone())?;
        let found = slices::view(&piece)?;
        let mut pairs = found.iter().zip(expected.iter().skip(rows.start * width));
        if let Some(at) = pairs.position(|(a, b)| !is_rounded(*a, *b)) {
            return Err(EngineError::internal(format!(
                "merged model: the embedding of token {} differs from the adapter's; the merge was \
                 discarded",
                rows.start + at / width
            )));
        }
    }
    Ok(())
}

/// Outputs of the merged model beside those of base + adapter.
struct Comparison {
    /// Largest difference of a logit; NaN if any is.
    difference: f64,
    /// Largest difference that rounding explains, unless the model amplifies it.
    bound: f64,
    tokens: usize,
    /// Number of the tokens with a logit beyond the bound.
    outliers: usize,
    /// Present if the merged weights have 16 bits.
    rounding: Option<MergeRounding>,
}

/// Meaning of a [`Comparison`].
enum Verdict {
    /// All tokens are within the bound.
    Equal,
    /// With 16 bits, the median token is. Another expert, a recurrent state or a massive activation can
    /// amplify rounding for the others.
    FewOutliers,
    /// With 16 bits, the median token is not.
    ManyOutliers,
    /// Rounding explains nothing.
    Wrong,
}

impl Comparison {
    /// Compares outputs `[T, V]`.
    fn of(found: &Tensor, expected: &Tensor, rounding: Option<MergeRounding>) -> Result<Self> {
        let (difference, largest) = max_difference(found, expected)?;
        let bound = match rounding {
            None => DIFFERENCE_MAX,
            Some(MergeRounding::Nearest) => DIFFERENCE_MAX_16_BITS * largest.max(1.0),
            Some(MergeRounding::Stochastic) => 2.0 * DIFFERENCE_MAX_16_BITS * largest.max(1.0),
        };
        let (tokens, mut outliers) = (found.dim(0)?, 0);
        for at in 0..tokens {
            let (own, _) = max_difference(&found.narrow(0, at, 1)?, &expected.narrow(0, at, 1)?)?;
            outliers += usize::from(own > bound);
        }
        Ok(Self { difference, bound, tokens, outliers, rounding })
    }

    fn verdict(&self) -> Verdict {
        if self.difference <= self.bound {
            Verdict::Equal
        } else if self.rounding.is_none() || !self.difference.is_finite() {
            Verdict::Wrong
        } else if 2 * self.outliers < self.tokens {
            Verdict::FewOutliers
        } else {
            Verdict::ManyOutliers
        }
    }

    fn describe_excess(&self) -> String {
        let Self { difference, bound, .. } = self;
        format!(
            "a logit differs from base + adapter by {difference:.3e}, expected at most {bound:.0e}"
        )
    }

    fn describe_outliers(&self) -> String {
        let Self { outliers, tokens, bound, .. } = self;
        format!(
            "the logits of {outliers} of {tokens} tokens differ by more than {bound:.0e}, which \
             rounding to 16 bits can explain"
        )
    }
}

/// Checks the outputs for the text. Returns a note if not all tokens are within the bound.
fn of_text(comparison: &Comparison) -> Result<Option<Notice>> {
    let why = format!("merged model: {}; the merge was discarded", comparison.describe_excess());
    match comparison.verdict() {
        Verdict::Equal => Ok(None),
        Verdict::FewOutliers => Ok(Some(Notice::note(format!(
            "{}; a local merge with `--onto float32` must match in every token",
            comparison.describe_outliers()
        )))),
        Verdict::ManyOutliers => {
            let is_stochastic = comparison.rounding == Some(MergeRounding::Stochastic);
            let other = if is_stochastic { " or `--rounding nearest`" } else { "" };
            Err(EngineError::input(format!(
                "{why}. Rounding to 16 bits changes this model too much; merge locally with \
                 `--onto float32`{other}"
            )))
        }
        Verdict::Wrong => Err(EngineError::internal(why)),
    }
}

/// Checks the outputs after an image. A tower can amplify rounding, and no flag gives it more bits, so
/// that is only a warning.
fn of_image(comparison: &Comparison) -> Result<Notice> {
    let largest = format!("largest difference after an image: {:.2e}", comparison.difference);
    let why = format!("merged model: after an image, {}", comparison.describe_excess());
    match comparison.verdict() {
        Verdict::Equal => Ok(Notice::note(largest)),
        Verdict::FewOutliers => {
            Ok(Notice::note(format!("{largest}; {}", comparison.describe_outliers())))
        }
        Verdict::ManyOutliers => Ok(Notice::warning(format!(
            "{why}; its tower is rounded to 16 bits, so evaluate it before it replaces the adapter"
        ))),
        Verdict::Wrong => Err(EngineError::internal(format!("{why}; the merge was discarded"))),
    }
}

/// Returns the largest difference of a logit between the model in `merged` and each of `others`.
pub(super) fn logit_differences(merged: &Path, others: &[&Path]) -> Result<Vec<f64>> {
    let logits = |path: &Path| {
        let model = Model::open_unread(path)?;
        model.logits(&reference::prompt(model.spec(), MERGE_PROMPT_TOKENS))
    };
    let found = logits(merged)?;
    if slices::view(&found)?.iter().any(|x| !x.is_finite()) {
        return Err(EngineError::input(
            "merged model: its logits are not finite; the weights of the merge are too large",
        ));
    }
    others.iter().map(|other| Ok(max_difference(&found, &logits(other)?)?.0)).collect()
}

/// Returns the logits after each of the last [`MERGE_PROMPT_TOKENS`], `[T, V]`; for a reward model its
/// scores, `[T, 1]`.
fn outputs(model: &Model, prompt: &Tokens) -> Result<Tensor> {
    let count = prompt.ids().len();
    let row = prompt.map_ref(|ids| Row { input_ids: ids.clone(), labels: vec![0; count] });
    let batch = TokenBatch::of(&[row]);
    let positions = Vec::from_iter((count - MERGE_PROMPT_TOKENS) as u32..count as u32);
    if !model.has_score_head() {
        return model.logits_at(&batch, &positions);
    }
    let scores = model.scores_at(&batch, &positions)?;
    slices::tensor(scores.into_iter().map(|score| score as f32).collect(), &[positions.len(), 1])
}

/// Returns the largest absolute difference, or NaN if any is, and the largest absolute value of
/// `expected`.
fn max_difference(found: &Tensor, expected: &Tensor) -> Result<(f64, f64)> {
    let (found, expected) = (slices::view(found)?, slices::view(expected)?);
    let mut difference: f64 = 0.0;
    let mut largest: f64 = 0.0;
    for (a, b) in found.iter().zip(expected.iter()) {
        let apart = f64::from((a - b).abs());
        if apart.is_nan() {
            return Ok((apart, largest));
        }
        difference = difference.max(apart);
        largest = largest.max(f64::from(b.abs()));
    }
    Ok((difference, largest))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use fleetune_model::adapter;
    use fleetune_shared::TrainerEvent;
    use fleetune_test_support::VISION_FAMILIES;
    use fleetune_train::Observer;

    use super::*;
    use crate::merge::merge;

    struct Log(String);

    impl Observer for Log {
        fn event(&mut self, event: TrainerEvent) {
            if let TrainerEvent::Log { message } = event {
                self.0 += &message;
            }
        }
    }

    fn order(model: &str, adapter: &str, out: &Path) -> MergeOrder {
        let [model, adapter]: [PathBuf; 2] = [model, adapter].map(|path| {
            [env!("CARGO_MANIFEST_DIR"), "../../tests/fixtures", path].iter().collect()
        });
        let (out, onto) = (out.to_owned(), MergeOnto::AsStored);
        MergeOrder { model, adapter, out, onto, other_base: false }
    }

    /// Returns the error of the comparison with the model in `merged`.
    fn refusal(merged: &Path, order: &MergeOrder) -> String {
        let base = WeightFiles::open(&order.model).unwrap();
        let adapter = adapter::load(&order.adapter).unwrap();
        let image = image_prompt::image_for(base.spec(), &adapter, order).transpose();
        difference(merged, &base, (order, MergeRounding::Nearest), adapter, None, image)
            .unwrap_err()
            .to_string()
    }

    /// Merges, changes the merged tensor `name`, and returns the error of the comparison.
    fn refusal_after(
        (model, adapter): (&str, &str),
        name: &str,
        change: fn(&candle_core::Tensor) -> candle_core::Result<candle_core::Tensor>,
    ) -> String {
        let out = tempfile::tempdir().unwrap();
        let order = order(model, adapter, out.path());
        merge(&order, &mut Log(String::new())).unwrap();
        let file = out.path().join("model.safetensors");
        let mut tensors = candle_core::safetensors::load(&file, &candle_core::Device::Cpu).unwrap();
        let weight = tensors.get_mut(name).unwrap();
        *weight = change(weight).unwrap();
        candle_core::safetensors::save(&tensors, &file).unwrap();
        refusal(out.path(), &order)
    }

    #[test]
    fn unmerged_model_fails_verification() {
        let order = order("models/tiny-llama", "merge/lora.adapter", Path::new(""));
        let refused = refusal(&order.model, &order);
        assert!(refused.contains("a logit differs"), "{refused}");
    }

    /// In bf16, a merge of SmolVLM-256M moves the logits of one token by 9, and the median by 0.3.
    #[test]
    fn rounding_may_move_the_logits_of_a_few_tokens() {
        let logits = |values: [f32; 3]| slices::tensor(values.to_vec(), &[3, 1]).unwrap();
        let checked = |found: [f32; 3], rounded: bool| {
            let rounding = rounded.then_some(MergeRounding::Nearest);
            of_text(&Comparison::of(&logits(found), &logits([27.0; 3]), rounding).unwrap())
        };
        assert_eq!(checked([27.25, 27.0, 27.0], true).unwrap(), None);
        let few = checked([27.25, 18.0, 27.0], true).unwrap().unwrap();
        assert!(few.to_string().contains("1 of 3 tokens differ"), "{few}");
        assert!(checked([27.25, 18.0, 27.0], false).is_err());
        assert!(checked([27.0, f32::NAN, 27.0], true).is_err());
        let most = checked([25.0, 18.0, 27.0], true).unwrap_err();
        assert!(most.to_string().contains("--onto float32"), "{most}");
    }

    #[test]
    fn stochastic_rounding_has_twice_the_bound() {
        let checked = |found: f32, rounding: MergeRounding| {
            let [found, expected] =
                [found, 100.0].map(|it| slices::tensor(vec![it], &[1, 1]).unwrap());
            of_text(&Comparison::of(&found, &expected, Some(rounding)).unwrap())
        };
        assert_eq!(checked(105.5, MergeRounding::Stochastic).unwrap(), None);
        let nearest = checked(105.5, MergeRounding::Nearest).unwrap_err().to_string();
        assert!(!nearest.contains("--rounding"), "{nearest}");
        let beyond = checked(106.5, MergeRounding::Stochastic).unwrap_err().to_string();
        assert!(beyond.contains("--rounding nearest"), "{beyond}");
    }

    #[test]
    fn one_wrong_row_of_a_trained_embedding_fails_verification() {
        let inputs = ("models/tiny-llama", "train/tiny-llama/embed_lora.init");
        let refused = refusal_after(inputs, EMBEDDING, |table| {
            let (wrong, later) = (table.narrow(0, 5, 1)?.neg()?, table.dim(0)? - 6);
            candle_core::Tensor::cat(
                &[table.narrow(0, 0, 5)?, wrong, table.narrow(0, 6, later)?],
                0,
            )
        });
        assert!(refused.contains("the embedding of token 5 differs"), "{refused}");
    }

    #[test]
    #[ignore = "slow"]
    fn an_image_is_compared_if_the_adapter_has_layers_for_it() {
        let cases =
            VISION_FAMILIES.map(|it| (it, "tower")).into_iter().chain([("qwen3_5", "frozen")]);
        for (family, kind) in cases {
            let (out, mut log) = (tempfile::tempdir().unwrap(), Log(String::new()));
            let at = |name: &str| format!("vision/{family}/{name}");
            merge(&order(&at("model"), &at(&format!("{kind}.init")), out.path()), &mut log)
                .unwrap();
            let is_compared = log.0.contains("largest difference after an image");
            assert_eq!(is_compared, kind == "tower", "{family}: {}", log.0);
        }
    }

    #[test]
    fn a_wrong_projector_fails_verification() {
        let inputs = ("vision/qwen3_5/model", "vision/qwen3_5/tower.init");
        let name = "model.visual.merger.linear_fc2.weight";
        let refused = refusal_after(inputs, name, candle_core::Tensor::neg);
        assert!(refused.contains("after an image, a logit differs"), "{refused}");
    }
}
