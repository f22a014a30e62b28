//! The service graph page: which identities call which services and use which keys.

use axum::response::Response;
use proto::security::v1::{GetServiceGraphRequest, ServiceEdge, ServiceGraph};
use types::Action;

use super::context::{Context, url};
use super::layout::Page;
use super::navigation::{AUDIT, GRAPH, parent};
use super::paging::PAGE_SIZE;
use super::view::diagram::Diagram;
use super::view::{Cell, Field, Form, Part, Section, Tone, grouped, short_name};

/// The number of edges to load. A search needs as many as the API returns.
const EDGES_SHOWN: i32 = 200;
const EDGES_SEARCHED: i32 = 1_000;

pub(crate) async fn show(context: Context) -> Response {
    let search = context.param("q");
    let max_edges = if search.is_empty() { EDGES_SHOWN } else { EDGES_SEARCHED };
    let request =
        GetServiceGraphRequest { parent: parent(&GRAPH.namespace(&context)), max_edges, target: String::new() };
    let (switcher, graph) = futures::join!(GRAPH.switcher(&context, "All namespaces"), context.call(request));
    let (diagram, table) = match graph {
        Ok(graph) => parts(graph, search),
        Err(failure) => (failure.parts(), vec![Part::Text("The connections cannot be loaded.".to_owned())]),
    };
    let search = Field::search("q", "Search", search).placeholder("Caller, service or key");
    Page::main(GRAPH, "Who called which service and used which key in the last 24 hours.")
        .filters(Form::filters(GRAPH.path, "Apply").field(switcher).field(search))
        .section(Section::new("Graph", diagram).live())
        .section(Section::new("Connections", table).description("Those with denials come first.").live())
        .render(&context)
}

/// Returns the content of the diagram's section and of the table's.
fn parts(mut graph: ServiceGraph, search: &str) -> (Vec<Part>, Vec<Part>) {
    let loaded = graph.edges.len() as u64;
    let total = graph.total_edge_count;
    graph.edges.retain(|edge| edge.caller.contains(search) || edge.target.contains(search));
    let mut table = Vec::new();
    if loaded < total {
        let text = format!("This page covers {} of {} connections.", grouped(loaded), grouped(total));
        table.push(Part::notice(Tone::Info, "Select a namespace to see more", text));
    }
    if graph.edges.is_empty() {
        let text = "Connections appear here when a workload uses a key, or calls a service through the mesh.";
        let empty = if loaded == 0 { Part::empty("No traffic yet", text, "") } else { super::paging::no_matches() };
        table.push(Part::Text("There are no connections to list.".to_owned()));
        return (vec![empty], table);
    }
    let diagram = Diagram::new(&graph.edges);
    let omitted = graph.edges.len() - diagram.edges.len();
    let mut drawing: Vec<Part> = (!diagram.edges.is_empty()).then_some(Part::Diagram(diagram)).into_iter().collect();
    if omitted > 0 {
        drawing.push(Part::Text(format!("Connections that are only in the table: {omitted}.")));
    }
    let headers = ["Caller", "Target", "Status", "Allowed", "Denied", "Last seen"];
    table.push(Part::table("Connections", headers, graph.edges.iter().map(row)));
    (drawing, table)
}

/// Lists the callers of `key`, if the user may read the graph of its namespace.
pub(crate) async fn key_callers(context: &Context, namespace: &str, key: &str) -> Option<Section> {
    if !context.access.allows(Action::GetServiceGraph, namespace) {
        return None;
    }
    let request = GetServiceGraphRequest { parent: parent(namespace), max_edges: PAGE_SIZE, target: key.to_owned() };
    let records = |caller: &str| url(AUDIT.path, &[("ns", namespace), ("resource", key), ("principal", caller)]);
    let mut parts = Vec::new();
    match context.call(request).await {
        Ok(graph) => {
            if graph.incomplete || graph.total_edge_count > graph.edges.len() as u64 {
                parts.push(Part::notice(Tone::Warning, "Callers may be missing", "The command below lists them all."));
            }
            let rows = graph.edges.iter().map(|edge| {
                let [caller, _, status, allowed, denied, seen] = row(edge);
                [caller.link(records(&edge.caller)), status, allowed, denied, seen]
            });
            parts.push(if graph.edges.is_empty() {
                Part::Text("No operation was counted in that time.".to_owned())
            } else {
                Part::table("Callers", ["Caller", "Status", "Allowed", "Denied", "Last seen"], rows)
            });
        }
        Err(failure) => parts.extend(failure.parts()),
    }
    parts.push(Part::Command(format!("chancery key usage {} --since 7d --namespace {namespace}", short_name(key))));
    let description =
        "In the last 24 hours. The command also finds older uses, exports, and re-encryptions to this key.";
    Some(Section::new("Who used this key", parts).description(description).live())
}

fn row(edge: &ServiceEdge) -> [Cell; 6] {
    let status = match (edge.caller_contained, edge.denied_count, edge.allowed_count) {
        (true, _, _) => Cell::badge(Tone::Bad, "caller contained"),
        (false, 0, _) => Cell::badge(Tone::Good, "allowed"),
        (false, _, 0) => Cell::badge(Tone::Bad, "denied"),
        (false, _, _) => Cell::badge(Tone::Warning, "partly denied"),
    };
    [
        Cell::name(&edge.caller),
        Cell::name(&edge.target),
        status,
        Cell::number(edge.allowed_count),
        Cell::number(edge.denied_count),
        Cell::time(edge.last_seen_time),
    ]
}
