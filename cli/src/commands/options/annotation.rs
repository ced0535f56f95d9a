//! Parsers of tags and notes on the command line.

use fleetune_shared::{Annotation, AnnotationError};

pub(crate) fn parse_tag(text: &str) -> Result<String, AnnotationError> {
    Annotation::new([text.into()], String::new()).check().map(|()| text.into())
}

pub(crate) fn parse_note(text: &str) -> Result<String, AnnotationError> {
    Annotation::new([], text.into()).check().map(|()| text.into())
}
