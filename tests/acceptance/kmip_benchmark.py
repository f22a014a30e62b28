"""Measures KMIP's Locate and Get with few and with many objects, and against PyKMIP's server (docs/BENCHMARKS.md).

Run it with `make bench-kmip`. The three servers run at the same time, and take turns, so that they share the machine's
changes of speed. The client is kmip-go, with one call at a time on one connection. A server's CPU time includes its
background work, so it overstates the cost of a call when the rate is low.
"""

import argparse
import contextlib
import json
import statistics

from harness import kmip, kmip_tools
from harness.cluster import Cluster
from harness.kmip_clients import kmip_go
from harness.process import TIMEOUT, step

# The fewest objects that fill a page. PyKMIP reads all of them for each Locate.
FEW = 16


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=100_000, help="the larger number of objects")
    parser.add_argument("--fill-seconds", type=int, default=3600, help="stop creating objects after this long")
    parser.add_argument("--rounds", type=int, default=7, help="how often each server takes its turn")
    parser.add_argument("--calls", type=int, default=1000, help="the number of calls in each measurement")
    options = parser.parse_args()
    kmip_tools.go_client()
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(Cluster(kmip=True)) for _ in range(2)]
        step("create the objects")
        limit = {"timeout": options.fill_seconds + TIMEOUT}
        fill = lambda client, count: int(kmip_go(client, "fill", count, f"{options.fill_seconds}s", **limit))
        many = fill(large := start_node(clusters[1]), options.objects)
        small, peer = start_node(clusters[0]), kmip.start_pykmip(clusters[0])
        clients, counts = (small, large, peer), (fill(small, FEW), many, fill(peer, FEW))
        step(f"measure; the node with {many:,} objects uses {large.server.resident_bytes() >> 20} MiB")
        calls = options.calls
        measure = lambda client, count: kmip_go(client, "measure", count, calls, client.server.child.pid, **limit)
        rounds = [[json.loads(measure(*pair)) for pair in zip(clients, counts)] for _ in range(options.rounds)]
    report(rounds, many, "rate", "Calls per second", lambda rate: f"{rate:,.0f}")
    report(rounds, many, "cpu", "Server's CPU time per call", lambda seconds: f"{seconds * 1000:.2f} ms")


def start_node(cluster):
    cluster.init()
    # The default quota of memory is too small for 100,000 objects.
    cluster.cli("namespace", "update", "default", "--max-memory", "768MiB")
    (node,) = cluster.nodes
    return kmip.enroll(cluster, "benchmark", node.kmip).using(server=node.process)


def report(rounds, many, figure, title, show):
    """Prints the medians of a figure, and the median and range of its ratio to the small node's in the same round."""
    print(f"\n| {title} | {FEW} objects | {many:,} objects | Ratio | PyKMIP, {FEW} objects | Ratio |")
    print("|---|--:|--:|--:|--:|--:|")
    for operation in rounds[0][0]:
        small, *others = zip(*([results[operation][figure] for results in turns] for turns in rounds))
        cells = [operation, show(statistics.median(small))]
        for other in others:
            cells += [show(statistics.median(other)), ratio(other, small)]
        print(f"| {' | '.join(cells)} |")


def ratio(values, baselines):
    ratios = sorted(value / baseline for value, baseline in zip(values, baselines))
    return f"{statistics.median(ratios):.2f}× ({ratios[0]:.2f} to {ratios[-1]:.2f})"


if __name__ == "__main__":
    main()
