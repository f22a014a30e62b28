"""Generates the API reference from the comments in the .proto files and the routes in the server's registry."""

import re
import sys
from dataclasses import dataclass, field

from prose import definition, markdown

# Only nodes call these.
INTERNAL_PACKAGES = ("member", "raft")
RPC = re.compile(r"rpc (\w+)\((stream )?([\w.]+)\) returns \((stream )?([\w.]+)\);")
FIELD = re.compile(r"(optional |repeated )?(map<\w+, [\w.]+>|[\w.]+) (\w+) = \d+( \[.*\])?;")
VALUE = re.compile(r"(\w+) = \d+;")
ROOT = "../.."


@dataclass
class Block:
    """A file, service, message, enum or oneof. `members` has blocks and (statement, comment) pairs."""

    kind: str
    name: str
    comment: str
    members: list = field(default_factory=list)


def generate(repository):
    registry = "".join(path.read_text() for path in repository.glob("*/*/src/operations.rs"))
    routes = dict(re.findall(r'<_, (\w+::\w+)>\(\)\s*\.http\("(.*?)"\)', registry))
    if len(routes) != registry.count(".http("):
        sys.exit("docs/book/api.py cannot parse every `.http(` call in the operations.rs files")
    paths = sorted((repository / "proto/chancery").glob("*/v1/*.proto"))
    files = [parse(path) for path in paths if path.parents[1].name not in INTERNAL_PACKAGES]
    page_of = {(package(file), block.name): file.name for file in files for block in file.members}

    index, pages = "| Service | Purpose |\n|---|---|\n", []
    for file in files:
        title = f"{package(file)}/v1/{file.name.split('-', 1)[1]}.proto"
        text = f"# {title}\n\nPackage `chancery.{package(file)}.v1`.\n\n{markdown(file.comment, ROOT)}\n\n"
        link = type_linker(package(file), page_of)
        for service in (block for block in file.members if block.kind == "service"):
            summary = re.split(r"(?<=\.)\s| \(docs/", " ".join(service.comment.split()))[0].rstrip(".")
            index += f"| [`{service.name}`](api/{file.name}.md#{service.name.lower()}) | {markdown(summary, '..')} |\n"
            text += describe_service(service, package(file), routes, link)
        text += "## Types\n\n"
        text += "".join(describe_type(block, link) for block in file.members if block.kind != "service")
        pages.append((f"reference/api/{file.name}.md", title, text))
    if routes:
        sys.exit(f"no RPC takes these requests, which have HTTP routes: {', '.join(routes)}")
    return index, pages


def parse(path):
    """Parses the subset of the protobuf language that our files use, in which no line has two statements."""
    stack, comment, statement = [Block("file", f"{path.parents[1].name}-{path.stem}", "")], [], ""
    for line in map(str.strip, path.read_text().splitlines()):
        if line.startswith("//"):
            comment.append(line[3:])
            continue
        statement = f"{statement} {line}".strip()
        if statement and not statement.endswith((";", "{", "}")):
            continue
        text = "\n".join(comment)
        if opening := re.fullmatch(r"(service|message|enum|oneof) (\w+) \{(\})?", statement):
            stack[-1].members.append(Block(opening[1], opening[2], text))
            if not opening[3]:
                stack.append(stack[-1].members[-1])
        elif statement == "}":
            stack.pop()
        elif statement.startswith("syntax "):
            stack[0].comment = text
        elif any(pattern.fullmatch(statement) for pattern in (RPC, FIELD, VALUE)):
            stack[-1].members.append((statement, text))
        elif statement and not statement.startswith(("package ", "import ", "option ", "reserved ")):
            sys.exit(f"{path}: docs/book/api.py cannot parse `{statement}`")
        comment, statement = [], ""
    return stack[0]


def package(file):
    return file.name.split("-")[0]


def type_linker(own_package, page_of):
    """A function from a type's name to Markdown, which is a link if the type is one of ours."""

    def link(name):
        if entry := re.fullmatch(r"map<(\w+), (.*)>", name):
            return f"map from {entry[1]} to {link(entry[2])}"
        parts = name.split(".")
        page = page_of.get((parts[-3] if len(parts) > 2 else own_package, parts[-1]))
        return f"[{parts[-1]}]({page}.md#{parts[-1].lower()})" if page else name

    return link


def describe_service(service, own_package, routes, link):
    """Removes the routes that it describes from `routes`."""
    text = f"## {service.name}\n\n{markdown(service.comment, ROOT)}\n\n"
    for statement, comment in service.members:
        name, client_stream, request, server_stream, response = RPC.fullmatch(statement).groups("")
        text += f"### {service.name}.{name}\n\n{markdown(comment, ROOT)}\n\n"
        text += f"- gRPC: {client_stream}{link(request)} → {server_stream}{link(response)}\n"
        if route := routes.pop(f"{own_package}::{request}", None):
            route, _, body = route.partition(" body=")
            text += f"- HTTP: `{route}`" + (f", with `{body}` as the body\n" if body else "\n")
        text += "\n"
    return text


def describe_type(block, link):
    text = f"### {block.name}\n\n{markdown(block.comment, ROOT)}\n\n"
    for member in block.members:
        if not isinstance(member, Block):
            text += describe_member(*member, "", link)
        elif member.kind == "oneof":
            text += definition([f"`{member.name}`: one of the fields below"], markdown(member.comment, ROOT))
            text += "".join(describe_member(*choice, f", in `{member.name}`", link) for choice in member.members)
        else:
            sys.exit(f"docs/book/api.py cannot describe the nested type `{block.name}.{member.name}`")
    return text


def describe_member(statement, comment, suffix, link):
    if match := FIELD.fullmatch(statement):
        term = f"`{match[3]}`: {match[1] or ''}{link(match[2])}{suffix}"
    else:
        term = f"`{VALUE.fullmatch(statement)[1]}`"
    return definition([term], markdown(comment, ROOT))
