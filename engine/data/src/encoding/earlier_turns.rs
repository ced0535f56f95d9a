//! Rows for the answers of a chat that its template rewrites once later messages follow, as that of Qwen3 does.
//! Such an answer is learned from the conversation up to it, which is also what a server gives the model.

use std::mem::take;

use super::encode::{EncodedSample, Encoder};
use super::remarks::Remark;
use crate::chat::conversation::Conversation;
use crate::format::Sample;
use crate::{BasicError, Result};

/// A chat whose answers may need rows of their own.
pub(super) struct Chat {
    conversation: Conversation,
    completion_from: Option<usize>,
}

impl Chat {
    /// Copies a sample if a later message follows one of its answers.
    pub(super) fn of(sample: &Sample) -> Option<Self> {
        let Sample::Chat { conversation, completion_from } = sample else { return None };
        let first =
            conversation.assistant_turns().find(|it| *it >= completion_from.unwrap_or(0))?;
        (first + 1 < conversation.messages.len()).then(|| {
            let mut conversation = conversation.clone();
            conversation.keep_numbers();
            Self { conversation, completion_from: *completion_from }
        })
    }

    /// Returns rows for the turns that the row of the `whole` chat has lost, the latest first. That row keeps as
    /// lost only those which the template refuses as last turns too.
    pub(super) fn earlier_turns(
        &self,
        whole: &mut EncodedSample,
        encoder: &Encoder,
    ) -> Result<Vec<EncodedSample>> {
        let (mut wanted, mut rows) = (take(&mut whole.lost), Vec::new());
        while let Some(last) = wanted.iter().copied().max() {
            let is_lost = match encoder.encode_sample(self.up_to(last, &wanted)) {
                Ok(mut row) => {
                    wanted = take(&mut row.lost);
                    row.remarks.push(Remark::EarlierTurn);
                    rows.push(row);
                    wanted.contains(&last)
                }
                Err(BasicError::Input(_)) => true,
                Err(error) => return Err(error),
            };
            if is_lost {
                whole.lost.insert(0, last);
            }
            wanted.retain(|number| *number < last);
        }
        Ok(rows)
    }

    /// Returns the chat up to the message with the number `last`, in which only the turns `wanted` are learned.
    fn up_to(&self, last: usize, wanted: &[usize]) -> Sample {
        let mut conversation = self.conversation.clone();
        let end = conversation.messages.iter().rposition(|it| it.number == Some(last));
        conversation.messages.truncate(end.map_or(usize::MAX, |end| end + 1));
        for message in &mut conversation.messages {
            message.learned &= message.number.is_some_and(|number| wanted.contains(&number));
        }
        Sample::Chat { conversation, completion_from: self.completion_from }
    }
}
