// The calls that are allowed between the services of the `shop` namespace. Everything else is denied.

// The frontend may call the gateway on behalf of a signed-in user.
@id("frontend-to-gateway")
permit (
    principal == Workload::"spiffe://example.org/ns/shop/frontend",
    action == Action::"HttpRequest",
    resource == Service::"spiffe://example.org/ns/shop/gateway"
)
when { context has user };

@id("read-orders")
permit (
    principal == Workload::"spiffe://example.org/ns/shop/gateway",
    action == Action::"HttpRequest",
    resource == Service::"spiffe://example.org/ns/shop/orders"
)
when { context.method == "GET" && context.path like "/orders/*" };

// Placing an order needs a scope in the user's token.
@id("place-orders")
permit (
    principal == Workload::"spiffe://example.org/ns/shop/gateway",
    action == Action::"HttpRequest",
    resource == Service::"spiffe://example.org/ns/shop/orders"
)
when {
    context.method == "POST" && context.path == "/orders/" &&
    context has user && context.user.hasTag("scope") && context.user.getTag("scope").contains("orders:write")
};

@id("read-reports")
permit (
    principal == Workload::"spiffe://example.org/ns/shop/gateway",
    action == Action::"HttpRequest",
    resource == Service::"spiffe://example.org/ns/shop/reports"
)
when { context.method == "GET" && context.path like "/reports/*" };

// The orders service may connect to the inventory only from a host that reports Secure Boot.
@id("orders-to-inventory")
permit (
    principal == Workload::"spiffe://example.org/ns/shop/orders",
    action == Action::"TcpConnect",
    resource == Service::"spiffe://example.org/ns/shop/inventory"
)
when { context has posture && context.posture.secure_boot };
