"""Makes `Options` the fields of a pydantic model, for the HTTP API and tinymlaas.toml."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Annotated, Any, Literal, Self, Union, get_args, get_type_hints

from pydantic import (
    BeforeValidator,
    ConfigDict,
    Field,
    PrivateAttr,
    WithJsonSchema,
    create_model,
    model_validator,
)

from tinymlaas.contract.base import Model
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import HeaderDetector
from tinymlaas.contract.models.classes import read_classes
from tinymlaas.contract.quantities import parse
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.option_warnings import check_job
from tinymlaas.contract.requests.options import (
    FILES,
    OPTIONS,
    TOML_OPTIONS,
    Option,
    Options,
    unalias,
)
from tinymlaas.contract.requests.race import Race

_ClassName = str | Annotated[float | bool, WithJsonSchema({"type": ["number", "boolean"]})]
# The JSON of the options whose Python types do not show it.
_JSON_TYPES = {
    "classes": list[_ClassName] | dict[str, _ClassName | int],
    "detector": HeaderDetector | None,
}


def _allow_other_names(schema: dict[str, Any]) -> None:
    """Add the options' aliases to a JSON Schema; as patterns they stay out of generated clients."""
    for name, option in OPTIONS.items():
        names = {name, option.alias or name}
        if aliases := sorted(
            {*names, *(spelling.replace("_", "-") for spelling in names)} - {name}
        ):
            patterns = schema.setdefault("patternProperties", {})
            patterns[f"^({'|'.join(aliases)})$"] = schema["properties"][name]


class OptionsModel(Model):
    """The base class of the pydantic models that have a field for each job option."""

    model_config = ConfigDict(json_schema_extra=_allow_other_names)
    _warnings: tuple[str, ...] = PrivateAttr(())

    @model_validator(mode="wrap")
    @classmethod
    def _resolve_aliases(cls, raw_options: Any, validate: Callable[[Any], Self]) -> Self:
        if not isinstance(raw_options, dict):
            return validate(raw_options)
        try:
            options_by_field = unalias(raw_options)
        except UsageError as error:
            raise ValueError(str(error)) from None
        model = validate(options_by_field)
        # The raw options are checked, because the fields no longer show whether there was a %.
        model._warnings = tuple(check_job(options_by_field))
        return model

    @property
    def warnings(self) -> tuple[str, ...]:
        """The warnings about options that have no effect or may be misread, with flags."""
        return self._warnings

    def to_job_options(self, opened: Callable[[Any], object]) -> Options:
        """Convert the model to `Options`, passing each sample file through `opened`."""
        values = {name: getattr(self, name) for name in OPTIONS}
        files = [name for name in OPTIONS if OPTIONS[name].written in FILES and values[name]]
        # A text is the content itself here. It is converted, so that it is not taken for a path
        # later: a server must not open one.
        for name in TOML_OPTIONS:
            if isinstance(values[name], str):
                values[name] = values[name].encode(errors="replace")
        if isinstance(values["classes"], str):
            values["classes"] = parse(read_classes, values["classes"], "classes")
        return Options(**values | {name: opened(values[name]) for name in files})


def build_options_model(file: Any) -> type[OptionsModel]:
    """Return a pydantic model with a field for each job option; samples have type `file`."""
    local_types = {kind.__name__: kind for kind in (DeviceProfile, Objective, Race)}
    types = get_type_hints(Options, localns=local_types)
    types |= dict.fromkeys(TOML_OPTIONS, str | dict[str, Any] | None)
    fields: dict[str, Any] = {
        name: _pydantic_field(option, file | None, file | None)
        if option.written in FILES
        else _pydantic_field(
            option, types[name], _json_type(option, _JSON_TYPES.get(name, types[name]))
        )
        for name, option in OPTIONS.items()
    }
    return create_model("WithOptions", __base__=OptionsModel, **fields)


def _json_type(option: Option, kind: Any) -> Any:
    """Return what an option takes in JSON: its declared type, or a text as on the command line."""
    kinds = [
        member_type for member_type in get_args(kind) or [kind] if member_type is not timedelta
    ]
    if kind is bool:
        kinds.append(Literal[0, 1])
    if option.written == "BYTES":  # a fraction of a byte is dropped
        kinds.append(float)
    return Union[*kinds, str, None]


def _pydantic_field(option: Option, kind: Any, json_type: Any) -> tuple[Any, Any]:
    read = BeforeValidator(option.parse, json_schema_input_type=json_type)
    return Annotated[kind, read], Field(option.default, description=option.help)
