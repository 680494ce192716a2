"""A record that is derived from a stored object."""

from __future__ import annotations

from tinymlaas.contract.base import Model


class Derived(Model):
    """Like the outcome of a quantisation, it names only the model that was made."""

    model_digest: str
