"""Downloads a model from ``https://`` or ``s3://`` with the user's own credentials.

Only clients do this: a farm never follows an address. Error messages leave out the address's login
and query, which may be secret.
"""

from __future__ import annotations

import base64
import netrc
import os
import posixpath
import re
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from pathlib import Path
from typing import IO
from urllib.parse import SplitResult, quote, unquote, urljoin, urlsplit

from tinymlaas.client.opener import IncompleteAnswer, open_url
from tinymlaas.contract.errors import RetryableFailure, TinymlaasError, UsageError
from tinymlaas.models.onnx.external_data import ExternalRange, inline_external_data
from tinymlaas.storage.s3_download import MAX_OBJECTS, UserBucket, open_user_bucket
from tinymlaas.system import guardian, tls
from tinymlaas.system.addresses import mark_as_download, remove_secrets
from tinymlaas.system.routes import find_route, format_status

MAX_DOWNLOAD_BYTES = 256 << 20
MAX_REDIRECTS = 5
_REDIRECTS = (301, 302, 303, 307, 308)
_SILENT_SECONDS = 60.0
_PIECE_BYTES = 256 << 10


@contextmanager
def download_model(address: str) -> Iterator[Path]:
    """Yield a temporary copy of the file or folder at `address`, with any external weights.

    Raises:
        UsageError: the address is malformed, the server refuses it, or the model is too large.
        RetryableFailure: its server does not answer.
    """
    parts = _parse_address(address)
    with guardian.scratch_folder("download") as scratch:
        files = _DownloadFolder(scratch)
        try:
            if parts.scheme == "s3":
                with open_user_bucket(parts.netloc) as bucket:
                    key = address.partition("://")[2].partition("/")[2]
                    path = _download_from_s3(bucket, key, files)
            else:
                path = _download_from_web(parts, files)
        except TinymlaasError as error:
            raise type(error)(f"cannot fetch {remove_secrets(address)}: {error}") from None
        with mark_as_download(path, address):
            yield path


def _parse_address(address: str) -> SplitResult:
    """Split an https:// or s3:// address into its parts; raise UsageError for any other."""
    scheme = address.partition(":")[0].lower()
    if scheme not in ("https", "s3"):
        # MLflow's addresses begin with models: or runs:.
        tool_hint = " with 'mlflow artifacts download'" if scheme in ("models", "runs") else ""
        raise UsageError(
            f"a model's address begins with https:// or s3://, not {scheme[:20]}: download the "
            f"model{tool_hint}, and give its path"
        )
    with suppress(ValueError):
        parts = urlsplit(address)
        _ = parts.port  # raises for the start of a password that has an unescaped slash
        if parts.hostname and address.isprintable() and not (scheme == "s3" and parts.username):
            return parts
    raise UsageError(
        "the model's address is malformed: write s3://BUCKET/KEY or https://HOST/PATH, and "
        "percent-encode any password"
    )


class _DownloadFolder:
    """Saves files below a folder, at most `MAX_DOWNLOAD_BYTES` together."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._left = MAX_DOWNLOAD_BYTES

    def save(self, name: str, stream: IO[bytes]) -> Path:
        path = self.folder / name
        if ".." in path.parts or "\0" in name or not path.is_relative_to(self.folder):
            raise UsageError(
                f"the name {name[:80]!r} of one of its files leads out of its folder, so saving "
                "it is not safe. Download the model yourself, and give its file"
            )
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("wb") as file:
            while piece := stream.read(_PIECE_BYTES):
                self._left -= file.write(piece)
                if self._left < 0:
                    raise UsageError(
                        f"it has more than {MAX_DOWNLOAD_BYTES >> 20} MiB. Give the address of a "
                        "smaller model"
                    )
        return path


def _download_weights(model: Path, download: Callable[[str], object]) -> None:
    """Call `download` with the name of each file in which an ONNX `model` keeps weights.

    Files in other folders are skipped. More than `MAX_OBJECTS` files raise UsageError.
    """
    names = set[str]()

    def note(weight_range: ExternalRange) -> bytes:
        names.add(weight_range.name.removeprefix("./"))
        return b""

    # This is called only to collect the files' names; its result is dropped.
    inline_external_data(model.read_bytes(), note)
    if len(names) > MAX_OBJECTS:
        raise UsageError(
            f"its weights are in more than {MAX_OBJECTS:,} files: zip them with the model, and "
            "give the address of that ZIP file"
        )
    for name in sorted(names - {model.name, "", ".", ".."}):
        if re.search(r"[/\\\0]", name):  # reading the model refuses other folders
            continue
        try:
            download(name)
        except UsageError as error:
            raise UsageError(
                f"for its weights in {name[:80]!r}, {error}; or give the address of a ZIP file "
                "with both the model and its weights"
            ) from None


def _download_from_s3(bucket: UserBucket, key: str, files: _DownloadFolder) -> Path:
    """Download the object `key` with its weights, or else all objects below it as a folder."""

    def download(key: str, name: str) -> Path | None:
        if (stream := bucket.open(key)) is None:
            return None
        with closing(stream):
            return files.save(name, stream)

    parent, name = posixpath.split(key)
    # Some servers answer for a folder as for an empty object.
    if name and (path := download(key, name)) is not None:
        if path.stat().st_size:
            _download_weights(path, lambda other: download(posixpath.join(parent, other), other))
            return path
        path.unlink()
    prefix = posixpath.join(key, "")
    folder = name or posixpath.basename(parent) or "model"
    if not (keys := bucket.list_keys(prefix)):
        raise UsageError("there is no such object or folder, or it is empty. Check the address")
    for object_key in keys:
        download(object_key, f"{folder}/{object_key.removeprefix(prefix)}")
    return files.folder / folder


def _download_from_web(url: SplitResult, files: _DownloadFolder) -> Path:
    def download_beside(name: str) -> Path:
        path = posixpath.join(posixpath.dirname(url.path), quote(name))
        return _get(url._replace(path=path), name, files)

    # The name is the user's, never the server's: its suffix says whether a pickle is trusted.
    name = posixpath.basename(unquote(url.path)).strip(".")[-80:] or "model"
    path = _get(url, name, files)
    _download_weights(path, download_beside)
    return path


def _get(first_url: SplitResult, name: str, files: _DownloadFolder) -> Path:
    """Download `first_url` into `files` as `name`, following redirects to https://.

    Only the first URL's server gets the login.

    Raises:
        UsageError: the server refuses or redirects wrongly, or the file is too large.
        RetryableFailure: the server does not answer, or has a temporary error.
    """
    url = first_url
    for _ in range(MAX_REDIRECTS + 1):
        is_same_server = (url.hostname, url.port) == (first_url.hostname, first_url.port)
        headers = _find_login_headers(first_url) if is_same_server else {}
        target = url._replace(netloc=url.netloc.rpartition("@")[2], fragment="").geturl()
        route = find_route(target, tls.read_settings())
        try:
            with open_url(route, "GET", target, headers, timeout=_SILENT_SECONDS) as response:
                if response.status == HTTPStatus.OK:
                    return files.save(name, response)
                if response.status not in _REDIRECTS:
                    raise _explain_status(response.status)
                location = response.headers.get("Location", "")
        except IncompleteAnswer as error:
            raise RetryableFailure(str(error)) from None
        url = _resolve_redirect(target, location)
    raise UsageError(
        f"its server redirects more than {MAX_REDIRECTS} times. Download the model yourself, and "
        "give its file"
    )


def _resolve_redirect(base: str, location: str) -> SplitResult:
    with suppress(ValueError, UsageError):
        if (url := _parse_address(urljoin(base, location))).scheme == "https":
            return url
    raise UsageError(
        "its server redirects to an address that is not https://. Download the model yourself, and "
        "give its file"
    )


def _explain_status(status: int) -> TinymlaasError:
    answer = f"its server answers {format_status(status)}"
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == HTTPStatus.TOO_MANY_REQUESTS:
        return RetryableFailure(f"{answer}: try again later")
    if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
        return UsageError(f"{answer}: put your login into ~/.netrc, or use a newly signed address")
    return UsageError(f"{answer}: check the address")


def _find_login_headers(url: SplitResult) -> dict[str, str]:
    """Return the Authorization header for `url`, from its own login or else from ``.netrc``."""
    login = None
    if url.username is not None:
        login = f"{unquote(url.username)}:{unquote(url.password or '')}"
    else:
        file = os.environ.get("NETRC") or os.path.expanduser("~/.netrc")
        try:
            entry = netrc.netrc(file).hosts.get(url.hostname or "")
        except OSError:
            entry = None
        except (netrc.NetrcParseError, UnicodeError):  # its text may quote a password
            raise UsageError(f"{file} is malformed. Correct that file, or move it away") from None
        if entry is not None:
            # An entry is (login, account, password).
            login = f"{entry[0]}:{entry[2]}"
    return {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
