//! The subject of a refused request, for the audit log.

use fleetune_proto::routes::rule::Rule;
use fleetune_proto::v1;
use prost::Message as _;
use serde_json::Value;

/// Returns the number of a job, or the name, with which the message in a gRPC frame begins. It is
/// empty for a message that has neither.
pub(super) fn of_frame(frame: &[u8], rule: Rule) -> String {
    // The frame begins with a flag and a length.
    let message = frame.get(5..).unwrap_or_default();
    let subject = if rule.is_json { of_json(message) } else { of_protobuf(message) };
    subject.unwrap_or_default()
}

fn of_json(message: &[u8]) -> Option<String> {
    let first = match serde_json::from_slice::<Value>(message).ok()? {
        Value::Object(fields) => fields.into_iter().next()?.1,
        whole => whole,
    };
    match first {
        Value::String(name) => Some(name),
        Value::Number(job) => Some(job.to_string()),
        _ => None,
    }
}

fn of_protobuf(message: &[u8]) -> Option<String> {
    match v1::JobRequest::decode(message) {
        Ok(request) if request.job > 0 => Some(request.job.to_string()),
        _ => Some(v1::AgentRequest::decode(message).ok()?.agent),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_subject_is_the_request_or_its_first_field() {
        assert_eq!(of_json(b"7").as_deref(), Some("7"));
        assert_eq!(of_json(br#"{"sweep": "ranks", "change": {}}"#).as_deref(), Some("ranks"));
        assert_eq!(of_json(b"{"), None);
    }
}
