"""These hooks let MkDocs build pages that are written for reading in the repository.

A page may link to any file or folder of the repository. The site gets a page for each such target, so it needs no
other server. Doxygen adds the reference of the C++ headers.
"""

import json
import logging
import os
import pathlib
import re
import subprocess
import tempfile
from xml.etree import ElementTree

from mkdocs.structure.files import File

ROOT = pathlib.Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
CPP_PAGE = DOCS / "reference/cpp.md"  # Its links to headers open Doxygen's pages.
CPP_THEME = pathlib.Path("/usr/share/doxygen-awesome-css/doxygen-awesome.css")  # Without it, Doxygen uses its own.
FENCE = r"^ *(?P<fence>```+).*?^ *(?P=fence)$"
# The first two alternatives skip code.
LINK = re.compile(rf"{FENCE}|`[^`\n]*`|(?<=\]\()(?P<target>[^)\s#:]+)(?=[)#])", re.M | re.S)
log = logging.getLogger("mkdocs.hooks.docs_site")


def uri_of(path):
    """Returns the name of the page that shows a file or folder."""
    if path == ROOT / "README.md":
        return "index.md"
    if path.is_relative_to(DOCS):
        return str((path / "index.md" if path.is_dir() else path).relative_to(DOCS))
    if path.parent == ROOT and path.suffix == ".md":
        return path.name
    return f"source/{path.relative_to(ROOT)}.md"


def title_of(path):
    return path.read_text().partition("\n")[0].lstrip("# ") if path.suffix == ".md" else f"`{path.name}`"


def markdown_of(path):
    if path.suffix == ".md":
        return path.read_text()
    if path.is_dir():
        entries = sorted(entry for entry in path.iterdir() if entry.is_file())
        parts = ["\n".join(f"- [{title_of(entry)}]({path.name}/{entry.name})" for entry in entries)]
    elif path.suffix == ".ipynb":
        cells = [(cell["cell_type"], "".join(cell["source"])) for cell in json.loads(path.read_text())["cells"]]
        parts = [text if kind == "markdown" else f"```python\n{text}\n```" for kind, text in cells]
    else:
        parts = [f"````{path.suffix[1:] or 'text'}\n{path.read_text()}````"]
    return "\n\n".join(["---\nsearch: {exclude: true}\n---", f"# {path.relative_to(ROOT)}", *parts])


def for_python_markdown(text):
    """Rewrites what GitHub and Python-Markdown read differently."""
    text = re.sub(r"^<!--.*-->$", "", text, flags=re.M)  # A comment next to a table would become a row.
    return re.sub(
        r"^\|.*", lambda row: re.sub(r"`[^`]*`", lambda code: code[0].replace(r"\|", "|"), row[0]), text, flags=re.M
    )


def add_cpp_reference(files, config):
    """Adds Doxygen's output to the site. Returns the link from CPP_PAGE to the page of each header."""
    with tempfile.TemporaryDirectory() as folder:
        settings = [
            "@INCLUDE = tools/doxygen/Doxyfile",
            f'HTML_OUTPUT = "{folder}/cpp"',
            f'GENERATE_TAGFILE = "{folder}/tags.xml"',
        ]
        if CPP_THEME.exists():
            settings.append(f"HTML_EXTRA_STYLESHEET = {CPP_THEME}")
        run = subprocess.run(
            ["doxygen", "-"], input="\n".join([*settings, ""]), cwd=ROOT, capture_output=True, text=True
        )
        if run.returncode != 0 or run.stderr:
            log.warning("Doxygen: %s", run.stderr)
        for path in pathlib.Path(folder, "cpp").rglob("*.*"):
            files.append(File.generated(config, f"reference/{path.relative_to(folder)}", content=path.read_bytes()))
        headers = ElementTree.parse(f"{folder}/tags.xml").findall("compound[@kind='file']")
    return {
        ROOT / header.findtext("path") / header.findtext("name"): f"cpp/{header.findtext('filename')}"
        for header in headers
    }


def on_files(files, config):
    """Follows all links from the README and the pages, and points each one at the page of its target."""
    header_pages = add_cpp_reference(files, config)
    paths = [ROOT / "README.md", *sorted(DOCS.rglob("*.md"))]
    for path in paths:  # The list grows meanwhile.
        uri = uri_of(path)

        def relink(match):
            if not match["target"]:
                return match[0]
            target = (path.parent / match["target"]).resolve()
            if not target.exists() or not target.is_relative_to(ROOT):
                log.warning("%s links to %s, which is not in the repository", path.relative_to(ROOT), match["target"])
                return match[0]
            if path == CPP_PAGE and target.suffix == ".h":
                return header_pages[target]
            if target not in paths and (target.is_dir() or not target.is_relative_to(DOCS)):
                paths.append(target)
            return os.path.relpath(uri_of(target), os.path.dirname(uri) or ".")

        text = LINK.sub(relink, markdown_of(path))
        if path.suffix == ".md":
            text = re.sub(r'\b(src|srcset)="docs/', r'\1="', for_python_markdown(text))
        if original := files.get_file_from_path(uri):
            files.remove(original)
        files.append(File.generated(config, uri, content=text))
    return files
