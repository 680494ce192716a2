"""Writes and reads a module's archive: a deterministic ZIP of a manifest and the files it lists.

The format is defined here, and not in the workers that write it, because verifying a signed archive
(`signing.verify`) must read it too, and adapters do not import services.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass

from tinymlaas.contract import strict_json
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Failure, VerificationError
from tinymlaas.contract.module.manifest import MODULE_FORMAT, FileDigest, ModuleManifest
from tinymlaas.module import stored_zip

MANIFEST_PATH = "manifest.json"
MAX_MANIFEST_BYTES = 4 << 20
_MAX_REASONS = 8


@dataclass(frozen=True)
class Archive:
    """A module archive as read: `members` are all files but the manifest, by path.

    `digest` is the SHA-256 of the whole archive, `manifest_digest` that of manifest.json's bytes.
    """

    manifest: ModuleManifest
    members: Mapping[str, bytes]
    digest: str
    manifest_digest: str


def write_archive(manifest: ModuleManifest, members: Mapping[str, bytes]) -> bytes:
    """Return the ZIP archive of a module's files and manifest, filling in `manifest.files`.

    The same arguments give the same bytes, on any machine.

    Raises:
        Failure: a member path that is not plain and relative, or is the manifest's own; an
            archive too large; a number in the manifest that JSON cannot hold.
    """
    if MANIFEST_PATH in members:
        raise Failure(
            f"cannot pack the archive: {MANIFEST_PATH} is not an allowed member. "
            "Please report this bug"
        )
    full_manifest = manifest.model_copy(update={"files": file_digests(members)})
    return stored_zip.write({**members, MANIFEST_PATH: encode_manifest(full_manifest)})


def read_archive(data: bytes) -> Archive:
    """Unpack a module archive, checking every file against the digests in its manifest.

    Raises:
        VerificationError: `data` is anything else; the reason names the member at fault.
    """
    members = stored_zip.read(data)
    manifest_bytes = members.pop(MANIFEST_PATH, None)
    if manifest_bytes is None:
        raise VerificationError(
            f"the archive has no {MANIFEST_PATH}. Fetch or compile the module again"
        )
    manifest = decode_manifest(manifest_bytes)
    if reasons := find_mismatches(manifest, members):
        raise VerificationError(*reasons)
    return Archive(manifest, members, sha256(data), sha256(manifest_bytes))


def file_digests(members: Mapping[str, bytes]) -> tuple[FileDigest, ...]:
    """Return the SHA-256 digest and size of every file of a module archive, sorted by path."""
    return tuple(
        FileDigest(path=path, sha256=sha256(members[path]), bytes=len(members[path]))
        for path in sorted(members)
    )


def find_mismatches(manifest: ModuleManifest, members: Mapping[str, bytes]) -> tuple[str, ...]:
    """List the archive files that are missing, unlisted or changed compared with the manifest."""
    listed_files = {file.path: file for file in manifest.files}
    missing = sorted(listed_files.keys() - members.keys())
    surplus = sorted(members.keys() - listed_files.keys())
    changed = [
        path
        for path in sorted(listed_files.keys() & members.keys())
        if (listed_files[path].bytes, listed_files[path].sha256)
        != (len(members[path]), sha256(members[path]))
    ]
    reasons = [f"the archive lacks {printable(path)}, which its manifest lists" for path in missing]
    reasons += [f"member {printable(path)} is not listed in the manifest" for path in surplus]
    reasons += [f"member {printable(path)} differs from the manifest's digest" for path in changed]
    if len(listed_files) != len(manifest.files):
        reasons.append("the manifest lists a member twice")
    if len(reasons) > _MAX_REASONS:
        reasons[_MAX_REASONS:] = [f"and {len(reasons) - _MAX_REASONS} more errors"]
    return tuple(reasons)


def printable(text: str) -> str:
    """Return untrusted text made safe to print: shortened, with control characters escaped."""
    return ascii(text[:100])[1:-1]


def encode_manifest(manifest: ModuleManifest) -> bytes:
    """Return manifest.json: UTF-8, sorted keys, indented for people, one newline at the end.

    Raises:
        Failure: it holds a NaN or an infinity.
    """
    value = manifest.model_dump()  # not mode="json": that would turn a NaN into null
    try:
        text = json.dumps(value, sort_keys=True, indent=1, ensure_ascii=False, allow_nan=False)
        return text.encode() + b"\n"
    except ValueError as error:
        raise Failure(f"cannot write the manifest: {error}. Please report this bug") from error


def decode_manifest(data: bytes) -> ModuleManifest:
    """Return the manifest in manifest.json's bytes.

    Raises:
        VerificationError: it is malformed, too large, of a newer format, or requires a newer
            version.
    """
    if len(data) > MAX_MANIFEST_BYTES:
        raise VerificationError(
            f"{MANIFEST_PATH} is larger than {MAX_MANIFEST_BYTES} bytes. "
            "Fetch or compile the module again"
        )
    value = strict_json.loads(data, MANIFEST_PATH)
    version = value.get("format") if isinstance(value, dict) else None
    if isinstance(version, int) and version > MODULE_FORMAT:
        raise VerificationError(
            f"the module has format {version}, this tinymlaas reads up to {MODULE_FORMAT}: upgrade "
            "tinymlaas"
        )
    return strict_json.validate(value, ModuleManifest, MANIFEST_PATH)
