"""Names a Unix socket whose path may be longer than an address holds, as below a long TMPDIR."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path

_MOST_BYTES = 107  # unix(7), sun_path


@contextlib.contextmanager
def socket_address(path: Path) -> Iterator[str]:
    """Yield what to bind or connect to within this context.

    Raises:
        OSError: the socket's folder cannot be opened.
    """
    if sys.platform == "linux" and len(os.fsencode(path)) > _MOST_BYTES:
        folder = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
        try:
            yield f"/proc/self/fd/{folder}/{path.name}"
        finally:
            os.close(folder)
    else:
        yield str(path)
