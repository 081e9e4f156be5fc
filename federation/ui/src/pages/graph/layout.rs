//! Lays the service graph out: one band for each cluster, and calls from left to right. Pure.
//!
//! Invariant: positions depend on names and edges alone. Rates and errors move nothing.

use sealane_api::requests::RequestRow;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const NODE_WIDTH: i32 = 200;
/// The straight end of an edge.
pub(super) const LABEL_WIDTH: i32 = 220;
const COLUMN_GAP: i32 = LABEL_WIDTH + 100;
const MIN_NODE_HEIGHT: i32 = 44;
/// The distance between the edges that end at one node, and the most edges that get so much.
const PORT_HEIGHT: i32 = 20;
const MAX_PORTS: i32 = 6;
const MARGIN: i32 = 18;
const BAND_TITLE_HEIGHT: i32 = 30;

/// A service, or a calling workload, in one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeKey<'a> {
    pub(super) cluster: Option<&'a str>,
    pub(super) name: &'a str,
    pub(super) is_service: bool,
}

#[derive(Debug, Default)]
pub(super) struct GraphNode {
    pub(super) x: i32,
    pub(super) y: i32,
    pub(super) height: i32,
    /// The requests that it got.
    pub(super) requests: u64,
    pub(super) failures: u64,
    /// The number of edges that end here.
    ports: i32,
}

#[derive(Debug)]
pub(super) struct GraphEdge<'a> {
    pub(super) from: NodeKey<'a>,
    pub(super) to: NodeKey<'a>,
    pub(super) row: &'a RequestRow,
    /// Its share of the caller's requests for the service, if they go to several backends.
    pub(super) share_percent: Option<u64>,
    port: i32,
}

#[derive(Debug, Default)]
pub(super) struct ServiceGraph<'a> {
    pub(super) nodes: BTreeMap<NodeKey<'a>, GraphNode>,
    pub(super) edges: Vec<GraphEdge<'a>>,
    /// Each cluster, with the top and the height of its band.
    pub(super) bands: Vec<(Option<&'a str>, i32, i32)>,
    pub(super) size: (i32, i32),
}

fn backend(row: &RequestRow) -> NodeKey<'_> {
    NodeKey {
        cluster: row.labels.to_cluster.as_deref(),
        name: row.labels.backend.as_deref().unwrap_or_default(),
        is_service: true,
    }
}

fn caller(row: &RequestRow) -> NodeKey<'_> {
    let name = row.labels.from_workload.as_deref().unwrap_or("unknown");
    NodeKey { cluster: row.labels.from_cluster.as_deref(), name, is_service: false }
}

fn edges(rows: &[RequestRow]) -> Vec<GraphEdge<'_>> {
    let mut served: BTreeMap<NodeKey<'_>, BTreeSet<NodeKey<'_>>> = BTreeMap::new();
    let mut splits: BTreeMap<_, (u64, BTreeSet<&str>)> = BTreeMap::new();
    for row in rows {
        if let Some(name) = &row.labels.to_workload {
            served
                .entry(NodeKey { name, is_service: false, ..backend(row) })
                .or_default()
                .insert(backend(row));
        }
        let (requests, backends) = splits.entry((caller(row), &row.labels.service)).or_default();
        *requests = requests.saturating_add(row.requests);
        backends.insert(backend(row).name);
    }
    let edge = |row| {
        // A workload that serves exactly one service is drawn as that service, so that chains of calls show.
        let only_service =
            served.get(&caller(row)).filter(|services| services.len() == 1).and_then(BTreeSet::first);
        let split =
            splits.get(&(caller(row), &row.labels.service)).filter(|(_, backends)| backends.len() > 1);
        let share_percent =
            split.map(|(all, _)| (row.requests as f64 * 100.0 / (*all).max(1) as f64).round() as u64);
        GraphEdge {
            from: only_service.copied().unwrap_or(caller(row)),
            to: backend(row),
            row,
            share_percent,
            port: 0,
        }
    };
    rows.iter().map(edge).collect()
}

/// The nodes in breadth-first order from the callers that nobody calls, each with its column.
fn columns<'a>(edges: &[GraphEdge<'a>]) -> Vec<(NodeKey<'a>, i32)> {
    let mut callees: BTreeMap<NodeKey<'a>, BTreeSet<NodeKey<'a>>> = BTreeMap::new();
    for edge in edges {
        callees.entry(edge.from).or_default().extend(Some(edge.to).filter(|to| *to != edge.from));
    }
    let mut waiting: BTreeMap<NodeKey<'a>, usize> = callees.keys().map(|key| (*key, 0)).collect();
    callees.values().flatten().for_each(|key| *waiting.entry(*key).or_default() += 1);
    let (mut placed, mut column) = (Vec::new(), 0);
    let mut next: Vec<NodeKey<'a>> =
        waiting.iter().filter(|(_, callers)| **callers == 0).map(|(key, _)| *key).collect();
    // A node follows all its callers. If only cycles remain, the first node by name breaks one.
    while let Some(first) = waiting.keys().next().copied() {
        let current = if next.is_empty() { vec![first] } else { std::mem::take(&mut next) };
        for key in &current {
            waiting.remove(key);
        }
        for callee in current.iter().filter_map(|key| callees.get(key)).flatten() {
            if let Some(callers) = waiting.get_mut(callee) {
                *callers -= 1;
                next.extend((*callers == 0).then_some(*callee));
            }
        }
        placed.extend(current.into_iter().map(|key| (key, column)));
        column += 1;
    }
    placed
}

impl<'a> ServiceGraph<'a> {
    pub(super) fn of(rows: &'a [RequestRow]) -> Self {
        let mut graph = ServiceGraph { edges: edges(rows), ..ServiceGraph::default() };
        for edge in &graph.edges {
            let node = graph.nodes.entry(edge.to).or_default();
            node.requests = node.requests.saturating_add(edge.row.requests);
            node.failures = node.failures.saturating_add(edge.row.failures);
            node.ports += 1;
        }
        graph.place();
        // Edges arrive in the order of their callers, so that they do not cross at the node.
        graph.edges.sort_by_key(|edge| (edge.to, graph.nodes.get(&edge.from).map(|node| node.y)));
        for arriving in graph.edges.chunk_by_mut(|one, other| one.to == other.to) {
            arriving.iter_mut().zip(0..).for_each(|(edge, port)| edge.port = port);
        }
        graph
    }

    fn place(&mut self) {
        let mut bands: BTreeMap<_, Vec<(NodeKey<'a>, i32)>> = BTreeMap::new();
        for (key, column) in columns(&self.edges) {
            bands.entry((key.cluster.is_none(), key.cluster)).or_default().push((key, column));
        }
        let (mut top, mut width) = (6, 0);
        for ((_, cluster), nodes) in bands {
            let mut bottoms: BTreeMap<i32, i32> = BTreeMap::new();
            for (key, column) in nodes {
                let (node, bottom) = (
                    self.nodes.entry(key).or_default(),
                    bottoms.entry(column).or_insert(top + BAND_TITLE_HEIGHT),
                );
                node.height = MIN_NODE_HEIGHT.max(node.ports.min(MAX_PORTS) * PORT_HEIGHT + 4);
                (node.x, node.y) = (MARGIN + column * (NODE_WIDTH + COLUMN_GAP), *bottom);
                *bottom += node.height + MARGIN;
                width = width.max(node.x + NODE_WIDTH + 2 * MARGIN);
            }
            let bottom = bottoms.into_values().max().unwrap_or(top);
            self.bands.push((cluster, top, bottom - top));
            top = bottom + 6;
        }
        self.size = (width, top);
    }

    /// Where an edge leaves its caller, and where it reaches its backend.
    pub(super) fn ends(&self, edge: &GraphEdge<'a>) -> [(i32, i32); 2] {
        let (from, to) = (&self.nodes[&edge.from], &self.nodes[&edge.to]);
        [
            (from.x + NODE_WIDTH, from.y + from.height / 2),
            (to.x, to.y + to.height * (2 * edge.port + 1) / (2 * to.ports)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A workload has the name of its service.
    fn row(from: &str, service: &str, backend: &str, requests: u64) -> RequestRow {
        let row = json!({"service": service, "backend": backend, "from_cluster": "east", "from_workload": from,
            "to_cluster": "east", "to_workload": backend, "requests": requests, "failures": 0, "encrypted": true,
            "per_second": 1.0, "success_rate": 1.0, "p50_us": 1, "p99_us": 1});
        serde_json::from_value(row).unwrap()
    }

    fn positions(rows: &[RequestRow]) -> Vec<(String, i32, i32)> {
        ServiceGraph::of(rows).nodes.iter().map(|(key, node)| (key.name.to_owned(), node.x, node.y)).collect()
    }

    #[test]
    fn a_chain_runs_from_left_to_right_and_a_split_has_shares() {
        let rows =
            [row("web", "cart", "cart", 90), row("web", "cart", "canary", 10), row("cart", "db", "db", 5)];
        let columns =
            Vec::from_iter(positions(&rows).into_iter().map(|(name, x, _)| format!("{name} {}", x / 500)));
        assert_eq!(columns, ["canary 1", "cart 1", "db 2", "web 0"]);
        let shares = Vec::from_iter(ServiceGraph::of(&rows).edges.iter().map(|edge| edge.share_percent));
        assert_eq!(shares, [Some(10), Some(90), None]);
        let busier =
            [row("cart", "db", "db", 900), row("web", "cart", "canary", 99), row("web", "cart", "cart", 1)];
        assert_eq!(positions(&busier), positions(&rows));
    }

    #[test]
    fn two_hundred_services_with_cycles_get_one_place_each() {
        let name = |number: usize| format!("s{}", number % 200);
        let calls = (0..200).flat_map(|from| [(from, from * 2 + 1), (from, from * 2 + 2), (from, from)]);
        let rows = Vec::from_iter(calls.map(|(from, to)| row(&name(from), &name(to), &name(to), 1)));
        let places: BTreeSet<_> = positions(&rows).into_iter().map(|(_, x, y)| (x, y)).collect();
        assert_eq!(places.len(), 200);
    }
}
