"""Turns README.md into the package's page on PyPI. scikit-build-core calls this module, as pyproject.toml tells it to.

PyPI cannot follow relative links, so they get the repository's address from `project.urls`, and the tag of this
version. hatch-fancy-pypi-readme does a similar job, but cannot read `project.urls`. With it, the owner would have to
repeat the address.
"""

import pathlib
import re

CODE = r"```.*?```|`[^`\n]*`"
RELATIVE_TARGET = r'(?P<opening>\]\(|\b(?:href|src|srcset)=")(?!#|[a-z]+:)(?P<path>[^\s)"]+)'
PICTURES = (".gif", ".jpg", ".png", ".svg", ".webp")


def with_absolute_links(markdown, repository, tag):
    def replace(match):
        if not match["path"]:  # Code such as `layers[0](x)` only looks like a link.
            return match[0]
        view = "raw" if match["path"].endswith(PICTURES) else "blob"
        return f"{match['opening']}{repository.rstrip('/')}/{view}/{tag}/{match['path']}"

    return re.sub(f"{CODE}|{RELATIVE_TARGET}", replace, markdown, flags=re.S)


def dynamic_metadata(settings, project):
    text = pathlib.Path("README.md").read_text(encoding="utf-8")
    if repository := project["urls"].get("Repository"):
        text = with_absolute_links(text, repository, f"v{project['version']}")
    return {"readme": {"content-type": "text/markdown", "text": text}}
