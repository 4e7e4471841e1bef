# Every command of the project; `make` alone lists them. `.ci/run` has those that CI runs.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
# The scripts of a venv hold its path, so a moved or copied checkout must install anew: the stamp carries the path.
STAMP := $(VENV)/installed-$(firstword $(shell pwd | cksum))

# Without a C compiler pip brings one, into an environment for the build alone.
ISOLATION := $(if $(shell command -v cc),--no-build-isolation)
# What is compiled when this project is installed.
KERNELS := $(wildcard setup.py clusters/*.c rayrdma/simulator/batch/*.c rayrdma/transports/shm/*.[ch] \
	rayrdma/transports/shm/words.py)

export PIP_DISABLE_PIP_VERSION_CHECK := 1
# The tests start hundreds of processes; without bytecode on disk each would compile everything anew.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help setup demo test test-simulated test-live check verbs test-verbs test-cluster test-versions test-browser kills soak bench compare docs lock clean
# A test that hangs ends its process. With another one in its place pytest-xdist may wait for ever.
CRASH := --max-worker-restart 0
# Tests that kill processes and measurements must not run beside anything else, whatever -j says.
.NOTPARALLEL:

help: ## list the commands
	@sed -n 's/^\([a-z-]*\):.*## /make \1	/p' Makefile | expand -t 18

setup: $(STAMP) ## create .venv and install what requirements.lock pins, and rayrdma itself
	@echo "setup: ready, .venv holds what requirements.lock pins"

demo: $(STAMP) ## the main job: reproduce the comparison table, in the simulator and on a local Ray
	$(BIN)/rayrdma table

test: test-simulated test-live ## all tests that need no guest and no browser: first in the simulator, then with real processes

test-simulated: $(STAMP)
	$(BIN)/python -m pytest -m "not live and not verbs and not guests and not browser and not machines" -n 2 --dist worksteal \
		$(CRASH)

test-live: $(STAMP)
	$(BIN)/python -m pytest -m live -n 3 --dist loadfile $(CRASH)

check: $(STAMP) ## formatting, lint and types
	$(BIN)/python -m ruff check .
	$(BIN)/python -m ruff format --check .
	$(BIN)/python -m mypy --strict

verbs: $(STAMP) ## make the pyverbs of Debian (apt install python3-pyverbs) importable from .venv
	$(BIN)/python -m rayrdma.transports.verbs.pyverbs_link

test-verbs: $(STAMP) ## over RDMA verbs, in guests with a software device: what needs one; ALL=1 runs all there; installs nothing
	$(BIN)/python -m tests.guest test $(if $(ALL),--all)

test-cluster: $(STAMP) ## several machines on this one, cut off and lost; some need root, iproute2 and nftables, else it says so
	$(BIN)/python -m pytest -m machines -rs -n 2 --dist loadfile $(CRASH) tests/machines tests/actors

test-versions: $(STAMP) ## a few tests with the oldest Ray and Python, and with the newest; PAIRS=2.55.1/3.12 takes others
	$(BIN)/python -m tests.versions $(PAIRS)

test-browser: $(STAMP) ## look at the diagrams in Chromium, installed or from Debian's archive; installs nothing
	$(BIN)/python -m pytest -m browser

kills: $(STAMP) ## kill -9 at random points: leaders of decisions and of the log, and all that belongs to replicated actors
	$(BIN)/python -m tests.actors.kills

soak: $(STAMP) ## the long run: a hundred times as many schedules, examples and kills as in the tests
	$(BIN)/python -m pytest -m "not live and not verbs and not guests and not browser and not machines" \
		--times 100 --timeout 0 -o faulthandler_timeout=0 -n auto --dist worksteal
	$(BIN)/python -m tests.actors.kills --leaders 800
	$(BIN)/python -m pytest -m live tests/parity --times 20 --timeout 0 -o faulthandler_timeout=0

bench: $(STAMP) ## measure decisions, transports and the simulator on this machine
	$(BIN)/rayrdma bench

compare: $(STAMP) ## measure replicated actors beside plain ones, PySyncObj, which this adds to .venv, and Redis and etcd, if they are here
	@$(BIN)/python -m pip install --quiet $(ISOLATION) -e '.[compare]'
	$(BIN)/rayrdma compare

docs: $(STAMP) ## make the site in docs/_build: the talk as a tutorial, guides, reference; runs all that its pages show
	$(BIN)/python -m sphinx -q -W --keep-going -b html docs docs/_build
	@echo "docs: open docs/_build/index.html"

lock: ## write requirements.lock anew from pyproject.toml; pins that still fit stay
	@tools=$$(mktemp -d) && trap 'rm -rf "$$tools"' EXIT && \
	echo "lock: fetching the resolver" && \
	$(PYTHON) -m venv "$$tools" && "$$tools/bin/pip" install --quiet uv==0.13.9 && \
	echo "lock: resolving for Python 3.11 and later" && \
	"$$tools/bin/uv" pip compile pyproject.toml --extra dev --universal --python-version 3.11 \
		--generate-hashes --no-annotate --no-header --no-config --quiet --output-file requirements.lock && \
	echo "lock: $$(grep -c == requirements.lock) pins in requirements.lock"

clean: ## remove .venv, builds and caches; run folders stay
	rm -rf $(VENV) build dist docs/_build *.egg-info .pytest_cache .hypothesis .mypy_cache .ruff_cache
	rm -f clusters/*.so rayrdma/*/*/*.so
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# uv installs in ten seconds what takes pip a minute and a half. Where it can not, as behind an index that only pip's
# settings name, pip does.
$(STAMP): requirements.lock pyproject.toml $(KERNELS)
	@command -v $(PYTHON) >/dev/null || \
		{ echo "setup: no $(PYTHON) here; install it (apt install python3-venv) or say make PYTHON=..." >&2; exit 2; }
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || \
		{ echo "setup: $$($(PYTHON) --version 2>&1) is too old; rayrdma needs 3.11 or later (make PYTHON=python3.11 ...)" >&2; exit 2; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || \
		{ echo "setup: $(PYTHON) cannot make virtual environments; apt install python3-venv" >&2; exit 2; }
	@test -e $@ || { echo "setup: creating .venv with $$($(PYTHON) --version)"; $(PYTHON) -m venv --clear $(VENV); }
	@echo "setup: installing $$(grep -c == requirements.lock) pinned packages (about 270 MB to fetch the first time)"
	@awk '/^[^ ]/ { uv = /^uv==/ } uv' requirements.lock >$(VENV)/uv.lock
	@$(BIN)/python -m pip install --quiet --require-hashes -r $(VENV)/uv.lock
	@rm -f $(VENV)/complete; \
	{ $(BIN)/python -m uv pip install --python $(BIN)/python --require-hashes -r requirements.lock 2>&1 && \
		touch $(VENV)/complete; } | sed -E '/^ ([-+~]|Downloaded) /d; s/^ */setup: /'; \
	test -e $(VENV)/complete || $(BIN)/python -m pip install --progress-bar off --require-hashes -r requirements.lock
	@echo "setup: installing rayrdma from this folder"
	@$(BIN)/python -m pip install --quiet --no-deps $(ISOLATION) -e .
	@touch $@
