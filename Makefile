# Two commands do everything on a fresh Debian or Ubuntu with Python 3.11 or newer: `make demo` and
# `make test`. Both set up what is missing (system packages, .venv) first and are safe to repeat.

PYTHON_IN_VENV := .venv/bin/python
# Runs a command on the project's own files: in the sandbox, or with a note if this machine has none.
ON_OWN_FILES = $(PYTHON_IN_VENV) scripts/allow_sandbox.py
# $(call option,VARIABLE,NAME) passes a variable on as --NAME, also if it is empty or has blanks.
option = $(if $(filter undefined,$(origin $(1))),,--$(2)="$$$(1)")

.DEFAULT_GOAL := help
.PHONY: help setup laptop demo demo-farm motion words quick test test-full test-rest test-all durations coverage soak fuzz simulate lint tested-versions format schemas dashboards docs-node-tests docs-reference docs docs-site screenshots deploy-check wheel images compose clean

help:  ## show this list
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 24

setup:  ## install what is missing for all there is: system packages, .venv, tinymlaas itself
	@scripts/setup.sh

laptop:  ## install what compiling for a Cortex-M board takes, and no more
	@scripts/setup.sh laptop

demo:  ## compile the digits model for a Cortex-M4 board, run it there, show the result
	@scripts/setup.sh demo
	@$(ON_OWN_FILES) $(PYTHON_IN_VENV) examples/digits/demo.py

demo-farm:  ## start a whole farm, race its compilers, kill a worker, check a signature, stop it
	@scripts/setup.sh farm
	@$(ON_OWN_FILES) $(PYTHON_IN_VENV) -m examples.farm

motion:  ## from sensor recordings to a sketch that classifies them on a simulated Arduino
	@scripts/setup.sh motion && $(ON_OWN_FILES) $(PYTHON_IN_VENV) -m examples.motion

words: laptop  ## from synthesised speech to firmware that hears words on a simulated Cortex-M4
	@[ -n "$$SKIP_SYSTEM_PACKAGES" ] || scripts/system-packages.sh laptop cmake make espeak-ng
	@OPENBLAS_NUM_THREADS=1 $(ON_OWN_FILES) $(PYTHON_IN_VENV) -m examples.words

quick:  ## linters and unit tests, with the laptop's tools only and no servers
	@NEEDS_SANDBOX=true scripts/setup.sh quick && scripts/test.sh --unit

# tests/tiers.py says which tests are in which tier and area.
ifdef AREA
test: test-full
else
test:  ## does it work on this machine? Ruff, cheap unit tests and whole jobs, in minutes
	@NEEDS_SANDBOX=$(CI) scripts/setup.sh test
	@$(if $(filter true,$(CI)),,$(ON_OWN_FILES)) scripts/test.sh --short
endif

test-full:  ## did a change break anything? All checks and tests but the slow ones; AREA= for a part
	@NEEDS_SANDBOX=true scripts/setup.sh && scripts/test.sh $(if $(AREA),--area=$(AREA))

test-rest:  ## the tests that test-full adds to test; CI runs test, lint, and then this
	@NEEDS_SANDBOX=true scripts/setup.sh && scripts/test.sh --rest

test-all:  ## test-full with the slow tests, for which it installs PyTorch too; AREA= or SHARD= for a part
	@NEEDS_SANDBOX=true scripts/setup.sh torch && scripts/vendor-tools.sh && scripts/cluster-tools.sh
	@scripts/container-engines.sh
	@scripts/test-all.sh $(SHARD)

durations:  ## record how long the last runs took for each test file, which orders later runs
	@$(PYTHON_IN_VENV) -m tests.support.parallel $(FROM)

coverage: setup  ## the quick tests with line coverage; lists the least covered files
	@scripts/coverage.sh

soak: setup  ## the farm's long tests only: 300 jobs under random kills, brokers killed, drains
	@.venv/bin/pytest -m slow --every-combination tests/integration/farm/chaos tests/integration/farm/jobs tests/integration/broker tests/integration/client/amqp tests/integration/cluster tests/integration/farm/processes

fuzz: setup  ## 3,000 random graphs and 100 Keras models, 200 and 10 for each other compiler, then 50,000 mutated files and messages; GRAPHS=, CONVERTED=, CASES=, SEED= for others
	@$(PYTHON_IN_VENV) -m tests.fuzz.graphs --cases $(or $(GRAPHS),3000) --converted $(or $(CONVERTED),100) --detectors 400 --seed $(or $(SEED),0)
	@$(PYTHON_IN_VENV) -m tests.fuzz.graphs --compiler others --cases $(or $(GRAPHS),200) --converted $(or $(CONVERTED),10) --seed $(or $(SEED),0)
	@$(PYTHON_IN_VENV) -m tests.fuzz --cases $(or $(CASES),50000) --seed $(or $(SEED),0)

simulate: setup  ## 2,000 simulated farms with random faults; SEEDS=, SEED= for others
	@$(PYTHON_IN_VENV) -m tests.unit.scheduler.simulation --seeds $(or $(SEEDS),2000) --seed $(or $(SEED),0)

lint: setup  ## ruff, mypy, import layers, variables' names, and whether generated files are current
	@scripts/test.sh --lint

tested-versions: setup  ## record and test the versions that the README's line installs today
	@scripts/tested-versions.sh

format: setup  ## reformat the code and apply the linter's safe fixes
	@.venv/bin/ruff check --fix . ; .venv/bin/ruff format .

schemas: setup  ## regenerate the contract's names of cores and its JSON Schemas
	@$(PYTHON_IN_VENV) -m scripts.core_names && $(PYTHON_IN_VENV) scripts/schemas.py

dashboards: setup  ## regenerate Grafana's dashboards, Prometheus' rules and what of deploy/k8s is made of them
	@$(PYTHON_IN_VENV) scripts/dashboards.py && $(PYTHON_IN_VENV) -m deploy.generate

docs-node-tests: setup  ## run all ONNX backend node tests and regenerate docs/reference/onnx-node-tests.md
	@$(PYTHON_IN_VENV) scripts/node_tests_table.py

docs-reference: setup  ## write the other generated pages of docs/reference/ from code, schemas and asyncapi.yaml
	@$(PYTHON_IN_VENV) -m scripts.reference

screenshots: setup  ## take the pictures in docs/screenshots/ anew, of a real farm in Chromium
	@$(PYTHON_IN_VENV) scripts/screenshots.py

docs: schemas docs-node-tests docs-reference  ## regenerate everything that is generated

docs-site: setup  ## build the documentation as a site into out/site, check its links
	@scripts/docs_site.sh

deploy-check: setup  ## render deploy/k8s/ and hold every object against schemas and rules
	@$(PYTHON_IN_VENV) -m deploy.check

wheel: setup  ## build the wheel into out/, in the place of older ones, which an image would take too
	@rm -f out/tinymlaas-*.whl; $(PYTHON_IN_VENV) -m hatchling build -t wheel -d out

images:  ## build a farm's container images with Docker, Podman or Buildah: docs/farm/container-images.md
	@scripts/setup.sh containers && $(PYTHON_IN_VENV) -m deploy.build_images $(IMAGES)

compose:  ## start a whole farm in containers, and build its images if they are missing; docs/farm/compose.md has its variables
	@scripts/setup.sh containers && $(PYTHON_IN_VENV) -m deploy.compose \
		$(TENANTS:%=--tenant %) $(WITHOUT:%=--without %) $(RENEW:%=--renew %) \
		$(call option,CLIENT_PORTS,client-ports) $(call option,NIGHTLY_GC,nightly-gc) \
		$(call option,BACKUP,backup) $(call option,RESTORE,restore)

clean:  ## remove caches and build output, keep .venv
	@rm -rf out .cache .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
