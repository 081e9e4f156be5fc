//! The schemas of a provider's types (arguments and blocks), read from CDK Terrain packages.
//!
//! These packages are generated from the providers' own schemas. Each type is a JavaScript class whose comments and calls
//! have everything that Terraform checks.

mod source;

use anyhow::Result;
use serde_json::{Value, json};
use source::{Field, Input, Kind, Source};

/// The maximum nesting depth of blocks. Some schemas are recursive.
const DEPTH: usize = 8;

/// The schema of a block's body.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Block {
    /// The block's attributes, written `name = value`.
    pub attributes: Vec<Attribute>,
    /// The nested blocks, written `name { … }`.
    pub blocks: Vec<Nested>,
}

/// An argument or a computed attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attribute {
    /// The attribute's name.
    pub name: String,
    /// Whether the attribute must be set.
    pub required: bool,
    /// Whether the attribute may be set.
    pub optional: bool,
    /// Whether the provider computes it if it is not set.
    pub computed: bool,
    /// Whether it is never stored in the state.
    pub write_only: bool,
    /// The attribute's type.
    pub shape: Shape,
}

/// The type of an attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shape {
    /// A plain value, with its type in Terraform's JSON notation.
    Plain(Value),
    /// Nested objects with their own attributes.
    Nested(Mode, Vec<Attribute>),
}

/// A nested block of a schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Nested {
    /// The nested block's name.
    pub name: String,
    /// The nesting mode.
    pub mode: Mode,
    /// The minimum number of blocks.
    pub least: i64,
    /// The maximum number of blocks, or 0 for no limit.
    pub most: i64,
    /// The schema of its body.
    pub block: Block,
}

/// How nested objects are collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// A single nested object.
    Single,
    /// An ordered list of nested objects.
    List,
    /// An unordered set of nested objects.
    Set,
    /// A map of nested objects by name.
    Map,
}

impl Block {
    /// Parses the schema of a type, or of a provider's configuration, from its JavaScript.
    ///
    /// # Errors
    /// Fails if the text has no such class.
    pub fn read(javascript: &str) -> Result<Self> {
        let source = Source::read(javascript)?;
        Ok(build(&source, source.main(), source.inputs(""), 0))
    }

    /// Converts nested blocks to attributes.
    fn flat(self) -> Vec<Attribute> {
        let nested = self.blocks.into_iter().map(|nested| Attribute {
            name: nested.name,
            required: nested.least > 0,
            optional: nested.least == 0,
            computed: false,
            write_only: false,
            shape: Shape::Nested(nested.mode, nested.block.flat()),
        });
        self.attributes.into_iter().chain(nested).collect()
    }
}

/// The packages' `isBlock` does not distinguish blocks from object attributes, so use the order: attributes come first, and
/// no block precedes a plain attribute.
fn build(source: &Source, fields: &[Field], inputs: &[(String, Input)], depth: usize) -> Block {
    let kinds: Vec<Kind> = fields.iter().map(|field| field.kind(inputs)).collect();
    let plain = kinds.iter().rposition(|kind| matches!(kind, Kind::Plain(_)));
    let mut built = Block::default();
    for (index, (field, kind)) in fields.iter().zip(kinds).enumerate() {
        if source.is_provider() && field.name == "alias" {
            continue;
        }
        let input = inputs.iter().find(|(name, _)| *name == field.name).map(|(_, input)| input);
        let (class, set) = match kind {
            Kind::Plain(kind) => {
                built.attributes.push(attribute(source, field, depth, Shape::Plain(kind)));
                continue;
            }
            Kind::Class(_, _) if depth == DEPTH => {
                built.attributes.push(attribute(source, field, depth, Shape::Plain(json!("dynamic"))));
                continue;
            }
            Kind::Class(class, set) => (class, set),
        };
        let (structure, many) = source.structure(&class);
        let block = build(source, &source.fields(structure), source.inputs(structure), depth + 1);
        let mode = input.and_then(Input::mode).unwrap_or(if set { Mode::Set } else { many });
        if input.is_some_and(|input| input.block) && plain.is_none_or(|plain| index > plain) {
            let listed = mode != Mode::Single;
            built.blocks.push(Nested {
                name: field.name.clone(),
                mode,
                least: i64::from(field.required && listed),
                most: i64::from(many == Mode::Single && listed),
                block,
            });
        } else if field.optional || field.required {
            let shape = Shape::Nested(mode, block.flat());
            built.attributes.push(attribute(source, field, depth, shape));
        } else {
            let shape = Shape::Plain(type_of(mode, &block.flat()));
            built.attributes.push(attribute(source, field, depth, shape));
        }
    }
    built
}

fn attribute(source: &Source, field: &Field, depth: usize, shape: Shape) -> Attribute {
    Attribute {
        name: field.name.clone(),
        required: field.required,
        optional: field.optional,
        computed: field.computed,
        write_only: depth == 0 && source.is_write_only(&field.name),
        shape,
    }
}

/// The Terraform type of objects with these attributes.
fn type_of(mode: Mode, attributes: &[Attribute]) -> Value {
    let types = attributes.iter().map(|attribute| {
        let value = match &attribute.shape {
            Shape::Plain(value) => value.clone(),
            Shape::Nested(mode, attributes) => type_of(*mode, attributes),
        };
        (attribute.name.clone(), value)
    });
    let object = json!(["object", Value::Object(types.collect())]);
    match mode {
        Mode::Single => object,
        Mode::List => json!(["list", object]),
        Mode::Set => json!(["set", object]),
        Mode::Map => json!(["map", object]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: &str = include_str!("schema/rule.js");

    fn plain(name: &str, flags: &str, kind: Value) -> Attribute {
        Attribute {
            name: name.to_owned(),
            required: flags.contains('r'),
            optional: flags.contains('o'),
            computed: flags.contains('c'),
            write_only: flags.contains('w'),
            shape: Shape::Plain(kind),
        }
    }

    #[test]
    fn a_class_tells_attributes_and_blocks() {
        let status = json!(["list", ["object", {"address": "string"}]]);
        let port = Block { attributes: vec![plain("number", "r", json!("number"))], blocks: Vec::new() };
        let expected = Block {
            attributes: vec![
                plain("id", "c", json!("string")),
                plain("key_wo", "ow", json!("string")),
                plain("names", "o", json!(["set", "string"])),
                plain("status", "c", status),
                plain("tags", "o", json!(["map", "string"])),
            ],
            blocks: vec![Nested {
                name: "port".to_owned(),
                mode: Mode::List,
                least: 1,
                most: 1,
                block: port,
            }],
        };
        assert_eq!(Block::read(RULE).unwrap(), expected);
        assert!(Block::read("class Rule {\n}\n").is_err());
    }
}
