//! Reads the metrics that a program registers from its source code. A scrape is not enough: it omits a family that has no
//! series yet.
//!
//! A registration must have the form `registry.register("name", "help", self.field.clone())`. An argument may be a local
//! variable. Any other form is an error, so that no metric is left out silently.

use super::{Metric, MetricLabel};
use crate::reference::rust_source::{TypeDeclaration, split_list, split_type, string_literal};
use anyhow::{Context, Result, bail, ensure};
use sealane_lab::interfaces::sources::SourceFile;

/// The metrics that these source files register, with `prefix` before their names.
pub(super) fn collect(files: &[&SourceFile], prefix: &str) -> Result<Vec<Metric>> {
    let mut metrics = Vec::new();
    for file in files.iter().filter(|file| file.text.contains("prometheus_client::registry")) {
        let scope = TypeScope { file, program: files };
        for (at, _) in file.text.match_indices(".register") {
            let (before, call) = file.text.split_at(at);
            let Some((method, rest)) = call.split_once('(') else { continue };
            // The reference takes the metrics of that collector from a sample scrape.
            let is_sampled = file.path.ends_with("telemetry/requests.rs");
            ensure!(
                method != ".register_collector" || is_sampled,
                "{}: the reference does not support collectors",
                file.path
            );
            let arguments = split_list(rest, ')');
            // With one argument, the call passes the registry on to another struct.
            if [".register", ".register_with_unit"].contains(&method) && arguments.len() > 1 {
                let metric = scope.metric(before, &arguments, prefix);
                metrics.push(metric.with_context(|| format!("{}: metric {}", file.path, arguments[0]))?);
            }
        }
    }
    Ok(metrics)
}

/// The files in which a type is looked up: first the current file, then the whole program.
#[derive(Clone, Copy)]
struct TypeScope<'a> {
    file: &'a SourceFile,
    program: &'a [&'a SourceFile],
}

impl<'a> TypeScope<'a> {
    /// The metric of one `register` call. `before` is the source text up to the call's receiver.
    fn metric(self, before: &'a str, arguments: &[&'a str], prefix: &str) -> Result<Metric> {
        let arguments: Vec<&str> = arguments.iter().map(|argument| expression(before, argument)).collect();
        let (name, help, unit, value) = match arguments[..] {
            [name, help, value] => (name, help, None, value),
            [name, help, unit, value] => (name, help, unit.strip_prefix("Unit::"), value),
            _ => bail!("expected three or four arguments"),
        };
        let receiver = expression(before, before.split_whitespace().next_back().unwrap_or_default());
        let sub_prefix =
            receiver.split_once("sub_registry_with_prefix(\"").and_then(|(_, rest)| rest.split('"').next());
        let name = string_literal(name).context("the name is not a string literal")?;
        let parts: Vec<&str> =
            [Some(prefix), sub_prefix, Some(name.as_str()), unit].into_iter().flatten().collect();
        let (scope, value_type) = self.type_of(before, value)?;
        let (kind, labels) = match split_type(&value_type) {
            ("Family", arguments) if arguments.len() > 1 => {
                (split_type(arguments[1]).0, scope.labels(arguments[0])?)
            }
            (kind, _) => (kind, Vec::new()),
        };
        ensure!(["Counter", "Gauge", "Histogram"].contains(&kind), "unknown metric type {kind}");
        let help = string_literal(help).context("the help text is not a string literal")?;
        Ok(Metric { name: parts.join("_").to_lowercase(), kind: kind.to_lowercase(), labels, help })
    }

    /// The type of `self.a.b.clone()`, and the scope that declares the last field. The path starts at the type of the
    /// enclosing `impl` block.
    fn type_of(mut self, before: &str, value: &str) -> Result<(Self, String)> {
        let path = value.strip_suffix(".clone()").context("the metric is not a cloned field")?;
        let header =
            before.lines().rfind(|line| line.starts_with("impl")).context("no enclosing impl block")?;
        let mut current = header.trim_end_matches(" {").rsplit(' ').next().unwrap_or_default().to_owned();
        for field in path.split('.').skip(1).map(str::trim) {
            let inner = current.strip_prefix("Arc<").and_then(|inner| inner.strip_suffix('>'));
            let (name, arguments) = split_type(inner.unwrap_or(&current));
            let (scope, declaration) =
                self.find("struct", name).with_context(|| format!("no struct {name}"))?;
            let found = declaration.fields().into_iter().find(|(name, _)| *name == field);
            let (_, field_type) = found.with_context(|| format!("{name} has no field {field}"))?;
            current = match arguments.first() {
                Some(argument) => {
                    field_type.replace(&format!("<{},", declaration.parameter), &format!("<{argument},"))
                }
                None => field_type.to_owned(),
            };
            self = scope;
        }
        Ok((self, current))
    }

    fn labels(self, label_set: &str) -> Result<Vec<MetricLabel>> {
        let (scope, declaration) =
            self.find("struct", label_set).with_context(|| format!("no struct {label_set}"))?;
        let label = |(name, value_type): (&str, &str)| {
            Ok(MetricLabel { name: name.to_owned(), values: scope.label_values(value_type)? })
        };
        declaration.fields().into_iter().map(label).collect()
    }

    /// The label value and the doc comment of each variant of an enum. Empty for other types.
    fn label_values(self, name: &str) -> Result<Vec<(String, String)>> {
        let Some((scope, declaration)) = self.find("enum", name) else { return Ok(Vec::new()) };
        let value = |variant: &str| {
            if declaration.derives.contains("EncodeLabelValue") {
                return Ok(variant.to_owned());
            }
            let arm = |owner: &str| scope.file.text.split_once(&format!(" {owner}::{variant} => \""));
            let text = arm(name).or_else(|| arm("Self")).and_then(|(_, rest)| rest.split('"').next());
            text.map(str::to_owned)
                .with_context(|| format!("no match arm gives the label value of {name}::{variant}"))
        };
        declaration.members().into_iter().map(|(variant, doc)| Ok((value(variant)?, doc))).collect()
    }

    fn find(self, keyword: &str, name: &str) -> Option<(Self, TypeDeclaration<'a>)> {
        [self.file].into_iter().chain(self.program.iter().copied()).find_map(|file| {
            Some((TypeScope { file, ..self }, TypeDeclaration::find(&file.text, keyword, name)?))
        })
    }
}

/// Replaces a local variable with the expression of its last `let` statement. Returns other text unchanged.
fn expression<'a>(before: &'a str, text: &'a str) -> &'a str {
    let binding = before.rsplit_once(&format!("let {text} ="));
    binding.and_then(|(_, rest)| rest.split(";\n").next()).map_or(text, str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = r#"use prometheus_client::registry::Registry;
struct Metrics {
    sent: Family<Labels, Counter>,
}
struct Labels {
    r#type: Kind,
}
#[derive(EncodeLabelValue)]
enum Kind {
    /// An address.
    A,
}
impl Metrics {
    fn register(&self, registry: &mut Registry) {
        let dns = registry.sub_registry_with_prefix("dns");
        let help = "Bytes (sent, \
            not received)";
        dns.register_with_unit("sent", help, Unit::Bytes, self.sent.clone());
    }
}
"#;

    fn parse(text: &str) -> Result<Vec<Metric>> {
        collect(&[&SourceFile { path: "metrics.rs".to_owned(), text: text.to_owned() }], "x")
    }

    #[test]
    fn registration_gives_name_type_labels_and_help() {
        let label = MetricLabel { name: "type".into(), values: vec![("A".into(), "An address.".into())] };
        let (name, help) = ("x_dns_sent_bytes".into(), "Bytes (sent, not received)".into());
        assert_eq!(
            parse(SOURCE).unwrap(),
            [Metric { name, kind: "counter".into(), labels: vec![label], help }]
        );
    }

    #[test]
    fn unknown_form_of_registration_is_an_error() {
        assert!(parse(&SOURCE.replace("self.sent.clone()", "make()")).is_err());
        assert!(parse(&SOURCE.replace("\"sent\"", "NAME")).is_err());
    }
}
