//! Input of scorers, and its form in a released request.
//!
//! A [`RewardRequest`] can get no further field, and takes the input from the trainer's observer to
//! [`Externals::score`](crate::Externals::score). On that way two false columns hold the rest.

use std::borrow::Cow;

use fleetune_spec::RewardRequest;
use serde_json::{Map, Value};

/// Column of each answer with its expected reply.
const EXPECTED_COLUMN: &str = "\0expected";
/// Column of the first answer with the images of all.
const IMAGES_COLUMN: &str = "\0images";

/// Answers that are scored together, with all that scorers know of them.
#[derive(Clone, Debug, PartialEq)]
pub struct ScorerInput<'a> {
    /// Answers, with only the columns of their rows.
    pub request: Cow<'a, RewardRequest>,
    /// Expected reply for each answer, without reasoning. Answers beyond its end have none.
    pub expected: Cow<'a, [Value]>,
    /// Files of the images in prompts and columns, as `data:` URLs by their hashes.
    pub images: Map<String, Value>,
}

impl<'a> ScorerInput<'a> {
    /// Returns an input without the files of images.
    #[must_use]
    pub fn new(request: &'a RewardRequest, expected: &'a [Value]) -> Self {
        Self {
            request: Cow::Borrowed(request),
            expected: Cow::Borrowed(expected),
            images: Map::new(),
        }
    }

    /// Returns the expected reply for the answer at an index, or null.
    pub(crate) fn expected_at(&self, index: usize) -> &Value {
        self.expected.get(index).unwrap_or(&Value::Null)
    }

    /// Reads what [`Self::into_released`] writes. A request without false columns is not copied.
    #[must_use]
    pub fn from_released(released: &'a RewardRequest) -> Self {
        let has = |column: &str| released.answers.iter().any(|it| it.columns.contains_key(column));
        let mut input = Self::new(released, &[]);
        if has(IMAGES_COLUMN) {
            for answer in &mut input.request.to_mut().answers {
                if let Some(Value::Object(images)) = answer.columns.remove(IMAGES_COLUMN) {
                    input.images.extend(images);
                }
            }
        }
        if has(EXPECTED_COLUMN) {
            for answer in &mut input.request.to_mut().answers {
                let reply = answer.columns.remove(EXPECTED_COLUMN).unwrap_or_default();
                input.expected.to_mut().push(reply);
            }
        }
        input
    }

    /// Returns the whole input as the request that released functions take.
    #[must_use]
    pub fn into_released(self) -> Cow<'a, RewardRequest> {
        let Self { mut request, expected, images } = self;
        if !expected.is_empty() {
            for (answer, reply) in request.to_mut().answers.iter_mut().zip(expected.iter()) {
                answer.columns.insert(EXPECTED_COLUMN.into(), reply.clone());
            }
        }
        if !images.is_empty()
            && let Some(first) = request.to_mut().answers.first_mut()
        {
            first.columns.insert(IMAGES_COLUMN.into(), Value::Object(images));
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use fleetune_spec::RewardInput;
    use serde_json::json;

    use super::*;

    fn request(rows: &[Value]) -> RewardRequest {
        let answer = |row: &Value| RewardInput {
            columns: row.as_object().unwrap().clone(),
            ..RewardInput::default()
        };
        RewardRequest { step: 3, steps_total: 10, answers: rows.iter().map(answer).collect() }
    }

    #[test]
    fn an_input_travels_as_in_version_0_5_0() {
        let plain = request(&[json!({"expected": 1}), json!({"images": 2})]);
        let expected = [Value::Null, json!("four")];
        let mut input = ScorerInput::new(&plain, &expected);
        input.images.insert("ab".into(), json!("data:,"));
        let released = request(&[
            json!({"expected": 1, "\0expected": null, "\0images": {"ab": "data:,"}}),
            json!({"images": 2, "\0expected": "four"}),
        ]);
        assert_eq!(ScorerInput::from_released(&released), input);
        assert_eq!(*input.into_released(), released);
    }

    #[test]
    fn a_plain_request_is_not_copied() {
        let plain = request(&[json!({"answer": 1})]);
        let input = ScorerInput::from_released(&plain);
        assert!(input.expected_at(0).is_null());
        assert!(matches!(input.into_released(), Cow::Borrowed(_)));
    }
}
