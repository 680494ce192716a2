"""Finds the stored modules that were built by, or contain code of, given compiler versions."""

from __future__ import annotations

import contextlib
import re
from collections import defaultdict
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from packaging.specifiers import InvalidSpecifier, SpecifierSet
from packaging.version import InvalidVersion, Version

from tinymlaas.client.delivery.module_files import check_directory, write_file, write_module
from tinymlaas.client.orders.data_set_summary import load_index
from tinymlaas.client.orders.model_files import is_data_set, read_unconverted_model
from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.compiler_names import NATIVE, PORTABLE, WITH_TVM
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Rejection, UsageError, VerificationError
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.prepared import SampleRole
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.makers import Maker, list_build_components, version_in_sbom
from tinymlaas.module.record import has_record, read_record
from tinymlaas.module.signing import dsse
from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore

_READER_THREADS = 8
_MAX_FILE_BYTES = 1 << 40
_BEFORE_USER_FILES = "<0.8"  # the versions of tinymlaas that recorded only packed samples
_COMPILE_ROLES: tuple[SampleRole, ...] = ("calibration", "data")
# A source is written with its name in the provenance as its file suffix, except for these.
_SUFFIXES = {"quantised-from": "original", "compressed-from": "original"}
# Matches a version such as 6.0.0+later, which may be that release or any later one.
_LATER = re.compile(r"(\d+(?:\.\d+)*)\+later\b")


class Module(Model):
    """A compiled module in the store, and the compilers that built it.

    `digest` is the SHA-256 of its file, and `tenants` are the tenants whose jobs received it.
    `compiler`, `kernels` and `version` are copied from its manifest. `made_by` lists the compilers
    that really built it or whose code is in it; `remark` says what an older manifest gets wrong.
    `sources` has the SHA-256 of the user's other files, by their names in the provenance.
    A module of an earlier version is `without_record` of them. `classes` are those in its header.
    `user_files` has the SHA-256 of samples before they were packed. The samples in `maybe_packed`
    lack it, so their digest may be that of a folder or of recordings as another version read them.
    """

    # The SHA-256 of the module's file.
    digest: str
    # Its key in the store.
    key: str
    # The prefix of its symbols.
    name: str
    # The SHA-256 of its model.
    model_digest: str
    # The processor's kind that it is for.
    core: str
    # The compiler that its manifest names.
    compiler: str
    # The kernel library that its manifest names.
    kernels: str
    # The compiler's version in its manifest.
    version: str
    # The id of the compiler's build.
    build: str
    # The tenants whose jobs have received it.
    tenants: tuple[str, ...]
    # The compilers that really built it, or whose code is in it.
    made_by: tuple[Maker, ...] = omittable(())
    # What an older manifest gets wrong.
    remark: str = omittable("")
    # The SHA-256 of the user's other files, by their names in the provenance.
    sources: dict[str, str] = omittable({})
    # Whether it is of an earlier version, which did not record these.
    without_record: bool = omittable(False)
    # The class names in its header.
    classes: tuple[str, ...] = omittable(())
    # The SHA-256 of the user's samples before they were packed.
    user_files: dict[SampleRole, str] = omittable({})
    # The samples that may have been packed, although `user_files` lacks them.
    maybe_packed: tuple[SampleRole, ...] = omittable(())


class Affected(Model):
    """The output of `tinymlaas affected --json`: the stored modules of a given compiler version.

    `compilers` lists every compiler that built one of the `searched` modules. Nothing is known
    about the `unreadable` modules. With ``--from``, the `unjudged` modules may be affected too:
    they record too little of their sources. `sources_unknown` is their number, and `index_mismatch`
    says why ``--index`` does not fit the recordings.
    """

    store: str
    searched: int
    modules: tuple[Module, ...]
    compilers: tuple[str, ...]
    unreadable: tuple[str, ...]
    sources_unknown: int = omittable(0)
    index_mismatch: str = omittable("")
    unjudged: tuple[Module, ...] = omittable(())


def parse_version_range(text: str) -> Callable[[str], bool]:
    """Return a predicate that tests whether a version is in the pip-style range `text`.

    ``0.27`` stands for all 0.27 releases. A version that cannot be parsed is in every range,
    because reporting too many modules is safer than missing one. For the same reason
    ``6.0.0+later`` may be that release or any later one.

    Raises:
        UsageError: `text` is no range.
    """
    # Accept spaces in place of commas, as in ">=0.26 <0.28".
    range_text = re.sub(r"(?<=[\w*])\s+(?=[<>=!~])", ",", text.strip()).removeprefix("v")
    numbers_only = not re.search("[a-z+]", range_text)
    if range_text[:1].isdigit():
        range_text = f"=={range_text.removesuffix('.*')}{'.*' if numbers_only else ''}"
    try:
        specifiers = SpecifierSet(range_text, prereleases=True)
    except InvalidSpecifier:
        raise UsageError(f"--version {text[:80]}: write 0.27, '<0.28' or '>=0.26,<0.28'") from None

    def within(version: str) -> bool:
        try:
            parsed = Version(version)
        except InvalidVersion:
            return True
        # To pip, 0.28.dev0 is not below 0.28, and 0.27.post1 is not 0.27.
        forms = (version, parsed.base_version) if numbers_only else (version,)
        return all(
            parsed < Version(specifier.version)
            if specifier.operator == "<"
            else any(specifier.filter(forms, True))
            for specifier in specifiers
        )

    # "X+later" matches if the range holds any version from X on. It is enough to try each bound
    # of the range, and a version just above that bound, which is written "BOUND.0.0.0.1".
    bounds = [
        Version(number)
        for number in re.findall(r"\d+(?:\.\d+)*", range_text)
        if "+" not in range_text
    ]
    edges = [edge for bound in bounds for edge in (bound, Version(f"{bound}.0.0.0.1"))]

    def may_be_within(version: str) -> bool:
        later = _LATER.match(version)
        return within(version) or (
            later is not None and any(e >= Version(later[1]) and within(str(e)) for e in edges)
        )

    return may_be_within


def search(
    store: ObjectStore, store_name: str, compiler: str, version: str, build: str
) -> Affected:
    """Return the stored modules built by `compiler` (or ``compiler/kernels``) in a version range.

    An empty `compiler` matches all compilers. `build` is a prefix of the compiler build's digest.

    Raises:
        UsageError: `version` is no range.
        StoreError: the store cannot be listed or read.
    """
    within = parse_version_range(version)
    copies: defaultdict[str, list[Key]] = defaultdict(list)
    for prefix in ("modules/", "tenants/"):  # a tenant's copy may outlive the shared one
        for info in store.list(prefix):
            if info.key.path.endswith("/module.zip"):
                copies[info.key.sha256 or ""].append(info.key)
    with ThreadPoolExecutor(_READER_THREADS) as pool:
        modules_by_digest = dict(
            zip(copies, pool.map(lambda c: _read_module(store, c), copies.values()), strict=True)
        )
    readable_modules = sorted(
        filter(None, modules_by_digest.values()), key=lambda module: (module.name, module.digest)
    )
    return Affected(
        store=store_name,
        searched=len(modules_by_digest),
        modules=tuple(
            module
            for module in readable_modules
            if _uses(module, compiler.lower(), within) and module.build.startswith(build.lower())
        ),
        compilers=tuple(
            sorted(
                {f"{by.name} {by.version}" for module in readable_modules for by in module.made_by}
            )
        ),
        unreadable=tuple(digest for digest, module in modules_by_digest.items() if module is None),
    )


def _list_digests_of(
    path: Path, class_lists: set[tuple[str, ...]], pattern: str | None, index: Path | None
) -> set[str]:
    """Return the digests that a job may have given to the model or the samples at `path`.

    No framework is loaded, but a folder is packed, also with each of the `class_lists`.

    Raises:
        UsageError: it cannot be read.
    """
    from tinymlaas.client.orders.sample_files import read_samples_each_way
    from tinymlaas.data.user_files.zipped_folders import is_folder_or_zipped

    digests = set() if path.is_dir() else {UserFile.at(path, "file", _MAX_FILE_BYTES).digest}
    if path.is_dir():
        with contextlib.suppress(Rejection):  # it holds no model
            digests.add(sha256(read_unconverted_model(path)))
    for is_data in (False, True) if index or is_folder_or_zipped(path) else ():
        with contextlib.suppress(UsageError):  # it holds no samples
            packings = read_samples_each_way(
                path, *class_lists, is_data=is_data, pattern=pattern, index=index
            )
            digests.update(packing.digest for packing in packings)
    return digests


def _list_training_digests(
    path: Path, pattern: str | None, index: Path | None
) -> tuple[set[str], str]:
    """Return the digests of the recordings at `path` as `train` packs them.

    Also return the reason if they cannot be read with the `index`.
    """
    from tinymlaas.contract.job.training import Training
    from tinymlaas.data.samples import ReadOptions, read_for_training
    from tinymlaas.prepare.training.packing import pack_data_set

    def digest_reading(options: ReadOptions) -> set[str]:
        data = read_for_training(path, None, options, Training())
        # 0.9.0 packed joined recordings without the names of their sensors' files.
        forms = (data, replace(data, sensors={})) if data.sensors else (data,)
        return {sha256(pack_data_set(form)) for form in forms}

    plain = ReadOptions(file_pattern=pattern)
    digests = set()
    with contextlib.suppress(UsageError):  # it holds no recordings
        digests |= digest_reading(plain)
    if index_file := load_index(index):
        try:
            digests |= digest_reading(replace(plain, index=index_file))
        except UsageError as error:
            return digests, error.reasons[0]
    return digests, ""


def keep_made_from(
    affected: Affected, path: Path, file_pattern: str | None = None, index: Path | None = None
) -> Affected:
    """Return those of the `affected` modules that were made from the model or samples at `path`.

    `file_pattern` and `index` are those of their jobs. Modules that may have been made from it, but
    record too little to tell, become `unjudged`.

    Raises:
        UsageError: it cannot be read.
    """
    from tinymlaas.client.orders.user_digests import digest_user_files
    from tinymlaas.data.user_files.zipped_folders import is_folder_or_zipped

    class_lists = {m.classes for m in affected.modules if "data" in m.sources}
    digests = _list_digests_of(path, class_lists, file_pattern, index)
    own_digest = digest_user_files(path)
    if not digests and all(own_digest not in m.user_files.values() for m in affected.modules):
        matching = " that match --file-pattern" if file_pattern else ""
        raise UsageError(
            f"--from {path}: the folder holds neither a SavedModel nor samples{matching}. Give the "
            "file or folder that the modules were made from"
        )
    digests |= {own_digest} if own_digest else set()
    has_samples = is_data_set(path)
    mismatch = ""
    if has_samples and any("converted-from" in m.sources for m in affected.modules):
        training_digests, mismatch = _list_training_digests(path, file_pattern, index)
        digests |= training_digests
    # A single file is packed only for a training, or with an index.
    packed_roles = {"recordings", "data"} if index else {"recordings"}
    if is_folder_or_zipped(path):
        packed_roles = {"recordings", "data", "calibration"}
    matches = []
    unjudged = []
    for module in affected.modules:
        if digests & {module.model_digest, *module.sources.values(), *module.user_files.values()}:
            matches.append(module)
        elif module.without_record or (has_samples and packed_roles & {*module.maybe_packed}):
            unjudged.append(module)
    changes = {
        "modules": tuple(matches),
        "unjudged": tuple(unjudged),
        "sources_unknown": len(unjudged),
        "index_mismatch": mismatch,
    }
    return affected.model_copy(update=changes)


def write_modules(store: ObjectStore, modules: Iterable[Module], directory: Path) -> None:
    """Write each module, its provenance, its model and its sources, as far as the store has them.

    Nothing is verified. The files are named after the start of the module's digest.

    Raises:
        UsageError: `directory` cannot be written.
        StoreError: the store cannot be read.
    """
    check_directory(directory)
    for module in modules:
        path = directory / f"{module.digest[:16]}.zip"
        provenance_files = store.list(f"{module.key.rpartition('/')[0]}/provenance/")
        with contextlib.suppress(ObjectNotFound):
            if envelopes := dsse.join_envelopes(store.get(info.key) for info in provenance_files):
                write_module(store.get(Key(module.key)), envelopes, path)
            else:  # a farm signs only winners
                write_file(path, store.get(Key(module.key)))
            write_file(path.with_suffix(".model"), store.get(keys.blob(module.model_digest)))
        for name, digest in module.sources.items():
            with contextlib.suppress(ObjectNotFound):
                content = store.get(keys.blob(digest))
                write_file(path.with_suffix(f".{_SUFFIXES.get(name, name)}"), content)


def _uses(module: Module, compiler: str, within: Callable[[str], bool]) -> bool:
    """Return whether `compiler` built the module, has code in it, or is named in its manifest."""
    kernels = module.kernels.partition(" ")[0]  # without their version
    if compiler in ("", module.compiler, f"{module.compiler}/{kernels}"):
        versions = (maker.version for maker in module.made_by if maker.name == module.compiler)
        return within(next(versions, module.version))
    first, *_ = module.made_by
    # What an older record of our own compiler would be called today.
    current_name = f"{NATIVE}/{WITH_TVM if module.made_by[1:] else PORTABLE}"
    if first.name == NATIVE and compiler == current_name:
        return within(first.version)
    return any(maker.name == compiler and within(maker.version) for maker in module.made_by)


def _read_module(store: ObjectStore, copies: list[Key]) -> Module | None:
    """Describe a module from the first of its stored `copies` that is readable; else None."""
    for key in copies:
        try:
            archive = read_archive(store.get(key))
            record = read_record(archive)
        except (ObjectNotFound, ObjectDamaged, VerificationError):
            continue
        manifest = archive.manifest
        used = archive.manifest.compiler
        made_by, remark = list_build_components(archive)
        return Module(
            digest=archive.digest,
            key=key.path,
            name=manifest.name,
            model_digest=manifest.model_digest,
            core=manifest.target.core,
            compiler=used.name,
            kernels=used.kernels.partition(" ")[0],
            version=used.version,
            build=used.build,
            tenants=tuple(k.path.split("/")[1] for k in copies if k.path.startswith("tenants/")),
            made_by=made_by,
            remark=remark,
            sources=record.sources,
            without_record=not has_record(archive),
            classes=record.classes,
            user_files=record.origin.user_files if record.origin else {},
            maybe_packed=_list_maybe_packed(store, archive, record),
        )
    return None


def _list_maybe_packed(
    store: ObjectStore, archive: Archive, record: ModuleRecord
) -> tuple[SampleRole, ...]:
    """Return the samples that may have been packed without a digest of the user's own files.

    On a laptop, the version that built a module also packed its samples. A farm's client may have
    been older, and the page and plain HTTP requests state no such digest.
    """
    is_older = parse_version_range(_BEFORE_USER_FILES)(version_in_sbom(archive, "tinymlaas"))
    if isinstance(store, DirectoryStore) and not is_older:
        return ()
    roles: tuple[SampleRole, ...] = ("recordings",)
    if record.training is None:
        roles = tuple(role for role in _COMPILE_ROLES if role in record.sources)
    user_files = record.origin.user_files if record.origin else {}
    return tuple(role for role in roles if role not in user_files)
