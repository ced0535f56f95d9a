//! JSON that keeps NaN and the infinities, for replies.
//!
//! JSON has no such numbers, and `serde_json` writes them as `null`. Here each is a text that begins
//! with [`MARK`], and a real text that begins with the mark gets a second one. Keys of maps stay as
//! they are.

mod read;
mod write;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// First character of a text that stands for a number.
const MARK: char = '\0';

pub(super) fn to_vec(value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&write::Marked(value))
}

pub(super) fn from_slice<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    let mut from = serde_json::Deserializer::from_slice(json);
    let value = T::deserialize(read::Unmarked(&mut from))?;
    from.end().map(|()| value)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde_json::value::RawValue;

    use super::*;

    #[derive(Debug, Serialize, Deserialize)]
    enum Event {
        Ended,
        Step {
            loss: f64,
            scores: Vec<Option<f64>>,
            by_job: BTreeMap<u64, (String, f32)>,
            #[serde(flatten)]
            extra: BTreeMap<String, f64>,
        },
    }

    #[test]
    fn every_number_and_every_text_arrives() {
        for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY, -0.0, 0.1 + 0.2, 5e-324] {
            let step = Event::Step {
                loss: number,
                scores: vec![Some(number), None],
                by_job: [(1, ("\0NaN".into(), f32::NAN)), (2, ("NaN".into(), 0.1))].into(),
                extra: [("eval_loss".into(), number)].into(),
            };
            let sent = vec![step, Event::Ended];
            let received: Vec<Event> = from_slice(&to_vec(&sent).unwrap()).unwrap();
            assert_eq!(format!("{received:?}"), format!("{sent:?}"));
        }
    }

    #[test]
    fn a_document_keeps_its_text() {
        let sent = RawValue::from_string(r#"{"a": 0.10}"#.into()).unwrap();
        let received: Box<RawValue> = from_slice(&to_vec(&sent).unwrap()).unwrap();
        assert_eq!(received.get(), sent.get());
    }
}
