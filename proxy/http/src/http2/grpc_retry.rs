//! The headers that govern the retries of a gRPC call, as in gRPC's proposal A6.

use http::{HeaderMap, HeaderName, HeaderValue};
use sealane_balance::retry::Pushback;
use std::time::Duration;
use tokio::time::Instant;

static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
static PUSHBACK: HeaderName = HeaderName::from_static("grpc-retry-pushback-ms");
static PREVIOUS_ATTEMPTS: HeaderName = HeaderName::from_static("grpc-previous-rpc-attempts");

/// The units of `grpc-timeout`, from the finest.
const UNITS: [(char, Duration); 6] = [
    ('n', Duration::from_nanos(1)),
    ('u', Duration::from_micros(1)),
    ('m', Duration::from_millis(1)),
    ('S', Duration::from_secs(1)),
    ('M', Duration::from_secs(60)),
    ('H', Duration::from_secs(3600)),
];
/// `grpc-timeout` has at most eight digits.
const MAX_TIMEOUT_VALUE: u128 = 99_999_999;

fn number(value: &HeaderValue) -> Option<u32> {
    value.to_str().ok()?.parse().ok()
}

/// The deadline of a call that begins now; `None` without a valid `grpc-timeout`.
pub(super) fn deadline(request: &HeaderMap) -> Option<Instant> {
    let text = request.get(&TIMEOUT)?.to_str().ok()?;
    let timeout = UNITS
        .iter()
        .find_map(|(letter, unit)| unit.checked_mul(text.strip_suffix(*letter)?.parse().ok()?))?;
    Instant::now().checked_add(timeout)
}

/// Sets `grpc-timeout`, rounded down in the finest unit that fits.
pub(super) fn set_timeout(request: &mut HeaderMap, timeout: Duration) {
    let mut values = UNITS.iter().map(|(letter, unit)| (timeout.as_nanos() / unit.as_nanos(), *letter));
    let (value, letter) =
        values.find(|(value, _)| *value <= MAX_TIMEOUT_VALUE).unwrap_or((MAX_TIMEOUT_VALUE, 'H'));
    if let Ok(value) = HeaderValue::try_from(format!("{value}{letter}")) {
        request.insert(&TIMEOUT, value);
    }
}

/// Adds one to `grpc-previous-rpc-attempts`, which the client's own retries may have set.
pub(super) fn count_attempt(request: &mut HeaderMap) {
    let earlier = request.get(&PREVIOUS_ATTEMPTS).and_then(number).unwrap_or(0);
    request.insert(&PREVIOUS_ATTEMPTS, earlier.saturating_add(1).into());
}

/// The server's pushback. A negative or invalid value forbids a retry.
pub(super) fn pushback(response: &HeaderMap) -> Option<Pushback> {
    let delay_ms = number(response.get(&PUSHBACK)?);
    Some(delay_ms.map_or(Pushback::Stop, |ms| Pushback::Delay(Duration::from_millis(ms.into()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timeout_is_read_in_any_unit_and_written_in_eight_digits() {
        for (written, expected) in [
            ("5n", Some("5n")),
            ("100m", Some("100000u")),
            ("2M", Some("120000m")),
            ("99999999H", Some("99999999H")),
            ("", None),
            ("S", None),
            ("-1S", None),
            ("1s", None),
        ] {
            let mut headers = HeaderMap::from_iter([(TIMEOUT.clone(), HeaderValue::from_static(written))]);
            let is_valid = deadline(&headers)
                .inspect(|deadline| set_timeout(&mut headers, *deadline - Instant::now()))
                .is_some();
            assert_eq!(is_valid.then(|| headers[&TIMEOUT].to_str().unwrap()), expected);
        }
    }
}
