//! Reads a spec type from JSON. It is stricter than `serde_json`: it rejects a `null` field, and a list in place of an object.
//! Every error has the path of its field.

use super::field_path::FieldPath;
use crate::validation::{SpecError, without_value};
use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::{Map, Value};
use std::fmt::Display;

/// The error for a `null` field. A template that loops over an empty list writes `null`, which must not mean "any".
pub const NO_VALUE_ERROR: &str = "has no value; set one, or remove the field";
const NOT_AN_OBJECT_ERROR: &str = "must be an object with fields";

/// The valid top-level fields of a `spec`. An invalid policy still needs them, because it keeps its mode and its selector.
#[derive(Debug, Default)]
pub struct PartialSpec<T> {
    /// The spec, in which the invalid fields are unset.
    pub valid: T,
    /// The errors in known fields.
    pub invalid: Vec<SpecError>,
    /// The unknown fields. They are errors too, since they may have been meant to restrict access.
    pub unknown: Vec<SpecError>,
}

/// Reads each top-level field of a `spec` by itself. `check` sees it first, and can report a mistake with a better hint.
pub(super) fn read_partial<T: DeserializeOwned + Default>(
    spec: &Value,
    check: impl Fn(&str, &Value) -> Result<(), SpecError>,
) -> PartialSpec<T> {
    let (path, known, mut partial) = (FieldPath::spec(), field_names::<T>(), PartialSpec::default());
    let Some(fields) = spec.as_object() else {
        partial.invalid.extend((!spec.is_null()).then(|| path.error(NOT_AN_OBJECT_ERROR)));
        return partial;
    };
    let read = |fields: &[(&String, &Value)]| {
        let entries = Entries { rest: fields.iter().copied(), current: None };
        T::deserialize(MapAccessDeserializer::new(entries)).map_err(|error| error.at(&path))
    };
    let mut valid = Vec::new();
    for (name, value) in known.iter().filter_map(|name| fields.get_key_value(*name)) {
        // The default `mode`, `Enforce`, is the strictest one, so a `null` mode is safe to treat as unset.
        if name == "mode" && value.is_null() {
            continue;
        }
        match check(name, value).and_then(|()| read(&[(name, value)])) {
            Ok(_) => valid.push((name, value)),
            Err(error) => partial.invalid.push(error),
        }
    }
    match read(&valid) {
        Ok(spec) => partial.valid = spec,
        Err(error) => partial.invalid.push(error),
    }
    let unknown = fields.keys().filter(|name| !known.contains(&name.as_str()));
    let reason = "is not a field that this version of Sealane knows";
    partial.unknown.extend(unknown.map(|name| SpecError::new(format!("{path}.{name}"), reason)));
    partial
}

/// Reads the value at `path`.
pub(super) fn read<T: DeserializeOwned>(path: &FieldPath, value: &Value) -> Result<T, SpecError> {
    T::deserialize(Reader(value)).map_err(|error| error.at(path))
}

/// The names of a struct's fields, as users write them.
pub(super) fn field_names<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut names: &[&str] = &[];
    // The probe always fails, after it has seen the names.
    let _ = T::deserialize(FieldNameProbe(&mut names));
    names
}

/// An object without `null` fields, for checks of its field names.
pub(super) struct JsonObject<'a> {
    pub(super) path: FieldPath,
    pub(super) fields: &'a Map<String, Value>,
}

impl<'a> JsonObject<'a> {
    pub(super) fn new(path: FieldPath, value: &'a Value) -> Result<Self, SpecError> {
        let fields = value.as_object().ok_or_else(|| path.error(NOT_AN_OBJECT_ERROR))?;
        match fields.iter().find(|(_, value)| value.is_null()) {
            Some((name, _)) => Err(path.field(name).error(NO_VALUE_ERROR)),
            None => Ok(JsonObject { path, fields }),
        }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.fields.contains_key(name)
    }

    pub(super) fn object(&self, name: &str) -> Result<Option<JsonObject<'a>>, SpecError> {
        self.fields.get(name).map(|value| JsonObject::new(self.path.field(name), value)).transpose()
    }

    /// Fails if the object has one of these fields.
    pub(super) fn forbid(&self, names: &[&str], reason: &str) -> Result<(), SpecError> {
        names
            .iter()
            .find(|name| self.has(name))
            .map_or(Ok(()), |name| Err(self.path.field(name).error(reason)))
    }

    /// Fails if the object has a field that is in none of these groups.
    pub(super) fn allow_only(&self, groups: &[&[&str]]) -> Result<(), SpecError> {
        let known = groups.concat();
        let Some(name) = self.fields.keys().find(|name| !known.contains(&name.as_str())) else {
            return Ok(());
        };
        Err(self.path.error(format!("unknown field `{name:.80}`, expected one of `{}`", known.join("`, `"))))
    }
}

/// An error whose path is relative to the value that is being read.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct ReadError(#[from] SpecError);

impl ReadError {
    fn at(self, parent: &FieldPath) -> SpecError {
        let field = format!("{parent}{}", self.0.field);
        // The value of a claim may be secret.
        let reason = if field.contains(".claims") { without_value(self.0.reason) } else { self.0.reason };
        SpecError::new(field, reason)
    }
}

impl de::Error for ReadError {
    fn custom<T: Display>(reason: T) -> Self {
        ReadError(SpecError::new("", reason))
    }
}

struct Reader<'a>(&'a Value);

impl<'de> Deserializer<'de> for Reader<'de> {
    type Error = ReadError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        self.0.deserialize_any(visitor).map_err(de::Error::custom)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        visitor.visit_some(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        let Some(items) = self.0.as_array() else {
            return Err(de::Error::custom("must be a list, as in [a, b]"));
        };
        visitor.visit_seq(Items(items.iter().enumerate()))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        let object = JsonObject::new(FieldPath::default(), self.0)?;
        visitor.visit_map(Entries { rest: object.fields.iter(), current: None })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        JsonObject::new(FieldPath::default(), self.0)?.allow_only(&[names])?;
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        match self.0.as_str().filter(|text| variants.contains(text)) {
            Some(variant) => visitor.visit_enum(StrDeserializer::new(variant)),
            None => Err(de::Error::custom(format!(
                "{:.80} is not one of {}",
                self.0.to_string(),
                variants.join(", ")
            ))),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct newtype_struct tuple
        tuple_struct identifier ignored_any
    }
}

struct Items<I>(I);

impl<'de, I: Iterator<Item = (usize, &'de Value)>> SeqAccess<'de> for Items<I> {
    type Error = ReadError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, ReadError> {
        let Some((at, item)) = self.0.next() else { return Ok(None) };
        Ok(Some(seed.deserialize(Reader(item)).map_err(|error| error.at(&FieldPath::default().item(at)))?))
    }
}

struct Entries<'de, I> {
    rest: I,
    current: Option<(&'de String, &'de Value)>,
}

impl<'de, I: Iterator<Item = (&'de String, &'de Value)>> MapAccess<'de> for Entries<'de, I> {
    type Error = ReadError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, ReadError> {
        self.current = self.rest.next();
        self.current.map(|(name, _)| seed.deserialize(StrDeserializer::new(name))).transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, ReadError> {
        let (name, value) = self.current.take().expect("serde reads a key before its value");
        let read = if value.is_null() {
            Err(de::Error::custom(NO_VALUE_ERROR))
        } else {
            seed.deserialize(Reader(value))
        };
        Ok(read.map_err(|error| error.at(&FieldPath::default().field(name)))?)
    }
}

/// Records the field names that a derived `Deserialize` passes to its deserializer.
struct FieldNameProbe<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldNameProbe<'_> {
    type Error = ReadError;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, ReadError> {
        Err(de::Error::custom("the probe has no value"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        *self.0 = names;
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct seq
        tuple tuple_struct map enum identifier ignored_any
    }
}
