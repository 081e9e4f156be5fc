//! Kubernetes' syntax of label keys, label values and application protocols.

/// The maximum length of a key's name (without its prefix) and of a label value.
const MAX_NAME_LEN: usize = 63;
/// The maximum length of a label or annotation key's prefix.
const MAX_PREFIX_LEN: usize = 253;

/// Whether an API server accepts `text` as an `appProtocol`, which has the syntax of a label key.
pub(crate) fn is_protocol(text: &str) -> bool {
    is_key(text)
}

/// Whether `key` is a valid label or annotation key: `NAME` or `PREFIX/NAME`, where the prefix is a DNS name.
pub(crate) fn is_key(key: &str) -> bool {
    match key.split_once('/') {
        None => is_name_segment(key),
        Some((prefix, name)) => {
            prefix.len() <= MAX_PREFIX_LEN && prefix.split('.').all(is_dns_label) && is_name_segment(name)
        }
    }
}

/// Whether `part` is a DNS label. Only the whole prefix has a length limit.
fn is_dns_label(part: &str) -> bool {
    is_framed(part, |byte| byte.is_ascii_lowercase() || byte.is_ascii_digit(), |byte| byte == b'-')
}

pub(crate) fn is_name_segment(text: &str) -> bool {
    text.len() <= MAX_NAME_LEN
        && is_framed(text, |byte| byte.is_ascii_alphanumeric(), |byte| b"-_.".contains(&byte))
}

/// Whether `text` starts and ends with a byte that the predicate `ends` accepts, and has only bytes that `ends` or `others`
/// accepts.
fn is_framed(text: &str, ends: impl Fn(u8) -> bool, others: impl Fn(u8) -> bool) -> bool {
    let bytes = text.as_bytes();
    let framed = |end: Option<&u8>| end.is_some_and(|byte| ends(*byte));
    framed(bytes.first()) && framed(bytes.last()) && bytes.iter().all(|byte| ends(*byte) || others(*byte))
}
