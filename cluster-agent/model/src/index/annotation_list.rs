//! Parses the comma-separated annotations that configure a proxy.
//!
//! Invariant: a list is valid or invalid as a whole. A worker's capture rules and its callers both use this parser, so they
//! exclude the same ports.

use std::num::NonZeroU16;

/// Limit on the items of one annotation. Each becomes a sidecar argument or a kernel rule.
const MAX_LIST_ITEMS: usize = 64;

/// Why an annotation is not a valid list. The first field is the annotation's name.
#[derive(Debug, thiserror::Error)]
pub enum AnnotationListError<E> {
    /// The list has too many items.
    #[error("{0} lists {1} items: at most {MAX_LIST_ITEMS} are allowed")]
    TooLong(String, usize),
    /// An item is invalid.
    #[error("{0}: {1}")]
    InvalidItem(String, E),
}

/// An item that is not a port number.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a port")]
pub struct InvalidPortItem(String);

/// Parses the value `text` of the annotation `name`.
///
/// # Errors
/// Fails if there are too many items, or if `parse_item` fails for one.
pub fn parse<T, E>(
    name: &str,
    text: &str,
    parse_item: impl Fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, AnnotationListError<E>> {
    let items: Vec<&str> = text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect();
    if items.len() > MAX_LIST_ITEMS {
        return Err(AnnotationListError::TooLong(name.to_owned(), items.len()));
    }
    let parsed: Result<_, E> = items.into_iter().map(parse_item).collect();
    parsed.map_err(|error| AnnotationListError::InvalidItem(name.to_owned(), error))
}

/// Parses one item of a list of ports.
///
/// # Errors
/// Fails unless it is a number from 1 to 65535.
pub fn port(item: &str) -> Result<NonZeroU16, InvalidPortItem> {
    item.parse().map_err(|_| InvalidPortItem(item.to_owned()))
}
