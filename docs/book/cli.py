"""Generates the command-line reference from the `--help` of the program in CHANCERY_BIN."""

import os
import re
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor

from prose import definition, markdown

# Every other section of a help lists commands.
OTHER_SECTIONS = ("About", "Usage", "Arguments", "Options", "Global options", "Example", "Examples", "Exit codes")


def generate(repository):
    if "CHANCERY_BIN" not in os.environ:
        sys.exit("CHANCERY_BIN is not set: use `make docs`")
    helps, level = {}, [()]
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        while level:
            helps |= zip(level, pool.map(read_help, level))
            level = [(*words, name) for words in level for name in subcommands(helps[words])]

    index, pages = "## Commands\n", []
    for heading, body in helps[()].items():
        if heading not in OTHER_SECTIONS:
            index += f"\n| {heading} | |\n|---|---|\n"
            for name, summary in subcommands({"Commands": body}).items():
                index += f"| [`{name}`](cli/{name}.md) | {markdown(summary, '..')} |\n"
                pages.append((f"reference/cli/{name}.md", name, describe((name,), helps)))
    return f"{index}\n## Global options\n\n{options(helps[()]['Options'], '..')}", pages


def read_help(words):
    """The sections of a command's help, by heading. The description has the heading `About`."""
    # The help shows the values of environment variables, so the builder's must not be passed on.
    command = [os.environ["CHANCERY_BIN"], *words, "--help"]
    text = subprocess.run(command, env={}, check=True, stdout=subprocess.PIPE, text=True).stdout
    parts = re.split(r"^(Usage|Exit codes|[A-Z][a-z ]+(?=:$)):", text, flags=re.MULTILINE)
    return dict(zip(["About", *parts[1::2]], parts[::2]))


def subcommands(sections):
    """The summary of each subcommand, by name."""
    text = "".join(body for heading, body in sections.items() if heading not in OTHER_SECTIONS)
    rows = re.findall(r"^  ([a-z]\S*) +(.*(?:\n   +.*)*)", text, re.MULTILINE)
    return {name: " ".join(summary.split()) for name, summary in rows if name != "help"}


def describe(words, helps):
    """The section for a command, followed by those for its subcommands."""
    sections, names = helps[words], subcommands(helps[words])
    text = f"{'#' * len(words)} chancery {' '.join(words)}\n\n{markdown(sections['About'], '../..')}"
    usage = "\n".join(line.strip() for line in sections["Usage"].strip().splitlines())
    text += f"```text\n{usage}\n```\n\n"
    for name, summary in names.items():
        text += f"- [`{name}`](#{'-'.join(['chancery', *words, name])}): {markdown(summary, '../..')}\n"
    text += "\n"
    for heading, body in sections.items():
        if heading.startswith("Example"):
            text += f"{heading}:\n\n```sh\n{textwrap.dedent(body).strip()}\n```\n\n"
        elif heading not in ("About", "Usage", "Commands", "Global options"):
            text += options(body, "../..")
    return text + "".join(describe((*words, name), helps) for name in names)


def options(section, root):
    """A definition list of the options or arguments in a section."""
    text = ""
    for term, body in re.findall(r"^ {2,6}([-<\[].*)((?:\n {8,}.*|\n$)*)", section, re.MULTILINE):
        # Short help has the description on the same line.
        term, _, rest = term.partition("  ")
        if term != "-h, --help":
            body = re.sub(r"\[env: (\w+)=\]", r"[env: `\1`]", f"{rest.strip()}\n{textwrap.dedent(body).strip()}")
            text += definition([f"`{term}`"], markdown(body.strip(), root))
    return text
