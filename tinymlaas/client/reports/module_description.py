"""Describes a module's archive or a device's image, for `tinymlaas inspect`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from tinymlaas.client.reports.render.reports import describe_tensor
from tinymlaas.contract.base import Model
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.module import image
from tinymlaas.module.archive import read_archive
from tinymlaas.module.stored_zip import MAX_ARCHIVE_BYTES
from tinymlaas.system.inputs import read_input

_Facts = list[tuple[str, str]]


class ImageSummary(Model):
    """The header of an image. Only an image of weights has the `code_id` of its module."""

    name: str
    version: int
    # The processor's kind that it is for.
    core: str
    # For an image of weights: the code that it belongs to.
    code_id: str | None
    # The SHA-256 of the model.
    model_digest: str
    # The input tensors, with their places in the arena.
    inputs: tuple[ArenaTensor, ...]
    # The output tensors, with their places in the arena.
    outputs: tuple[ArenaTensor, ...]
    # The RAM that the module works in.
    arena_bytes: int


def describe_module_file(path: Path) -> tuple[Model, _Facts]:
    """Read a module's file; return its manifest, and rows to print like ("RAM", "512 bytes")."""
    manifest = read_archive(read_input(path, "a module", MAX_ARCHIVE_BYTES)).manifest
    compiler = manifest.compiler
    return manifest, [
        ("module", f"{manifest.name}, for {manifest.target.core}"),
        ("compiler", f"{compiler.name}/{compiler.kernels} {compiler.version}"),
        *_list_tensors(manifest.inputs, manifest.outputs),
        ("flash", f"{manifest.footprint.flash_bytes:,} bytes"),
        ("RAM", f"{manifest.footprint.ram_bytes:,} bytes"),
        ("model", manifest.model_digest),
    ]


def describe_image_file(path: Path) -> tuple[Model, _Facts]:
    """Read a device image's file; return its header, and (label, text) rows to print."""
    header = image.decode(read_input(path, "an image", MAX_ARCHIVE_BYTES))
    tensors = tuple(image.decode_tensors(header))
    summary = ImageSummary(
        name=header.name,
        version=header.version,
        core=str(header.target.core),
        code_id=header.code_id,
        model_digest=header.model_digest,
        inputs=tensors[: header.inputs],
        outputs=tensors[header.inputs :],
        arena_bytes=header.arena_bytes,
    )
    return summary, [
        ("image", f"{header.name}, version {header.version}, for {summary.core}"),
        (
            "holds",
            f"weights for the code {header.code_id}" if header.code_id else "code and weights",
        ),
        *_list_tensors(summary.inputs, summary.outputs),
        ("arena", f"{header.arena_bytes:,} bytes"),
        ("model", header.model_digest),
    ]


def _list_tensors(inputs: Sequence[ArenaTensor], outputs: Sequence[ArenaTensor]) -> _Facts:
    sides = {"input": inputs, "output": outputs}
    return [
        (side, describe_tensor(tensor.spec).strip()) for side in sides for tensor in sides[side]
    ]
