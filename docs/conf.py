"""Sphinx configuration for ``make site``."""

import re

from pygments.lexers.special import TextLexer

from relevo import __version__

project = "Relevo"
release = __version__
copyright = "the authors of Relevo, Apache-2.0"  # noqa: A001 - the name is Sphinx's
extensions = ["myst_parser"]
html_theme = "furo"
html_title = "Relevo"
html_copy_source = False
html_show_sphinx = False
highlight_language = "none"
myst_heading_anchors = 3
nitpicky = True


def strip_external_links(_app, _page, source):
    """Replace links to files outside this directory with their text, because the site does not contain those files."""
    source[0] = re.sub(r"\[([^]]+)\]\((?:\.\./)+(?!guides|reference|design|es)[\w./#-]+\)", r"\1", source[0])


def setup(app):
    """Register the link replacement, and show Mermaid diagrams as plain text."""
    app.add_lexer("mermaid", TextLexer)
    app.connect("source-read", strip_external_links)
