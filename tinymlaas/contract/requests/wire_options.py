"""Makes the options that declare a `wire_type` fields of orders, tasks and provenance.

A field is left out while it has its default, so a new option changes no message and no digest of a
job that does not use it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Any

from pydantic import BeforeValidator, Field, create_model

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.models.head_description import StatedHeads
from tinymlaas.contract.requests.options import OPTIONS

# The options that an order carries. Some of them change the module, and some go to the quantiser.
ORDER_OPTIONS = tuple(name for name, option in OPTIONS.items() if option.wire_type is not None)
BUILD_OPTIONS = tuple(name for name in ORDER_OPTIONS if OPTIONS[name].changes_module)
QUANTISER_OPTIONS = tuple(name for name in ORDER_OPTIONS if OPTIONS[name].for_quantiser)
# The types of the options that are objects. `Options` names none, since it imports no pydantic.
_OBJECT_TYPES: dict[str, Any] = {"heads": StatedHeads}


def _select_set_options(message: Model, names: Sequence[str]) -> dict[str, Any]:
    values = ((name, getattr(message, name)) for name in names)
    return {name: value for name, value in values if value != OPTIONS[name].default}


class _BuildFields(Model):
    def build_options(self) -> dict[str, Any]:
        """Return those of the `BUILD_OPTIONS` that are set, by name."""
        return _select_set_options(self, BUILD_OPTIONS)


class _QuantiserFields(Model):
    def quantiser_options(self) -> dict[str, Any]:
        """Return those of the `QUANTISER_OPTIONS` that are set, by name."""
        return _select_set_options(self, QUANTISER_OPTIONS)


def _field(name: str, *, is_parsed: bool = True) -> tuple[Any, Any]:
    option = OPTIONS[name]
    wire_type = _OBJECT_TYPES.get(name, option.wire_type)
    kind = wire_type | None if option.default is None else wire_type
    if is_parsed:
        kind = Annotated[kind, BeforeValidator(option.parse), Field(description=option.help)]
    return kind, omittable(option.default)


if TYPE_CHECKING:

    class BuildOptions(_BuildFields):
        """Has a field for each of `BUILD_OPTIONS`."""

    class QuantiserOptions(_QuantiserFields):
        """Has a field for each of `QUANTISER_OPTIONS`."""

    class OrderOptions(_BuildFields, _QuantiserFields):
        """Has a field for each of `ORDER_OPTIONS`."""

else:
    BuildOptions = create_model(
        "BuildOptions", __base__=_BuildFields, **{name: _field(name) for name in BUILD_OPTIONS}
    )
    # The quantiser's task gets values that the order has parsed already.
    QuantiserOptions = create_model(
        "QuantiserOptions",
        __base__=_QuantiserFields,
        **{name: _field(name, is_parsed=False) for name in QUANTISER_OPTIONS},
    )
    OrderOptions = create_model(
        "OrderOptions",
        __base__=(_BuildFields, _QuantiserFields),
        **{name: _field(name) for name in ORDER_OPTIONS},
    )
