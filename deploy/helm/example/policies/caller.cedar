// The only traffic that the example allows.
@id("caller-reads-server")
permit (
    principal == Workload::"spiffe://example.org/ns/default/caller",
    action == Action::"HttpRequest",
    resource == Service::"spiffe://example.org/ns/default/server"
)
when { context.method == "GET" };
