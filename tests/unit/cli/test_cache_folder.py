"""A folder that cannot be written costs a cache and a line, no more."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.optional import optional
from tinymlaas.system.settings import from_environment, writable_cache


def test_default_cache_folder_is_used_when_it_can_be_created(tmp_path: Path) -> None:
    environment = {"HOME": str(tmp_path)}
    with ExitStack() as ending:
        assert writable_cache.ensure_writable_cache(ending, environment) == ()
    assert environment == {"HOME": str(tmp_path)}


def test_unwritable_cache_folder_falls_back_to_a_temporary_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "access", lambda path, mode: path != tmp_path)
    environment = {"HOME": str(tmp_path), "TINYMLAAS_KEYS": "/keys"}
    with ExitStack() as ending:
        (told,) = writable_cache.ensure_writable_folders(ending, environment)
        store = from_environment(environment).store
        assert store.is_dir()
        assert f"{tmp_path}/.local/share/tinymlaas/store cannot be written" in told
        assert "set TINYMLAAS_STORE to a writable folder" in told
    assert not store.exists()
    assert environment == {"HOME": str(tmp_path), "TINYMLAAS_KEYS": "/keys"}


def test_without_a_home_folder_only_the_keys_need_a_location(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def nowhere() -> Path:
        raise RuntimeError

    monkeypatch.setattr(Path, "home", nowhere)
    environment = {"TINYMLAAS_KEYS": "/keys", "TINYMLAAS_STORE": "/store"}
    with ExitStack() as ending:
        (told,) = writable_cache.ensure_writable_cache(ending, environment)
        assert from_environment(environment).store == Path("/store")
    assert told.startswith("there is no home folder")
    assert "set XDG_CACHE_HOME to a writable folder" in told


# Root may write into any folder: for it the folder is mounted read-only, in a namespace of its own.
READ_ONLY = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs -o ro none "$0" && exec "$@"']


@pytest.mark.sandbox  # without one, there is a second note
def test_command_runs_with_one_note_when_the_cache_is_unwritable(tmp_path: Path) -> None:
    before = [*READ_ONLY, str(tmp_path)] if os.geteuid() == 0 else []
    if before and subprocess.run([*before, "true"], check=False).returncode != 0:
        pytest.skip(optional("nothing can be mounted here"))
    tmp_path.chmod(0o500)
    environment = os.environ | {"HOME": str(tmp_path)}
    for name in ("TINYMLAAS_STORE", "XDG_CACHE_HOME", "XDG_DATA_HOME"):
        environment.pop(name, None)
    done = subprocess.run(
        [*before, sys.executable, "-m", "tinymlaas", "compilers"],
        env=environment,
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 0, done.stderr
    assert "native" in done.stdout
    (note,) = done.stderr.splitlines()
    assert "are not cached" in note


def test_a_file_in_place_of_the_cache_is_named_in_a_warning(tmp_path: Path) -> None:
    blocked = tmp_path / "file"
    blocked.touch()
    with ExitStack() as ending:
        (warning,) = writable_cache.ensure_writable_cache(ending, {"XDG_CACHE_HOME": str(blocked)})
    assert f"{blocked}/tinymlaas cannot be written" in warning
