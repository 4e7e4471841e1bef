# The project's commands. `make` without a target lists them, and `.ci/run` shows which ones CI runs.

PYTHON ?= python$(shell cat .python-version)
VENV := .venv
BIN := $(VENV)/bin
# A venv's scripts contain its absolute path. The stamp's name depends on that path, so a moved checkout reinstalls.
STAMP := $(VENV)/installed-$(firstword $(shell pwd | cksum))

# Without a C compiler, keep build isolation on, so that pip fetches a compiler into the build environment.
ISOLATION := $(if $(shell command -v cc),--no-build-isolation)
# The sources of the C extensions. A change to one of them triggers a reinstall.
KERNELS := $(wildcard setup.py clusters/*.c rayrdma/laboratory/simulator/batch/*.c rayrdma/transports/shm/*.[ch] \
	rayrdma/transports/*.[ch] rayrdma/transports/shm/words.py rayrdma/framework/core/serde/*.[ch])

export PIP_DISABLE_PIP_VERSION_CHECK := 1
# The tests start hundreds of processes; without cached bytecode, each would recompile every module.
unexport PYTHONDONTWRITEBYTECODE
# Where make test-tools puts programs.
export PATH := $(PATH):$(CURDIR)/$(VENV)/minio/bin:$(CURDIR)/$(VENV)/postgresql/bin:$(CURDIR)/$(VENV)/prometheus/usr/bin
# Where make compare PAGE=1 puts them.
compare compare-servers: export PATH := $(PATH):$(CURDIR)/$(VENV)/servers/bin

.DEFAULT_GOAL := help
.PHONY: help setup demo test test-released test-features test-all test-tools test-simulated test-live \
	check verbs test-verbs test-cluster test-versions test-browser kills soak bench compare compare-servers compare-lab docs lock clean
# tests/suites/definitions.py says which tests each suite has.
SUITES := $(BIN)/python -m tests.suites
# Runs a command, and ends the processes that it leaves behind.
SUPERVISED := $(BIN)/python -m tests.suites.processes
# A test that times out kills its worker. If pytest-xdist replaces that worker, it can hang forever.
CRASH := --max-worker-restart 0
WITHOUT_RAY := not live and not verbs and not guests and not browser and not machines
# Tests that kill processes and measurements must run alone, even under make -j.
.NOTPARALLEL:

help: ## list the commands
	@sed -n 's/^\([a-z-]*\):.*## /make \1	/p' Makefile | expand -t 20

setup: $(STAMP) ## create .venv, and install rayrdma and the packages pinned in requirements.lock
	@echo "setup: .venv is ready; activate it with: . .venv/bin/activate"

# With a hash seed, the replicas can use the workers that Ray has started in advance.
demo: $(STAMP) ## show an actor that survives kill -9 and a restart of Ray, then reproduce the talk's comparison table
	PYTHONHASHSEED=0 $(BIN)/python examples/survive_restart.py
	$(BIN)/rayrdma table

test: $(STAMP) ## run the quick tests of every part; needs neither root nor a network
	$(SUITES) quick

test-released: $(STAMP) ## run all tests of released data and examples, as CI does
	$(SUITES) released python311

test-features: $(STAMP) ## run a live test of each feature, as CI does
	$(SUITES) features

test-all: $(STAMP) ## run every suite; ALL=1 adds the longest tests in virtual machines
	$(SUITES) $(if $(ALL),--all)

test-tools: $(STAMP) ## install what some tests are skipped without: PyTorch, an S3 server, PostgreSQL, Redis, promtool and (as root) nftables
	.ci/install-tools

# The tests on the simulated world get processes of their own, because other tests leave real threads behind.
test-simulated: $(STAMP)
	$(SUPERVISED) $(BIN)/python -m pytest -m "world and not live" -n 2 --dist worksteal $(CRASH)
	$(SUPERVISED) $(BIN)/python -m pytest -m "not world and $(WITHOUT_RAY)" -n 2 --dist worksteal $(CRASH)

test-live: $(STAMP)
	$(SUPERVISED) $(BIN)/python -m pytest -m "live and not stock" -n 2 --dist loadfile $(CRASH)
	$(SUPERVISED) $(BIN)/python -m pytest -m stock

check: $(STAMP) ## check formatting, lint and types
	$(BIN)/python -m ruff check .
	$(BIN)/python -m ruff format --check .
	$(BIN)/python -m mypy --strict

verbs: $(STAMP) ## make Debian's pyverbs (apt install python3-pyverbs) importable from .venv
	$(BIN)/python -m rayrdma.transports.verbs.pyverbs_link

test-verbs: $(STAMP) ## run the tests that need an RDMA device, in VMs with a software device; ALL=1 runs more; installs nothing
	$(SUITES) $(if $(ALL),verbs-all,verbs)

test-cluster: $(STAMP) ## test partitions and node loss on emulated nodes; reports tests skipped for lack of root, iproute2 or nftables
	$(SUITES) cluster

test-versions: $(STAMP) ## run a few tests with the oldest and newest supported Python and dependencies; PAIRS=2.55.1/3.12 selects others
	$(if $(PAIRS),$(SUPERVISED) $(BIN)/python -m tests.versions $(PAIRS),$(SUITES) versions)

test-browser: $(STAMP) ## test the diagrams in Chromium (the installed one, or one unpacked from Debian); installs nothing
	$(SUITES) browser

kills: $(STAMP) ## kill -9 protocol leaders, log leaders and the processes of replicated actors at random points
	$(BIN)/python -m tests.kills.main

soak: $(STAMP) ## run the soak test: 100 times as many schedules, examples and kills as the tests, and the combined workload
	$(BIN)/python -m pytest -m "not world and $(WITHOUT_RAY)" \
		--times 100 --timeout 0 -o faulthandler_timeout=0 -n auto --dist worksteal
	$(BIN)/python -m tests.simulation.mutants
	$(BIN)/python -m tests.simulation --seconds 1200 --workers $$(nproc) --all-paths
	$(BIN)/python -m tests.kills.main --leaders 800
	$(BIN)/python -m pytest -m live tests/transports/parity --times 20 --timeout 0 -o faulthandler_timeout=0

bench: $(STAMP) ## measure decisions, transports and the simulator on this machine
	$(BIN)/rayrdma bench

compare: $(STAMP) $(if $(PAGE),compare-servers) ## benchmark replicated actors against plain actors, PySyncObj and DBOS (added to .venv), Redis, etcd and Temporal; PAGE=1 rewrites the docs' page
	@$(BIN)/python -m pip install --quiet $(ISOLATION) -e '.[compare]'
	$(BIN)/python -m benchmarks.$(if $(PAGE),page,systems)

compare-lab: $(STAMP) ## benchmark the simulator against SimPy, and live runs against plain actors and asyncio; PAGE=1 writes the docs' tables
	$(BIN)/python -m benchmarks.laboratory $(if $(PAGE),--page)

compare-servers: $(STAMP)
	@for server in redis-server etcd temporal; do command -v $$server >/dev/null || \
		micromamba create --yes --quiet --prefix $(VENV)/servers -c conda-forge redis-server etcd temporalio-cli || \
		{ echo "compare: $$server was not found; install it, or micromamba, which then installs it" >&2; exit 2; }; done

docs: $(STAMP) ## build the manual in docs/_build, running the commands of the tutorial and the command reference
	$(BIN)/python -m sphinx -q -W --keep-going -b html docs docs/_build
	@echo "docs: open docs/_build/index.html"

lock: ## regenerate requirements.lock from pyproject.toml, keeping pins that are still valid
	@tools=$$(mktemp -d) && trap 'rm -rf "$$tools"' EXIT && \
	echo "lock: fetching the resolver" && \
	$(PYTHON) -m venv "$$tools" && "$$tools/bin/pip" install --quiet uv==0.14.1 && \
	echo "lock: resolving for Python 3.11 and later" && \
	"$$tools/bin/uv" pip compile pyproject.toml --extra dev --universal --python-version 3.11 \
		--generate-hashes --no-annotate --no-header --no-config --quiet --output-file requirements.lock && \
	echo "lock: $$(grep -c == requirements.lock) pins in requirements.lock"

clean: ## remove .venv, builds and caches, but keep run folders
	rm -rf $(VENV) build dist docs/_build *.egg-info .pytest_cache .hypothesis .mypy_cache .ruff_cache
	rm -f clusters/*.so rayrdma/*/*.so rayrdma/*/*/*.so rayrdma/*/*/*/*.so
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# uv installs the packages in ten seconds, whereas pip takes a minute and a half. If uv fails, for example because the
# package index is configured only for pip, fall back to pip.
$(STAMP): requirements.lock pyproject.toml $(KERNELS)
	@command -v $(PYTHON) >/dev/null || \
		{ echo "setup: $(PYTHON) was not found; install it (for example with pyenv) or run make PYTHON=..." >&2; exit 2; }
	@$(PYTHON) -c 'import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 15))' || \
		{ echo "setup: $$($(PYTHON) --version 2>&1) is not supported; use 3.14, the newest for which Ray is built (make PYTHON=python3.14 ...)" >&2; exit 2; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || \
		{ echo "setup: $(PYTHON) cannot create virtual environments; apt install python3-venv" >&2; exit 2; }
	@test -e $@ || { echo "setup: creating .venv with $$($(PYTHON) --version)"; $(PYTHON) -m venv --clear $(VENV); }
	@echo "setup: installing $$(grep -c == requirements.lock) pinned packages (about 335 MB to fetch the first time)"
	@awk '/^[^ ]/ { uv = /^uv==/ } uv' requirements.lock >$(VENV)/uv.lock
	@$(BIN)/python -m pip install --quiet --require-hashes -r $(VENV)/uv.lock
	@rm -f $(VENV)/complete; \
	{ $(BIN)/python -m uv pip install --python $(BIN)/python --require-hashes -r requirements.lock 2>&1 && \
		touch $(VENV)/complete; } | sed -E '/^ ([-+~]|Downloaded) /d; s/^ */setup: /'; \
	test -e $(VENV)/complete || $(BIN)/python -m pip install --progress-bar off --require-hashes -r requirements.lock
	@echo "setup: installing rayrdma from this folder"
	@$(BIN)/python -m pip install --quiet --no-deps $(ISOLATION) -e .
	@touch $@
