"""examples/simulator.ipynb does what it says."""

import os

import nbformat
import pytest
from conftest import BUILD, ROOT
from nbclient import NotebookClient

pytestmark = [pytest.mark.full, pytest.mark.cold]


def test_a_policy_of_ones_own_wins(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(BUILD / "python"))
    monkeypatch.setenv("MPLBACKEND", "module://matplotlib_inline.backend_inline")
    notebook = nbformat.read(ROOT / "examples/simulator.ipynb", as_version=4)
    NotebookClient(notebook, timeout=300, resources={"metadata": {"path": os.getcwd()}}).execute()
    said = "".join(output.get("text", "") for cell in notebook.cells for output in cell.get("outputs", []))
    assert "The fastest is pairs." in said
    pictures = [
        output
        for cell in notebook.cells
        for output in cell.get("outputs", [])
        if "image/png" in output.get("data", {})
    ]
    assert len(pictures) == 2
