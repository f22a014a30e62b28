"""Converts the plain text of comments and help messages to Markdown."""

import re


def markdown(text, root):
    """Escapes `text` outside its backticks, and links the documents that it names. `root` leads to docs/."""

    def replace(match):
        if match["document"]:
            return f"[{match[0]}]({root}/{match['document']})"
        return f"\\{match[0]}" if len(match[0]) == 1 else match[0]

    return re.sub(r"`[^`]+`|\bdocs/(?P<document>[\w/-]+\.md)|[<*\[]", replace, text)


def definition(terms, text):
    """An entry of a definition list."""
    return f"{'<br>'.join(terms)}\n: " + text.replace("\n", "\n  ") + "\n\n"
