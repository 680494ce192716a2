"""A bucket in memory, for the tests of erasure."""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore


class Bucket(MemoryStore):
    """Has what erasure needs of an `S3Store`. It keeps versions of deleted objects."""

    def __init__(self) -> None:
        super().__init__()
        self.versions: list[tuple[str, int]] = []

    def paths(self, prefix: str) -> Iterator[tuple[str, int]]:
        return ((info.key.path, info.size) for info in self.list(prefix))

    def delete(self, key: keys.Key) -> bool:
        self.versions += [(key.path, info.size) for info in [self.head(key)] if info]
        return super().delete(key)

    def delete_prefix(self, prefix: str) -> None:
        for info in self.list(prefix):
            Bucket.delete(self, info.key)  # one request, which tests do not interrupt

    def earlier_versions(self) -> Iterator[tuple[str, int]]:
        return iter(self.versions)
