"""Makes the options that declare a `wire_type` fields of orders, compile tasks and provenance.

A field is left out while it has its default, so a new option changes no message and no digest of a
job that does not use it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

from pydantic import BeforeValidator, Field, create_model

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.requests.options import OPTIONS

ORDER_OPTIONS = tuple(name for name, option in OPTIONS.items() if option.wire_type is not None)
BUILD_OPTIONS = tuple(name for name in ORDER_OPTIONS if OPTIONS[name].changes_module)


class _Fields(Model):
    def build_options(self) -> dict[str, Any]:
        """Return those of the `BUILD_OPTIONS` that are set, by name."""
        values = ((name, getattr(self, name)) for name in BUILD_OPTIONS)
        return {name: value for name, value in values if value != OPTIONS[name].default}


def _field(name: str) -> tuple[Any, Any]:
    option = OPTIONS[name]
    kind = option.wire_type | None if option.default is None else option.wire_type
    checks = BeforeValidator(option.parse), Field(description=option.help)
    return Annotated[kind, *checks], omittable(option.default)


if TYPE_CHECKING:

    class BuildOptions(_Fields):
        """Has a field for each of `BUILD_OPTIONS`."""

    class OrderOptions(_Fields):
        """Has a field for each of `ORDER_OPTIONS`."""

else:
    BuildOptions, OrderOptions = (
        create_model(title, __base__=_Fields, **{name: _field(name) for name in names})
        for title, names in (("BuildOptions", BUILD_OPTIONS), ("OrderOptions", ORDER_OPTIONS))
    )
