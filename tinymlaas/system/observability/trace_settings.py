"""Reads the environment variables that say whether and how traces are exported."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from urllib.parse import urlsplit

from tinymlaas.contract.errors import UsageError

ENDPOINTS = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT")
_PROTOCOLS = ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL")
_TIMEOUTS = ("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "OTEL_EXPORTER_OTLP_TIMEOUT")
_MIN_MILLISECONDS = 100
_COMPRESSIONS = ("OTEL_EXPORTER_OTLP_TRACES_COMPRESSION", "OTEL_EXPORTER_OTLP_COMPRESSION")
_QUEUE = "OTEL_BSP_MAX_QUEUE_SIZE"
_BATCH = "OTEL_BSP_MAX_EXPORT_BATCH_SIZE"
_COUNTS = (_QUEUE, _BATCH, "OTEL_BSP_SCHEDULE_DELAY", "OTEL_BSP_EXPORT_TIMEOUT")
_DEFAULT_SIZES = {_QUEUE: 2048, _BATCH: 512}
_RATIO_SAMPLERS = ("traceidratio", "parentbased_traceidratio")
_SAMPLERS = (
    "always_on",
    "always_off",
    "parentbased_always_on",
    "parentbased_always_off",
    *_RATIO_SAMPLERS,
)


def traces_wanted(environment: Mapping[str, str]) -> bool:
    """Return whether OpenTelemetry's variables ask for traces.

    https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/

    Raises:
        UsageError: some of them have values that are not supported; all are named.
    """

    def value_of(*names: str) -> tuple[str, str]:
        """Return the name and the value of the first of these variables that is set."""
        variables = ((name, environment.get(name, "").strip()) for name in names)
        return next(((name, text) for name, text in variables if text), (names[-1], ""))

    exporter = value_of("OTEL_TRACES_EXPORTER")[1]
    off = value_of("OTEL_SDK_DISABLED")[1].lower() == "true" or exporter == "none"
    if off or not value_of(*ENDPOINTS)[1]:
        return False
    sampler = value_of("OTEL_TRACES_SAMPLER")
    samplers = "|".join(_SAMPLERS)
    compressions = "none|gzip|deflate"
    errors = [
        *_validate(value_of("OTEL_TRACES_EXPORTER"), "otlp", "otlp or none"),
        *_validate(value_of(*_PROTOCOLS), "http/protobuf", "http/protobuf"),
        *_validate(value_of(*_TIMEOUTS), r"[0-9]{1,9}", "whole milliseconds"),
        *_validate(value_of(*_COMPRESSIONS), compressions, compressions.replace("|", ", ")),
        *_validate(sampler, samplers, f"one of {', '.join(_SAMPLERS)}"),
        *_batch_setting_errors([value_of(name) for name in _COUNTS]),
    ]
    if sampler[1].lower() in _RATIO_SAMPLERS:
        ratio = value_of("OTEL_TRACES_SAMPLER_ARG")
        errors += _validate(ratio, r"0(\.[0-9]+)?|1(\.0+)?", "a ratio from 0 to 1")
    name, address = value_of(*ENDPOINTS)
    if not _is_http_url(address):
        errors.append(f"{name} must be an http or https URL")
    if errors:
        raise UsageError(*errors)
    return True


def export_timeout_seconds(environment: Mapping[str, str]) -> float | None:
    """Return the time limit of an export, or None if no variable sets one.

    The specification counts milliseconds, OpenTelemetry's library for Python counts seconds. A
    limit below 100 ms makes no sense, so a number below 100 is taken as seconds.
    """
    for name in _TIMEOUTS:
        text = environment.get(name, "").strip()
        if text:
            number = int(text)
            return float(number) if number < _MIN_MILLISECONDS else number / 1000
    return None


def _validate(variable: tuple[str, str], pattern: str, meaning: str) -> list[str]:
    """Return the error if a variable is set to something else than `pattern`."""
    name, text = variable
    sound = not text or re.fullmatch(pattern, text.lower()) is not None
    return [] if sound else [f"{name} must be {meaning}, not '{text[:80]}'"]


def _batch_setting_errors(variables: Sequence[tuple[str, str]]) -> list[str]:
    """Return the errors in OpenTelemetry's batch settings, such as a batch larger than
    the queue.
    """
    errors = [
        error
        for variable in variables
        for error in _validate(variable, r"0*[1-9][0-9]{0,8}", "a whole number")
    ]
    if not errors:
        sizes = {name: int(text) for name, text in variables if text}
        queue, batch = (sizes.get(name, _DEFAULT_SIZES[name]) for name in (_QUEUE, _BATCH))
        if batch > queue:
            errors.append(f"{_BATCH} ({batch}) must be {_QUEUE} ({queue}) or less")
    return errors


def _is_http_url(text: str) -> bool:
    try:
        parts = urlsplit(text)
        return parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
