from pathlib import Path

from tinymlaas.system.settings import from_environment


def test_default_folders_are_under_home() -> None:
    found = from_environment({"HOME": "/h"})
    assert found.store == Path("/h/.local/share/tinymlaas/store")
    assert found.toolchain_cache == Path("/h/.cache/tinymlaas/toolchain")
    assert found.keys == Path("/h/.config/tinymlaas")
    assert found.compilers == ()


def test_environment_variables_apply_and_empty_ones_are_ignored() -> None:
    found = from_environment(
        {
            "HOME": "/h",
            "XDG_CACHE_HOME": "/c",
            "XDG_CONFIG_HOME": "",
            "TINYMLAAS_STORE": "/s",
            "TINYMLAAS_KEYS": "/k",
            "TINYMLAAS_COMPILERS": "/a::b",
        }
    )
    assert (found.store, found.keys) == (Path("/s"), Path("/k"))
    assert found.toolchain_cache == Path("/c/tinymlaas/toolchain")
    assert found.compilers == (Path("/a"), Path("b"))
