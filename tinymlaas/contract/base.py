"""Defines the base class of all pydantic models in the contract."""

from __future__ import annotations

import operator
from functools import partial
from typing import Any

from pydantic import VERSION, BaseModel, BeforeValidator, ConfigDict, Field

from tinymlaas.contract.quantities import parse_seconds, parse_size


def _integral_float_to_int(value: object) -> object:
    return int(value) if isinstance(value, float) and value.is_integer() else value


WHOLE = BeforeValidator(_integral_float_to_int)
"""Makes an integer field accept 4.0 too, because JSON has only one type of number."""
SIZE = BeforeValidator(lambda value: parse_size(value) if isinstance(value, str) else value)
SECONDS = BeforeValidator(lambda value: parse_seconds(value) if isinstance(value, str) else value)
"""Make a field of bytes or of seconds accept a text with a unit too."""

STORED = "stored"
"""The context in which pydantic validates what another process or release may have written."""

# Before 2.14, pydantic builds a deferred validator without a lock, and not at all for a model that
# it only serialises inside another value.
_CAN_DEFER = tuple(map(int, VERSION.split(".")[:2])) >= (2, 14)


class Model(BaseModel):
    """A frozen pydantic model that refuses unknown fields, so that misspelt names are errors.

    Readers of what another version may have written ignore them: see `wire.parse_stored`.
    """

    # Validators are built on first use: no command uses all models.
    model_config = ConfigDict(
        frozen=True, extra="forbid", protected_namespaces=(), defer_build=_CAN_DEFER
    )


def prebuild_validators(kind: type[Model] = Model) -> None:
    """Build the validators of all imported models now, so that forks need not build their own."""
    for model in kind.__subclasses__():
        model.model_rebuild(raise_errors=False)
        prebuild_validators(model)


def omittable(default: Any) -> Any:
    """Declare a field that is left out of the JSON while it has its `default` value.

    Use it for new fields, so that documents without them keep their bytes and their digests.
    """
    return Field(default, exclude_if=partial(operator.eq, default))
