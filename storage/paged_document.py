"""Stores a document with many named rows, so that a row is read or changed without the others.

Objects are immutable, so the document is a series of numbered objects, and the highest is current.
A small document is that object itself, which every release can read. A large one is an index of
pages instead, each a run of rows in the order of their names; a change rewrites only its own pages.

The *head* is the document without its rows. A page has a line for each row: its name as JSON, a
tab, and the row as JSON. In an index, a page is given as "<version>.<random id> <name of its first
row>".
"""

from __future__ import annotations

import bisect
import io
import json
import re
import secrets
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, Generic, Literal, TypeVar

from pydantic import ValidationError

from tinymlaas.contract import wire
from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import StoreError
from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import ObjectNotFound, ObjectStore, StoreUnavailable

TRIES = 50  # of a read or a write that other writers keep overtaking
INLINE_ROWS = 250  # a document with more rows is stored as pages
_PAGE_BYTES = 64 << 10
_MAX_OBJECT_BYTES = 128 << 20  # 100,000 devices in one object, as earlier versions wrote them
_SWEEP_EVERY = 64  # versions between two searches for unused pages
_AT_ONCE = 8  # requests in parallel
_DIGITS = re.compile("[0-9]+")

M = TypeVar("M", bound=Model)
R = TypeVar("R", bound=Model)
T = TypeVar("T")


class BadDocument(StoreError):
    """A document is damaged, or in a newer format."""


class _PageReplaced(BadDocument):
    """A page is missing, as it is once a newer version has replaced it."""


class _Index(Model):
    """The index of a large document that is stored as pages of rows.

    Each of `pages` is a page's id, a space, and the name of its first row. `head` is the document
    without its rows.
    """

    # Every document has `devices` of another type. So earlier versions refuse an index, which they
    # would otherwise take for an empty document, and overwrite.
    devices: Literal["paged"] = "paged"
    head: dict[str, Any]
    count: int
    tags: dict[str, int]
    pages: list[str]


_INDEX_START = b'{"devices":"paged"'


@dataclass(frozen=True)
class Format(Generic[M, R]):
    """How to split a stored document into a header and named rows, and join it again.

    Rows are counted by their `tags`.
    """

    document: type[M]
    row: type[R]
    split: Callable[[M], tuple[M, dict[str, R]]]
    join: Callable[[M, dict[str, R]], M]
    tags: Callable[[R], Iterable[str]] | None = None


@dataclass(frozen=True)
class Version(Generic[M, R]):
    """One version of a stored document, whose rows are either in `pages` or held `inline`.

    `count` is the number of rows. `tags` has the number of rows with each tag; a tag is a property
    of a row, such as "online".
    """

    number: int
    head: M
    count: int
    tags: Mapping[str, int]
    pages: list[str]
    inline: dict[str, R]


def sort_key(name: str) -> tuple[str, str]:
    """Return the key by which names are sorted: sim-2 comes before sim-10."""
    return _DIGITS.sub(lambda digits: digits[0].zfill(20), name), name


def parse_object(key: Key, data: bytes, kind: type[M]) -> M:
    """Parse a stored object as the model class `kind`. Raises BadDocument if that fails."""
    try:
        return wire.parse_stored(data, kind)
    except ValidationError as error:
        raise BadDocument(
            f"{key.path} cannot be read ({wire.format_error(error)}): upgrade tinymlaas if a newer "
            "version wrote it, else delete it"
        ) from None


class PagedDocument(Generic[M, R]):
    """The document whose versions are in `folder`, and whose pages are in `page_folder`."""

    def __init__(
        self, store: ObjectStore, folder: str, page_folder: str, form: Format[M, R]
    ) -> None:
        """Prepare access to a stored document. All methods raise StoreError if the store fails."""
        self._store = store
        self._folder = folder
        self._page_folder = page_folder
        self._form = form

    def current_version_number(self) -> int:
        """Return the number of the current version; 0 if there is none."""
        return max((_version_of(info.key) for info in self._store.list(self._folder)), default=0)

    def current(self) -> Version[M, R] | None:
        """Return the current version, without reading its pages."""
        for _ in range(TRIES):
            version_infos = list(self._store.list(self._folder))
            if not version_infos:
                return None
            key = version_infos[-1].key
            size = version_infos[-1].size
            if size > _MAX_OBJECT_BYTES:
                raise BadDocument(
                    f"the stored document {key.path} has {size:,} bytes; the limit is "
                    f"{_MAX_OBJECT_BYTES:,}. Please report this bug"
                )
            try:
                return self._parse_version(key, self._store.get(key))
            except ObjectNotFound:  # newer ones have replaced it
                continue
        raise self._write_contention_error()

    def current_keys(self) -> list[Key]:
        """Return the keys of the current version and of its pages."""
        version = self.current()
        if version is None:
            return []
        return [self._version_key(version.number), *map(self._page_key, version.pages)]

    def get(self, version: Version[M, R] | None, names: Iterable[str]) -> dict[str, R]:
        """Return the rows that exist of `names`, from `version` or a later one."""
        row_names = list(names)
        while version is not None:
            try:
                return self._read_named_rows(version, row_names)
            except _PageReplaced as error:
                version = self._newer_or_raise(version, error)
        return {}

    def rows(
        self, version: Version[M, R] | None, after: str | None = None
    ) -> Iterator[tuple[str, R]]:
        """Yield the rows after the name `after`, in order, from `version` or later ones."""
        while version is not None:
            try:
                for name, row in self._iterate_rows(version, after):
                    after = name
                    yield name, row
                return
            except _PageReplaced as error:
                version = self._newer_or_raise(version, error)

    def write(self, head: M, rows: Mapping[str, R | None]) -> int:
        """Store a new version with this header and these rows, and return its number.

        A row given as None is removed.
        """
        for _ in range(TRIES):
            version = self.current()
            if self._write_next(version, head, rows):
                return version.number + 1 if version else 1
        raise self._write_contention_error()

    def update_rows(
        self,
        names: Iterable[str],
        change: Callable[[dict[str, R], Mapping[str, int]], Mapping[str, R | None]],
    ) -> dict[str, R]:
        """Update the document's rows `names` with the function `change`; return the updated rows.

        `change` gets the rows and the tag counts. It is applied until it has no more effect, so
        that concurrent writers lose no update.
        """
        row_names = list(names)
        for _ in range(TRIES):
            version = self.current()
            old = self.get(version, row_names)
            new = change(old, version.tags if version else {})
            differing = {name: row for name, row in new.items() if row != old.get(name)}
            # An inline document that is too large is written even without a change, as pages.
            if not differing and not (version and len(version.inline) > INLINE_ROWS):
                return old
            self._write_next(version, version.head if version else self._form.document(), differing)
        raise self._write_contention_error()

    def delete(self) -> None:
        """Remove all versions and pages."""
        for folder in (self._folder, self._page_folder):
            _map(self._store.delete, [info.key for info in self._store.list(folder)])

    def _version_key(self, number: int) -> Key:
        return Key(f"{self._folder}{number:010}.json")

    def _parse_version(self, key: Key, data: bytes) -> Version[M, R]:
        form = self._form
        if data.startswith(_INDEX_START):
            index = parse_object(key, data, _Index)
            head = parse_object(key, json.dumps(index.head).encode(), form.document)
            return Version(_version_of(key), head, index.count, index.tags, index.pages, {})
        head, rows = form.split(parse_object(key, data, form.document))
        tags = (
            Counter(t for row in rows.values() for t in form.tags(row)) if form.tags else Counter()
        )
        return Version(_version_of(key), head, len(rows), tags, [], rows)

    def _newer_or_raise(self, version: Version[M, R], error: _PageReplaced) -> Version[M, R] | None:
        """Return the version that has replaced `version`; if none has, its page is really lost."""
        newer = self.current()
        if newer is not None and newer.number == version.number:
            raise error
        return newer

    def _read_named_rows(self, version: Version[M, R], names: list[str]) -> dict[str, R]:
        if not version.pages:
            return {name: version.inline[name] for name in names if name in version.inline}
        rows = {}
        for page_index, page_names in _group_names_by_page(version.pages, names).items():
            key, data = self._fetch(version.pages[page_index])
            lines = _parse_page_rows(data)
            for name in page_names:
                if line := lines.get(_encode_row_name(name)):
                    rows[name] = parse_object(key, line, self._form.row)
        return rows

    def _iterate_rows(self, version: Version[M, R], after: str | None) -> Iterator[tuple[str, R]]:
        """Yield the rows of exactly this version that follow the name `after`, in order."""
        begin = None if after is None else sort_key(after)
        for name in sorted(version.inline, key=sort_key):
            if begin is None or sort_key(name) > begin:
                yield name, version.inline[name]
        for page in version.pages[0 if after is None else _find_page_index(version.pages, after) :]:
            key, data = self._fetch(page)
            for line in io.BytesIO(data):
                quoted, _, row = line.partition(b"\t")
                name = _decode_name(key, quoted)
                if begin is None or sort_key(name) > begin:
                    begin = None  # the rows are sorted, so the rest need no comparison
                    yield name, parse_object(key, row, self._form.row)

    def _fetch(self, page: str) -> tuple[Key, bytes]:
        key = self._page_key(page)
        try:
            return key, self._store.get(key)
        except ObjectNotFound:
            raise _PageReplaced(f"{key.path} is missing: restore it from a backup") from None

    def _page_key(self, page: str) -> Key:
        return Key(f"{self._page_folder}{page.partition(' ')[0]}.jsonl")

    def _write_next(self, old: Version[M, R] | None, head: M, rows: Mapping[str, R | None]) -> bool:
        """Write the version after `old`; False if another writer was faster."""
        old = old or Version(0, head, 0, {}, [], {})
        document: Model
        pages: list[str] = []
        # An inline document is written anew from all its rows, as if the old one were empty.
        if not old.pages:
            merged_rows = {
                name: row for name, row in {**old.inline, **rows}.items() if row is not None
            }
            old = Version(old.number, head, 0, {}, [], {})
            rows = merged_rows
        if not old.pages and len(merged_rows) <= INLINE_ROWS:
            document = self._form.join(head, merged_rows)
        else:
            try:
                document = index = self._write_pages(old, head, rows)
            except _PageReplaced as error:
                self._newer_or_raise(old, error)
                return False
            pages = index.pages
        key = self._version_key(old.number + 1)
        written = self._store.put_if_absent(key, document.model_dump_json().encode())
        if written:
            # A listing is not a snapshot: one that misses the new version must find the old one.
            for info in list(self._store.list(self._folder))[:-2]:
                self._store.delete(info.key)
        # The replaced pages are unused if this write has won, and the new pages if it has lost.
        maybe_unused = [self._page_key(page) for page in {*old.pages} ^ {*pages}]
        if old.number % _SWEEP_EVERY == 0 and pages:  # also find the pages of killed writers
            maybe_unused = [info.key for info in self._store.list(self._page_folder)]
        self._delete_unused_pages(maybe_unused)
        return written

    def _write_pages(self, old: Version[M, R], head: M, rows: Mapping[str, R | None]) -> _Index:
        """Write the pages that `rows` change; return the index that has them."""

        def rewrite(item: tuple[int, list[str]]) -> tuple[list[str], Counter[str | None]]:
            # `item` is a page's index, and the names of the rows that change in it.
            page = old.pages[item[0]] if old.pages else None
            return self._rewrite_page(page, {name: rows[name] for name in item[1]}, old.number + 1)

        changes = _group_names_by_page(old.pages, rows)
        # Each old page has a slot, since it may be replaced by several pages or by none.
        pages = [[page] for page in old.pages] or [[]]
        counts = Counter[str | None](old.tags)
        for page_index, (new_pages, count_changes) in zip(
            changes, _map(rewrite, list(changes.items())), strict=True
        ):
            pages[page_index] = new_pages
            counts.update(count_changes)
        return _Index(
            head=head.model_dump(mode="json"),
            count=old.count + counts[None],
            tags={tag: count for tag, count in counts.items() if tag is not None and count},
            pages=[page for new_pages in pages for page in new_pages],
        )

    def _rewrite_page(
        self, page: str | None, rows: Mapping[str, R | None], number: int
    ) -> tuple[list[str], Counter[str | None]]:
        """Write the pages that replace `page` with `rows` applied.

        Return them, and the change in the number of rows for each tag and in total (under None).
        """
        # `key` only names the object in error messages.
        key, before = self._fetch(page) if page else (Key(f"{self._folder}{number:010}.json"), b"")
        lines = _parse_page_rows(before)
        counts = Counter[str | None]()
        has_new_name = False
        tags = self._form.tags
        old_row_count = len(lines)
        for name, row in rows.items():
            quoted = _encode_row_name(name)
            if tags and quoted in lines:
                counts.subtract(tags(parse_object(key, lines[quoted], self._form.row)))
            if row is None:
                lines.pop(quoted, None)
                continue
            has_new_name |= quoted not in lines
            lines[quoted] = row.model_dump_json(exclude_defaults=True).encode()
            counts.update(tags(row) if tags else ())
        counts[None] = len(lines) - old_row_count
        order = (
            sorted(lines, key=lambda quoted_name: sort_key(_decode_name(key, quoted_name)))
            if has_new_name
            else lines
        )
        page_lines = [b"%b\t%b\n" % (quoted, lines[quoted]) for quoted in order]
        if page and b"".join(page_lines) == before:
            return [page], counts
        new_pages = []
        for data in _split_into_pages(page_lines):
            first = _decode_name(key, data[: data.index(b"\t")])
            new_pages.append(f"{number:010}.{secrets.token_hex(6)} {first}")
            self._store.put_if_absent(self._page_key(new_pages[-1]), data)
        return new_pages, counts

    def _delete_unused_pages(self, pages: list[Key]) -> None:
        """Delete those of a document's `pages` that no current or future version can refer to."""
        if pages and (version := self.current()) is not None:
            used = {page.partition(" ")[0] for page in version.pages}
            past_pages = (key for key in pages if _version_of(key) <= version.number)
            unused_pages = [
                key for key in past_pages if _file_name(key).removesuffix(".jsonl") not in used
            ]
            _map(self._store.delete, unused_pages)

    def _write_contention_error(self) -> StoreUnavailable:
        return StoreUnavailable(f"too many concurrent writes to {self._folder}: try again")


def _map(work: Callable[[Any], T], items: list[Any]) -> list[T]:
    if len(items) < _AT_ONCE:
        return list(map(work, items))
    with ThreadPoolExecutor(_AT_ONCE) as pool:
        return list(pool.map(work, items))


def _split_into_pages(lines: list[bytes]) -> Iterator[bytes]:
    """Yield `lines` as pages of about equal size."""
    total = sum(map(len, lines))
    begin = size = 0
    for line_count, line in enumerate(lines, 1):
        size += len(line)
        # The divisor is the number of pages, rounded up.
        if size >= total / -(-total // _PAGE_BYTES) or line_count == len(lines):
            yield b"".join(lines[begin:line_count])
            begin = line_count
            size = 0


def _find_page_index(pages: list[str], name: str) -> int:
    """Return the index of the last page whose first row is not after `name`, or else 0."""
    insertion_point = bisect.bisect_right(
        pages, sort_key(name), key=lambda page: sort_key(page.partition(" ")[2])
    )
    return max(insertion_point - 1, 0)


def _group_names_by_page(pages: list[str], names: Iterable[str]) -> dict[int, list[str]]:
    """Return `names` by the index of the page that each belongs in."""
    groups: dict[int, list[str]] = defaultdict(list)
    next_page = 0
    next_page_start = None
    # The names are sorted, so a search is needed only when one lies beyond the current page. The
    # second item of a sort key is the name itself.
    for key in sorted(map(sort_key, names)):
        if next_page < len(pages) and (next_page_start is None or key >= next_page_start):
            next_page = _find_page_index(pages, key[1]) + 1
            next_page_start = (
                sort_key(pages[next_page].partition(" ")[2]) if next_page < len(pages) else None
            )
        groups[max(next_page - 1, 0)].append(key[1])
    return groups


def _parse_page_rows(page: bytes) -> dict[bytes, bytes]:
    """Return a page's rows by their quoted names. JSON has neither a tab nor a line break."""
    cells = page.replace(b"\t", b"\n").split(b"\n")
    return dict(zip(cells[::2], cells[1::2], strict=False))


def _encode_row_name(name: str) -> bytes:
    return json.dumps(name).encode()


def _decode_name(key: Key, quoted: bytes) -> str:
    try:
        return str(json.loads(quoted))
    except ValueError:
        raise BadDocument(f"{key.path} is damaged: restore it from a backup") from None


def _file_name(key: Key) -> str:
    return key.path.rpartition("/")[2]


def _version_of(key: Key) -> int:
    return int(_file_name(key).partition(".")[0])
