"""Writes the reference page that compares modelled cycles with those of real chips."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from tinymlaas.contract.device import Core
from tinymlaas.targets.published_times import (
    PublishedTime,
    find_npu_time_error,
    find_time_error,
    read_published_times,
)

_CLOSE = 0.2
HEAD = """\
# Published times

Each row has the cycles that others measured on a chip, and our modelled cycles for the same code; [Figures](../../benchmarks/figures/estimates.md#the-timing-model) has the method.
A negative error means that the chip is slower than modelled.
Rows that were *set aside* had no part in correcting the model.
A result's `time error` is computed from these rows, which are in `tinymlaas/targets/published_times.csv`.
It is unknown for a board [whose memory is left out](../design/timing.md#memories).

| core | times | error | within 20% | of those set aside |
| --- | ---: | ---: | ---: | ---: |"""  # noqa: E501 - a sentence to a line
TAIL = """
`rv32imac` and `rv32imc` share one model and its error.
The NPU's rows count cycles of its board's core, for modules that Vela has made of the same models, with Renesas's speeds of the memories.
No other core or NPU was compared."""  # noqa: E501 - a sentence to a line
COLUMNS = """
| code | numbers | chip | memory | published | modelled | error | set aside |
| --- | --- | --- | --- | ---: | ---: | ---: | --- |"""


def page() -> str:
    """Return the page: the error of each core, and then its rows."""
    table = read_published_times()
    by_core: dict[str, list[PublishedTime]] = {}
    for row in sorted(table, key=lambda row: (row.npu, list(Core).index(row.core))):
        by_core.setdefault(row.npu or row.core, []).append(row)
    lines = [HEAD]
    for core, rows in by_core.items():
        aside = _count_close([row for row in rows if row.set_aside])
        error = find_npu_time_error(core) if rows[0].npu else find_time_error(rows[0].core)
        span = error.span
        lines.append(
            f"| [{core}](#{core}) | {len(rows)} | {span} | {_count_close(rows)} | {aside} |"
        )
    lines.append(TAIL)
    for core, rows in by_core.items():
        lines += [f"\n## {core}", COLUMNS, *_format_table_rows(rows)]
    return "\n".join(lines) + "\n"


def _count_close(rows: Sequence[PublishedTime]) -> str:
    return f"{sum(abs(row.error) <= _CLOSE for row in rows)} of {len(rows)}" if rows else "–"


def _format_table_rows(rows: Sequence[PublishedTime]) -> Iterator[str]:
    for row in rows:
        is_address = row.source.startswith("https://")
        code = f"[{row.workload}]({row.source})" if is_address else f"{row.workload} ({row.source})"
        yield (
            f"| {code} | {row.arithmetic} | {row.chip}, {row.mhz} MHz | {row.memory} "
            f"| {row.published_cycles:,} | {row.modelled_cycles:,} | {row.error:+z.1%} "
            f"| {'yes' if row.set_aside else 'no'} |"
        )
    for row in rows:
        if row.not_counted:
            yield f"\nThe core's error leaves out *{row.workload}*: {row.not_counted}."
