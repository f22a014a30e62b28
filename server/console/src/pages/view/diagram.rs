//! The layout of the service graph: nodes in layers from left to right, so that each caller precedes its targets.
//!
//! This is Sugiyama's method with one pass against crossings. An edge that would close a cycle is drawn from right to
//! left. An edge that skips a layer has its own slot there, so it never passes behind a node.

use std::collections::{BTreeMap, BTreeSet};

use proto::security::v1::ServiceEdge;

/// Maximum number of nodes that are drawn.
const NODES_MAX: usize = 40;
/// Maximum number of edges that are drawn.
const EDGES_MAX: usize = 80;
/// Maximum number of characters in the first line of a node.
const LABEL_CHARS_MAX: usize = 21;

/// The size of a node. It must match templates/diagram.html.
const NODE_WIDTH: usize = 176;
const NODE_HEIGHT: usize = 48;
/// The width that a graph with few layers fills.
const WIDTH_MIN: usize = 928;
const LAYER_GAP_MIN: usize = 64;
const MARGIN: usize = 4;
const MARKER_LENGTH: usize = 8;
/// The distance from the middle of a node's side at which denied and reversed edges end.
const PORT_OFFSET: usize = 14;

/// A graph with positions in pixels.
pub(crate) struct Diagram {
    pub(crate) width: usize,
    pub(crate) height: usize,
    /// Whether the text would be too small if the graph were scaled to the page's width.
    pub(crate) is_wide: bool,
    pub(crate) nodes: Vec<Node>,
    pub(crate) edges: Vec<Edge>,
}

pub(crate) struct Node {
    /// The full name.
    pub(crate) name: String,
    pub(crate) label: String,
    /// The second line, which says what kind of node it is.
    pub(crate) detail: String,
    /// The CSS class.
    pub(crate) class: &'static str,
    pub(crate) x: usize,
    pub(crate) y: usize,
}

pub(crate) struct Edge {
    pub(crate) caller: String,
    pub(crate) target: String,
    /// The SVG path.
    pub(crate) path: String,
    /// The line's width, which grows with the logarithm of the number of calls.
    pub(crate) width: u32,
    pub(crate) allowed: u64,
    pub(crate) denied: u64,
    pub(crate) has_denials: bool,
}

impl Diagram {
    /// Lays out as many of the edges as fit, except calls of a service to itself. Earlier edges take precedence.
    pub(crate) fn new(all_edges: &[ServiceEdge]) -> Self {
        let edges = select(all_edges);
        let layers = assign_layers(&edges);
        let routes: Vec<Vec<Slot<'_>>> = edges.iter().map(|edge| route(edge, &layers)).collect();
        let (height, middles) = stack(&routes);
        let last_layer = layers.values().copied().max().unwrap_or(0);
        let pitch = ((WIDTH_MIN - 2 * MARGIN - NODE_WIDTH) / last_layer.max(1)).max(NODE_WIDTH + LAYER_GAP_MIN);
        let position = |slot: &Slot<'_>| (MARGIN + slot.layer * pitch, middles.get(slot).copied().unwrap_or(0));

        let is_contained = |name: &str| all_edges.iter().any(|edge| edge.caller_contained && edge.caller == name);
        let nodes = middles.keys().filter(|slot| slot.passing_to.is_none()).map(|slot| {
            let (x, middle) = position(slot);
            node(slot.name, is_contained(slot.name), x, middle.saturating_sub(NODE_HEIGHT / 2))
        });
        let curves = edges.iter().zip(&routes).map(|(edge, route)| curve(edge, route.iter().map(position).collect()));
        let width = 2 * MARGIN + last_layer * pitch + NODE_WIDTH;
        Self { width, height, is_wide: width > WIDTH_MIN * 4 / 3, nodes: nodes.collect(), edges: curves.collect() }
    }
}

/// A place in a layer for a node, or for an edge that passes through the layer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Slot<'a> {
    layer: usize,
    /// The node, or the caller of the passing edge.
    name: &'a str,
    /// The target of the passing edge.
    passing_to: Option<&'a str>,
}

impl Slot<'_> {
    fn height(&self) -> usize {
        if self.passing_to.is_some() { 20 } else { NODE_HEIGHT + 24 }
    }
}

/// Returns the edges to draw, in an order that stays the same while their counts grow. Edges that were only denied come
/// last, so they are on top, and they are the ones that are reversed in a cycle.
fn select(all_edges: &[ServiceEdge]) -> Vec<&ServiceEdge> {
    let mut names = BTreeSet::new();
    let mut edges = Vec::new();
    for edge in all_edges.iter().filter(|edge| edge.caller != edge.target) {
        let ends = [edge.caller.as_str(), edge.target.as_str()];
        if edges.len() < EDGES_MAX && names.len() + ends.iter().filter(|end| !names.contains(*end)).count() <= NODES_MAX
        {
            names.extend(ends);
            edges.push(edge);
        }
    }
    edges.sort_by_key(|edge| (edge.allowed_count == 0, &edge.caller, &edge.target));
    edges
}

/// Returns the layer of each node, which is the length of the longest path to it.
fn assign_layers<'a>(edges: &[&'a ServiceEdge]) -> BTreeMap<&'a str, usize> {
    // All nodes that must be to the left of each node.
    let mut ancestors: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for edge in edges {
        let caller = edge.caller.as_str();
        let target = edge.target.as_str();
        ancestors.entry(target).or_default();
        let mut inherited = ancestors.entry(caller).or_default().clone();
        if inherited.contains(target) {
            continue;
        }
        inherited.insert(caller);
        for (_, own) in ancestors.iter_mut().filter(|(name, own)| **name == target || own.contains(target)) {
            own.extend(&inherited);
        }
    }
    // A node has more ancestors than any of its ancestors, so this order is topological.
    let mut ordered: Vec<_> = ancestors.into_iter().collect();
    ordered.sort_by_key(|(_, own)| own.len());
    let mut layers = BTreeMap::<&str, usize>::new();
    for (name, own) in ordered {
        let layer = own.iter().filter_map(|ancestor| layers.get(ancestor)).max().map_or(0, |layer| layer + 1);
        layers.insert(name, layer);
    }
    layers
}

/// Returns the slots of an edge, from its caller to its target.
fn route<'a>(edge: &'a ServiceEdge, layers: &BTreeMap<&str, usize>) -> Vec<Slot<'a>> {
    let end = |name: &'a str| Slot { layer: layers.get(name).copied().unwrap_or(0), name, passing_to: None };
    let from = end(&edge.caller);
    let to = end(&edge.target);
    let between = (from.layer + 1..to.layer).chain((to.layer + 1..from.layer).rev());
    let passing = between.map(|layer| Slot { layer, name: from.name, passing_to: Some(to.name) });
    [from].into_iter().chain(passing).chain([to]).collect()
}

/// Returns the total height and the vertical middle of each slot. Each layer is centered, and is ordered by the mean
/// position of the slots' neighbors in the previous layer.
fn stack<'a>(routes: &[Vec<Slot<'a>>]) -> (usize, BTreeMap<Slot<'a>, usize>) {
    let mut layers: BTreeMap<usize, BTreeMap<Slot<'a>, Vec<Slot<'a>>>> = BTreeMap::new();
    for (from, to) in routes.iter().flat_map(|route| route.iter().zip(route.iter().skip(1))) {
        let left = *from.min(to);
        let right = *from.max(to);
        layers.entry(left.layer).or_default().entry(left).or_default();
        layers.entry(right.layer).or_default().entry(right).or_default().push(left);
    }
    let layer_height = |layer: &BTreeMap<Slot<'a>, _>| layer.keys().map(Slot::height).sum::<usize>();
    let height = layers.values().map(layer_height).max().unwrap_or(0);
    let mut middles = BTreeMap::new();
    for layer in layers.values() {
        let mut slots: Vec<_> = layer.iter().collect();
        slots.sort_by_key(|(_, left)| {
            left.iter().filter_map(|slot| middles.get(slot)).sum::<usize>() / left.len().max(1)
        });
        let mut top = (height - layer_height(layer)) / 2;
        for (slot, _) in slots {
            middles.insert(*slot, top + slot.height() / 2);
            top += slot.height();
        }
    }
    (height, middles)
}

fn node(name: &str, is_contained: bool, x: usize, y: usize) -> Node {
    let segments: Vec<&str> = name.split('/').collect();
    // The trust domain is shown, so that a federated workload cannot pass for a local one with the same path.
    let (label, detail, class) = match segments.as_slice() {
        ["namespaces", namespace, "keys", key] => ((*key).to_owned(), format!("Key in {namespace}"), "key"),
        ["spiffe:", "", domain, "ns", path @ ..] | ["spiffe:", "", domain, path @ ..] => {
            (path.join("/"), (*domain).to_owned(), "service")
        }
        ["unknown keys"] => ("Unknown keys".to_owned(), "No key has these names".to_owned(), "other"),
        [_] => (name.to_owned(), "No identity".to_owned(), "other"),
        _ => (name.to_owned(), "Principal".to_owned(), "other"),
    };
    let (detail, class) = if is_contained { (format!("Contained · {detail}"), "contained") } else { (detail, class) };
    let label = shorten(&label, LABEL_CHARS_MAX);
    let detail = shorten(&detail, LABEL_CHARS_MAX + 4);
    Node { name: name.to_owned(), label, detail, class, x, y }
}

/// Draws an edge through its slots, of which `points` has the left side and the vertical middle.
fn curve(edge: &ServiceEdge, points: Vec<(usize, usize)>) -> Edge {
    let has_denials = edge.denied_count > 0;
    let mut path = String::new();
    for (index, (&(from_x, from_y), &(to_x, to_y))) in points.iter().zip(points.iter().skip(1)).enumerate() {
        let is_last = index + 2 == points.len();
        let is_reversed = to_x < from_x;
        let gap = if is_last { MARKER_LENGTH } else { 0 };
        let (from_x, to_x) =
            if is_reversed { (from_x, to_x + NODE_WIDTH + gap) } else { (from_x + NODE_WIDTH, to_x - gap) };
        let to_y = match (is_last, is_reversed, has_denials) {
            (true, true, _) => to_y.saturating_sub(PORT_OFFSET),
            (true, false, true) => to_y + PORT_OFFSET,
            _ => to_y,
        };
        let command = if index == 0 { 'M' } else { 'L' };
        let middle = from_x.midpoint(to_x);
        path += &format!("{command}{from_x} {from_y}C{middle} {from_y} {middle} {to_y} {to_x} {to_y}");
    }
    let calls = edge.allowed_count.saturating_add(edge.denied_count).max(1);
    Edge {
        caller: edge.caller.clone(),
        target: edge.target.clone(),
        path,
        width: (calls.ilog10() / 2 + 2).min(5),
        allowed: edge.allowed_count,
        denied: edge.denied_count,
        has_denials,
    }
}

/// Replaces the middle of a text that is longer than `max` characters.
fn shorten(text: &str, max: usize) -> String {
    let length = text.chars().count();
    let kept = (max - 1) / 2;
    if length <= max {
        return text.to_owned();
    }
    text.chars().take(kept).chain(['…']).chain(text.chars().skip(length - kept)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edge(caller: &str, target: &str) -> ServiceEdge {
        ServiceEdge { caller: caller.into(), target: target.into(), allowed_count: u64::MAX, ..Default::default() }
    }

    #[test]
    fn large_cyclic_graph_is_bounded_and_nodes_do_not_overlap() {
        let service = |number: usize| format!("spiffe://example.org/ns/pay/{}{number}", "é".repeat(200));
        let all: Vec<_> = (0..1_000).map(|n| edge(&service(n % 37), &service(n % 41))).collect();
        let diagram = Diagram::new(&all);
        assert_eq!((diagram.edges.len(), diagram.nodes.len()), (EDGES_MAX, NODES_MAX));
        for node in &diagram.nodes {
            let overlaps =
                |other: &&Node| other.x.abs_diff(node.x) < NODE_WIDTH && other.y.abs_diff(node.y) < NODE_HEIGHT;
            assert_eq!(diagram.nodes.iter().filter(overlaps).count(), 1);
            assert!(node.x + NODE_WIDTH <= diagram.width && node.y + NODE_HEIGHT <= diagram.height);
            assert!(node.label.chars().count() <= LABEL_CHARS_MAX);
        }
    }

    #[test]
    fn callers_precede_targets_and_a_denied_call_is_reversed() {
        let api = "spiffe://example.org/ns/pay/api";
        let web = "spiffe://example.org/ns/pay/web";
        let denied = ServiceEdge { caller_contained: true, allowed_count: 0, denied_count: 1, ..edge(api, web) };
        let cards = "namespaces/pay/keys/cards";
        let diagram = Diagram::new(&[denied, edge(api, cards), edge(web, cards), edge(web, api), edge(web, web)]);
        let nodes: Vec<_> = diagram.nodes.iter().map(|node| (node.label.as_str(), node.class, node.x)).collect();
        assert_eq!(nodes, [("pay/web", "service", 4), ("pay/api", "contained", 376), ("cards", "key", 748)]);
        // The call from `web` to the key passes below `api`.
        let paths: Vec<_> = diagram.edges.iter().map(|edge| edge.path.as_str()).collect();
        assert_eq!(paths[1], "M180 46C278 46 278 82 376 82L552 82C646 82 646 46 740 46");
        assert_eq!(paths[3..], ["M376 36C282 36 282 32 188 32"]);
    }
}
