//! The layout of the service graph: callers in one layer, and the services and keys that they use in the next.
//!
//! A service that is also a caller appears in both layers, so edges never cross a node and cycles need no special case.

use proto::security::v1::ServiceEdge;

/// Maximum number of nodes in a layer.
const LAYER_NODES_MAX: usize = 24;
/// Maximum number of edges that are drawn.
const EDGES_MAX: usize = 80;
/// Maximum number of characters in a line of a node's label.
const LABEL_CHARS_MAX: usize = 32;

/// The horizontal positions of the layers. They must match the sizes in templates/diagram.html.
const CALLER_X: usize = 4;
const TARGET_X: usize = 676;
const NODE_WIDTH: usize = 280;
const NODE_HEIGHT: usize = 46;
const ROW_PITCH: usize = 58;
const HEADER_HEIGHT: usize = 32;

/// A graph with positions, in a view box that is 960 wide.
pub(crate) struct Diagram {
    pub(crate) height: usize,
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
    /// Lays out as many of the edges as fit. Earlier edges take precedence.
    pub(crate) fn new(all_edges: &[ServiceEdge]) -> Self {
        let (mut callers, mut targets, mut edges) = (Vec::new(), Vec::new(), Vec::new());
        for edge in all_edges {
            let (caller, target) = (edge.caller.as_str(), edge.target.as_str());
            if edges.len() < EDGES_MAX && has_room(&callers, caller) && has_room(&targets, target) {
                callers.extend((!callers.contains(&caller)).then_some(caller));
                targets.extend((!targets.contains(&target)).then_some(target));
                edges.push(edge);
            }
        }
        // The order depends only on names, so nodes stay in place while the counts change. Placing each target near the
        // mean position of its callers reduces crossings.
        callers.sort_unstable();
        targets.sort_by_cached_key(|target| {
            let own = edges.iter().filter(|edge| edge.target == *target);
            let rows: Vec<usize> = own.map(|edge| row(&callers, &edge.caller)).collect();
            (rows.iter().sum::<usize>() * 100 / rows.len().max(1), *target)
        });
        let rows = callers.len().max(targets.len());
        let top = |layer: &[&str], name: &str| {
            HEADER_HEIGHT + (rows - layer.len()) * ROW_PITCH / 2 + row(layer, name) * ROW_PITCH
        };
        let is_contained = |name: &str| all_edges.iter().any(|edge| edge.caller_contained && edge.caller == name);
        let mut nodes = Vec::new();
        for (layer, x) in [(&callers, CALLER_X), (&targets, TARGET_X)] {
            nodes.extend(layer.iter().map(|name| node(name, is_contained(name), x, top(layer, name))));
        }
        // Edges with denials come first in the input, and are drawn last so that they are on top.
        let edges = edges.iter().rev().map(|edge| {
            let (from, to) = (top(&callers, &edge.caller), top(&targets, &edge.target));
            curve(edge, from + NODE_HEIGHT / 2, to + NODE_HEIGHT / 2)
        });
        Self { height: HEADER_HEIGHT + rows * ROW_PITCH, nodes, edges: edges.collect() }
    }
}

fn has_room(layer: &[&str], name: &str) -> bool {
    layer.len() < LAYER_NODES_MAX || layer.contains(&name)
}

fn row(layer: &[&str], name: &str) -> usize {
    layer.iter().position(|other| *other == name).unwrap_or(0)
}

fn node(name: &str, is_contained: bool, x: usize, y: usize) -> Node {
    let segments: Vec<&str> = name.split('/').collect();
    // The trust domain is shown, so that a federated workload cannot pass for a local one with the same path.
    let (label, detail, class) = match segments.as_slice() {
        ["namespaces", namespace, "keys", key] => ((*key).to_owned(), format!("Key in {namespace}"), "key"),
        ["spiffe:", "", domain, "ns", path @ ..] | ["spiffe:", "", domain, path @ ..] => {
            (path.join("/"), format!("Service in {domain}"), "service")
        }
        [_] => (name.to_owned(), "No identity".to_owned(), "other"),
        _ => (name.to_owned(), "Principal".to_owned(), "other"),
    };
    let (detail, class) = if is_contained { (format!("Contained · {detail}"), "contained") } else { (detail, class) };
    let (label, detail) = (shorten(&label, LABEL_CHARS_MAX), shorten(&detail, LABEL_CHARS_MAX + 10));
    Node { name: name.to_owned(), label, detail, class, x, y }
}

fn curve(edge: &ServiceEdge, from_y: usize, to_y: usize) -> Edge {
    let (from_x, to_x) = (CALLER_X + NODE_WIDTH, TARGET_X - 8);
    let middle = from_x.midpoint(to_x);
    let calls = edge.allowed_count.saturating_add(edge.denied_count).max(1);
    Edge {
        caller: edge.caller.clone(),
        target: edge.target.clone(),
        path: format!("M{from_x} {from_y}C{middle} {from_y} {middle} {to_y} {to_x} {to_y}"),
        width: calls.ilog10().clamp(1, 4),
        allowed: edge.allowed_count,
        denied: edge.denied_count,
        has_denials: edge.denied_count > 0,
    }
}

/// Replaces the middle of a text that is longer than `max` characters.
fn shorten(text: &str, max: usize) -> String {
    let (length, kept) = (text.chars().count(), (max - 1) / 2);
    if length <= max {
        return text.to_owned();
    }
    text.chars().take(kept).chain(['…']).chain(text.chars().skip(length - kept)).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn edge(caller: &str, target: &str) -> ServiceEdge {
        ServiceEdge { caller: caller.into(), target: target.into(), allowed_count: u64::MAX, ..Default::default() }
    }

    #[test]
    fn large_graph_is_bounded_and_nodes_do_not_overlap() {
        let service = |number: usize| format!("spiffe://example.org/ns/pay/{}{number}", "é".repeat(200));
        let all: Vec<_> = (0..1_000).map(|n| edge(&service(n % 37), &service(n % 41))).collect();
        let diagram = Diagram::new(&all);
        assert_eq!((diagram.edges.len(), diagram.nodes.len()), (EDGES_MAX, 2 * LAYER_NODES_MAX));
        assert_eq!(diagram.height, HEADER_HEIGHT + LAYER_NODES_MAX * ROW_PITCH);
        let slots: BTreeSet<_> = diagram.nodes.iter().map(|node| (node.x, node.y / ROW_PITCH)).collect();
        assert_eq!(slots.len(), diagram.nodes.len());
        for node in &diagram.nodes {
            assert!(node.y + NODE_HEIGHT <= diagram.height && node.label.chars().count() <= LABEL_CHARS_MAX);
        }
    }

    #[test]
    fn contained_service_is_marked_in_both_layers() {
        let api = "spiffe://example.org/ns/pay/api";
        let contained = ServiceEdge { caller_contained: true, ..edge(api, "namespaces/pay/keys/cards") };
        let diagram = Diagram::new(&[contained, edge("10.0.0.7", api)]);
        let nodes: Vec<_> = diagram.nodes.iter().map(|node| (node.label.as_str(), node.class)).collect();
        assert_eq!(
            nodes,
            [("10.0.0.7", "other"), ("pay/api", "contained"), ("pay/api", "contained"), ("cards", "key")]
        );
    }
}
