"""Finds options that are accepted, but have no effect or are probably not read as they were meant.

These are warnings and not errors, because the calls that have them used to work. They name options
as the command line does; `spelling` rewrites that for the other interfaces.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from tinymlaas.contract.quantities import AMBIGUOUS_SHARE, on_off, parse_share

# A minimum of 1% or less hardly limits anything, so a % sign was probably added to a fraction.
_SUSPECT_MINIMUM = 0.01
_MAXIMUM_METRICS = ("disagreement", "error", "false-alarms", "misses")
_MINIMUM_METRICS = ("accuracy", "recall", "precision", "auc")


def no_effect_warning(flag: str, reason: str) -> str:
    """Return the warning that an option is ignored; `reason` is such as "without --probe"."""
    return f"{flag} has no effect {reason}"


def check_job(raw_options: Mapping[str, Any]) -> Iterator[str]:
    """Yield the warnings about a job's options, given by name as the user wrote them.

    A malformed value gets no warning: `Options.checked` refuses it.
    """
    if raw_options.get("calibration") is None:
        reason = "without --calibration, because the model is not quantised"
        if str(raw_options.get("activations")) == "int16x8":
            yield no_effect_warning("--activations", reason)
        # These may lose accuracy without a calibration too.
        has_other_loss = any(
            _is_given(raw_options.get(name)) for name in ("int8_weights", "features")
        )
        if _is_enabled(raw_options.get("accept_loss")) and not has_other_loss:
            yield no_effect_warning("--accept-loss", reason)
    has_names = _is_given(raw_options.get("classes")) or _is_given(raw_options.get("labels"))
    if _is_given(raw_options.get("classes_encoding")) and not has_names:
        yield no_effect_warning("--labels-encoding", "without a file of class names in --labels")
    yield from check_percent(
        "--max-error ", raw_options.get("max_error"), refused_from=float("inf")
    )
    yield from extra_percent_warnings("--min-accuracy ", raw_options.get("min_accuracy"))
    yield from metric_limit_warnings(raw_options.get("limits"))


def farm_only_option_warnings(raw_options: Mapping[str, Any]) -> Iterator[str]:
    """Yield the warnings about options that only a farm uses, for a job on this machine."""
    from tinymlaas.contract.requests.option_parsers import is_class_name_list
    from tinymlaas.contract.requests.options import OPTIONS

    reason = "on this machine: it is for jobs on a farm"
    if str(raw_options.get("priority")) not in ("None", str(OPTIONS["priority"].default)):
        yield no_effect_warning("--priority", reason)
    if _is_given(raw_options.get("labels")) and not is_class_name_list(raw_options["labels"]):
        yield no_effect_warning("--label", reason)


def metric_limit_warnings(limits: object) -> Iterator[str]:
    """Yield warnings on ``--limit`` values that probably have a missing or extra % sign."""
    if isinstance(limits, Mapping):
        pairs = list(limits.items())
    else:
        texts = limits if isinstance(limits, list | tuple) else [limits]
        pairs = [str(text).rpartition("=")[::2] for text in texts]
    for subject, bound in pairs:
        metric = str(subject).partition(":")[0].strip().lower().replace("_", "-")
        prefix = f"--limit {str(subject)[:80]}="
        if metric in _MAXIMUM_METRICS:
            yield from check_percent(prefix, bound, refused_from=1 + 1e-9)
        elif metric in _MINIMUM_METRICS:
            yield from extra_percent_warnings(prefix, bound)


def check_percent(prefix: str, value: object, *, refused_from: float = 1.0) -> Iterator[str]:
    """Yield a warning if an upper limit on a share looks like a percentage without its sign.

    `prefix` is what the user writes before the value. Values of `refused_from` and more are errors.
    A number in a program is usually meant as a fraction, so it is questioned only from 1 up.
    """
    number = _try_parse_fraction(value)
    suspect = AMBIGUOUS_SHARE if isinstance(value, str) else 1.0
    if number is not None and "%" not in str(value) and suspect <= number < refused_from:
        yield (
            f"{prefix}{number:g} is read as {100 * number:g}%; if you mean {number:g}%, write "
            f"{prefix}{number:g}%"
        )


def extra_percent_warnings(prefix: str, value: object) -> Iterator[str]:
    """Yield a warning if a lower limit on a share looks like a fraction with a % sign."""
    number = _try_parse_fraction(value)
    if number is not None and "%" in str(value) and 0 < number <= _SUSPECT_MINIMUM:
        # For example, 0.9% is read as 0.009, and probably means 90%.
        meant = f"{10_000 * number:g}%"
        yield (
            f"{prefix}{100 * number:g}% asks for almost nothing; if you mean {meant}, write "
            f"{prefix}{meant}"
        )


def _try_parse_fraction(value: object) -> float | None:
    try:
        return parse_share(str(value).replace(",", "."))
    except ValueError:
        return None


def _is_given(value: object) -> bool:
    return hasattr(value, "shape") or bool(value)  # an array has no truth value


def _is_enabled(value: object) -> bool:
    try:
        return value is not None and on_off(value)
    except ValueError:
        return False
