"""Takes several columns of true values, such as target_1 and target_2, out of a table."""

from __future__ import annotations

import re
from dataclasses import replace

from tinymlaas.models.arrays import Array
from tinymlaas.samples.readers.tables import Table

TARGETS = "targets"
_HEADING = re.compile(r"(target|label)s?([ _.-].+|[0-9]+)", re.IGNORECASE)
_SHORT_HEADING = re.compile(r"y[_ ]?[0-9]+", re.IGNORECASE)


def split_target_columns(table: Table, size: int | None) -> tuple[Table, Array | None]:
    """Return the table without its columns of true values, and these in their order.

    They are only taken out if the model's `size` inputs do not need them, since y1 and y2 may as
    well be coordinates.
    """
    for heading in (_HEADING, _SHORT_HEADING):
        found = [at for at, name in enumerate(table.columns) if heading.fullmatch(name.strip())]
        kept = [at for at in range(len(table.columns)) if at not in found]
        if found and size is not None and len(kept) == size:
            rest = replace(
                table,
                columns=tuple(table.columns[at] for at in kept),
                values=table.values[:, kept],
                places=tuple(table.places[at] for at in kept),
            )
            return rest, table.values[:, found]
    return table, None
