"""Finds the candidates that cannot work, and says why, without running a compiler."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from tinymlaas.contract.accelerators import LIMIT_ADVICE
from tinymlaas.contract.codes import Code
from tinymlaas.contract.device import CapabilityClass, MemoryKind
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.scheduler.rules.compiler_choice import suits_accelerator

# Compiling may shrink weights a little, by folding constants. Larger ones cannot fit.
_WEIGHT_SLACK = 1.25
# A message names at most so many cores or operators.
_LISTED_CORES = 8
_LISTED_OPERATORS = 4
# What is said of a compiler that lacks the capability which each option needs.
_CANNOT = {
    "--features": "computes no features",
    "--stream": "makes no streams",
    "--state": "keeps no state",
    "--int8-weights": "would store the weights as floats",
}


def reject_impossible(
    candidates: Iterable[Candidate],
    summary: ModelSummary,
    target: CapabilityClass,
    able: Sequence[str] = (),
) -> list[Candidate | CandidateReport]:
    """Replace each candidate that cannot work by a report of its rejection.

    The variants of a compiler share one rejection. Fallback kernels share the rejection of the
    kernels that they stand in for.
    """
    # The key is the compiler, the kernels and the candidate's number. A rejection has None for the
    # number, so only the first one of those kernels is kept.
    results: dict[tuple[str, str | None, object], Candidate | CandidateReport] = {}
    for number, candidate in enumerate(candidates):
        rejected = find_rejection(candidate, summary, target, able)
        compiler = candidate.compiler
        kernels = candidate.kernels
        usual_kernels = compiler.can.spare_kernels.get(kernels)
        if rejected is None or (compiler.name, usual_kernels, None) not in results:
            key = (compiler.name, kernels, None if rejected else number)
            results.setdefault(key, rejected or candidate)
    return list(results.values())


def find_rejection(
    candidate: Candidate, summary: ModelSummary, target: CapabilityClass, able: Sequence[str] = ()
) -> CandidateReport | None:
    """Return the report on why `candidate` cannot work; None if it may work.

    No compiler has to run for this. The reasons are: kernels that are not installed, an unsupported
    core, unsupported operators, or weights larger than the flash. The last is not checked for
    compilers that make estimates, as they may leave out a part of the weights. `able` are the
    compilers to recommend if this one cannot build the model's features, stream or state.
    """
    reasons = []
    if not suits_accelerator(candidate.compiler, target.accelerator):
        reasons.append(
            f"the board has no accelerator for {candidate.compiler.name}: see 'tinymlaas boards'"
        )
    advice = f"needs --compiler {' or '.join(able)}" if able else "needs another compiler"
    reasons += (
        f"{_CANNOT[flag]}: {flag} {advice}" for flag in candidate.compiler.can.lacking(summary)
    )
    if reasons:  # no other form of the model would help
        return candidate.as_rejected(*reasons)
    # A compiler that takes calibration samples does its own quantisation.
    if candidate.compiler.can.calibration_samples and summary.quantised:
        return candidate.as_rejected("quantises the model itself: give it the float ONNX or TFLite")
    # Source code is only run by an interpreter that reads the user's own file.
    as_source = candidate.kernels in candidate.compiler.can.source_kernels
    converted = candidate.compiler.needs_converted(summary) and not as_source
    if not converted and not _can_read_format(candidate.compiler, summary.format):
        return _reject_wrong_format(candidate, summary)
    if _needs_quantised_onnx(candidate.compiler, summary):
        return candidate.as_rejected("does not read float onnx models", code=ReasonCode.NEEDS_INT8)
    missing_kernels_reason = candidate.compiler.unavailable.get(candidate.kernels)
    if missing_kernels_reason is not None:
        reasons.append(missing_kernels_reason)
    if not candidate.compiler.has_core(target):
        cores = (*candidate.compiler.custom_cores, *candidate.compiler.all_cores)
        supported_cores = ", ".join(cores[:_LISTED_CORES]) + (
            ", …" if len(cores) > _LISTED_CORES else ""
        )
        core = target.custom_core or target.core.value
        reasons.append(Code.NO_CODE_GENERATOR(core=core, known=supported_cores))
    # Only the worker sees the operators of a model that it converts or unrolls.
    if not converted and not candidate.compiler.needs_unrolled(summary):
        reasons += _int8_only_reasons(candidate.compiler, summary)
        reasons += unsupported_operators(candidate.compiler, summary)
    if not reasons and candidate.compiler.can.integers_only and not summary.quantised:
        reasons.append("computes only integer models (--calibration makes an int8 one)")
    flash = target.capacity(MemoryKind.FLASH)
    if (
        flash is not None
        and not candidate.compiler.estimates
        and summary.weight_bytes > _WEIGHT_SLACK * flash
    ):
        return candidate.as_rejected(
            *reasons,
            f"does not fit: the weights alone need {summary.weight_bytes:,} B of "
            f"{flash:,} B flash (estimated)",
            code=None if reasons else ReasonCode.TOO_LARGE,
        )
    return candidate.as_rejected(*reasons) if reasons else None


def _reject_wrong_format(candidate: Candidate, summary: ModelSummary) -> CandidateReport:
    """Reject a candidate that cannot read the model's format; for a float model, suggest int8."""
    reason = f"does not read {summary.format} models"
    code = ReasonCode.OTHER_FORMAT
    if not summary.quantised and candidate.compiler.accelerators:
        # The hint is needed even if another compiler wins.
        reason += " (--calibration makes an int8 TFLite model of a float one)"
    elif not summary.quantised and _can_read_format(candidate.compiler, ModelFormat.TFLITE):
        code = ReasonCode.NEEDS_INT8
    return candidate.as_rejected(reason, code=code)


def _can_read_format(compiler: CompilerDescription, format: ModelFormat) -> bool:
    return any(support.format == format for support in compiler.operators)


def _needs_quantised_onnx(compiler: CompilerDescription, summary: ModelSummary) -> bool:
    """Return whether the compiler needs quantised ONNX and the model has no 8-bit operator."""
    has = partial(compiler.has_operator, summary.format)
    # These two operators stand for the compiler's support of quantised and of float ONNX.
    integer = has(DType.INT8, "QLinearConv") and not has(DType.FLOAT32, "Conv")
    return integer and all(use.dtype not in (DType.INT8, DType.UINT8) for use in summary.operators)


def _int8_only_reasons(compiler: CompilerDescription, summary: ModelSummary) -> list[str]:
    """Return a rejection reason if the compiler has the model's float operators only as int8."""
    has = partial(compiler.has_operator, summary.format)
    unsupported_uses = compiler.lacking(summary)
    if not unsupported_uses or any(
        use.dtype is not DType.FLOAT32 or not has(DType.INT8, use.name) for use in unsupported_uses
    ):
        return []
    names = list(dict.fromkeys(use.name for use in unsupported_uses))
    ellipsis = ", …" if len(names) > _LISTED_OPERATORS else ""
    takes = f"takes {', '.join(names[:_LISTED_OPERATORS])}{ellipsis} as int8 only"
    if any(use.dtype is DType.INT8 for use in summary.operators):
        return [
            f"{takes}, and this model keeps some in float32 "
            "(for a float model, --calibration with --accept-loss makes all layers int8)"
        ]
    return [f"{takes}, this model is float32 (--calibration makes an int8 one)"]


def unsupported_operators(compiler: CompilerDescription, summary: ModelSummary) -> list[str]:
    """Return a reason for each operator that the compiler does not support, in the model's
    order.
    """
    unsupported_uses = compiler.lacking(summary)
    reasons = [use.unsupported for use in sorted(unsupported_uses, key=lambda use: use.indices[0])]
    advice = [LIMIT_ADVICE[name] for name in compiler.accelerators if name in LIMIT_ADVICE]
    return [*reasons, *advice] if reasons else []
