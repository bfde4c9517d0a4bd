"""The pages on JSON and on the wire name each field that the sources have, and no other."""

import re

import paceline_docs as docs

JSON = (docs.ROOT / "docs/reference/json.md").read_text()
WIRE = (docs.ROOT / "docs/reference/wire-format.md").read_text()


def section(text, heading):
    return re.split(rf"^## {re.escape(heading)}$", text, flags=re.M)[1].split("\n## ")[0]


def first_column(text):
    """The names in the first cell of each row, in order."""
    names = []
    for row in re.findall(r"^\| (`.*?) \|", text, re.M):
        names += re.findall(r"`([^`]+)`", row)
    return names


def assigned(path, variable, begin="", end="\x00"):
    """The fields that a source writes, in order, each once."""
    text = (docs.ROOT / path).read_text()
    text = text[text.index(begin) :].split(end)[0]
    return list(dict.fromkeys(re.findall(rf'\b{variable}\["(\w+)"\]', text)))


def test_files_of_a_run():
    header = (docs.ROOT / "paceline/store/run_folder.h").read_text()
    named = set(re.findall(r'path / "([\w.-]+)"', header))
    named |= {
        "processes.json",
        "map.json",
        "owner.key",
        "ssh.json",
        "follows",
        "main-worker.state",
        "main-worker.files",
        "training-began",
    }
    named |= {"first-worker.state", "saved-folders", "saved-files", "NAME.fetched"}
    listed = {name.split("/")[0] for name in first_column(section(JSON, "A run's folder"))}
    assert listed == named | {"logs"}


def test_summary():
    assert first_column(section(JSON, "How a run trains")) == assigned(
        "paceline/monitoring/report/summary.cc", "out", "Json training_json", "core::RunStats with_host_names"
    )
    fields = assigned("paceline/monitoring/report/summary.cc", "out", "Json summary_json", "std::string summary_text")
    fields += assigned("paceline/monitoring/report/summary.cc", "out", "Json model_json", "why_target_is_uncertain")
    fields += assigned("paceline/monitoring/report/scores.cc", "out", "Json scores_json", "std::string baseline_text")
    assert sorted(first_column(section(JSON, "summary.json"))) == sorted(fields)


def test_metrics():
    source = "paceline/parameter_server/coordinator/metrics.cc"
    lines = section(JSON, "metrics.jsonl")
    assert sorted(first_column(lines)) == sorted(assigned(source, "line", "Metrics::record("))
    evaluation = lines.split("A line for each evaluation")[1]
    assert re.findall(r"`(\w+)`", evaluation) == assigned(source, "line", 'line["seconds"]', "Metrics::record(")


def test_decisions():
    named = first_column(section(JSON, "decisions.jsonl"))
    text = (docs.ROOT / "paceline/parameter_server/decision_json.cc").read_text()
    written = set(re.findall(r'\\"(\w+)\\":', text))
    assert sorted(named) == sorted(written)


def test_cluster_files():
    page = (docs.ROOT / "docs/reference/cluster-file.md").read_text()
    source = (docs.ROOT / "paceline/experiments/cluster_file.cc").read_text()
    asked = r'\b(?:find|number|needed|text|objects|durations?)\(\s*"(\w+)"'
    fields = set(re.findall(asked, source))
    named = set(re.findall(r"`(\w+)`", page))
    assert len(fields) > 30 and fields - named == set()
    assert set(re.findall(r'kind == "(\w+)"', source)) <= named
    profiles = (docs.ROOT / "paceline/experiments/profiles.cc").read_text()
    listed = first_column(section(page, "Built-in clusters"))
    assert set(re.findall(r'(?:"name": |name = )"(\w+)"', profiles)) == set(listed)
    example = re.search(r"```json\n(.*?)```", page, re.S).group(1)
    assert example == (docs.ROOT / "examples/clusters/cloud.json").read_text()


def test_wire_format_names_only_messages_that_exist():
    header = (docs.ROOT / "paceline/protocol/messages.h").read_text()
    variant = re.search(r"using MessageVariant =\s+std::variant<(.*?)>;", header, re.S).group(1)
    named = set(re.findall(r"^\w+ +-> [a-z, ]+ ([A-Z]\w+)", WIRE, re.M))
    assert len(named) > 10 and named <= set(re.findall(r"\w+", variant))
