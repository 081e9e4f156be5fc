//! The difference between two versions of a `spec`, by field.
//!
//! The original values are compared and the redacted ones are printed, so a changed secret shows as changed.

use super::redact_as;
use super::schema::{SPEC, Schema};
use serde_json::Value;
use std::collections::BTreeSet;

/// Fields that would make a description longer than this are only counted.
const MAX_DESCRIPTION_BYTES: usize = 1_400;
/// The maximum length of one printed value or path.
const MAX_VALUE_BYTES: usize = 400;
/// A longer list of scalars is compared item by item.
const MAX_INLINE_LIST_BYTES: usize = 100;

/// Describes a change, such as `rules[0].timeouts.request: 5s -> 50ms`. If one version is `None`, it lists the fields of the other,
/// except for the parents.
#[must_use]
pub fn describe_difference(old: Option<&Value>, new: Option<&Value>) -> String {
    let mut diff = SpecDiff { has_both: old.is_some() && new.is_some(), text: String::new(), omitted: 0 };
    let empty = Value::Object(serde_json::Map::new());
    diff.compare("", old.or(Some(&empty)), new.or(Some(&empty)), &SPEC);
    match diff.omitted {
        0 => diff.text,
        more => format!("{}; and {more} more", diff.text),
    }
}

struct SpecDiff {
    has_both: bool,
    text: String,
    omitted: usize,
}

impl SpecDiff {
    fn compare(&mut self, path: &str, old: Option<&Value>, new: Option<&Value>, schema: &'static Schema) {
        if old == new || !self.has_both && matches!(path, "parentRefs" | "targetRef") {
            return;
        }
        let versions = || old.into_iter().chain(new);
        let is_long = |list: &Value| list[0].is_object() || list.to_string().len() > MAX_INLINE_LIST_BYTES;
        let is_list = versions().all(Value::is_array) && !matches!(schema, Schema::Secret);
        let has_fields = versions().all(Value::is_object) && schema.has_fields();
        let is_cut_off = |value: &Value| render(&redact_as(value, schema)).len() > MAX_VALUE_BYTES;
        if is_list && versions().any(is_long) {
            self.compare_lists(path, items(old), items(new), schema);
        } else if has_fields && (versions().count() == 2 || versions().any(is_cut_off)) {
            let names: BTreeSet<_> = versions().filter_map(Value::as_object).flat_map(|o| o.keys()).collect();
            for name in names {
                let (shown, schema) = schema.field(name);
                let path = if path.is_empty() { shown.to_owned() } else { format!("{path}.{shown}") };
                self.compare(&path, old.and_then(|o| o.get(name)), new.and_then(|o| o.get(name)), schema);
            }
        } else {
            let show = |value: &Value| render(&redact_as(value, schema));
            self.push(path, old.map(show), new.map(show));
        }
    }

    /// Skips the common end, so that an inserted or removed item does not make all later items differ.
    fn compare_lists(&mut self, path: &str, old: &[Value], new: &[Value], schema: &'static Schema) {
        let common = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
        let (old, new) = (&old[..old.len() - common], &new[..new.len() - common]);
        for index in 0..old.len().max(new.len()) {
            self.compare(&format!("{path}[{index}]"), old.get(index), new.get(index), schema);
        }
    }

    fn push(&mut self, path: &str, old: Option<String>, new: Option<String>) {
        let show = |value: Option<String>| value.as_deref().map_or_else(|| "(none)".to_owned(), shorten);
        let values = match self.has_both {
            false => show(old.or(new)),
            true if old == new => format!("changed {}", show(new)),
            true => format!("{} -> {}", show(old), show(new)),
        };
        let path = shorten(if path.is_empty() { "spec" } else { path });
        if self.omitted > 0 || self.text.len() + path.len() + values.len() > MAX_DESCRIPTION_BYTES {
            self.omitted += 1;
        } else {
            let separator = if self.text.is_empty() { "" } else { "; " };
            self.text.extend([separator, &path, ": ", &values]);
        }
    }
}

fn items(list: Option<&Value>) -> &[Value] {
    list.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Prints a value in YAML's flow style, with sorted keys.
fn render(value: &Value) -> String {
    match value {
        Value::String(text) if !text.is_empty() => text.clone(),
        Value::Array(items) => format!("[{}]", items.iter().map(render).collect::<Vec<_>>().join(", ")),
        Value::Object(fields) => {
            let mut fields: Vec<_> =
                fields.iter().map(|(name, value)| format!("{name}: {}", render(value))).collect();
            fields.sort();
            format!("{{{}}}", fields.join(", "))
        }
        other => other.to_string(),
    }
}

fn shorten(text: &str) -> String {
    let end = text.floor_char_boundary(MAX_VALUE_BYTES);
    format!("{}{}", &text[..end], if end < text.len() { "..." } else { "" })
}
