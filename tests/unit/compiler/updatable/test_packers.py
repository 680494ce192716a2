"""Devices outlive our kernels, so a stored layout and a model give the same constants for ever.

If a pin fails, restore the packer or the pass, and give the new form a new name. A new packer gets
its pins from ``pin_packers.py``.
"""

from __future__ import annotations

from hashlib import sha256

from tests.unit.compiler.updatable.pinned_packers import read_pins
from tinymlaas.compiler.packers.registry import all_packers
from tinymlaas.workers.compilers.native.compile_model import encode_model


def test_stored_layouts_give_the_same_constants():
    changed = {
        pin.name: [each.packer for each in pin.layout.packed]
        for pin in read_pins()
        if sha256(encode_model(pin.layout, pin.model, pin.summary.format, pin.summary)).hexdigest()
        != pin.sha256
    }
    assert not changed


def test_every_packer_is_pinned():
    assert {each.packer for pin in read_pins() for each in pin.layout.packed} == set(all_packers())
