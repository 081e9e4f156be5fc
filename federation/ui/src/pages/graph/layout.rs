//! Places the nodes of a directed graph in columns, from left to right (Sugiyama's method). Pure.
//!
//! The layout takes the most detailed form that is still readable when it is fitted to a window: cards, then names only,
//! then a grid. Invariant: positions depend on the nodes and edges alone, so changing rates move nothing.

use std::collections::BTreeMap;

/// The largest drawing whose text is readable when it is fitted to a laptop's window.
const MAX_READABLE: Point = Point { x: 1_700.0, y: 860.0 };
/// The height that an edge takes in a column that it passes.
const WAYPOINT_HEIGHT: f64 = 10.0;
/// The number of passes that reorder the columns.
const SWEEPS: usize = 8;

/// A position, or a width and a height.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(super) struct Point {
    pub(super) x: f64,
    pub(super) y: f64,
}

/// An edge between two different nodes, by their indices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Link {
    pub(super) from: usize,
    pub(super) to: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LayoutStyle {
    /// Nodes show their figures.
    Cards,
    /// Nodes show their names.
    Names,
    /// Nodes show their names, and fill the columns. Edges pass behind them.
    Grid,
}

impl LayoutStyle {
    pub(super) const fn node_size(self) -> Point {
        match self {
            LayoutStyle::Cards => Point { x: 190.0, y: 68.0 },
            LayoutStyle::Names | LayoutStyle::Grid => Point { x: 176.0, y: 26.0 },
        }
    }

    /// The distance between the centres of neighbouring nodes.
    const fn pitch(self) -> Point {
        match self {
            LayoutStyle::Cards => Point { x: 276.0, y: 92.0 },
            LayoutStyle::Names => Point { x: 240.0, y: 42.0 },
            LayoutStyle::Grid => Point { x: 204.0, y: 33.0 },
        }
    }
}

#[derive(Debug, PartialEq)]
pub(super) struct GraphLayout {
    pub(super) style: LayoutStyle,
    /// The centre of each node.
    pub(super) nodes: Vec<Point>,
    /// For each link, the points that it passes, from one node's side to the other's.
    pub(super) paths: Vec<Vec<Point>>,
    pub(super) size: Point,
}

impl GraphLayout {
    pub(super) fn of(nodes: usize, links: &[Link]) -> Self {
        let ranks = ranks(nodes, links);
        [LayoutStyle::Cards, LayoutStyle::Names]
            .into_iter()
            .find_map(|style| layered(&ranks, links, style))
            .unwrap_or_else(|| grid(&ranks, links))
    }

    /// `centres` has the nodes and then the waypoints. Each chain lists those of one link.
    fn new(style: LayoutStyle, nodes: usize, mut centres: Vec<Point>, chains: &[Vec<usize>]) -> Self {
        let node = style.node_size();
        let top = centres.iter().map(|centre| centre.y).fold(f64::MAX, f64::min);
        let mut size = Point::default();
        for centre in &mut centres {
            *centre = Point { x: centre.x + node.x / 2.0, y: (centre.y - top + node.y / 2.0).round() };
            size = Point { x: size.x.max(centre.x + node.x / 2.0), y: size.y.max(centre.y + node.y / 2.0) };
        }
        let paths = paths(&centres, chains, node);
        centres.truncate(nodes);
        GraphLayout { style, nodes: centres, paths, size }
    }
}

/// The column of each node: right of its callers, except for one edge of each cycle.
fn ranks(nodes: usize, links: &[Link]) -> Vec<usize> {
    let (mut callees, mut is_called) = (vec![Vec::new(); nodes], vec![false; nodes]);
    for link in links {
        callees[link.from].push(link.to);
        is_called[link.to] = true;
    }
    let sources = || (0..nodes).filter(|node| !is_called[*node]);
    // In reverse postorder, only the edges that close a cycle point backwards.
    let (mut postorder, mut is_seen) = (Vec::new(), vec![false; nodes]);
    for root in sources().chain(0..nodes) {
        let mut visit = |node: usize| {
            (!std::mem::replace(&mut is_seen[node], true)).then(|| (node, callees[node].iter()))
        };
        let mut stack = Vec::from_iter(visit(root));
        while let Some((_, rest)) = stack.last_mut() {
            match rest.next() {
                Some(callee) => stack.extend(visit(*callee)),
                None => postorder.extend(stack.pop().map(|(node, _)| node)),
            }
        }
    }
    let (mut ranks, mut is_ranked) = (vec![0; nodes], vec![false; nodes]);
    for node in postorder.into_iter().rev() {
        is_ranked[node] = true;
        for &callee in callees[node].iter().filter(|callee| !is_ranked[**callee]) {
            ranks[callee] = ranks[callee].max(ranks[node] + 1);
        }
    }
    for source in sources() {
        ranks[source] = callees[source].iter().map(|callee| ranks[*callee] - 1).min().unwrap_or(0);
    }
    ranks
}

/// Merges the neighbouring ranks with the fewest nodes, until at most `columns` remain.
fn merge_ranks(ranks: &[usize], columns: usize) -> Vec<usize> {
    let mut sizes = BTreeMap::<usize, usize>::new();
    ranks.iter().for_each(|rank| *sizes.entry(*rank).or_default() += 1);
    let (mut first_ranks, mut sizes): (Vec<_>, Vec<_>) = sizes.into_iter().unzip();
    while sizes.len() > columns
        && let Some(right) = (1..sizes.len()).rev().min_by_key(|right| sizes[right - 1] + sizes[*right])
    {
        let merged = sizes.remove(right);
        sizes[right - 1] += merged;
        first_ranks.remove(right);
    }
    ranks.iter().map(|rank| first_ranks.partition_point(|first| first <= rank) - 1).collect()
}

/// `None` if the result is too large to read.
fn layered(ranks: &[usize], links: &[Link], style: LayoutStyle) -> Option<GraphLayout> {
    let pitch = style.pitch();
    if ranks.len() as f64 * pitch.x * pitch.y > MAX_READABLE.x * MAX_READABLE.y {
        return None;
    }
    let ranks = merge_ranks(ranks, (MAX_READABLE.x / pitch.x) as usize);
    let last = ranks.iter().copied().max().unwrap_or(0);
    // An edge gets a waypoint in each column that it passes, so that it crosses no node. Edges to one node share them.
    let (mut column_of, mut waypoints) = (ranks.to_vec(), BTreeMap::new());
    let chains = Vec::from_iter(links.iter().map(|link| {
        let (from, to) = (ranks[link.from], ranks[link.to]);
        let passed = (from + 1..to).chain((to + 1..from).rev()).map(|column| {
            *waypoints.entry((link.to, column)).or_insert_with(|| {
                column_of.push(column);
                column_of.len() - 1
            })
        });
        Vec::from_iter([link.from].into_iter().chain(passed).chain([link.to]))
    }));
    let (mut columns, mut neighbours) = (vec![Vec::new(); last + 1], vec![Vec::new(); column_of.len()]);
    column_of.iter().enumerate().for_each(|(item, column)| columns[*column].push(item));
    for pair in chains
        .iter()
        .flat_map(|chain| chain.windows(2))
        .filter(|pair| column_of[pair[0]] != column_of[pair[1]])
    {
        neighbours[pair[0]].push(pair[1]);
        neighbours[pair[1]].push(pair[0]);
    }
    let height = |item: usize| if item < ranks.len() { pitch.y } else { WAYPOINT_HEIGHT };
    let mut ys = vec![0.0; column_of.len()];
    for sweep in 0..SWEEPS {
        let is_forward = sweep % 2 == 0;
        for step in 0..=last {
            let column = if is_forward { step } else { last - step };
            // Each item moves to the mean height of its neighbours in the column that was placed just before.
            for &item in &columns[column] {
                let placed =
                    neighbours[item].iter().filter(|other| (column_of[**other] < column) == is_forward);
                let (sum, count) =
                    placed.fold((0.0, 0.0), |(sum, count), other| (sum + ys[*other], count + 1.0));
                ys[item] = if count > 0.0 { sum / count } else { ys[item] };
            }
            columns[column].sort_by(|one, other| f64::total_cmp(&ys[*one], &ys[*other]));
            separate(&columns[column], &mut ys, height);
        }
    }
    let centres = column_of.iter().zip(ys).map(|(column, y)| Point { x: *column as f64 * pitch.x, y });
    Some(GraphLayout::new(style, ranks.len(), centres.collect(), &chains))
        .filter(|layout| layout.size.y <= MAX_READABLE.y)
}

/// Moves the sorted items of a column apart, as little as possible (isotonic regression).
fn separate(column: &[usize], ys: &mut [f64], height: impl Fn(usize) -> f64) {
    // A block is a run of items that touch: the sum of the shifts that they want, and their number.
    let (mut blocks, mut bottom) = (Vec::<(f64, usize)>::new(), 0.0);
    for &item in column {
        let packed = bottom + height(item) / 2.0;
        let (mut sum, mut count) = (ys[item] - packed, 1);
        (ys[item], bottom) = (packed, bottom + height(item));
        while let Some(above) = blocks.pop_if(|above| above.0 / above.1 as f64 > sum / count as f64) {
            (sum, count) = (sum + above.0, count + above.1);
        }
        blocks.push((sum, count));
    }
    let shifts = blocks.into_iter().flat_map(|(sum, count)| std::iter::repeat_n(sum / count as f64, count));
    column.iter().zip(shifts).for_each(|(item, shift)| ys[*item] += shift);
}

/// Fills a rectangle in the window's proportions, callers first.
fn grid(ranks: &[usize], links: &[Link]) -> GraphLayout {
    let pitch = LayoutStyle::Grid.pitch();
    let rows =
        (ranks.len() as f64 * pitch.x / pitch.y * MAX_READABLE.y / MAX_READABLE.x).sqrt().ceil() as usize;
    let mut order = Vec::from_iter(0..ranks.len());
    order.sort_by_key(|node| ranks[*node]);
    // A small grid spreads out, which leaves room for its edges.
    let spread = (0.75 * MAX_READABLE.y / (rows as f64 * pitch.y)).max(1.0);
    let mut centres = vec![Point::default(); ranks.len()];
    for (cell, node) in order.into_iter().enumerate() {
        centres[node] = Point {
            x: (cell / rows) as f64 * (pitch.x * spread).round(),
            y: (cell % rows) as f64 * pitch.y * spread,
        };
    }
    let chains = Vec::from_iter(links.iter().map(|link| vec![link.from, link.to]));
    GraphLayout::new(LayoutStyle::Grid, ranks.len(), centres, &chains)
}

/// Joins the facing sides of each chain's items. The edges on one side of a node are spread over it.
fn paths(centres: &[Point], chains: &[Vec<usize>], node: Point) -> Vec<Vec<Point>> {
    let faces_right = |item: usize, other: usize| centres[other].x >= centres[item].x;
    let side = |item: usize, other: usize| Point {
        x: centres[item].x + node.x / if faces_right(item, other) { 2.0 } else { -2.0 },
        y: centres[item].y,
    };
    let (mut paths, mut sides) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for (link, chain) in chains.iter().enumerate() {
        let path = Vec::from_iter(
            chain.windows(2).flat_map(|pair| [side(pair[0], pair[1]), side(pair[1], pair[0])]),
        );
        let last = chain.len() - 1;
        for (item, other, end) in [(chain[0], chain[1], 0), (chain[last], chain[last - 1], path.len() - 1)] {
            sides.entry((item, faces_right(item, other))).or_default().push((
                centres[other].y as i64,
                link,
                end,
            ));
        }
        paths.push(path);
    }
    for mut ends in sides.into_values() {
        ends.sort_unstable();
        for (index, (_, link, end)) in ends.iter().enumerate() {
            paths[*link][*end].y += (0.6 * node.y * ((index as f64 + 0.5) / ends.len() as f64 - 0.5)).round();
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links(pairs: impl IntoIterator<Item = (usize, usize)>) -> Vec<Link> {
        pairs.into_iter().filter(|(from, to)| from != to).map(|(from, to)| Link { from, to }).collect()
    }

    #[test]
    fn callers_are_left_of_their_callees_except_in_a_cycle() {
        assert_eq!(ranks(5, &links([(3, 2), (2, 1), (1, 2), (1, 0), (4, 0)])), [3, 2, 1, 0, 2]);
        assert_eq!(merge_ranks(&[3, 2, 1, 0, 2], 3), [2, 1, 0, 0, 1]);
    }

    #[test]
    fn an_edge_passes_beside_the_nodes_between_its_ends() {
        let layout = GraphLayout::of(3, &links([(0, 1), (1, 2), (0, 2)]));
        assert_eq!((layout.style, layout.paths[2].len()), (LayoutStyle::Cards, 4));
        assert!((layout.paths[2][1].y - layout.nodes[1].y).abs() > layout.style.node_size().y / 2.0);
    }

    #[test]
    fn up_to_two_hundred_nodes_stay_readable_and_never_overlap() {
        for count in [1, 4, 7, 20, 60, 200] {
            let star = links((0..count).map(|node| (0, node)));
            let chain = links((1..count).map(|node| (node - 1, node)));
            let cycles = links((0..2 * count).map(|edge| (edge / 2, (edge + 1) % count)));
            for links in [star, chain, cycles] {
                let GraphLayout { style, nodes, size, .. } = GraphLayout::of(count, &links);
                assert!(size.x <= MAX_READABLE.x && size.y <= MAX_READABLE.y, "{count}: {size:?}");
                for (index, one) in nodes.iter().enumerate() {
                    let Point { x, y } = style.node_size();
                    let is_apart = |other: &Point| (one.x - other.x).abs() > x || (one.y - other.y).abs() > y;
                    assert!(nodes[..index].iter().all(is_apart), "{count}: {nodes:?}");
                }
            }
        }
    }
}
