//! The SVG map: clusters on a ring, with the lanes between them. With many clusters it shows regions or only the worst
//! clusters, so it stays readable with 3 or 300. The tables below it hold the same data as text.

use super::Row;
use crate::components::{Health, count, encoded};
use maud::{Markup, html};
use sealane_api::{LaneVerdict, Pair};
use std::collections::BTreeMap;
use std::f64::consts::{PI, TAU};

/// The maximum number of nodes on the ring.
const MOST: usize = 16;
/// The size of the SVG and the radii of the ring.
const SIZE: (f64, f64) = (960.0, 480.0);
const RING: (f64, f64) = (370.0, 170.0);
/// The maximum length of a node label.
const NAME: usize = 20;

/// A node on the ring: a cluster or a region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) name: String,
    url: String,
    health: Health,
    /// A short status summary of the node.
    note: String,
}

/// The lanes between two nodes, in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Edge {
    pub(crate) up: usize,
    pub(crate) down: usize,
    pub(crate) connections: u64,
    pub(crate) failures: u64,
}

/// The nodes and edges of the map.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Picture {
    pub(crate) nodes: Vec<Node>,
    pub(crate) edges: BTreeMap<(usize, usize), Edge>,
    /// The number of clusters that do not fit on the map.
    pub(crate) left_out: usize,
}

impl Picture {
    /// Builds the map from clusters sorted worst first.
    pub(crate) fn of(rows: &[Row<'_>], pairs: &[Pair]) -> Self {
        let mut regions: BTreeMap<&str, Vec<&Row<'_>>> = BTreeMap::new();
        for row in rows {
            regions.entry(row.region()).or_default().push(row);
        }
        let by_region = rows.len() > MOST && (2..=MOST).contains(&regions.len());
        let mut places: BTreeMap<&str, usize> = BTreeMap::new();
        let nodes = if by_region {
            for (place, rows) in regions.values().enumerate() {
                places.extend(rows.iter().map(|row| (row.cluster.name.as_str(), place)));
            }
            regions.iter().map(|(region, rows)| group(region, rows)).collect()
        } else {
            let shown = rows.iter().take(MOST).enumerate();
            places.extend(shown.map(|(place, row)| (row.cluster.name.as_str(), place)));
            rows.iter().take(MOST).map(single).collect()
        };
        let left_out = rows.len() - places.len();
        Picture { nodes, edges: edges(rows, pairs, &places), left_out }
    }

    /// Renders the SVG. The tables are its accessible alternative.
    pub(crate) fn render(&self) -> Markup {
        let at = |place: usize| position(place, self.nodes.len());
        let said = format!(
            "{}, {}",
            count(self.nodes.len(), "place"),
            match self.edges.values().filter(|edge| edge.down > 0).count() {
                0 => "all lanes between them are up".to_owned(),
                broken => format!("{} with lanes down", count(broken, "connection")),
            }
        );
        html! {
            figure.map {
                svg viewBox={ "0 0 " (SIZE.0) " " (SIZE.1) } role="group" aria-label=(format!("Map: {said}")) {
                    g aria-hidden="true" {
                        @for ((a, b), edge) in &self.edges {
                            path class={ "lane " (edge.health().class()) } d=(curve(at(*a), at(*b)))
                                stroke-width=(edge.width()) {
                                title { (edge.says(&self.nodes[*a].name, &self.nodes[*b].name)) }
                            }
                        }
                    }
                    @for (place, node) in self.nodes.iter().enumerate() {
                        @let (x, y) = at(place);
                        a href=(node.url) aria-label={ (node.name) ": " (node.note) } {
                            title { (node.name) ": " (node.note) }
                            circle class=(node.health.class()) cx=(x) cy=(y) r="18" {}
                            text.sign x=(x) y=(y + 6.0) { (node.health.sign()) }
                            text x=(x) y=(y + 36.0) { (short(&node.name)) }
                        }
                    }
                }
                figcaption {
                    (said) ". A dashed red line means that the lane's probes fail. A thicker line means more calls."
                    @if self.left_out > 0 {
                        " " (count(self.left_out, "cluster")) " do not fit on the map; the table lists all."
                    }
                }
            }
        }
    }
}

fn single(row: &Row<'_>) -> Node {
    let name = row.cluster.name.clone();
    Node { url: format!("/ui/clusters/{}", encoded(&name)), name, health: row.health, note: row.note() }
}

fn group(region: &str, rows: &[&Row<'_>]) -> Node {
    let ill = rows.iter().filter(|row| row.health < Health::Well).count();
    let health = rows.iter().map(|row| row.health).min().unwrap_or(Health::Well);
    let name = if region.is_empty() { "no region" } else { region }.to_owned();
    let url = format!("/ui/?region={}", encoded(if region.is_empty() { "-" } else { region }));
    Node { name, url, health, note: format!("{}, {ill} unhealthy", count(rows.len(), "cluster")) }
}

fn edges(rows: &[Row<'_>], pairs: &[Pair], places: &BTreeMap<&str, usize>) -> BTreeMap<(usize, usize), Edge> {
    let mut edges: BTreeMap<(usize, usize), Edge> = BTreeMap::new();
    let between = |from: &str, to: &str| {
        let (a, b) = (*places.get(from)?, *places.get(to)?);
        (a != b).then_some((a.min(b), a.max(b)))
    };
    for row in rows {
        for lane in &row.cluster.lanes {
            let Some(key) = between(&row.cluster.name, &lane.to) else { continue };
            let edge = edges.entry(key).or_default();
            match lane.verdict {
                LaneVerdict::Up => edge.up += 1,
                LaneVerdict::Down => edge.down += 1,
            }
        }
    }
    for pair in pairs {
        let Some(key) = pair.to.as_ref().and_then(|to| between(&pair.from, to)) else { continue };
        let edge = edges.entry(key).or_default();
        edge.connections = edge.connections.saturating_add(pair.connections);
        edge.failures = edge.failures.saturating_add(pair.failures);
    }
    edges
}

impl Edge {
    fn health(self) -> Health {
        match self {
            Edge { down: 1.., .. } => Health::Bad,
            // More than 5 % of calls fail.
            Edge { failures, connections, .. } if failures > connections / 20 => Health::Warning,
            _ => Health::Well,
        }
    }

    /// Returns the stroke width, which grows by one for every tenfold increase in calls.
    fn width(self) -> u32 {
        1 + self.connections.checked_ilog10().map_or(0, |tens| tens + 1).min(6)
    }

    fn says(self, a: &str, b: &str) -> String {
        let Edge { up, down, connections, failures } = self;
        format!("{a} – {b}: {up} up, {down} down, {connections} calls in the last minute, {failures} failed")
    }
}

/// Returns a node's position on the ring, starting at the top. Two nodes are placed side by side.
fn position(place: usize, of: usize) -> (f64, f64) {
    let center = (SIZE.0 / 2.0, SIZE.1 / 2.0 - 8.0);
    if of < 2 {
        return center;
    }
    let (place, all) = (u32::try_from(place).unwrap_or(0), u32::try_from(of).unwrap_or(1));
    let start = if of == 2 { PI } else { -PI / 2.0 };
    let angle = start + TAU * f64::from(place) / f64::from(all);
    let round = |x: f64| (x * 10.0).round() / 10.0;
    (round(center.0 + RING.0 * angle.cos()), round(center.1 + RING.1 * angle.sin()))
}

/// Returns an SVG path that bends towards the centre, so that it does not cross other nodes.
fn curve(from: (f64, f64), to: (f64, f64)) -> String {
    let lean = |a: f64, b: f64, middle: f64| (a + b) / 2.0 * 0.6 + middle * 0.4;
    let (x, y) = (lean(from.0, to.0, SIZE.0 / 2.0), lean(from.1, to.1, SIZE.1 / 2.0));
    format!("M{} {} Q{x:.1} {y:.1} {} {}", from.0, from.1, to.0, to.1)
}

fn short(name: &str) -> String {
    match name.char_indices().nth(NAME) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}
