"""Lists the keys that a run has stored, such as `manifest/run/tensors/*/name` or `state/progress/epoch`."""

import io
import json
import re

import safetensors
from stored_samples import last_manifest

# PyTorch, a framework or the script chooses the keys below these, so they may differ in one format.
# The verdict's reasons depend on how far a run has come.
# Only a complete run has an `ending`, with the keys of `decisions/entries`.
_FOREIGN = re.compile(
    r"state/(groups|step_groups|optimizers|attributes|scalers|tensors|schedules/\*/state|order/states"
    r"|settings/facts/\w+|settings/optimizers/\*/(groups|attributes)|averages/states/\*/\w+"
    r"|order/epochs/\*/(states|attributes)|framework/states/[^/]+|decisions/ending)"
    r"|manifest/run/start/(differences|unchecked)"
)


def keys_in(tree, path):
    if _FOREIGN.fullmatch(path):
        return {path}
    if isinstance(tree, dict):
        return {path}.union(*(keys_in(child, f"{path}/{key}") for key, child in tree.items()))
    if not isinstance(tree, (list, tuple)):
        return {path}
    # The script's state has lists of counters, whose positions serve as keys.
    if path.startswith("state/") and tree and all(isinstance(child, (int, float)) for child in tree):
        return {f"{path}/{index}" for index in range(len(tree))}
    return {path}.union(*(keys_in(child, f"{path}/*") for child in tree))


def script_state(run):
    """Returns the tree of `Replica.snapshot`."""
    from paceline._state import state

    with safetensors.safe_open(last_manifest(run).with_suffix(".state.safetensors"), "numpy") as file:
        return state.unpack(io.BytesIO(file.get_tensor("worker").tobytes()), optional=("attributes", "optimizers"))


def state_keys(tree):
    """A completed run leaves out the optimizers' state."""
    return keys_in({"attributes": None, "optimizers": None} | tree, "state")


def _manifest_keys(manifest, name):
    """Some texts are JSON themselves."""
    texts = {key: json.loads(manifest["run"][key] or "null") for key in ("inputs", "start")}
    return keys_in(manifest | {"run": manifest["run"] | texts}, name)


def _header(path):
    with safetensors.safe_open(path, "numpy") as file:
        return file.metadata() or {}, file.keys()


def stored_keys(folder, run):
    """`folder` is the working folder of the run."""
    manifest, best, prepared = last_manifest(run), run / "checkpoints/best.safetensors", folder / "parts/manifest.json"
    keys = _manifest_keys(json.loads(manifest.read_text()), "manifest")
    keys |= keys_in(_header(manifest.with_suffix(".safetensors"))[0], "model")
    keys |= {f"tensors/{name}" for name in _header(manifest.with_suffix(".state.safetensors"))[1]}
    if "tensors/worker" in keys:
        keys |= state_keys(script_state(run))
    if best.exists():
        metadata = _header(best)[0]
        keys |= keys_in(metadata, "best") | _manifest_keys(json.loads(metadata["manifest"]), "best/manifest")
    if prepared.exists():
        keys |= keys_in(json.loads(prepared.read_text()), "prepared")
    return keys
