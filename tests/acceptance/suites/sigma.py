"""Compares Sigma rules in Chancery and in pySigma, and checks the warnings for rules that cannot match."""

import base64
import itertools
import json
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

from harness import tools
from harness.cluster import ClusterCase
from harness.process import TIMEOUT, environment, run

START_MS = 1_798_279_200_000
ENCODINGS = {"": "utf-8", "wide|": "utf-16le", "utf16be|": "utf-16be", "utf16|": "utf-16"}


def encoded(data):
    return base64.b64encode(data).decode()


def selections(lines):
    return [line.strip() for line in lines.strip().splitlines()]


# Each is the value of the field `v` in one event.
VALUES = [
    *["", " ", "abc", "ABC", "abcd", "xabc", "xabcx", "ab", "axc", "ac", "a.c", "a\nc", "abc\nx", "x\nabc", "cba"],
    *["a*c", "a?c", "a\\c", "a\\\\c", "a\\*", "a\\", "a\\bc", "%abc%", "a<b>", "a&c", "Äpfel", "äpfel", "日本語"],
    *["run -enc x", "run /enc x", "run \u2013enc x", "run \u2014enc /y", "run \u2015enc-a", "run -enc/a", "run enc"],
    *[0, 1, 7, -7, 7.5, 70, 170, "7", "07", "7.5", "x70", True, False, "true", "False", "on", "yes"],
    *["10.1.2.3", "10.1.3.3", "110.1.2.3", "2001:db8::1", "2001:DB8:0::1", "2001:db9::1"],
    *["2026-03-01T23:30:00-02:00", "2026-12-28T18:05:00Z", 1_772_415_000_000],
    *[None, [], ["x", "abc"], ["ab", "bc"], [7, 70], [["abc"]], [True], {"w": "abc"}, [{"w": "x"}, {"w": "abc"}]],
    *[encoded(b"abc"), encoded(b"xabc"), encoded("abc".encode("utf-16le"))],
    *[
        encoded(b"\xfe" * before + word.encode(encoding) + after)
        for word, encoding in [*(("abcde"[:n], "utf-8") for n in (3, 4, 5)), *(("abc", e) for e in ENCODINGS.values())]
        for before, after in itertools.product(range(3), [b"", b"\xff\xff"])
    ],
]
EVENTS = [
    {},
    *({"v": value} for value in VALUES),
    *({"v": v, "w": w} for v, w in [("abc", "ABC"), ("xabc", "abc"), ("abcx", "abc"), ("abc", "x"), (7, "7")]),
    *({"v": v, "w": w} for v, w in [(None, None), (["x", "abc"], "abc"), ("abc", ["x", "abc"]), ("run", "-enc")]),
    {"v.w": "abc"},
    {"v[0]": "abc"},
    *(dict(zip("pqrs", bits)) for bits in itertools.product([1, 2], repeat=4)),
]

# Every combination of these is one selection.
OPERATORS = ["", "|contains", "|startswith", "|endswith", "|cased", "|contains|cased", "|neq", "|contains|neq"]
PATTERNS = ["abc", "'a*c'", "'a?c'", "'*bc'", r"'a\*c'", r"'a\\*'", r"'a\c'", "äpfel", "[ab, 'x*c']"]
SELECTIONS = [
    *(f"{{v{operator}: {pattern}}}" for operator, pattern in itertools.product(OPERATORS, PATTERNS)),
    *(f"{{v|{encoding}base64offset|contains: abc}}" for encoding in ENCODINGS),
    *selections(r"""
        {v: ''}
        {v: '*'}
        {v: '???'}
        {v|contains: ''}
        {v: 'a.c'}
        {v: 'a\?c'}
        {v: 'a\\c'}
        {v: 'a\\\\c'}
        {v: 'a\\\*'}
        {v: 'a\'}
        {v|startswith: 'a\'}
        {v: '%abc%'}
        {v|contains: [q1, q2, q3, q4, q5, q6, q7, q8, ÄPF, 'a?c', 'x*x', '*b?']}
        {v: null}
        {v: []}
        {v: [abc, null]}
        {v|neq: null}
        {v|exists: true}
        {v|exists: false}
        {v|exists|neq: true}
        {v.w: abc}
        {v.w|exists: true}
        {'v[0]': abc}
        {v: 7}
        {v: '7'}
        {v: 0x46}
        {v: [7.5, -7, abc]}
        {v|neq: 7}
        {v|contains: '7'}
        {v|gt: 7}
        {v|gte: 7}
        {v|lt: 7.5}
        {v|lte: [-7, 0]}
        {v|gt: 1, v|lt: 70}
        {v: true}
        {v: false}
        {v: 'true'}
        {v: yes}
        {v: off}
        {v: 'yes'}
        {v|contains|all: [ab, bc]}
        {v|all|contains: [a, 'b*x']}
        {v|contains|all: [abc]}
        {v|contains|all|neq: [ab, bc]}
        {v|all: [x, abc]}
        {v|re: 'a.c'}
        {v|re: '^a\\c$|^\d+$'}
        {v|re: ['^ab$', 'c.$', '^X']}
        {v|re: ['(?i)a(?-i:BC)', '(?i)^q']}
        {v|re: 'a\<b\>'}
        {v|re|all: ['^x', 'x$']}
        {v|re|i: '^abc$'}
        {v|re|m: '^abc$'}
        {v|re|s: '^a.c$'}
        {v|re|neq: 'b'}
        {v|cidr: 10.1.2.0/24}
        {v|cidr: 10.1.2.3}
        {v|cidr: ['2001:db8::/32', 110.0.0.0/7]}
        {v|cidr|neq: 10.0.0.0/8}
        {v|base64: abc}
        {v|base64|contains: abc}
        {v|wide|base64: abc}
        {v|base64offset|contains: [abcd]}
        {v|base64offset|contains: abcde}
        {v|base64offset|contains|all: [abc, cde]}
        {v|base64offset|startswith: abc}
        {v|windash: 'run -enc x'}
        {v|windash|contains: ' /enc'}
        {v|contains|windash: '-enc-a'}
        {v|contains|windash: 'r*-enc ?'}
        {v|contains|all|windash: [' -enc', ' -y']}
        {v|fieldref: w}
        {v|fieldref|neq: w}
        {v|fieldref|contains: w}
        {v|fieldref|startswith: w}
        {v|fieldref|endswith: w}
        {v|minute: 30}
        {v|hour: [1, 2]}
        {v|hour|gte: 18}
        {v|day: 2}
        {v|week: 53}
        {v|month|gt: 3}
        {v|year: 2026}
        [{v: abc}, {v: ab, w: x}, {v|endswith: x}]
        [abcd, PFEL]
        abc
        ['x*c']
        [70]
        ['7.5']
        [true]
        {'|all': [ab, bc]}
        {'|all': [run, '-e?c']}
        {'|contains|all': [run, '-enc']}
        {'|cased': ABC}
        {'|re': '^a.c$'}
        {'|windash': ' -enc '}
        {'|base64offset|contains': abcd}
        [[abcd], {v: ab}]
    """),
]
NAMED = "sel_a_1: {p: 1}\n  sel_b_1: {q: 1}\n  other_1: {r: 1}\n  _hidden_1: {s: 1}"
CONDITIONS = selections("""
    sel_a_1 or sel_b_1 and other_1
    (sel_a_1 or sel_b_1) and other_1
    not sel_a_1 and sel_b_1
    not (sel_a_1 and sel_b_1) and not not other_1
    1 of them
    all of them
    any of sel*
    all of sel_* and not 1 of other*
    not all of sel*
    all of *_1
    1 of *
    1 of *_a_*
    all of s*_*_1
    1 of sel_a*_1
    1 of _*
    [sel_a_1, other_1 and _hidden_1]
""")
# Chancery must refuse these with a line number, whether or not pySigma accepts them.
REFUSED = selections(r"""
    {v|wide|contains: abc}
    {v|base64|wide: abc}
    {v|base64offset: abc}
    {v|base64offset|contains: a}
    {v|base64: 'a*c'}
    {v|re: 'a[b&&c]'}
    {v|re: 'a(?=b)'}
    {v|re|contains: abc}
    {v|expand: '%abc%'}
    {v|exists: maybe}
    {v|exists: [true, false]}
    {v|gt: abc}
    {v|contains: []}
    {v: [[abc]]}
    {v: {}}
    {v: !abc }
    {7: abc}
    {'|cidr': 10.0.0.0/8}
    [null]
""")


def rule(selection, condition="selection"):
    return f"title: Test\nlogsource: {{product: test}}\ndetection:\n  {selection}\n  condition: {condition}\n"


def subject(position):
    """A name that no rule matches."""
    return "u" + str(position).translate(str.maketrans("0123456789", "ghijkmqvwz"))


def ocsf(position, fields):
    actor = {"user": {"uid": subject(position)}}
    return {"class_uid": 6003, "time": START_MS + position * 1000, "api": {"operation": "Op"}, "actor": actor, **fields}


def rule_command(*arguments, env=None):
    command = [tools.chancery(), "security", "rule", *arguments]
    return subprocess.run(command, env=environment(env), timeout=TIMEOUT, capture_output=True, text=True)


class Matching(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)

    def write(self, rules):
        """Writes the rules to files, and returns their names by label."""
        names = {label: f"r{number}" for number, label in enumerate(rules)}
        for label, text in rules.items():
            (self.directory / f"{names[label]}.yml").write_text(text)
        return names

    def test_rules_match_the_same_events_as_in_pysigma(self):
        rules = {text: rule(f"selection: {text}") for text in SELECTIONS}
        rules |= {text: rule(NAMED, text) for text in CONDITIONS}
        events = [ocsf(position, fields) for position, fields in enumerate(EVENTS)]
        request = json.dumps({"rules": rules, "events": events})
        expected = json.loads(run(*tools.detection_client("match_sigma"), input=request))

        names = self.write(rules)
        replay = [tools.chancery(), "security", "replay", "-", "--rules", self.directory, "-o", "json"]
        findings = json.loads(run(*replay, input="\n".join(map(json.dumps, events))))["findings"]
        found = {(finding["rule"], finding["subject"]) for finding in findings}
        for label, name in names.items():
            with self.subTest(label):
                self.assertTrue(expected[label], "pySigma rejects the rule, or no event tests it")
                actual = {position for position in range(len(events)) if (f"rules/{name}", subject(position)) in found}
                missed = [EVENTS[position] for position in expected[label] if position not in actual]
                extra = [EVENTS[position] for position in sorted(actual) if position not in expected[label]]
                self.assertEqual({"missed": missed, "extra": extra}, {"missed": [], "extra": []})

    def test_unsupported_constructs_are_refused(self):
        names = self.write({text: rule(f"selection: {text}") for text in REFUSED})
        done = rule_command("validate", self.directory)
        refused = re.findall(r"(\w+)\.yml:4: ", done.stderr)
        self.assertEqual([label for label, name in names.items() if name not in refused], [], done.stderr)


class Warnings(ClusterCase):
    @classmethod
    def prepare(cls):
        cls.cluster.init()

    def test_rule_that_cannot_match_is_reported(self):
        for file, product, selection, status, warning in [
            ("aws_trail_stopped", "aws", "{eventName: Stop}", "cannot match", "line 2: the rule is for `aws` logs"),
            ("no_service", "chancery", "{api.operation: Sign}", "cannot match", "has `api.operation: Sign`"),
            ("one_typo", "chancery", "{method: [Sign, Verfy]}", "enabled (1 warning)", "has `method: Verfy`"),
            ("correct", "chancery", "{method: Sign}", "enabled", None),
        ]:
            with self.subTest(file):
                text = rule(f"selection: {selection}").replace("product: test", f"product: {product}")
                path, name = self.cluster.write(f"{file}.yml", text), file.replace("_", "-")
                validated = rule_command("validate", path)
                applied = rule_command("set", path, env=self.cluster.cli_environment())
                self.assertEqual((validated.returncode, applied.returncode), (0, 0), validated.stderr + applied.stderr)
                described = self.cluster.cli("security", "rule", "describe", name)
                for output in [validated.stderr, applied.stderr, described]:
                    self.assertEqual("warning" in output, warning is not None, output)
                    self.assertIn(warning or "", output)
                self.assertRegex(self.cluster.cli("security", "rule", "list"), rf"(?m)^{name} .* {re.escape(status)}$")
