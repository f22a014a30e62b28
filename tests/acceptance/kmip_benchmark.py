"""Measures KMIP's Locate and Get with few and with many objects, and against PyKMIP's server (docs/BENCHMARKS.md).

Run it with `make bench-kmip`. The three servers run at the same time, and take turns, so that they share the machine's
changes of speed. The client is kmip-go, with one call at a time on one connection.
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
    parser.add_argument("--seconds", type=float, default=2, help="the duration of each measurement")
    options = parser.parse_args()
    kmip_tools.go_client()
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(Cluster(kmip=True)) for _ in range(2)]
        clients = [*map(start_node, clusters), kmip.start_pykmip(clusters[0])]
        step("create the objects")
        limit = {"timeout": options.fill_seconds + TIMEOUT}
        fill = lambda client, count: int(kmip_go(client, "fill", count, f"{options.fill_seconds}s", **limit))
        counts = [fill(*pair) for pair in zip(clients, (FEW, options.objects, FEW))]
        step("measure")
        measure = lambda client, count: json.loads(kmip_go(client, "measure", count, f"{options.seconds}s"))
        rounds = [[measure(*pair) for pair in zip(clients, counts)] for _ in range(options.rounds)]
    report(rounds, counts[1])


def start_node(cluster):
    cluster.init()
    return kmip.enroll(cluster, "benchmark", cluster.nodes[0].kmip)


def report(rounds, many):
    """Prints the median of each rate, and the median and range of each ratio within a round."""
    print(f"| Operation | {FEW} objects | {many:,} objects | Ratio | PyKMIP, {FEW} objects | Ratio to PyKMIP |")
    print("|---|--:|--:|--:|--:|--:|")
    for operation in rounds[0][0]:
        small, large, peer = zip(*([rates[operation] for rates in turns] for turns in rounds))
        cells = [operation, rate(small), rate(large), ratio(large, small), rate(peer), ratio(small, peer)]
        print(f"| {' | '.join(cells)} |")


def rate(values):
    return f"{statistics.median(values):,.0f}/s"


def ratio(values, baselines):
    ratios = sorted(value / baseline for value, baseline in zip(values, baselines))
    return f"{statistics.median(ratios):.2f}× ({ratios[0]:.2f} to {ratios[-1]:.2f})"


if __name__ == "__main__":
    main()
