"""Defines the output of `tinymlaas store erase --json`."""

from __future__ import annotations

from tinymlaas.contract.base import Model


class ErasedPart(Model):
    """The number of objects of one kind, and their size."""

    objects: int
    bytes: int


class ErasureReport(Model):
    """What the store has of a tenant; it was deleted if `erased` is true.

    `parts` counts the objects by kind, and `keys` lists them. `kept` are shared objects that stay
    because other tenants use them. `remains` says what the server still has of the deleted
    objects, and `compacted` that SeaweedFS has removed their bytes from its files.
    """

    store: str
    # Whose data it is.
    tenant: str
    # Whether the data was deleted, and not only listed.
    erased: bool
    # The number and size of the objects of each kind.
    parts: dict[str, ErasedPart]
    # The shared objects that stay, because other tenants use them.
    kept: ErasedPart
    keys: tuple[str, ...]
    # What the server still has of the deleted objects.
    remains: tuple[str, ...] = ()
    # Whether SeaweedFS has removed their bytes from its files.
    compacted: bool = False
