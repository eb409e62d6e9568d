"""Sphinx configuration. `sphinx-build -n -W docs build/site` builds the site, and `.ci/run` checks it."""

import builtins
import gc
import re
import sys
from pathlib import Path

from sphinx.ext.napoleon import GoogleDocstring

import covey

gc.set_threshold(200_000)  # Document trees are large and live long, so frequent collections only cost time.

project = "covey"
release = covey.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc"]
root_doc = "index"
html_theme = "furo"
html_title = "covey"
html_show_copyright = False
nitpicky = True
# `Peer` names both a node's peer and a socket type. Annotations mean the former, which Sphinx finds first.
suppress_warnings = ["ref.python"]

myst_heading_anchors = 3
autodoc_member_order = "bysource"
autodoc_typehints = "signature"
autodoc_preserve_defaults = True
maximum_signature_line_length = 100
python_use_unqualified_type_names = True

_LANGUAGES = {"py": "python", "html": "html", "service": "ini", "timer": "ini"}
_EXAMPLE_LINK = re.compile(rf"\]\(((?:\.\./)+examples/[\w/@-]+\.({'|'.join(_LANGUAGES)}))\)")
_EXTERNAL_PACKAGES = {*sys.stdlib_module_names, "msgspec", "numpy", "UUID"}

# Signatures show these type variables, aliases and interfaces by name; the docstrings say what they accept.
_UNDOCUMENTED_TYPES = """
    T T_co V J R Arguments Payload MediumName TrustChoice Handler Options NodeOptions PassphraseSource
    Authenticator Medium Security EventStream ChangeStream Pin MemberDocuments Patterns KeyDelivery PortsOption
    TypeForm Outcome
"""
nitpick_ignore_regex = [("py:.*", rf"(.*\.)?{name}") for name in _UNDOCUMENTED_TYPES.split()]


def add_contents(app, name, source):
    """Give the root page a table of contents for each section of the index."""
    if name != root_doc:
        return
    index = Path(app.srcdir, "README.md").read_text(encoding="utf-8")
    source[0] += "\n.. toctree::\n   :hidden:\n\n   README\n"
    for section in index.split("\n## ")[1:]:
        caption = section.partition("\n")[0]
        pages = re.findall(r"\]\(([\w/-]+)\.\w+\)", section)
        entries = "".join(f"   {page}\n" for page in pages)
        source[0] += f"\n.. toctree::\n   :caption: {caption}\n   :hidden:\n\n{entries}"


def fold_protocols(_app, name, source):
    """Put the pages on protocols below their overview, so that they take one entry of the sidebar."""
    if name == "internals/wire/README":
        source[0] += "\n```{toctree}\n:glob:\n:hidden:\n\n*\n```\n"


def show_examples(_app, name, source):
    """Show each example below the section that first links to it, because the link alone would download the file."""
    if name.startswith(("api/", "internals/")):
        return
    shown = set()
    sections = re.split(r"(?m)^(?=## )", source[0])
    for index, section in enumerate(sections):
        for path, suffix in _EXAMPLE_LINK.findall(section):
            if path not in shown:
                shown.add(path)
                options = f":caption: {path.lstrip('./')}\n:language: {_LANGUAGES[suffix]}"
                sections[index] += f"\n```{{literalinclude}} {path}\n{options}\n```\n\n"
    source[0] = "".join(sections)


def convert_docstring(_app, what, _name, obj, _options, lines):
    """Convert a docstring's Markdown code spans and Google-style sections to reStructuredText."""
    lines[:] = [re.sub(r"(?<![`:])`([^`]+)`(?!`)", r"``\1``", line) for line in lines]
    # Given an attribute or a property, Napoleon would take the text before a colon for its type.
    context = {"what": what, "obj": obj} if what == "class" else {}
    lines[:] = GoogleDocstring("\n".join(lines), **context).lines()


def hide_placeholders(_app, _what, _name, _object, _options, signature, return_annotation):
    """Hide the placeholder defaults of a `Value`'s required fields, and arguments that exist only to be refused."""
    placeholders = r" ?= ?(Ellipsis|\.\.\.)|, \*\*unknown: [\w.~]*Never"
    return signature and re.sub(placeholders, "", signature), return_annotation


def resolve_type(app, env, node, content):
    """Link a type that an annotation names without its module, and leave types of other packages as plain text.

    The site is built offline, so it cannot link to other projects' documentation.
    """
    if node["refdomain"] != "py":
        return None
    target = node["reftarget"]
    root = re.split(r"\W", target)[0]
    if root in _EXTERNAL_PACKAGES or hasattr(builtins, root):
        return content
    name = target.rpartition(".")[2]
    domain = env.get_domain("py")
    for module in ("covey.mesh", "covey", "covey.errors"):
        if f"{module}.{name}" in domain.objects:
            return domain.resolve_xref(
                env, node["refdoc"], app.builder, "obj", f"{module}.{name}", node, content
            )
    node["refspecific"] = True
    return domain.resolve_xref(env, node["refdoc"], app.builder, "obj", name, node, content)


def setup(app):
    """Connect the handlers to Sphinx's events."""
    app.connect("source-read", add_contents)
    app.connect("source-read", fold_protocols)
    app.connect("source-read", show_examples)
    app.connect("autodoc-process-docstring", convert_docstring)
    app.connect("autodoc-process-signature", hide_placeholders)
    app.connect("missing-reference", resolve_type)
