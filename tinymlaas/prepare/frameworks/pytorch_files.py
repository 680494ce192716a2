"""The sandbox's job for a PyTorch ``.pt2`` file; importing this loads no large library."""

from __future__ import annotations

from tinymlaas.prepare.frameworks.conversion import Conversion, UserSamples


def convert_exported_program(data: bytes, name: str, samples: UserSamples) -> Conversion:
    """Convert a file that `torch.export.save` wrote; see `pytorch.convert_file_to_onnx`."""
    from tinymlaas.prepare.frameworks import pytorch

    return pytorch.convert_file_to_onnx(data, name, samples)
