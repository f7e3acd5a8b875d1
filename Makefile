# Each target sets up what it needs first.
PYTHON ?= python3
VENV   := .venv
BIN    := $(VENV)/bin
FUZZ   ?= 100000

# What a target may need: Python's packages, and programs of the system. Each is set up once.
DEV    := $(VENV)/.python-dev
ALL    := $(VENV)/.system-dev $(DEV)
LAB     = $(VENV)/.system-lab $(or $(wildcard $(DEV)),$(VENV)/.python-lab)

unexport PYTHONDONTWRITEBYTECODE # compiling a program takes longer than running it

.DEFAULT_GOAL := help
.NOTPARALLEL: # a virtual environment may need a package of the system first
.PHONY: help setup quick check format test proof demo bench coverage fuzz soak bpf release docs site clean

help: ## show this help
	@awk -F ':.*## ' '/^[a-z]+:.*## / {printf "  make %-9s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

$(VENV)/.%: pyproject.toml scripts/setup
	@PYTHON="$(PYTHON)" scripts/setup "$(VENV)" $(subst -, ,$*)
	@touch $@

setup: $(DEV) ## install Python's packages in .venv, and nothing else: no root needed

quick: bpf ## test what you have changed, in ten seconds
	@$(BIN)/python -m tests.run_changed

check: $(DEV) ## lint, types and the import contract, without tests
	@$(BIN)/ruff format --check src tests bench packaging
	@$(BIN)/ruff check src tests bench packaging
	@$(BIN)/mypy
	@$(BIN)/lint-imports

format: $(DEV) ## format the code
	@$(BIN)/ruff format src tests bench packaging
	@$(BIN)/ruff check --fix --quiet src tests bench packaging

test: $(ALL) bpf ## run the tests, in about a quarter of an hour
	@scripts/test "$(BIN)"

proof: $(ALL) bpf ## run every test at full size, and half an hour of faults
	@RELEVO_FULL=1 scripts/test "$(BIN)"
	@$(BIN)/python -m tests.soak --seeds 1-3 --minutes 10

CLUSTER := examples/two-node-nat/master.conf examples/two-node-nat/backup.conf

demo: $(LAB) ## run and check the article's cluster
	@$(BUILD_BPF)
	@$(BIN)/relevo lab drill --details --speed-up 10 $(DRILL) $(CLUSTER)
	@echo "to keep it running, with its dashboards for your browser: $(BIN)/relevo lab up --web $(CLUSTER)" >&2

bench: $(ALL) bpf ## measure beside keepalived and HAProxy; prints ratios
	@$(BIN)/python bench/run.py $(BENCH)

soak: $(ALL) bpf ## faults of every kind for hours: make soak SOAK="--seeds 1-4 --minutes 30"
	@$(BIN)/python -m tests.soak $(SOAK)

fuzz: $(DEV) ## feed every parser corrupt input: make fuzz FUZZ=1000000
	@RELEVO_FUZZ=$(FUZZ) $(BIN)/python -m pytest -q -s tests/unit/config/test_fuzz.py tests/unit/wire/test_fuzz.py tests/unit/probes/test_fuzz.py

coverage: $(DEV) ## measure how the unit tests cover the core packages
	@$(BIN)/coverage run -m pytest -q tests/unit && $(BIN)/coverage report --include 'src/relevo/model/*,src/relevo/config/*,src/relevo/wire/*,src/relevo/fsm/*,src/relevo/schedulers/*'

BUILD_BPF = $(BIN)/python -m relevo.planes.ebpf.build || echo "setup: without them the ebpf plane is left out" >&2; \
	$(BIN)/python -m relevo.planes.proxy.build || echo "setup: without it the proxy plane relays in Python" >&2

bpf: $(DEV) ## build the eBPF programs and the compiled relay if a source has changed
	@$(BUILD_BPF)

docs: $(DEV) ## write the generated reference pages anew
	@$(BIN)/python scripts/reference

site: $(DEV) ## build the site of the guides and references in build/site
	@$(BIN)/sphinx-build -q -W --keep-going docs build/site && echo "build/site/index.html"

release: $(DEV) ## build what is released, the same bytes on any machine
	@PYTHON="$(PYTHON)" packaging/release

clean: ## remove everything that was set up or built
	@rm -rf $(VENV) build dist src/*.egg-info src/relevo/planes/*/objects .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache .coverage bench/results
