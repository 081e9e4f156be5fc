//! The SVG map: clusters on a ring, with the lanes (probed paths) between them. With many clusters it shows regions or only
//! the worst clusters, so it stays readable with 3 or 300. The tables below it hold the same data as text.

use super::ClusterRow;
use crate::components::{HealthLevel, count, percent_encode};
use maud::{Markup, html};
use sealane_api::{LaneVerdict, Pair};
use std::collections::BTreeMap;
use std::f64::consts::{PI, TAU};

/// The maximum number of clusters or regions drawn on the map.
const MAX_NODES: usize = 16;
/// The width and height of the map's SVG.
const MAP_SIZE: (f64, f64) = (960.0, 480.0);
const RING: (f64, f64) = (370.0, 170.0);
/// The maximum length of a node label.
const MAX_LABEL_CHARS: usize = 20;

/// A node of the topology map: a cluster or a region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MapNode {
    pub(crate) name: String,
    url: String,
    health: HealthLevel,
    /// A short status text for this node (a cluster or region) on the topology map.
    note: String,
    /// Whether all the node's clusters are drained.
    is_drained: bool,
}

/// The probe results and traffic between two map nodes, summed over both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct MapEdge {
    pub(crate) up: usize,
    pub(crate) down: usize,
    pub(crate) connections: u64,
    pub(crate) failures: u64,
}

/// The nodes and edges of the map.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ClusterMap {
    pub(crate) nodes: Vec<MapNode>,
    pub(crate) edges: BTreeMap<(usize, usize), MapEdge>,
    /// The number of clusters that do not fit on the map.
    pub(crate) omitted: usize,
}

impl ClusterMap {
    /// Builds the map from clusters sorted worst first.
    pub(crate) fn of(rows: &[ClusterRow<'_>], pairs: &[Pair]) -> Self {
        let mut regions: BTreeMap<&str, Vec<&ClusterRow<'_>>> = BTreeMap::new();
        for row in rows {
            regions.entry(row.region()).or_default().push(row);
        }
        let by_region = rows.len() > MAX_NODES && (2..=MAX_NODES).contains(&regions.len());
        let mut node_indices: BTreeMap<&str, usize> = BTreeMap::new();
        let nodes = if by_region {
            for (index, rows) in regions.values().enumerate() {
                node_indices.extend(rows.iter().map(|row| (row.cluster.name.as_str(), index)));
            }
            regions.iter().map(|(region, rows)| region_node(region, rows)).collect()
        } else {
            // Draw them by name, so that no node moves when its health changes.
            let mut visible: Vec<&ClusterRow<'_>> = rows.iter().take(MAX_NODES).collect();
            visible.sort_by_key(|row| &row.cluster.name);
            node_indices
                .extend(visible.iter().enumerate().map(|(index, row)| (row.cluster.name.as_str(), index)));
            visible.into_iter().map(cluster_node).collect()
        };
        let omitted = rows.len() - node_indices.len();
        ClusterMap { nodes, edges: edges(rows, pairs, &node_indices), omitted }
    }

    /// Renders the SVG. The tables are its accessible alternative.
    pub(crate) fn render(&self) -> Markup {
        let at = |index: usize| position(index, self.nodes.len());
        let summary = format!(
            "{}, {}",
            count(self.nodes.len(), "location"),
            match self.edges.values().filter(|edge| edge.down > 0).count() {
                0 => "all lanes between them are up".to_owned(),
                broken => format!("{} with lanes down", count(broken, "pair")),
            }
        );
        html! {
            figure.map {
                svg viewBox={ "0 0 " (MAP_SIZE.0) " " (MAP_SIZE.1) } role="group" aria-label=(format!("Map: {summary}")) {
                    g aria-hidden="true" {
                        @for ((a, b), edge) in &self.edges {
                            path class={ "lane " (edge.health().class()) } d=(curve(at(*a), at(*b)))
                                stroke-width=(edge.width()) {
                                title { (edge.tooltip(&self.nodes[*a].name, &self.nodes[*b].name)) }
                            }
                        }
                    }
                    @for (index, node) in self.nodes.iter().enumerate() {
                        @let (x, y) = at(index);
                        a href=(node.url) aria-label={ (node.name) ": " (node.note) } {
                            title { (node.name) ": " (node.note) }
                            circle class=(node.health.class()) cx=(x) cy=(y) r="18" {}
                            text.sign x=(x) y=(y + 6.0) { (node.health.sign()) }
                            text x=(x) y=(y + 36.0) { (truncate_label(&node.name)) @if node.is_drained { " (drained)" } }
                        }
                    }
                }
                figcaption {
                    (summary) ". A dashed red line means that the lane's probes fail. A thicker line means more connections."
                    @if self.omitted > 0 {
                        " " (count(self.omitted, "cluster")) " do not fit on the map; the table lists all."
                    }
                }
            }
        }
    }
}

fn cluster_node(row: &ClusterRow<'_>) -> MapNode {
    let name = row.cluster.name.clone();
    MapNode {
        url: format!("/ui/clusters/{}", percent_encode(&name)),
        name,
        health: row.health,
        note: row.note(),
        is_drained: row.cluster.drain.is_some(),
    }
}

fn region_node(region: &str, rows: &[&ClusterRow<'_>]) -> MapNode {
    let ill = rows.iter().filter(|row| row.health < HealthLevel::Good).count();
    let health = rows.iter().map(|row| row.health).min().unwrap_or(HealthLevel::Good);
    let name = if region.is_empty() { "no region" } else { region }.to_owned();
    let url = format!("/ui/clusters?region={}", percent_encode(if region.is_empty() { "-" } else { region }));
    let drained = rows.iter().filter(|row| row.cluster.drain.is_some()).count();
    let mut note = format!("{}, {ill} unhealthy", count(rows.len(), "cluster"));
    note.extend((drained > 0).then(|| format!(", {drained} drained")));
    MapNode { name, url, health, note, is_drained: drained == rows.len() }
}

fn edges(
    rows: &[ClusterRow<'_>],
    pairs: &[Pair],
    node_indices: &BTreeMap<&str, usize>,
) -> BTreeMap<(usize, usize), MapEdge> {
    let mut edges: BTreeMap<(usize, usize), MapEdge> = BTreeMap::new();
    let between = |from: &str, to: &str| {
        let (a, b) = (*node_indices.get(from)?, *node_indices.get(to)?);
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

impl MapEdge {
    fn health(self) -> HealthLevel {
        match self {
            MapEdge { down: 1.., .. } => HealthLevel::Bad,
            // Warn if more than 5 % of connections fail.
            MapEdge { failures, connections, .. } if failures > connections / 20 => HealthLevel::Warning,
            _ => HealthLevel::Good,
        }
    }

    /// Returns the stroke width, which grows by one for every tenfold increase in connections.
    fn width(self) -> u32 {
        1 + self.connections.checked_ilog10().map_or(0, |tens| tens + 1).min(6)
    }

    fn tooltip(self, a: &str, b: &str) -> String {
        let MapEdge { up, down, connections, failures } = self;
        format!(
            "{a} – {b}: {up} up, {down} down, {connections} connections in the last minute, {failures} failed"
        )
    }
}

/// Returns a node's position on the ring, starting at the top. Two nodes are placed side by side.
fn position(index: usize, of: usize) -> (f64, f64) {
    let center = (MAP_SIZE.0 / 2.0, MAP_SIZE.1 / 2.0 - 8.0);
    if of < 2 {
        return center;
    }
    let (index, all) = (u32::try_from(index).unwrap_or(0), u32::try_from(of).unwrap_or(1));
    let start = if of == 2 { PI } else { -PI / 2.0 };
    let angle = start + TAU * f64::from(index) / f64::from(all);
    let round = |x: f64| (x * 10.0).round() / 10.0;
    (round(center.0 + RING.0 * angle.cos()), round(center.1 + RING.1 * angle.sin()))
}

/// Returns an SVG path that bends towards the centre, so that it does not cross other nodes.
fn curve(from: (f64, f64), to: (f64, f64)) -> String {
    let lean = |a: f64, b: f64, middle: f64| (a + b) / 2.0 * 0.6 + middle * 0.4;
    let (x, y) = (lean(from.0, to.0, MAP_SIZE.0 / 2.0), lean(from.1, to.1, MAP_SIZE.1 / 2.0));
    format!("M{} {} Q{x:.1} {y:.1} {} {}", from.0, from.1, to.0, to.1)
}

fn truncate_label(name: &str) -> String {
    match name.char_indices().nth(MAX_LABEL_CHARS) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}
