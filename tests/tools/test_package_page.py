"""The page on PyPI gets absolute links once the repository has an address."""

import pathlib
import runpy

import pytest

dynamic_metadata = runpy.run_path(str(pathlib.Path(__file__).parents[2] / "tools/package_page.py"))["dynamic_metadata"]
REPOSITORY = "https://example.org/owner/name"
PAGE = """
[`a` page]({blob}docs/a.md#part), ![a chart]({raw}docs/a.svg), [below](#limits),
[elsewhere](https://example.com), `layers[0](x)`
```python
layers[0](x, src="a")
```
<a href="{blob}docs"><picture><source srcset="{raw}dark.webp"><img src="{raw}light.webp"></picture></a>
"""
RELATIVE = PAGE.format(blob="", raw="")
ABSOLUTE = PAGE.format(blob=f"{REPOSITORY}/blob/v1.2/", raw=f"{REPOSITORY}/raw/v1.2/")


@pytest.mark.parametrize(
    "urls, expected", [({}, RELATIVE), ({"Repository": REPOSITORY}, ABSOLUTE)], ids=["no address", "address"]
)
def test_only_relative_links_get_the_address(tmp_path, monkeypatch, urls, expected):
    (tmp_path / "README.md").write_text(RELATIVE)
    monkeypatch.chdir(tmp_path)
    assert dynamic_metadata({}, {"version": "1.2", "urls": urls})["readme"]["text"] == expected
