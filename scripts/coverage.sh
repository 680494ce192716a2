#!/usr/bin/env bash
# Runs tests with line coverage, in their subprocesses and in the sandbox too. Arguments go to
# pytest; without any, the quick tests run. The report lists the least covered files first.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

out=$PWD/out/coverage
rm -rf "$out" && mkdir -p "$out/bin" "$out/data"
settings=$out/data/settings.ini
cat >"$settings" <<END
[run]
include = $PWD/tinymlaas/*, $PWD/broker/*, $PWD/scheduler/*, $PWD/storage/*, $PWD/workers/*
data_file = $out/data/coverage
parallel = true
sigterm = true
# A job of the sandbox is a fork that ends with os._exit.
patch = _exit
disable_warnings = no-data-collected, module-not-measured, include-ignored
[report]
exclude_also = if TYPE_CHECKING:
END

# Many tests start commands with an empty environment, and so does the sandbox. So for this run a
# start-up file of .venv names the settings. Python reads it before coverage's own, a1_coverage.pth.
startup=$(echo .venv/lib/python*/site-packages)/a0_tinymlaas_coverage.pth
trap 'rm -f "$startup"' EXIT
cat >"$startup" <<END
import os; os.path.exists("$settings") and os.environ.setdefault("COVERAGE_PROCESS_START", "$settings")
END

# A job can write nowhere. A wrapper of bubblewrap gives it one folder for its data, so the product
# needs no such switch.
cat >"$out/bin/bwrap" <<END
#!/usr/bin/env bash
arguments=()
while [ \$# -gt 0 ] && [ "\$1 \${2-}" != "--remount-ro /dev" ]; do arguments+=("\$1") && shift; done
[ \$# -eq 0 ] || arguments+=(--bind "$out/data" "$out/data")
exec "$(command -v bwrap)" "\${arguments[@]}" "\$@"
END
chmod +x "$out/bin/bwrap"

# The tests of the sandbox's isolation would rightly object to that folder.
[ $# -gt 0 ] || set -- --processes=5 -m "not slow" --ignore tests/security
status=0
PATH=$out/bin:$PATH .venv/bin/pytest "$@" || status=$?
rm "$startup"

export COVERAGE_RCFILE=$settings
# Adds the files that no process has imported; searching for them in each process would be slow.
.venv/bin/coverage run --source tinymlaas,broker,scheduler,storage,workers /dev/null
# The sandbox kills its supervisors, some while they write; the log names their unusable files.
.venv/bin/coverage combine --quiet 2>"$out/combine.log"
.venv/bin/coverage report --sort=cover --skip-empty >"$out/report.txt"
head -n 40 "$out/report.txt" && grep ^TOTAL "$out/report.txt"
echo "All files are in out/coverage/report.txt. To see their lines:"
echo "  .venv/bin/coverage html --rcfile out/coverage/data/settings.ini -d out/coverage/html"
exit "$status"
