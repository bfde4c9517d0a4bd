"""`make docs` builds a site that needs no other server."""

import json
import os
import pathlib
import re
import subprocess
import sys
import urllib.parse

import paceline_docs as docs
import pytest


@pytest.mark.full
def test_the_site_is_complete(tmp_path):
    environment = os.environ | {"PATH": f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"}
    build = subprocess.run(
        ["mkdocs", "build", "--site-dir", tmp_path], cwd=docs.ROOT, env=environment, capture_output=True, text=True
    )
    assert build.returncode == 0, build.stderr

    missing = []
    for page in set(tmp_path.rglob("*.html")) - {tmp_path / "404.html"}:
        for tag, target in re.findall(
            r'<(a|img|link|script|source)\b[^>]*?\b(?:href|src|srcset)="([^"#]+)', page.read_text()
        ):
            if (
                not (tag == "a" and target.startswith("http"))
                and not (page.parent / urllib.parse.unquote(target)).exists()
            ):
                missing.append(f"{page.relative_to(tmp_path)}: {target}")
    assert missing == []

    found = {entry["location"] for entry in json.loads((tmp_path / "search/search_index.json").read_text())["docs"]}
    exported = re.findall(r'^    "(\w+)",$', (docs.ROOT / "python/paceline/__init__.py").read_text(), re.M)
    documented = {
        name for location in found if location.startswith("reference/python.html#") for name in location.split(".")
    }
    assert len(exported) > 20 and set(exported) - documented == set()

    # The C++ reference has the comments of a file, a function and a field. Its page links to it.
    cpp = "".join(
        page.read_text() for page in (tmp_path / "reference/cpp").glob("*.html") if not page.stem.endswith("_source")
    )
    comments = ["Unequal workers force a choice", "Makes a policy from a spec", "The caller sets the time"]
    assert [comment for comment in comments if comment not in cpp] == []
    assert 'href="cpp/zipline_8h.html"' in (tmp_path / "reference/cpp.html").read_text()
