//! The schemas of a provider's types (arguments and blocks), read from CDK Terrain packages.
//!
//! The CDK Terrain packages are generated from the providers' own schemas. Each type is a JavaScript class, whose comments
//! and calls contain all schema information that Terraform checks.

mod source;

use anyhow::Result;
use serde_json::{Value, json};
use source::{FieldInput, FieldKind, SchemaSource, SourceField};

/// The maximum nesting depth of blocks. Some schemas are recursive.
const MAX_DEPTH: usize = 8;

/// The schema of a block's body.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SchemaBlock {
    /// The block's attributes, written `name = value`.
    pub attributes: Vec<SchemaAttribute>,
    /// The nested blocks, written `name { … }`.
    pub blocks: Vec<NestedSchemaBlock>,
}

/// An argument or a computed attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaAttribute {
    /// The attribute's name.
    pub name: String,
    /// Whether the attribute must be set.
    pub required: bool,
    /// Whether the attribute may be set.
    pub optional: bool,
    /// Whether the provider computes the attribute's value if it is not set.
    pub computed: bool,
    /// Whether the attribute is write-only, and so never stored in the Terraform state.
    pub write_only: bool,
    /// The attribute's type.
    pub shape: AttributeType,
}

/// The type of an attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttributeType {
    /// A plain value, with its type in Terraform's JSON notation.
    Plain(Value),
    /// Nested objects with their own attributes.
    Nested(NestingMode, Vec<SchemaAttribute>),
}

/// A nested block of a schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NestedSchemaBlock {
    /// The nested block's name.
    pub name: String,
    /// Whether the nested blocks form a single object, a list, a set or a map.
    pub mode: NestingMode,
    /// The minimum number of blocks.
    pub min_items: i64,
    /// The maximum number of blocks, or 0 for no limit.
    pub max_items: i64,
    /// The schema of the nested block's body.
    pub block: SchemaBlock,
}

/// How the nested objects of a Terraform schema are grouped: as a single object, a list, a set or a map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NestingMode {
    /// A single nested object.
    Single,
    /// An ordered list of nested objects.
    List,
    /// An unordered set of nested objects.
    Set,
    /// A map of nested objects by name.
    Map,
}

impl SchemaBlock {
    /// Parses the schema of a type, or of a provider's configuration, from its JavaScript.
    ///
    /// # Errors
    /// Fails if the JavaScript has no class for a resource, data source or provider.
    pub fn read(javascript: &str) -> Result<Self> {
        let source = SchemaSource::read(javascript)?;
        Ok(build(&source, source.main(), source.inputs(""), 0))
    }

    /// Lists a Terraform schema block's members as attributes, converting its nested blocks.
    fn flat(self) -> Vec<SchemaAttribute> {
        let nested = self.blocks.into_iter().map(|nested| SchemaAttribute {
            name: nested.name,
            required: nested.min_items > 0,
            optional: nested.min_items == 0,
            computed: false,
            write_only: false,
            shape: AttributeType::Nested(nested.mode, nested.block.flat()),
        });
        self.attributes.into_iter().chain(nested).collect()
    }
}

/// Builds a block's schema from its parsed fields. The packages' `isBlock` does not distinguish blocks from object
/// attributes, so use the field order: attributes come first, and no block precedes a plain attribute.
fn build(
    source: &SchemaSource,
    fields: &[SourceField],
    inputs: &[(String, FieldInput)],
    depth: usize,
) -> SchemaBlock {
    let kinds: Vec<FieldKind> = fields.iter().map(|field| field.kind(inputs)).collect();
    let plain = kinds.iter().rposition(|kind| matches!(kind, FieldKind::Plain(_)));
    let mut built = SchemaBlock::default();
    for (index, (field, kind)) in fields.iter().zip(kinds).enumerate() {
        if source.is_provider() && field.name == "alias" {
            continue;
        }
        let input = inputs.iter().find(|(name, _)| *name == field.name).map(|(_, input)| input);
        let (class, set) = match kind {
            FieldKind::Plain(kind) => {
                built.attributes.push(attribute(source, field, depth, AttributeType::Plain(kind)));
                continue;
            }
            FieldKind::Class(_, _) if depth == MAX_DEPTH => {
                built.attributes.push(attribute(
                    source,
                    field,
                    depth,
                    AttributeType::Plain(json!("dynamic")),
                ));
                continue;
            }
            FieldKind::Class(class, set) => (class, set),
        };
        let (structure, many) = source.structure(&class);
        let block = build(source, &source.fields(structure), source.inputs(structure), depth + 1);
        let mode = input.and_then(FieldInput::mode).unwrap_or(if set { NestingMode::Set } else { many });
        if input.is_some_and(|input| input.block) && plain.is_none_or(|plain| index > plain) {
            let listed = mode != NestingMode::Single;
            built.blocks.push(NestedSchemaBlock {
                name: field.name.clone(),
                mode,
                min_items: i64::from(field.required && listed),
                max_items: i64::from(many == NestingMode::Single && listed),
                block,
            });
        } else if field.optional || field.required {
            let shape = AttributeType::Nested(mode, block.flat());
            built.attributes.push(attribute(source, field, depth, shape));
        } else {
            let shape = AttributeType::Plain(type_of(mode, &block.flat()));
            built.attributes.push(attribute(source, field, depth, shape));
        }
    }
    built
}

fn attribute(
    source: &SchemaSource,
    field: &SourceField,
    depth: usize,
    shape: AttributeType,
) -> SchemaAttribute {
    SchemaAttribute {
        name: field.name.clone(),
        required: field.required,
        optional: field.optional,
        computed: field.computed,
        write_only: depth == 0 && source.is_write_only(&field.name),
        shape,
    }
}

/// The Terraform type of objects with these attributes.
fn type_of(mode: NestingMode, attributes: &[SchemaAttribute]) -> Value {
    let types = attributes.iter().map(|attribute| {
        let value = match &attribute.shape {
            AttributeType::Plain(value) => value.clone(),
            AttributeType::Nested(mode, attributes) => type_of(*mode, attributes),
        };
        (attribute.name.clone(), value)
    });
    let object = json!(["object", Value::Object(types.collect())]);
    match mode {
        NestingMode::Single => object,
        NestingMode::List => json!(["list", object]),
        NestingMode::Set => json!(["set", object]),
        NestingMode::Map => json!(["map", object]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: &str = include_str!("schema/rule.js");

    fn plain(name: &str, flags: &str, kind: Value) -> SchemaAttribute {
        SchemaAttribute {
            name: name.to_owned(),
            required: flags.contains('r'),
            optional: flags.contains('o'),
            computed: flags.contains('c'),
            write_only: flags.contains('w'),
            shape: AttributeType::Plain(kind),
        }
    }

    #[test]
    fn parses_attributes_and_blocks_from_a_class() {
        let status = json!(["list", ["object", {"address": "string"}]]);
        let port =
            SchemaBlock { attributes: vec![plain("number", "r", json!("number"))], blocks: Vec::new() };
        let expected = SchemaBlock {
            attributes: vec![
                plain("id", "c", json!("string")),
                plain("key_wo", "ow", json!("string")),
                plain("names", "o", json!(["set", "string"])),
                plain("status", "c", status),
                plain("tags", "o", json!(["map", "string"])),
            ],
            blocks: vec![NestedSchemaBlock {
                name: "port".to_owned(),
                mode: NestingMode::List,
                min_items: 1,
                max_items: 1,
                block: port,
            }],
        };
        assert_eq!(SchemaBlock::read(RULE).unwrap(), expected);
        assert!(SchemaBlock::read("class Rule {\n}\n").is_err());
    }
}
