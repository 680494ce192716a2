"""A module whose record holds every kind of fact."""

from __future__ import annotations

from tests.support.module import modules
from tinymlaas.contract.module.module_record import JobFacts, ModuleRecord
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.archive_layout import pack
from tinymlaas.module.record import encode_record
from tinymlaas.targets import catalog

BOARD = catalog.get("nucleo-f446re").model_copy(update={"clock_hz": 80_000_000})
THRESHOLD = {"value": 0.5, "output": 0, "samples": 400}
THRESHOLD |= {"false_alarms": {"value": 0.01, "low": 0.0, "high": 0.02}}
CHANNELS = {"output": 0, "first": 1, "count": 2, "candidate_step": 3}
BUILT = {
    "classes": ["Öl", 'a "b"'],
    "own_classes": ["1", "3"],
    "tensor_names": {"linear_1": "speed"},
    "logit": True,
    "open_split": True,
    "from_float": True,
    "bounded_sums": True,
    "emulated": True,
    "stack_is_bound": False,
    "input_costs": {"inputs": 53, "first": 900, "fastest": 800, "slowest": 1000},
    "missing_values": True,
    "scales": {"x": {"scale": 0.25, "zero_point": -3}},
    "sensor": {"columns": ["x", "y"], "rate": 50.0},
    "detector": {"threshold": 0.75, "smooth": 3},
    "anomaly_threshold": THRESHOLD,
    "own_arithmetic": {"reference": "LiteRT"},
    "export": {"checked": True, "framework": "Keras 3", "inputs": 9},
    "compressed_from": "c" * 64,
    "columns": [{"place": 1, "name": "grade", "categories": ["H", "L"], "takes_unknown": True}],
    "readings": {"axes": 2, "count": 8, "names": ["x", "y"], "rate": 50.0},
    "updatable": {"code_id": "d" * 64, "operators": "e" * 64, "shapes": {"x": [1, 4]}},
    "box_meanings": {"*": "heatmap"},
    "box_words": "channels-last",
    "box_heads": {"kind": "yolov8", "bins": 8},
    "box_layout": {"candidates": 4, "grid": [2, 2], "scores": CHANNELS},
    "graph_facts": {"outputs": [{"channels-last": [{"kind": "sigmoid", "count": 3}]}]},
}
TRAINING = {"candidates": [], "training_windows": 80, "training_groups": 8, "learnt": True}
TRAINING |= {"test_windows": 20, "test_groups": 2, "confusion": [[9, 1], [0, 10]]}
STEP = {"kind": "quantised", "result": "b" * 64, "parameters": {"activations": "int8"}}
ORIGIN = {"model": "1" * 64, "converted_from": "2" * 64, "calibration": "3" * 64, "steps": [STEP]}
FACTS = JobFacts.model_validate(
    {
        "headings": ["temp", "Fluß"],
        "task": {"meaning": "score", "task": "anomaly"},
        "meanings": {"*": "score"},
        "board": BOARD,
        "origin": ORIGIN,
        "precisions": ["int8", "float32"],
        "training": TRAINING,
        "time_limit": {"milliseconds": 1.5, "most_milliseconds": 2.0},
        "limits": {"accuracy": 0.9, "metrics": [{"name": "recall", "bound": 0.8}]},
    }
)


def module_with(members: dict[str, bytes]) -> Archive:
    manifest = modules.manifest(target=BOARD.capability_class())
    return read_archive(pack(manifest, modules.MEMBERS | members))


def built_module() -> Archive:
    return module_with(encode_record(ModuleRecord.model_validate(BUILT)))
