"""Generates the configuration reference from the comments in deploy/conf/*.toml."""

import re

from prose import definition, markdown

FILES = {"node": "chancery_full.toml", "agent": "agent.toml"}
# A setting or a table, which may be commented out.
SETTING = re.compile(r"(?:# )?([a-z_0-9]+ = .*)")
TABLE = re.compile(r"(# )?(\[\[?[a-z_.0-9]+\]\]?)")
ROOT = "../.."


def generate(repository):
    index, pages = "", []
    for program, name in FILES.items():
        title = f"{program.capitalize()} settings"
        source = f"Generated from [`{name}`]({ROOT}/../deploy/conf/{name}), which you can copy."
        text = f"# {title}\n\n{source}\n\n{describe((repository / 'deploy/conf' / name).read_text())}"
        index += f"- [{title}](configuration/{program}.md)\n"
        pages.append((f"reference/configuration/{program}.md", title, text))
    return index, pages


def describe(toml):
    """A comment describes the table or the settings that follow it without a blank line."""
    text, tables = "", set()
    for paragraph in toml.strip().split("\n\n"):
        comment, settings = [], []
        for line in [*paragraph.splitlines(), "#"]:
            if setting := SETTING.fullmatch(line):
                settings.append(setting[1])
                continue
            if settings and prose(comment):
                text += definition([f"`{setting}`" for setting in settings], prose(comment))
            elif settings:
                text += "```toml\n" + "\n".join(settings) + "\n```\n\n"
            if settings:
                comment, settings = [], []
            if table := TABLE.fullmatch(line):
                # An array of tables appears once for each example.
                text += f"Another `{table[2]}` table:" if table[2] in tables else f"## `{table[2]}`"
                text += f"\n\n{prose(comment)}\n\n"
                tables.add(table[2])
                comment = []
            else:
                comment.append(line[2:])
        text += f"{prose(comment)}\n\n"
    return text


def prose(lines):
    """Indented lines keep their layout."""
    text = "\n".join(lines).strip("\n")
    parts = re.split(r"((?:^  .*\n?)+)", text, flags=re.MULTILINE)
    parts[1::2] = [f"\n```text\n{part.rstrip()}\n```\n\n" for part in parts[1::2]]
    parts[::2] = [re.sub(r"\bCHANCERY_\w+|(?<=Flag: )\S+", r"`\g<0>`", markdown(part, ROOT)) for part in parts[::2]]
    return "".join(parts).strip()
