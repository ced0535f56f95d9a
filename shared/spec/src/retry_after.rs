//! The header `Retry-After` (RFC 9110, section 10.2.3).

use std::time::{Duration, SystemTime};

use http::HeaderMap;
use http::header::RETRY_AFTER;

/// Returns the pause that a reply asks for: seconds, which Discord gives with decimals, or the time
/// from `now` to a date.
#[must_use]
pub fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(now).ok(),
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_pause_is_seconds_or_a_later_date() {
        let now = httpdate::parse_http_date("Mon, 02 Mar 2026 10:00:00 GMT").unwrap();
        assert_eq!(retry_after(&HeaderMap::new(), now), None);
        for (text, expected_ms) in [
            ("10", Some(10_000)),
            ("0.5", Some(500)),
            ("-1", None),
            ("inf", None),
            ("soon", None),
            ("Mon, 02 Mar 2026 10:00:30 GMT", Some(30_000)),
            ("Mon, 02 Mar 2026 09:00:00 GMT", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, HeaderValue::from_static(text))]);
            assert_eq!(
                retry_after(&headers, now),
                expected_ms.map(Duration::from_millis),
                "{text}"
            );
        }
    }
}
