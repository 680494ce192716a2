"""An object's key depends on what its source includes, and on nothing else of the library."""

import pytest

from tests.support.workers.compilers.tflm import fake_tree
from tinymlaas.module.toolchain import object_cache
from tinymlaas.module.toolchain.kernel_objects import KernelLibrary
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.tflm import plugin, prebuild, source_tree

M4 = catalog.get("nucleo-l4r5zi").capability_class()
HEADERS = {"k/inc/a.h": b'#include "../b.h"\n', "k/b.h": b"#define B 1\n"}


def key(files, folders=("k/inc",)):
    return KernelLibrary(files, folders, ()).plan_compile("k/x.c", M4).cache_key


@pytest.mark.parametrize(
    "include", [b"#include <a.h>", b' #  include"inc/a.h"', b'#define H "a.h"\n#include H']
)
def test_included_headers_are_seen_and_counted(include):
    files = {**HEADERS, "k/x.c": include + b"\nint x = B;\n"}
    (made,) = KernelLibrary(files, ["k/inc"], ()).get_objects(["k/x.c"], M4, None)
    assert made.startswith(b"\x7fELF")
    assert key(files) != key(files | {"k/b.h": b"#define B 2\n"})


def test_kernel_object_key_ignores_files_of_other_operators():
    files = {**HEADERS, "k/x.c": b"#include <a.h>\n#ifdef OWN\n#include OWN\n#endif\n"}
    assert key(files) == key(files | {"k/inc/c.h": b"", "fft/d.h": b""}, ("k/inc", "fft"))


@pytest.mark.full_setup
def test_prebuilt_objects_are_those_that_a_job_would_compile(tmp_path, monkeypatch, capsys):
    root, out = fake_tree.make(tmp_path / "tree"), tmp_path / "out"
    sources, folders = source_tree.TflmTree(root, root).copy_sources(out, ["AddReshape"])
    files = {str(p.relative_to(out)): p.read_bytes() for p in out.rglob("*") if p.is_file()}
    library = KernelLibrary(files, folders, plugin.CFLAGS)
    compiled = library.get_objects(sources, M4, None)
    monkeypatch.setattr(object_cache, "PREBUILT", tmp_path / "prebuilt")
    monkeypatch.setenv(source_tree.VARIABLE, str(root))
    assert prebuild.main(["--board", "nucleo-f446re", "--board", "nano33ble-sense"]) == 0
    printed = capsys.readouterr()
    assert printed.out.count("compiled 1 of 1 files") == 2  # both float ABIs
    assert "warning: tflm/cmsis-nn is left out: no CMSIS-NN" in printed.err
    assert library.get_objects(sources, M4, tmp_path / "cache") == compiled
    assert not (tmp_path / "cache").exists()
    assert prebuild.main(["--operator", "conv"]) == 2
    assert "TFLM has no CONV;" in capsys.readouterr().err
    (root / "tensorflow/lite/micro/common.h").write_text("#error another flatbuffers\n")
    assert prebuild.main(["--board", "rpi-pico"]) == 1
    assert "another flatbuffers" in capsys.readouterr().err


def test_a_damaged_or_unwritable_cache_changes_no_object(tmp_path):
    files = {f"k/{name}.c": f"int {name} = 1;".encode() for name in "abc"}
    library = KernelLibrary(files, (), ())
    expected = library.get_objects([*files], M4, tmp_path)
    cached = {path: path.read_bytes() for path in tmp_path.glob("*.o")}
    truncated, changed, swapped = cached
    for suffix in (".o", ".sum"):
        swapped.with_suffix(suffix).write_bytes(changed.with_suffix(suffix).read_bytes())
    truncated.write_bytes(cached[truncated][:100])
    changed.write_bytes(cached[changed][:-1] + b"?")
    assert library.get_objects([*files], M4, tmp_path) == expected
    assert {path: path.read_bytes() for path in cached} == cached
    assert library.get_objects(["k/a.c"], M4, changed / "no-folder") == expected[:1]
