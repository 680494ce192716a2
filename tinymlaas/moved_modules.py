"""Where the modules of earlier releases are now; programs and pickles have their former names."""

from __future__ import annotations

# The modules that kept their names, by their former and their present package.
_MOVED = {
    ("models", "samples"): "features user_files",
    ("models", "frameworks"): (
        "classical conversion keras_objects network_samples pytorch pytorch_calls "
        "pytorch_comparison pytorch_files pytorch_names pytorch_state"
    ),
    ("quantise", "frameworks"): (
        "fixed_inputs from_keras from_saved_model from_tensorflow keras_state libraries "
        "tensorflow_converter warm"
    ),
}
_PRESENT_NAMES = {
    "models.samples": "samples.readers",
    "client.inputs.frameworks": "frameworks.dispatch",
} | {
    f"{former}.{name}": f"{present}.{name}"
    for (former, present), names in _MOVED.items()
    for name in names.split()
}


def find_present_name(name: str) -> str | None:
    """Return the present name of the module `name`, if it or its package has moved."""
    parts = name.removeprefix("tinymlaas.").split(".")
    for length in range(len(parts), 0, -1):
        if present := _PRESENT_NAMES.get(".".join(parts[:length])):
            return ".".join(("tinymlaas", present, *parts[length:]))
    return None
