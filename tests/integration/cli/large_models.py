"""Models that are too large for a small board, and their compression."""

import numpy as np

from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tinymlaas.models.onnx.ort import ort

NUCLEO = ("--board", "nucleo-l4r5zi", "--compiler", "native")


def convolutions(channels: int, steps: int) -> tuple[Net, str]:
    n = Net(1, channels, steps)
    x = n("Relu", n.conv(n("Relu", n.conv("x", 64, channels, 3)), 64, 64, 3))
    return n, n("Flatten", n("GlobalAveragePool", x))


def long_convolution(billion_macs: int) -> bytes:
    """Return a small file with little RAM, and about that many multiply-accumulates."""
    n = Net(1, 1, 300, 1000)
    return n.model(n.conv("x", 2 * billion_macs, 1, 45, 45))


def with_fitted_classes(n: Net, hidden: str, x: np.ndarray, labels: np.ndarray) -> bytes:
    """Return the model with a last layer that ridge regression fits to `labels`."""
    found = by_onnxruntime(n.model(hidden), x)
    centred, wanted = found - found.mean(0), 8 * np.eye(labels.max() + 1)[labels]
    gram = centred.T @ centred
    weights = np.linalg.solve(
        gram + 0.5 * gram.diagonal().mean() * np.eye(len(gram)), centred.T @ wanted
    )
    return n.model(n("Softmax", n("Gemm", hidden, weights, -found.mean(0) @ weights)))


def by_onnxruntime(model: bytes, samples: np.ndarray) -> np.ndarray:
    session = ort.InferenceSession(model)
    return np.array([session.run(None, {"x": x[None]})[0][0] for x in samples])


def compressed(cli: Cli, model: bytes, *arguments: str) -> dict:
    """Compile, and return the winner's report with the job's `module` and `note_codes`."""
    (cli.home / "net.onnx").write_bytes(model)
    ran = cli("compile", "net.onnx", *arguments, "--json")
    assert ran.status == 0, ran.err
    chosen = ran.json["candidates"][ran.json["chosen"]]
    assert chosen["compression"]
    assert chosen["status"] == "verified"
    note_codes = [entry["code"] for entry in ran.json["codes"]]
    return chosen | {"module": ran.json["module"], "note_codes": note_codes}
