//! Images of conversations: their places among the texts of the user's messages.

use fleetune_images::image::Image;
use fleetune_spec::limits::ROW_IMAGES_MAX;
use serde_json::Value;

use super::content::ImagePart;
use super::conversation::{Conversation, Message, Role};
use super::question::Question;

/// Mark of an image in the text of a message, in LLaVA's and LLaMA-Factory's data.
pub(crate) const IMAGE_MARK: &str = "<image>";

impl Conversation {
    pub(crate) fn has_images(&self) -> bool {
        self.image_parts().next().is_some()
    }

    /// Returns the images in order.
    ///
    /// # Errors
    /// If a part has not been given its image.
    pub(crate) fn images(&self) -> Result<Vec<Image>, String> {
        let images = self.image_parts().map(|part| part.image.clone());
        images.collect::<Option<_>>().ok_or_else(|| miscounted(0, self.open_parts()))
    }

    /// Gives the parts without an image those of a row's columns, in order. If images are left over,
    /// each `<image>` in a user's text takes one too; otherwise it is text. Without any such place,
    /// the images precede the first question, as in TRL.
    ///
    /// # Errors
    /// If the numbers of places and images differ, or exceed [`ROW_IMAGES_MAX`].
    pub(crate) fn place_images(&mut self, images: Vec<Image>) -> Result<(), String> {
        // A converted data set can keep the column whose images its messages have.
        let is_repeated = self.images().is_ok_and(|own| own == images);
        let images = if is_repeated { Vec::new() } else { images };
        if self.open_parts() < images.len() {
            let questions = self.messages.iter_mut().filter(|it| it.role == Role::User);
            questions.for_each(Message::open_marks);
        }
        if !images.is_empty() && !self.has_images() {
            self.open_first_question(images.len())?;
        }
        if self.open_parts() != images.len() {
            return Err(miscounted(images.len(), self.open_parts()));
        }
        let parts = self.messages.iter_mut().flat_map(|message| &mut message.images);
        for (part, image) in parts.filter(|part| part.image.is_none()).zip(images) {
            part.image = Some(image);
        }
        match self.image_parts().count() {
            count if count > ROW_IMAGES_MAX => {
                Err(format!("{count} images, expected at most {ROW_IMAGES_MAX}; split the row"))
            }
            _ => Ok(()),
        }
    }

    fn image_parts(&self) -> impl Iterator<Item = &ImagePart> {
        self.messages.iter().flat_map(|message| &message.images)
    }

    /// Returns the number of parts that wait for an image.
    fn open_parts(&self) -> usize {
        self.image_parts().filter(|part| part.image.is_none()).count()
    }

    /// Puts `count` places for images before the first text of the user.
    fn open_first_question(&mut self, count: usize) -> Result<(), String> {
        let mut inputs = self.messages.iter().filter(|it| it.role != Role::Assistant);
        if let Some(marked) = inputs.find(|it| it.text().contains(IMAGE_MARK)) {
            return Err(format!(
                "`{IMAGE_MARK}` is in a message by `{}`, but only the user's messages take images; \
                 move it to one",
                marked.role.name()
            ));
        }
        let question = self.messages.iter_mut().find(|it| it.role == Role::User);
        let question = question.ok_or("images need a message by the user; add one")?;
        question.images = vec![ImagePart { at: 0, image: None }; count];
        Ok(())
    }
}

fn miscounted(images: usize, places: usize) -> String {
    format!(
        "the number of images in `image` or `images` is {images}, but that of their places in the \
         user's messages is {places}; give one image for each `{{\"type\": \"image\"}}` or \
         `{IMAGE_MARK}`"
    )
}

impl Message {
    fn text(&self) -> &str {
        self.content().unwrap_or_default()
    }

    /// Returns the texts before, between and after its images: one more than it has images.
    pub(crate) fn texts_around_images(&self) -> Vec<&str> {
        let text = self.text();
        let mut start = 0;
        let mut texts = Vec::new();
        for end in self.images.iter().map(|part| part.at).chain([text.len()]) {
            texts.push(&text[start..end]);
            start = end;
        }
        texts
    }

    /// Replaces each [`IMAGE_MARK`] in its text by a place for an image.
    fn open_marks(&mut self) {
        if !self.text().contains(IMAGE_MARK) {
            return;
        }
        let mut text = String::new();
        let mut images = Vec::new();
        let mut own = self.images.iter().map(|part| part.image.clone());
        for around in self.texts_around_images() {
            for (i, piece) in around.split(IMAGE_MARK).enumerate() {
                if i > 0 {
                    images.push(ImagePart { at: text.len(), image: None });
                }
                text.push_str(piece);
            }
            images.extend(own.next().map(|image| ImagePart { at: text.len(), image }));
        }
        self.value.insert("content".into(), text.into());
        self.images = images;
    }
}

/// Returns whether a cell has an image at any depth: a `data:` URL, or a reference that the reader of
/// rows has made.
pub(crate) fn has_image(cell: &Value) -> bool {
    match cell {
        Value::String(text) => text.starts_with("data:image/") && Image::of_cell(cell).is_ok(),
        Value::Array(items) => items.iter().any(has_image),
        Value::Object(keys) => Image::of_cell(cell).is_ok() || keys.values().any(has_image),
        _ => false,
    }
}

/// Returns the images of a question, in order.
#[must_use]
pub fn images_of(question: &Question) -> Vec<Image> {
    let Question::Chat(conversation) = question else { return Vec::new() };
    conversation.image_parts().filter_map(|part| part.image.clone()).collect()
}

/// Returns a single question of a user, whose `images` precede its text.
#[must_use]
pub fn question_with_images(text: &str, images: Vec<Image>) -> Question {
    let mut conversation = Conversation::question(text);
    let parts = images.into_iter().map(|image| ImagePart { at: 0, image: Some(image) });
    conversation.messages[0].images = parts.collect();
    Question::Chat(conversation)
}

#[cfg(test)]
mod tests {
    use fleetune_images::encode::png;
    use fleetune_spec::vision::Size;
    use serde_json::json;

    use super::*;

    fn grey(level: u8) -> Image {
        Image::of_bytes(png(Size { width: 1, height: 1 }, &[level; 3]).unwrap()).unwrap()
    }

    /// Returns the text of a question with `|` for each of `count` images.
    fn placed(content: Value, count: u8) -> Result<String, String> {
        let message = Message::read(&json!({"role": "user", "content": content}))?;
        let mut conversation = Conversation::new(vec![message])?;
        let images = Vec::from_iter((0..count).map(grey));
        conversation.place_images(images.clone())?;
        assert_eq!(conversation.images(), Ok(images));
        Ok(conversation.messages[0].texts_around_images().join("|"))
    }

    #[test]
    fn images_take_parts_then_marks_then_the_start() {
        let mixed = json!(["é<image>b", {"type": "image"}, "c"]);
        assert_eq!(placed(mixed.clone(), 1).unwrap(), "é<image>b|c");
        assert_eq!(placed(mixed.clone(), 2).unwrap(), "é|b|c");
        assert_eq!(placed(json!("<image><image>a"), 2).unwrap(), "||a");
        assert_eq!(placed(json!("a"), 2).unwrap(), "||a");
        assert_eq!(placed(json!("<image>a"), 0).unwrap(), "<image>a");
        for (content, count) in [(mixed.clone(), 0), (mixed, 3), (json!("<image><image>"), 1)] {
            let refusal = placed(content, count).unwrap_err();
            assert!(refusal.contains("give one image for each"), "{refusal}");
        }
        let refusal = placed(json!("a"), ROW_IMAGES_MAX as u8 + 1).unwrap_err();
        assert!(refusal.contains("expected at most"), "{refusal}");
    }

    #[test]
    fn a_part_with_a_type_may_have_its_content_as_value() {
        let read =
            |role: &str, parts: Value| Message::read(&json!({"role": role, "content": parts}));
        let part = |kind: &str, value: &str| json!({"type": kind, "value": value});
        let image = part("image_url", &grey(7).to_data_url().unwrap());
        let asked = read("user", json!([part("text", "a"), image, part("text", "b")])).unwrap();
        assert_eq!(asked.texts_around_images(), ["a", "b"]);
        assert_eq!(asked.images[0].image, Some(grey(7)));
        let answer = read("assistant", json!([part("reasoning", "c"), part("text", "d")])).unwrap();
        assert_eq!(answer.value["reasoning_content"], "c");
        assert_eq!(answer.text(), "d");
        for (refused, why) in [
            (part("tool_call", "{}"), "give it in `tool_calls`"),
            (part("audio_url", "a.wav"), "not text but audio"),
            (json!({"from": "human", "value": "a"}), "not text"),
        ] {
            assert!(read("assistant", json!([refused])).is_err_and(|it| it.contains(why)), "{why}");
        }
    }

    #[test]
    fn images_keep_their_places_when_messages_are_joined() {
        let Question::Chat(mut asked) = question_with_images("b", vec![grey(0)]) else { panic!() };
        let mut later = asked.messages.remove(0);
        later.surround("a", "c");
        let mut first = Message::new(Role::Tool, "result");
        first.append("\n", &later);
        assert_eq!(first.texts_around_images(), ["result\na", "bc"]);
    }
}
