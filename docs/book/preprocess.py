"""The book's mdBook preprocessor. It generates the references, and adds the files outside docs/ that pages link to.

Until links are resolved, a page is identified by its path in the repository, and its links are relative to that.
"""

import json
import posixpath
import re
import sys
from pathlib import Path

import api
import cli
import configuration

REPOSITORY = Path(__file__).resolve().parents[2]
# Each generator returns the text to append to its checked-in page, and the (path, title, text) of its subpages.
GENERATORS = {
    "reference/api.md": api.generate,
    "reference/cli.md": cli.generate,
    "reference/configuration.md": configuration.generate,
}
# The chapter under which files outside docs/ appear.
SOURCE = "source.md"
# Matches a fenced block, inline code, or the target of a link. Only the last sets `target`.
CODE_OR_LINK = re.compile(r"^ *(`{3,}).*?^ *\1$|(`+)[^`]+\2|\]\((?P<target>[^()\s]+)\)", re.MULTILINE | re.DOTALL)
LANGUAGES = {".py": "python", ".rs": "rust", ".proto": "protobuf", ".conf": "nginx"}


def main():
    _, book = json.load(sys.stdin)
    by_path = {chapter["path"]: chapter for chapter in chapters(book["items"])}
    for path, generate in GENERATORS.items():
        text, subpages = generate(REPOSITORY)
        # The rest of the checked-in page is for readers of the repository.
        by_path[path]["content"] = by_path[path]["content"].split("<!-- generated -->")[0] + text
        for subpage in subpages:
            add_chapter(by_path[path], *subpage)

    linked = set()
    for chapter in chapters(book["items"]):
        if chapter["path"]:
            chapter["content"] = resolve_links(chapter["content"], f"docs/{chapter['path']}", linked)
    pages = {}
    while pending := linked - pages.keys():
        pages |= {path: resolve_links(source_page(path), path, linked) for path in pending}
    for path, text in sorted(pages.items()):
        add_chapter(by_path[SOURCE], book_path(path), path, text)
        by_path[SOURCE]["content"] += f"\n- [`{path}`]({book_path(path)})"
    json.dump(book, sys.stdout)


def chapters(items):
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def add_chapter(parent, path, title, text):
    number = [*parent["number"], len(parent["sub_items"]) + 1]
    chapter = {"name": title, "content": text, "number": number, "sub_items": [], "path": path, "source_path": path}
    parent["sub_items"].append({"Chapter": chapter | {"parent_names": [*parent["parent_names"], parent["name"]]}})


def resolve_links(text, page, linked):
    """Points the links of `page` at the book. Adds the targets that need a page of their own to `linked`."""
    directory = page if (REPOSITORY / page).is_dir() else posixpath.dirname(page)

    def replace(match):
        if not match["target"] or re.match(r"#|[a-z]+:", match["target"]):
            return match[0]
        file, separator, anchor = match["target"].partition("#")
        target = posixpath.normpath(posixpath.join(directory, file))
        if book_path(target).startswith("source/"):
            if target.startswith("..") or not (REPOSITORY / target).exists():
                sys.exit(f"{page}: broken link `{match['target']}`")
            linked.add(target)
        relative = posixpath.relpath(book_path(target), posixpath.dirname(book_path(page)) or ".")
        return f"]({relative}{separator}{anchor})"

    return CODE_OR_LINK.sub(replace, text)


def book_path(path):
    """The path in the book of a file or directory of the repository."""
    # mdBook turns docs/SUMMARY.md into the sidebar, so a link to it needs a page of its own.
    if path.startswith("docs/") and path != "docs/SUMMARY.md" and not (REPOSITORY / path).is_dir():
        return path.removeprefix("docs/")
    return f"source/{path.removesuffix('.md')}.md"


def source_page(path):
    """The Markdown that shows a file or directory."""
    file = REPOSITORY / path
    if file.is_dir():
        names = sorted(child.name for child in file.iterdir() if not child.name.startswith((".", "__")))
        return f"# `{path}/`\n\n" + "".join(f"- [`{name}`]({name})\n" for name in names)
    if file.suffix == ".md":
        return file.read_text()
    language = LANGUAGES.get(file.suffix, file.suffix[1:] or "text")
    return f"# `{path}`\n\n`````{language}\n{file.read_text().rstrip()}\n`````\n"


if __name__ == "__main__":
    # mdBook first runs `preprocess.py supports RENDERER`.
    if len(sys.argv) == 1:
        main()
