"""Parses a Sigma file from standard input with pySigma, including its conditions. Prints the number of documents."""

import sys

from sigma.collection import SigmaCollection
from sigma.rule import SigmaRule

collection = SigmaCollection.from_yaml(sys.stdin.read())
collection.resolve_rule_references()
for rule in collection.rules:
    if isinstance(rule, SigmaRule):
        for condition in rule.detection.parsed_condition:
            condition.parse()
print(len(collection.rules))
