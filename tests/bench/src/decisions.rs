//! Measures policy decisions without a node, against Cedar evaluating every statement.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use policy::{Authorizer, Context, Decision, Document, PolicySet, Request, Resource};
use types::{Action, Labels, Principal};

use crate::report::{Row, median};
use crate::{BenchConfig, BoxError};

const STATEMENTS_PER_POLICY: usize = 100;

/// Times decisions under one conditional `permit` for each workload, and one `forbid` that applies to all of them.
pub(crate) fn compare(bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let BenchConfig { policies: count, runs, window, .. } = bench_config;
    let mut statements = vec![
        r#"forbid (principal, action in Action::"use-keys", resource) when { context.risk == "high" };"#.to_owned(),
    ];
    statements.extend((1..count).map(permit));
    let mut documents = Vec::new();
    for (number, chunk) in statements.chunks(STATEMENTS_PER_POLICY).enumerate() {
        documents.push(Document { name: format!("p{number}").parse()?, text: chunk.concat() });
    }
    let policies = Arc::new(PolicySet::compile(None, &documents));
    let requests = (1..count).map(request).collect::<Result<Vec<_>, _>>()?;
    // Few enough to stay in the cache.
    let repeated: Vec<Request> = requests.iter().take(100).cloned().collect();
    let new_authorizer = || Authorizer::new(Arc::clone(&policies), None);

    let warm = new_authorizer();
    // Untimed first calls, which parse the roles and build what later calls reuse.
    measure(&repeated, Duration::ZERO, || &warm, |authorizer, request| authorizer.decide(request))?;
    measure(&requests, Duration::ZERO, new_authorizer, Authorizer::decide)?;
    measure(&repeated, Duration::ZERO, new_authorizer, Authorizer::decide_uncached)?;
    let mut results: Vec<(f64, f64, f64)> = Vec::new();
    for _ in 0..runs {
        let hit = measure(&repeated, window / 3, || &warm, |authorizer, request| authorizer.decide(request))?;
        let miss = measure(&requests, window / 3, new_authorizer, Authorizer::decide)?;
        let plain = measure(&repeated, window / 3, new_authorizer, Authorizer::decide_uncached)?;
        results.push((hit, miss, plain));
    }
    let row = |label: &str, select: fn(&(f64, f64, f64)) -> f64| Row {
        name: format!("Decision at {count} policies, {label}"),
        value: median(results.iter().map(select)),
        unit: "µs",
        baseline: "Cedar on every policy".to_owned(),
        baseline_value: median(results.iter().map(|result| result.2)),
        ratio: median(results.iter().map(|result| result.2 / select(result))),
    };
    Ok(vec![row("cached", |result| result.0), row("sliced, not cached", |result| result.1)])
}

/// Decides all `requests` in rounds for at least `window`, and returns the microseconds per decision. Each round uses
/// the authorizer that `prepare` returns.
fn measure<A>(
    requests: &[Request],
    window: Duration,
    prepare: impl Fn() -> A,
    decide: impl Fn(&A, &Request) -> Decision,
) -> Result<f64, BoxError> {
    let start = Instant::now();
    let mut decisions = 0.0_f64;
    loop {
        let authorizer = prepare();
        for request in requests {
            let decision = decide(&authorizer, request);
            if !decision.is_allowed() {
                return Err(format!("a benchmark request was denied: {decision}").into());
            }
            decisions += 1.0;
        }
        if start.elapsed() >= window {
            return Ok(start.elapsed().as_secs_f64() * 1e6 / decisions);
        }
    }
}

fn permit(number: usize) -> String {
    format!(
        r#"permit (
            principal == Workload::"spiffe://example.org/ns/pay/app-{number}",
            action in [Action::"Encrypt", Action::"Decrypt"],
            resource in Namespace::"pay"
        ) when {{ resource.hasTag("owner") && resource.getTag("owner") == "app-{number}" }};"#
    )
}

fn request(number: usize) -> Result<Request, BoxError> {
    let app = format!("app-{number}");
    Ok(Request {
        principal: Principal::parse(&format!("spiffe://example.org/ns/pay/{app}")).ok_or("invalid principal")?,
        groups: BTreeSet::new(),
        roles: BTreeSet::new(),
        action: Action::Encrypt,
        resource: Resource::Key {
            namespace: "pay".parse()?,
            name: app.parse()?,
            labels: Labels::new([("owner", app.as_str())]).map_err(|_| "invalid label")?,
            algorithm: "aes-256-gcm".to_owned(),
        },
        context: Context::default(),
    })
}
