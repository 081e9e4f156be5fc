//! Parses the schema information out of a type's JavaScript.

use super::NestingMode;
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The parsed JavaScript of one Terraform type: its classes, and the functions that serialize configured values.
#[derive(Debug, Default)]
pub(super) struct SchemaSource {
    main: String,
    provider: bool,
    classes: BTreeMap<String, Vec<SourceField>>,
    /// The configurable Terraform arguments, by the name of their nested object. The type's top-level arguments are under
    /// the empty name.
    inputs: BTreeMap<String, Vec<(String, FieldInput)>>,
    write_only: BTreeSet<String>,
}

/// A Terraform attribute, parsed from its JavaScript comment and the code lines below that comment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SourceField {
    pub(super) name: String,
    pub(super) computed: bool,
    pub(super) optional: bool,
    pub(super) required: bool,
    kind: Option<FieldKind>,
}

/// An attribute's type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FieldKind {
    /// A Terraform attribute of a plain type, which has no JavaScript class.
    Plain(Value),
    /// A Terraform attribute whose type is the named JavaScript class. The flag says whether it is a set.
    Class(String, bool),
}

/// How the CDK Terrain JavaScript serializes a configured Terraform argument.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct FieldInput {
    pub(super) block: bool,
    form: String,
    class: String,
}

/// The section of the JavaScript source that the parser is in: a class, a function that serializes arguments, or neither.
enum ParserSection {
    Other,
    Class(String),
    Inputs(String),
}

impl SchemaSource {
    /// Parses the classes from JavaScript source.
    ///
    /// # Errors
    /// Fails if no class is a Terraform type.
    pub(super) fn read(text: &str) -> Result<Self> {
        let mut source = SchemaSource::default();
        let mut section = ParserSection::Other;
        for line in text.lines() {
            match source.enter(line) {
                Some(entered) => section = entered,
                None => source.line(&section, line),
            }
        }
        ensure!(!source.main.is_empty(), "the text has no class of a resource, a data source or a provider");
        Ok(source)
    }

    /// The section of the JavaScript source that this line starts, if any.
    fn enter(&mut self, line: &str) -> Option<ParserSection> {
        if let Some((class, base)) = line.strip_prefix("class ").and_then(|l| l.split_once(" extends cdktn."))
        {
            if base.starts_with("Terraform") {
                class.clone_into(&mut self.main);
                self.provider = base.starts_with("TerraformProvider");
            }
            self.classes.entry(class.to_owned()).or_default();
            return Some(ParserSection::Class(class.to_owned()));
        }
        if let Some(function) = line.strip_prefix("function ") {
            let structure = function.split_once("ToHclTerraform(").map(|(structure, _)| structure);
            return Some(
                structure.map_or(ParserSection::Other, |name| ParserSection::Inputs(name.to_owned())),
            );
        }
        line.starts_with("    synthesizeHclAttributes()").then(|| ParserSection::Inputs(String::new()))
    }

    fn line(&mut self, section: &ParserSection, line: &str) {
        let bare = line.trim_start();
        match section {
            ParserSection::Other => {}
            ParserSection::Class(class) => {
                if let Some((name, _)) = bare.split_once(": this.markWriteOnlyAttribute(") {
                    self.write_only.insert(name.to_owned());
                }
                let Some(fields) = self.classes.get_mut(class) else { return };
                if let Some(field) = SourceField::read(bare) {
                    fields.push(field);
                } else if let Some(field) = fields.last_mut().filter(|field| field.kind.is_none()) {
                    field.kind = FieldKind::read(bare);
                }
            }
            ParserSection::Inputs(structure) => {
                let inputs = self.inputs.entry(structure.clone()).or_default();
                if let Some(name) = bare.strip_suffix(": {") {
                    inputs.push((name.to_owned(), FieldInput::default()));
                } else if let Some((_, input)) = inputs.last_mut() {
                    input.line(bare);
                }
            }
        }
    }

    /// The fields of the JavaScript class that represents the Terraform type itself.
    pub(super) fn main(&self) -> &[SourceField] {
        self.classes.get(&self.main).map_or(&[], Vec::as_slice)
    }

    /// Whether this source describes a provider's configuration.
    pub(super) fn is_provider(&self) -> bool {
        self.provider
    }

    /// Whether a top-level attribute is write-only.
    pub(super) fn is_write_only(&self, attribute: &str) -> bool {
        self.write_only.contains(attribute)
    }

    /// The configurable Terraform arguments of a nested object (`structure`).
    pub(super) fn inputs(&self, structure: &str) -> &[(String, FieldInput)] {
        self.inputs.get(&function(structure)).map_or(&[], Vec::as_slice)
    }

    /// The nested Terraform object that a JavaScript class name stands for, and its nesting mode: single, list or map.
    pub(super) fn structure<'a>(&self, class: &'a str) -> (&'a str, NestingMode) {
        let ends = [
            ("OutputReference", NestingMode::Single),
            ("List", NestingMode::List),
            ("Map", NestingMode::Map),
        ];
        let is_defined = |structure: &str| {
            self.classes.contains_key(&reference(structure)) || self.inputs.contains_key(&function(structure))
        };
        let mut cut = ends.iter().filter_map(|(end, mode)| Some((class.strip_suffix(*end)?, *mode)));
        cut.find(|(structure, _)| is_defined(structure)).unwrap_or((class, NestingMode::Single))
    }

    /// The fields of a nested Terraform object. In a provider's configuration it has no JavaScript class, so the fields are
    /// derived from its configurable arguments.
    pub(super) fn fields(&self, structure: &str) -> Vec<SourceField> {
        if let Some(fields) = self.classes.get(&reference(structure)).filter(|fields| !fields.is_empty()) {
            return fields.clone();
        }
        let stated = |name: &String| SourceField {
            name: name.clone(),
            computed: false,
            optional: true,
            required: false,
            kind: None,
        };
        self.inputs(structure).iter().map(|(name, _)| stated(name)).collect()
    }
}

/// The name of the JavaScript `OutputReference` class of a nested Terraform object.
fn reference(structure: &str) -> String {
    format!("{structure}OutputReference")
}

/// The name of a nested Terraform object as JavaScript function names spell it: with a lower-case first letter.
fn function(structure: &str) -> String {
    let mut letters = structure.chars();
    letters.next().map(|first| first.to_ascii_lowercase()).into_iter().chain(letters).collect()
}

impl SourceField {
    /// Parses a field from a line such as `// name - computed: true, optional: false, required: false`.
    fn read(line: &str) -> Option<Self> {
        let (name, flags) = line.strip_prefix("// ")?.split_once(" - computed: ")?;
        let (computed, flags) = flags.split_once(", optional: ")?;
        let (optional, required) = flags.split_once(", required: ")?;
        let [computed, optional, required] = [computed, optional, required].map(|flag| flag == "true");
        Some(SourceField { name: name.to_owned(), computed, optional, required, kind: None })
    }

    /// The Terraform attribute's type, parsed from the JavaScript that defines the field, or else from the JavaScript that
    /// serializes it as an argument.
    pub(super) fn kind(&self, inputs: &[(String, FieldInput)]) -> FieldKind {
        let stated = || inputs.iter().find(|(name, _)| *name == self.name).map(|(_, input)| input.kind());
        self.kind.clone().or_else(stated).unwrap_or_else(|| FieldKind::Plain(json!("string")))
    }
}

impl FieldKind {
    /// Parses a field's type from one of the JavaScript lines below its comment. Returns `None` if the line names no type.
    fn read(line: &str) -> Option<Self> {
        if let Some((_, made)) = line.split_once(" = new ") {
            let (class, arguments) = made.split_once("(this, ")?;
            return Some(match class.split_once('.') {
                Some(("cdktn", type_name)) => FieldKind::Plain(type_of(&function(type_name))?),
                // Strip the module prefix from a class name such as `index_structs_1.Name`. It occurs in large Terraform
                // types, whose nested classes are in other JavaScript files.
                part => {
                    let class = part.map_or(class, |(_, class)| class);
                    FieldKind::Class(class.to_owned(), arguments.ends_with(", true);"))
                }
            });
        }
        if line.contains("interpolationForAttribute(") {
            return Some(FieldKind::Plain(json!("dynamic")));
        }
        let (_, read) = line.split_once("this.get")?;
        let (type_name, _) = read.split_once("Attribute(")?;
        let kind = type_of(&function(type_name))?;
        Some(FieldKind::Plain(if line.contains("Fn.tolist(") { as_set(kind) } else { kind }))
    }
}

impl FieldInput {
    fn line(&mut self, line: &str) {
        let Some((key, value)) = line.trim_end_matches(',').split_once(": ") else { return };
        let value = value.trim_matches('"');
        match key {
            "isBlock" => self.block = value == "true",
            "type" => value.clone_into(&mut self.form),
            "storageClassType" => value.clone_into(&mut self.class),
            _ => {}
        }
    }

    fn kind(&self) -> FieldKind {
        match type_of(&self.class) {
            Some(kind) if self.form == "set" => FieldKind::Plain(as_set(kind)),
            Some(kind) => FieldKind::Plain(kind),
            None => FieldKind::Class(self.class.clone(), self.form == "set"),
        }
    }

    /// The Terraform argument's nesting mode (single, list, set or map), if the source gives one.
    pub(super) fn mode(&self) -> Option<NestingMode> {
        match self.form.as_str() {
            "struct" => Some(NestingMode::Single),
            "list" => Some(NestingMode::List),
            "set" => Some(NestingMode::Set),
            "map" => Some(NestingMode::Map),
            _ => None,
        }
    }
}

/// The Terraform type for one of the packages' primitive type names.
fn type_of(type_name: &str) -> Option<Value> {
    Some(match type_name {
        "string" => json!("string"),
        "number" => json!("number"),
        "boolean" => json!("bool"),
        "list" | "stringList" => json!(["list", "string"]),
        "numberList" => json!(["list", "number"]),
        "stringMap" => json!(["map", "string"]),
        "numberMap" => json!(["map", "number"]),
        "booleanMap" => json!(["map", "bool"]),
        "stringMapList" => json!(["list", ["map", "string"]]),
        "anyMap" => json!("dynamic"),
        _ => return None,
    })
}

/// Converts a list type to a set type.
fn as_set(mut kind: Value) -> Value {
    if let Some(form) = kind.get_mut(0) {
        *form = json!("set");
    }
    kind
}
