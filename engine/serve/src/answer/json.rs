//! JSON whose long lists are made while they are written. As one `Value`, log-probabilities take a
//! hundred times their packed size.

use std::collections::VecDeque;

use serde_json::Value;

use crate::error::ApiError;

type Items = Box<dyn Iterator<Item = Result<Json, ApiError>> + Send>;

pub(crate) enum Json {
    Value(Value),
    /// JSON that is written already.
    Text(String),
    Object(Vec<(String, Self)>),
    List(Items),
}

impl From<Value> for Json {
    fn from(value: Value) -> Self {
        Self::Value(value)
    }
}

impl Json {
    pub(crate) fn list(
        items: impl Iterator<Item = Result<impl Into<Self>, ApiError>> + Send + 'static,
    ) -> Self {
        Self::List(Box::new(items.map(|item| item.map(Into::into))))
    }

    pub(crate) fn ids(ids: Vec<u32>) -> Self {
        Self::list(ids.into_iter().map(|id| Ok(Value::from(id))))
    }

    /// Sets a field. Anything but an object becomes an empty one first.
    pub(crate) fn with(self, name: &str, value: impl Into<Self>) -> Self {
        let mut fields = match self {
            Self::Object(fields) => fields,
            Self::Value(Value::Object(map)) => {
                map.into_iter().map(|(name, value)| (name, value.into())).collect()
            }
            _ => Vec::new(),
        };
        match fields.iter_mut().find(|(other, _)| other == name) {
            Some((_, old)) => *old = value.into(),
            None => fields.push((name.to_owned(), value.into())),
        }
        Self::Object(fields)
    }
}

/// Output that is not text yet.
#[derive(Default)]
pub(super) struct Writer(VecDeque<Step>);

enum Step {
    Text(String),
    Json(Json),
    /// Rest of a list, and what comes before its next item.
    Items(Items, &'static str),
}

impl Writer {
    pub(super) fn text(&mut self, text: &str) {
        self.0.push_back(Step::Text(text.into()));
    }

    pub(super) fn json(&mut self, json: impl Into<Json>) {
        self.0.push_back(Step::Json(json.into()));
    }

    /// Adds the data of a server-sent event.
    pub(super) fn data(&mut self, json: impl Into<Json>) {
        self.text("data: ");
        self.json(json);
        self.text("\n\n");
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Writes until `part` has at least `bytes`, or nothing is left.
    pub(super) fn fill(&mut self, part: &mut Vec<u8>, bytes: usize) -> Result<(), ApiError> {
        while part.len() < bytes
            && let Some(step) = self.0.pop_front()
        {
            match step {
                Step::Text(text) | Step::Json(Json::Text(text)) => part.extend(text.as_bytes()),
                Step::Json(Json::Value(value)) => {
                    serde_json::to_writer(&mut *part, &value).map_err(ApiError::internal)?;
                }
                Step::Json(Json::Object(fields)) => {
                    part.push(b'{');
                    self.0.push_front(Step::Text("}".into()));
                    for (at, (name, value)) in fields.into_iter().enumerate().rev() {
                        let comma = if at > 0 { "," } else { "" };
                        self.0.push_front(Step::Json(value));
                        self.0.push_front(Step::Text(format!("{comma}{}:", Value::from(name))));
                    }
                }
                Step::Json(Json::List(items)) => {
                    part.push(b'[');
                    self.0.push_front(Step::Items(items, ""));
                }
                Step::Items(mut items, before) => match items.next().transpose()? {
                    Some(item) => {
                        part.extend(before.as_bytes());
                        self.0.push_front(Step::Items(items, ","));
                        self.0.push_front(Step::Json(item));
                    }
                    None => part.push(b']'),
                },
            }
        }
        Ok(())
    }
}
