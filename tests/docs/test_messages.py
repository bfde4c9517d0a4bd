"""The page on troubleshooting quotes only messages that the sources have."""

import re

import paceline_docs as docs


def test_each_quoted_message_is_in_one_source_file():
    paths = [
        *(docs.ROOT / "python/paceline").rglob("*.py"),
        *(docs.ROOT / "python/worker").glob("*.cc"),
        *(docs.ROOT / "paceline").rglob("*.cc"),
        *(docs.ROOT / "paceline").rglob("*.h"),
        *(docs.ROOT / "paceline/monitoring/dashboard/web").glob("*.js"),
    ]
    # A long message is written as several literals, one on each line.
    sources = [re.sub(r'"\s*\n\s*f?"', "", path.read_text()) for path in paths if not path.name.endswith("_test.cc")]
    sources = [re.sub(r"(^|\s)(//|#) .*", "", text) for text in sources]  # A comment may keep an old wording.
    quotes = re.findall(r"^> (.*)", (docs.ROOT / "docs/troubleshooting.md").read_text(), re.M)
    assert len(quotes) > 30
    assert [
        quote
        for quote in quotes
        if not any(all(part.strip() in text for part in quote.split("…")) for text in sources)
    ] == []
