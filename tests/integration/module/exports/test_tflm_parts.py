"""What applications take from TensorFlow Lite Micro besides its interpreter, in QEMU."""

from __future__ import annotations

import re
from pathlib import Path

import numpy as np
import pytest

from tests.integration.module.exports import builds
from tests.integration.module.exports.conftest import Modules
from tests.integration.module.exports.tflm_applications import export_tflm
from tests.support import feature_libraries
from tests.support.cli.runner import Cli
from tinymlaas.client.delivery.tflm_front_end import generate_front_end_kernel
from tinymlaas.contract.errors import UsageError

pytestmark = pytest.mark.slow

_FLAGS = f"{builds.M4}hard -Wall -Wextra -Werror -fno-exceptions"
_MODEL = """
#include "digits_tflm.h"
const unsigned char bytes[] = {DIGITS_TFLM_MODEL};
const tflite::Model *model = tflite::GetModel(bytes);
uint8_t arena[2000];
"""
_INVOKE = 'printf("status %d", tflite::MicroInterpreter(model, resolver, arena, 2000).Invoke());'


@pytest.fixture(scope="module")
def library(modules: Modules, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The export's src/, with its objects."""
    sources = export_tflm(modules("digits"), tmp_path_factory.mktemp("library")) / "src"
    builds.run("arm-none-eabi-gcc", *_FLAGS.split(), "-c", *sources.rglob("*.c*"), cwd=sources)
    return sources


def run_application(library: Path, folder: Path, head: str, body: str, flags: str = "") -> str:
    (folder / "main.cpp").write_text(f"{head}\n{_MODEL}int main() {{\n{body}\n}}\n")
    arguments = f"{_FLAGS} -I{library} {flags} -c main.cpp".split()
    builds.run("arm-none-eabi-g++", *arguments, cwd=folder)
    return builds.gcc_m4(folder, _FLAGS, "main.o", *library.glob("*.o"), "-lstdc++")


def read_recorded(case: str) -> np.ndarray:
    with np.load(feature_libraries.RECORDED) as recorded:
        return recorded[case].ravel()


def run_front_end(library: Path, folder: Path, settings: str, case: str = "micro-wake-word") -> str:
    audio = feature_libraries.signal_for(feature_libraries.CASES[case].keys)
    (folder / "samples.h").write_text(",".join(map(str, audio.ravel())))
    (folder / "settings.h").write_text(settings)
    units = (library / "digits_tflm_frontend.c", library / "digits_tflm_interpreter.cpp")
    application = builds.STAND_INS / "tflm_front_end.c"
    return builds.gcc_m4(folder, f"{_FLAGS} -O2 -I. -I{library}", application, *units, "-lstdc++")


@pytest.mark.parametrize("flags", ["-std=c++17", "-std=c++11 -DTINYMLAAS_TFLM_UNSIZED_RESOLVER"])
def test_resolver_without_a_size_runs(flags: str, library: Path, tmp_path: Path) -> None:
    """TensorFlow 1.15's examples declare the functions; EloquentTinyML 2 uses both namespaces."""
    head = """#include "tensorflow/lite/experimental/micro/micro_mutable_op_resolver.h"
    namespace tflite { namespace ops { namespace micro { TfLiteRegistration *Register_ADD(); }}}
    using namespace tflite;
    using namespace tflite::ops::micro;"""
    body = """static tflite::MicroMutableOpResolver resolver;
    resolver.AddBuiltin(BuiltinOperator_ADD, Register_ADD(), 1, 2);"""
    assert run_application(library, tmp_path, head, body + _INVOKE, flags) == "status 0"


def test_application_with_the_paths_and_namespaces_of_2026_runs(
    library: Path, tmp_path: Path
) -> None:
    head = (builds.STAND_INS / "tflm_of_2026.cpp").read_text()
    printed = run_application(library, tmp_path, head, "return recognise(bytes);", "-std=c++17")
    assert printed == "2 setups, 7 ticks, 64 bytes, reals 3 -1, status 0"


def test_all_headers_go_together_with_eloquents_runtime(library: Path, tmp_path: Path) -> None:
    """The call is that of EloquentTinyML 3.0.1, in src/eloquent_tinyml/tf.h."""
    headers = [path.relative_to(library) for path in sorted(library.rglob("*.h"))]
    head = "".join(
        f"#include <{path}>\n" for path in headers if path.parts[0] not in ("module", "tinymlaas")
    )
    body = """MicroMutableOpResolver<3> resolver;
    printf("status %d", eloq::tf::newInterpreter<3>(&resolver, model, arena, 2000)->Invoke());"""
    assert run_application(library, tmp_path, head, body, "-std=c++11 -Wpedantic") == "status 0"


def test_timers_of_espressifs_kernels_link_and_stay_zero(library: Path, tmp_path: Path) -> None:
    head = "#include <TensorFlowLite.h>\nextern long long fc_total_time, softmax_total_time;"
    body = 'printf("%d", int(fc_total_time + softmax_total_time));'
    assert run_application(library, tmp_path, head, body) == "0"


def test_profiler_logs_each_inference_in_the_formats_of_tflm(library: Path, tmp_path: Path) -> None:
    """The formats are those of tensorflow/lite/micro/micro_profiler.cc."""
    head = """#include "tensorflow/lite/micro/recording_micro_interpreter.h"
    uint32_t tflite::ticks_per_second() { return 100; }
    uint32_t tflite::GetCurrentTimeTicks() { static uint32_t now; return now += 5; }"""
    body = """tflite::MicroProfiler profiler;
    tflite::AllOpsResolver all;
    tflite::RecordingMicroInterpreter interpreter(model, all, arena, 2000, nullptr, &profiler);
    {
      tflite::ScopedMicroProfiler scope("both", &profiler);
      interpreter.Invoke();
      interpreter.Invoke();
    }
    profiler.Log();
    profiler.LogCsv();
    profiler.LogTicksPerTagCsv();
    profiler.ClearEvents();
    for (int i = 0; i < 300; i++) profiler.EndEvent(profiler.BeginEvent("many"));
    profiler.LogTicksPerTagCsv();
    interpreter.GetMicroAllocator().PrintAllocations();
    MicroPrintf("%d", int(interpreter.arena_used_bytes()));"""
    *lines, used = run_application(library, tmp_path, head, body).splitlines()
    assert [line for line in lines if "Tag" not in line] == [
        "both took 25 ticks (250 ms).",
        "tinymlaas:digits took 5 ticks (50 ms).",
        "tinymlaas:digits took 5 ticks (50 ms).",
        "0,both,25",
        "1,tinymlaas:digits,5",
        "2,tinymlaas:digits,5",
        "both, 25",
        "tinymlaas:digits, 10",
        '"total number of ticks", 35',
        "many, 1280",
        '"events that are only in the total", 44',
        '"total number of ticks", 1500',
        f"[RecordingMicroAllocator] Arena allocation total {used} bytes",
    ]


def test_default_front_end_gives_the_features_of_tflm(library: Path, tmp_path: Path) -> None:
    """pymicro-features is built from TFLM's sources, and divides their results by 25.6."""
    expected = np.round(read_recorded("micro-wake-word") * 25.6).tolist()
    settings = """config.window.size_ms = 30;
    config.filterbank.num_channels = 40;
    config.pcan_gain_control.enable_pcan = 1;"""
    assert [*map(int, run_front_end(library, tmp_path, settings).split())] == 2 * expected


def test_front_end_takes_the_settings_of_the_export(
    modules: Modules, user: Cli, tmp_path: Path
) -> None:
    """The reference is TensorFlow's operator audio_microfrontend."""
    features = tmp_path / "features.toml"
    features.write_text(
        'kind = "micro"\nsample_rate = 8000\nwindow = 200\nbands = 32\nhigh = 3800\n'
        'pcan = false\ntables = "tensorflow"\n'
    )
    ran = user("export", modules("digits"), "--as", "tflm", "--features", features, "-o", tmp_path)
    assert ran.status == 0, ran.err
    again = user("export", modules("digits"), "--as", "tflm", "-o", tmp_path)
    assert "keeps the settings" in " ".join(again.out.split())
    assert "Borgerding" in (tmp_path / "digits-tflm/NOTICE.txt").read_text()
    settings = "rate = 8000; config.filterbank.upper_band_limit = 3800;"
    printed = run_front_end(tmp_path / "digits-tflm/src", tmp_path, settings, "micro-8k")
    assert [*map(int, printed.split())] == 2 * read_recorded("micro-8k").tolist()


def test_front_end_names_each_setting_that_differs(library: Path, tmp_path: Path) -> None:
    printed = run_front_end(library, tmp_path, "config.noise_reduction.odd_smoothing = 0.07;")
    assert re.findall(r"differs in (\w+)", printed) == ["window", "bands", "odd_smoothing", "pcan"]
    assert printed.endswith("'tinymlaas export --features'\nrefused\n")


def test_features_of_another_kind_are_refused() -> None:
    with pytest.raises(UsageError, match='has kind = "micro", not "mfcc"'):
        generate_front_end_kernel(feature_libraries.KWS)


def test_projects_own_copy_of_the_front_end_is_still_used(library: Path, tmp_path: Path) -> None:
    header = Path("tensorflow/lite/experimental/microfrontend/lib/frontend.h")
    (tmp_path / header.parent).mkdir(parents=True)
    (tmp_path / header).write_text('extern "C" void FrontendReset(void *) { puts("own"); }\n')
    head = f"#include <TensorFlowLite.h>\n#include <{header}>"
    assert run_application(library, tmp_path, head, "FrontendReset(nullptr);", "-I.") == "own\n"


def test_array_has_the_identifier_of_a_tflite_file(library: Path, tmp_path: Path) -> None:
    body = 'printf("%.4s %d", bytes + 4, sizeof bytes == DIGITS_TFLM_MODEL_BYTES);'
    assert run_application(library, tmp_path, "#include <TensorFlowLite.h>", body) == "TFL3 1"
