//! Reads the fields of one object inside a rule. An unknown, `null` or empty field is an error, because ignoring it could widen access.

use crate::index::{FieldError, describe_parse_error};
use sealane_route::validation::without_value;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::fmt::Display;

/// Limit on a policy's rules and on the items of each list, because every proxy stores them and scans them per connection.
/// The CRD has the same limit.
pub(super) const MAX_LIST_ITEMS: usize = 64;

/// The error for a `null` field. A template that loops over an empty list writes `null`, which must not mean "any".
pub(super) const NO_VALUE_ERROR: &str = "has no value; set one, or remove the field";

/// An object without `null` fields, and its path in the policy.
pub(super) struct Fields<'a> {
    path: String,
    values: &'a Map<String, Value>,
}

impl<'a> Fields<'a> {
    pub(super) fn new(path: String, value: &'a Value) -> Result<Self, FieldError> {
        let Some(values) = value.as_object() else {
            return Err(FieldError::new(path, "must be an object with fields"));
        };
        let fields = Fields { path, values };
        match values.iter().find(|(_, value)| value.is_null()) {
            Some((name, _)) => Err(fields.error_in(name, NO_VALUE_ERROR)),
            None => Ok(fields),
        }
    }

    pub(super) fn error(&self, reason: impl Display) -> FieldError {
        FieldError::new(&self.path, reason)
    }

    pub(super) fn error_in(&self, name: &str, reason: impl Display) -> FieldError {
        FieldError::new(self.path_of(name), reason)
    }

    pub(super) fn missing(&self, name: &str, remedy: &str) -> FieldError {
        self.error_in(name, format!("is missing; {remedy}"))
    }

    fn path_of(&self, name: &str) -> String {
        format!("{}.{name:.80}", self.path)
    }

    pub(super) fn names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.values.keys().map(String::as_str)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub(super) fn is_list(&self, name: &str) -> bool {
        self.values.get(name).is_some_and(Value::is_array)
    }

    /// Fails if the object has one of these fields.
    pub(super) fn forbid(&self, names: &[&str], reason: &str) -> Result<(), FieldError> {
        names.iter().find(|name| self.has(name)).map_or(Ok(()), |name| Err(self.error_in(name, reason)))
    }

    /// Fails if the object has a field that is in none of these groups.
    pub(super) fn allow_only(&self, groups: &[&[&str]]) -> Result<(), FieldError> {
        let known = groups.concat();
        let Some(name) = self.names().find(|name| !known.contains(name)) else { return Ok(()) };
        Err(self.error(format!("unknown field `{name:.80}`, expected one of `{}`", known.join("`, `"))))
    }

    pub(super) fn object(&self, name: &str) -> Result<Option<Fields<'a>>, FieldError> {
        self.values.get(name).map(|value| Fields::new(self.path_of(name), value)).transpose()
    }

    /// Reads a list of 1 to `limit` objects. The result is empty if the field is missing.
    pub(super) fn objects(&self, name: &str, limit: usize) -> Result<Vec<Fields<'a>>, FieldError> {
        self.items(name, limit, Fields::new)
    }

    /// Reads a text or a number.
    pub(super) fn scalar<T: Deserialize<'a>, R, E: Display>(
        &self,
        name: &str,
        parse: impl Fn(T) -> Result<R, E>,
    ) -> Result<Option<R>, FieldError> {
        self.values.get(name).map(|value| parse_scalar(&self.path_of(name), value, &parse)).transpose()
    }

    /// Reads a list of texts or numbers. The result is empty if the field is missing.
    pub(super) fn list<T: Deserialize<'a>, R, E: Display>(
        &self,
        name: &str,
        parse: impl Fn(T) -> Result<R, E>,
    ) -> Result<Vec<R>, FieldError> {
        self.list_up_to(name, MAX_LIST_ITEMS, parse)
    }

    /// Like [`Self::list`], with another limit.
    pub(super) fn list_up_to<T: Deserialize<'a>, R, E: Display>(
        &self,
        name: &str,
        limit: usize,
        parse: impl Fn(T) -> Result<R, E>,
    ) -> Result<Vec<R>, FieldError> {
        self.items(name, limit, |path, item| parse_scalar(&path, item, &parse))
    }

    /// An empty list is an error: it looks as if it matched nothing, but would match everything.
    fn items<R>(
        &self,
        name: &str,
        limit: usize,
        parse: impl Fn(String, &'a Value) -> Result<R, FieldError>,
    ) -> Result<Vec<R>, FieldError> {
        let Some(value) = self.values.get(name) else { return Ok(Vec::new()) };
        let items = value.as_array().ok_or_else(|| self.error_in(name, "must be a list, as in [a, b]"))?;
        if items.is_empty() || items.len() > limit {
            let reason = format!("has {} items; it must have 1 to {limit}, or be omitted", items.len());
            return Err(self.error_in(name, reason));
        }
        let path = self.path_of(name);
        items.iter().enumerate().map(|(at, item)| parse(format!("{path}[{at}]"), item)).collect()
    }
}

fn parse_scalar<'a, T: Deserialize<'a>, R, E: Display>(
    path: &str,
    value: &'a Value,
    parse: impl Fn(T) -> Result<R, E>,
) -> Result<R, FieldError> {
    let typed = T::deserialize(value).map_err(|error| {
        let reason =
            if path.contains(".claims") { without_value(error.to_string()) } else { error.to_string() };
        FieldError::new(path, describe_parse_error(&reason))
    })?;
    parse(typed).map_err(|reason| FieldError::new(path, reason))
}

/// Why a text or a number is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum ValueError {
    #[error("{0} is not a port (1 to 65535)")]
    Port(i64),
    #[error("must have 1 to {0} bytes")]
    Length(usize),
    #[error("must be {0}")]
    Expected(&'static str),
    #[error(
        "{0:?} is not a SPIFFE ID such as spiffe://east.example/ns/shop/sa/web, in which * matches any sequence of characters"
    )]
    Identity(String),
}

pub(super) fn port(number: i64) -> Result<u16, ValueError> {
    u16::try_from(number).ok().filter(|port| *port != 0).ok_or(ValueError::Port(number))
}

/// A parser for a text of 1 to `limit` bytes.
pub(super) fn text_up_to(limit: usize) -> impl Fn(String) -> Result<String, ValueError> {
    move |text| (1..=limit).contains(&text.len()).then_some(text).ok_or(ValueError::Length(limit))
}
