//! Fills in a Terraform resource's attributes for the fake providers: configured ones stay, and computed ones are generated.

use super::platform::COREDNS_VERSION;
use crate::terraform::schema::{AttributeType, NestingMode, SchemaAttribute, SchemaBlock};
use crate::terraform::value::{self, FALSE, NO_ENTRIES, NULL, UNKNOWN, ZERO};
use anyhow::Result;
use serde_json::Value;

/// Fixed values for computed attributes whose format the modules or charts validate.
const WELL_FORMED_VALUES: [(&str, &str); 3] = [
    ("addon_version", COREDNS_VERSION),
    ("cidr_block", "10.0.0.0/16"),
    ("issuer", "https://made.example.org/"),
];

/// What a fake Terraform provider does with computed attributes: marks them unknown (plan), generates values (apply), or
/// leaves them unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ComputedStage {
    /// In a Terraform plan, unset computed attributes are marked as unknown.
    Planned,
    /// On Terraform apply, unknown attributes get generated values.
    Applied,
    /// Computed attributes keep their current values.
    Kept,
}

/// Fills a Terraform value's computed attributes as `stage` says: marks them unknown, generates them, or keeps them.
pub(super) fn fill(block: &SchemaBlock, input: &[u8], stage: ComputedStage) -> Result<Vec<u8>> {
    let Some(members) = value::members(input)? else { return Ok(input.to_vec()) };
    let mut filled = Vec::new();
    for (name, member) in members {
        let attribute = block.attributes.iter().find(|attribute| attribute.name == name);
        let nested = block.blocks.iter().find(|nested| nested.name == name);
        let member = match (attribute, nested) {
            (Some(attribute), _) if attribute.write_only => NULL.to_vec(),
            (Some(attribute), _)
                if stage == ComputedStage::Planned && attribute.computed && member == NULL =>
            {
                UNKNOWN.to_vec()
            }
            (Some(attribute), _) if stage == ComputedStage::Applied && member == UNKNOWN => {
                fake_value(attribute)
            }
            (_, Some(nested)) if nested.mode == NestingMode::Single => fill(&nested.block, member, stage)?,
            (_, Some(nested)) if nested.mode == NestingMode::List => match value::elements(member)? {
                Some(elements) => {
                    let elements = elements.into_iter().map(|element| fill(&nested.block, element, stage));
                    value::list(&elements.collect::<Result<Vec<_>>>()?)
                }
                None => member.to_vec(),
            },
            _ => member.to_vec(),
        };
        filled.push((name, member));
    }
    Ok(value::object(&filled))
}

/// Generates a value for an attribute.
fn fake_value(attribute: &SchemaAttribute) -> Vec<u8> {
    match &attribute.shape {
        AttributeType::Plain(kind) => fake_value_of_type(kind, &attribute.name),
        AttributeType::Nested(_, _) => NULL.to_vec(),
    }
}

fn fake_value_of_type(kind: &Value, name: &str) -> Vec<u8> {
    match (kind.as_str(), kind[0].as_str()) {
        (Some("string"), _) => {
            let formed = WELL_FORMED_VALUES
                .iter()
                .find(|(formed, _)| *formed == name)
                .map(|(_, text)| (*text).to_owned());
            value::text(&formed.unwrap_or_else(|| format!("made-{}", name.replace('_', "-"))))
        }
        (Some("number"), _) => ZERO.to_vec(),
        (Some("bool"), _) => FALSE.to_vec(),
        (_, Some("object")) => {
            let members = kind[1].as_object().into_iter().flatten();
            value::object(
                &members
                    .map(|(name, kind)| (name.clone(), fake_value_of_type(kind, name)))
                    .collect::<Vec<_>>(),
            )
        }
        (_, Some("map")) => NO_ENTRIES.to_vec(),
        // Generate one element for a list or set of objects: cloud providers often return a single object as a list of one.
        (_, Some("list" | "set")) if kind[1][0] == "object" => {
            value::list(&[fake_value_of_type(&kind[1], name)])
        }
        (_, Some("list" | "set")) => value::list(&[]),
        _ => NULL.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn attribute(name: &str, write_only: bool) -> SchemaAttribute {
        SchemaAttribute {
            name: name.to_owned(),
            required: false,
            optional: true,
            computed: !write_only,
            write_only,
            shape: AttributeType::Plain(json!("string")),
        }
    }

    #[test]
    fn plan_keeps_the_configuration_and_apply_generates_the_rest() {
        let block = SchemaBlock {
            attributes: vec![attribute("id", false), attribute("key", true)],
            blocks: Vec::new(),
        };
        let value = |id: &[u8], key: &[u8]| {
            value::object(&[("id".to_owned(), id.to_vec()), ("key".to_owned(), key.to_vec())])
        };
        let input = value(NULL, &value::text("secret"));
        let planned = fill(&block, &input, ComputedStage::Planned).unwrap();
        assert_eq!(planned, value(UNKNOWN, NULL));
        let applied = fill(&block, &planned, ComputedStage::Applied).unwrap();
        assert_eq!(applied, value(&value::text("made-id"), NULL));
        assert_eq!(fill(&block, &applied, ComputedStage::Kept).unwrap(), applied);
        assert_eq!(fill(&block, NULL, ComputedStage::Planned).unwrap(), NULL);
    }
}
