//! The page of metrics.

mod registered;

use super::markdown::{code_list, sentence, table};
use anyhow::{Context, Result};
use sealane_core::diagnostics::summary::{
    CallFailure, CallFailureReason, ConnectionMetrics, ConnectionSide, TrafficStats,
};
use sealane_core::name::ServiceKey;
use sealane_lab::interfaces::sources::SourceFile;

const INTRODUCTION: &str = "Servers, agents and proxies serve Prometheus metrics under `/metrics`. A metric with labels \
    appears after its first event.\nA histogram's series have the suffix `_bucket` and the label `le`.\n\
    [Monitoring](../operate/monitoring.md) explains how to scrape them, and has the alerts and dashboards.";

/// A program that serves metrics.
struct Program {
    title: &'static str,
    /// The directory of its source code.
    directory: &'static str,
    prefix: &'static str,
    /// The flag that sets the address of `/metrics`.
    flag: &'static str,
    /// Whether it also serves [`ConnectionMetrics`].
    has_connection_metrics: bool,
}

const PROGRAMS: [Program; 3] = [
    Program {
        title: "Server",
        directory: "federation/",
        prefix: "sealane_federation",
        flag: "sealane federation run --metrics-listen",
        has_connection_metrics: false,
    },
    Program {
        title: "Agent",
        directory: "cluster-agent/",
        prefix: "sealane_agent",
        flag: "sealane agent run --admin-listen",
        has_connection_metrics: true,
    },
    Program {
        title: "Proxy",
        directory: "proxy/",
        prefix: "sealane_proxy",
        flag: "sealane proxy --admin",
        has_connection_metrics: true,
    },
];

/// A metric family.
#[derive(Debug, PartialEq)]
struct Metric {
    /// The name without the suffix of a counter or a histogram.
    name: String,
    /// The Prometheus type: `counter`, `gauge` or `histogram`.
    kind: String,
    labels: Vec<MetricLabel>,
    help: String,
}

#[derive(Debug, PartialEq)]
struct MetricLabel {
    name: String,
    /// Each value with its description, if the values come from an enum.
    values: Vec<(String, String)>,
}

impl Metric {
    /// The name to use in a query.
    fn query_name(&self) -> String {
        format!("{}{}", self.name, if self.kind == "counter" { "_total" } else { "" })
    }
}

pub(super) fn page(files: &[SourceFile]) -> Result<Vec<String>> {
    let mut blocks = vec!["# Metrics".to_owned(), INTRODUCTION.to_owned()];
    for program in &PROGRAMS {
        let metrics = collect(program, files)?;
        let row = |metric: &Metric| {
            let labels = code_list(metric.labels.iter().map(|label| &label.name));
            [code_list([metric.query_name()]), metric.kind.clone(), labels, sentence(&metric.help)]
        };
        blocks.extend([
            format!("## {}", program.title),
            format!("`{}` sets the address.", program.flag),
            table(["metric", "type", "labels", "description"], &metrics.iter().map(row).collect::<Vec<_>>()),
        ]);
        let values = label_value_rows(&metrics);
        if !values.is_empty() {
            blocks.push(format!("### {} label values", program.title));
            blocks.push(table(["label", "value", "description"], &values));
        }
    }
    Ok(blocks)
}

/// A program's metrics, sorted by name.
fn collect(program: &Program, files: &[SourceFile]) -> Result<Vec<Metric>> {
    let is_own = |file: &&SourceFile| {
        [program.directory, "lib/runtime/"].iter().any(|directory| file.path.starts_with(directory))
            && file.path.ends_with(".rs")
    };
    let mut metrics = registered::collect(&files.iter().filter(is_own).collect::<Vec<_>>(), program.prefix)?;
    if program.has_connection_metrics {
        metrics.extend(parse_scrape(&connection_metrics()?.text(program.prefix))?);
    }
    if program.title == "Proxy" {
        metrics.extend(parse_scrape(&sealane_proxy::sample_edge_metrics(&ServiceKey::parse("shop/cart")?)?)?);
    }
    metrics.sort_by_key(Metric::query_name);
    Ok(metrics)
}

fn label_value_rows(metrics: &[Metric]) -> Vec<[String; 3]> {
    let mut rows = Vec::new();
    for label in metrics.iter().flat_map(|metric| &metric.labels) {
        let row =
            |(value, help): &(String, String)| [code_list([&label.name]), code_list([value]), sentence(help)];
        rows.extend(label.values.iter().map(row));
    }
    rows.sort();
    rows.dedup();
    rows
}

/// Connection metrics with a series in every family, so that a scrape shows all labels. They use no registry.
fn connection_metrics() -> Result<ConnectionMetrics> {
    let (service, side) = (ServiceKey::parse("shop/cart")?, ConnectionSide::Calling);
    let mut metrics = ConnectionMetrics::default();
    metrics.add(&TrafficStats { connections: 1, ..TrafficStats::empty(Some(service.clone()), side, None) });
    metrics.failed(&CallFailure {
        service,
        side,
        cluster: None,
        reason: CallFailureReason::Broken,
        address: String::new(),
        message: String::new(),
        count: 1,
        last_ms: 0,
        first_ms: 0,
    });
    Ok(metrics)
}

/// Parses OpenMetrics text in which each family has a `HELP` line, a `TYPE` line and a series with labels.
fn parse_scrape(text: &str) -> Result<Vec<Metric>> {
    let parse = |family: &str| {
        let mut lines = family.lines();
        let (name, help) = lines.next()?.split_once(' ')?;
        let kind = lines.next()?.rsplit(' ').next()?;
        let labels = lines.next()?.split(['{', ',']).filter_map(|label| Some(label.split_once('=')?.0));
        let labels = labels.filter(|name| *name != "le");
        let labels = labels.map(|name| MetricLabel { name: name.to_owned(), values: Vec::new() }).collect();
        Some(Metric { name: name.to_owned(), kind: kind.to_owned(), labels, help: help.to_owned() })
    };
    let families = text.split("# HELP ").skip(1);
    families.map(|family| parse(family).with_context(|| format!("no sample series for {family}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_lab::interfaces::{self, Interfaces, sources};

    /// The lists of released interfaces come from scrapes of running programs, so they verify the source parser.
    #[test]
    fn reference_has_every_scraped_metric_and_label() -> Result<()> {
        let files = sources::product_files(&sealane_lab::repository::root())?;
        let mut documented = Interfaces::new();
        for metric in PROGRAMS
            .iter()
            .map(|program| collect(program, &files))
            .collect::<Result<Vec<_>>>()?
            .iter()
            .flatten()
        {
            let suffixes: &[&str] =
                if metric.kind == "histogram" { &["_bucket", "_count", "_sum"] } else { &[""] };
            for suffix in suffixes {
                let entry = format!("metric {}{suffix}", metric.query_name());
                documented.extend(metric.labels.iter().map(|label| format!("{entry} {}", label.name)));
                documented.insert(entry);
            }
        }
        let mut scraped = interfaces::read(&sealane_lab::released::folder().join("97fed365"))?;
        scraped.retain(|entry| entry.starts_with("metric ") && !entry.ends_with("_bucket le"));
        assert!(!scraped.is_empty());
        assert_eq!(&scraped - &documented, Interfaces::new());
        Ok(())
    }
}
