"""Sets our kernels beside Arm's CMSIS-NN, on networks that nobody could tune to.

Both are modules of `tinymlaas compile` for the same board, as it is shipped, and verified against
TFLM. Arm's module calls its kernels directly, without an interpreter; layers for which Arm has no
kernel are ours in both, and the table names them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.archive import read_archive
from tinymlaas.targets import catalog

CORES = ("m4", "m55", "m0+", "rv32")
LIMIT = 0.8  # of Arm's cycles
# Cycles a MAC, by family and core.
LIMITS = {
    "inverted": {"m4": 2.7, "m55": 0.8},
    "temporal": {"m4": 1.8},
    "lstm": {"m4": 4.0, "m55": 1.6},
    "transformer": {"m4": 4.0},
}
_LINE = "{:<12} {:<5} {:>6} {:>8} {:>6} {:>8} {:>6} {:>8} {:>8}  {}"
HEAD = _LINE.format(
    "network", "core", "MMAC", "Mcycles", "a MAC", "Arm's", "ratio", "flash", "RAM", ""
).rstrip()


@dataclass(frozen=True)
class Result:
    """The chosen module of one compiler; without one, `reason` says why.

    In Arm's module, `notes` name the layers that are not Arm's, and why.
    """

    cycles: int = 0
    macs: int = 0
    flash_bytes: int | None = None
    ram_bytes: int | None = None
    bit_exact: bool = False
    reason: str = ""
    notes: tuple[str, ...] = ()


@dataclass(frozen=True)
class Pair:
    """A network on one core, with our kernels and with Arm's."""

    network: str
    core: str
    ours: Result
    arms: Result

    @property
    def ratio(self) -> float | None:
        """Our cycles over Arm's."""
        both = self.ours.cycles and self.arms.cycles
        return self.ours.cycles / self.arms.cycles if both else None

    @property
    def missed(self) -> list[str]:
        """The benchmark's limits on exactness and cycles that our kernels fail to meet."""
        if not self.ours.bit_exact:
            return [self.ours.reason or "bit-exact"]
        most = LIMITS.get(self.network, {}).get(self.core)
        missed = []
        if most is not None and self.ours.cycles > most * self.ours.macs:
            missed.append(f"{most} a MAC")
        if (self.ratio or 0) > LIMIT:
            missed.append(f"{LIMIT} of Arm's")
        return missed


def measure(file: Path, boards: Mapping[str, str], folder: Path) -> Iterator[Pair]:
    """Yield a pair for each core of `boards`."""
    for core, board in boards.items():
        ours = result_of(file, board, folder, "native/portable", {"specialise": "on"})
        yield Pair(file.stem, core, ours, result_of(file, board, folder, "cmsis-nn/arm", {}))


def result_of(file: Path, board: str, folder: Path, compiler: str, more: dict[str, str]) -> Result:
    """Compile `file` for `latency` with `more` options, and return the chosen module's figures."""
    # `cores.py --against` imports this file with a release's package, which may lack that module.
    from tinymlaas.client.inference.profiles import profile_of

    options = Options(compiler=compiler, options={"objective": "latency", **more})
    try:
        result = compile_here(file, board, folder, options).result
    except TinymlaasError as error:
        return Result(reason=str(error))
    if result.module is None or result.chosen is None:
        reasons = [*(reason for c in result.candidates for reason in c.reasons), *result.reasons]
        return Result(reason="; ".join(reasons[:1]))
    report = result.candidates[result.chosen]
    profile = profile_of(read_archive(Path(result.module).read_bytes()), catalog.get(board))
    if profile is None:
        return Result(reason="its cycles cannot be modelled here")
    macs = sum(layer.macs for layer in profile.layers)
    exact = bool(report.bit_exact)
    notes = tuple(map(str, report.reasons))
    return Result(profile.cycles, macs, report.flash_bytes, report.ram_bytes, exact, notes=notes)


def text(pair: Pair) -> str:
    """Return `pair` as a line of the table."""
    ours = pair.ours
    arms = pair.arms
    remarks = [f"MISSED: {each}" for each in pair.missed]
    if arms.cycles and not arms.bit_exact:
        remarks.append("Arm's outputs differ from TFLM's")
    remarks += (f"in Arm's, {note}" for note in arms.notes)
    return _LINE.format(
        pair.network,
        pair.core,
        f"{ours.macs / 1e6:.2f}",
        f"{ours.cycles / 1e6:.3f}" if ours.cycles else "–",
        f"{ours.cycles / ours.macs:.2f}" if ours.macs else "–",
        f"{arms.cycles / 1e6:.3f}" if arms.cycles else "–",
        "–" if pair.ratio is None else f"{pair.ratio:.2f}",
        f"{ours.flash_bytes or 0:,}",
        f"{ours.ram_bytes or 0:,}",
        "; ".join(remarks),
    ).rstrip()


def summary(pairs: Sequence[Pair]) -> Iterator[str]:
    """Yield the worst ratio, and why there is none for some."""
    if compared := [pair for pair in pairs if pair.ratio is not None]:
        worst = max(compared, key=lambda pair: pair.ratio or 0)
        yield f"worst ratio {worst.ratio:.2f} ({worst.network}, {worst.core}), limit {LIMIT}"
    for reason in dict.fromkeys(pair.arms.reason for pair in pairs if pair.arms.reason):
        yield f"no module of Arm's: {reason}"
