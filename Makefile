# Each target sets up what it needs first.
PYTHON ?= python3
VENV   := .venv
BIN    := $(VENV)/bin
FUZZ   ?= 100000

# Prerequisites of the targets: Python packages and system packages. Each is installed once.
DEV    := $(VENV)/.python-dev
TOOLS  := $(VENV)/.system-dev $(DEV)
ALL    := $(TOOLS) $(VENV)/.system-e2e
LAB     = $(VENV)/.system-lab $(or $(wildcard $(DEV)),$(VENV)/.python-lab)

unexport PYTHONDONTWRITEBYTECODE # compiling a program takes longer than running it

.DEFAULT_GOAL := help
.NOTPARALLEL: # a virtual environment may need a package of the system first
.PHONY: help setup quick check format test e2e proof demo bench coverage mutate fuzz soak bpf release docs site clean

help: ## show this help
	@awk -F ':.*## ' '/^[a-z0-9]+:.*## / {printf "  make %-9s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

$(VENV)/.%: pyproject.toml scripts/setup
	@PYTHON="$(PYTHON)" scripts/setup "$(VENV)" $(subst -, ,$*)
	@touch $@

setup: $(DEV) ## install the Python packages into .venv (does not need root)

quick: bpf ## run the tests that cover your change, in about 10 s
	@$(BIN)/python -m tests.run_changed

check: $(DEV) ## run the linter, the type checker and the import contracts
	@$(BIN)/ruff format --check src tests bench packaging
	@$(BIN)/ruff check src tests bench packaging
	@$(BIN)/mypy
	@$(BIN)/lint-imports

format: $(DEV) ## format the code
	@$(BIN)/ruff format src tests bench packaging
	@$(BIN)/ruff check --fix --quiet src tests bench packaging

test: $(TOOLS) bpf ## run lint, type checks and the short tests, in about 7 minutes on two CPUs
	@scripts/test "$(BIN)" test

# These targets need server programs or run faulty code, so they run again in a disposable Debian root.
ifndef RELEVO_DEBIAN_ROOT
e2e proof bench soak mutate:
	@scripts/in-clean-debian make $@ STAGE="$(STAGE)" BENCH="$(BENCH)" SOAK="$(SOAK)" MUTATE="$(MUTATE)"
else
e2e: $(ALL) bpf ## as root: test clusters and whole deployments with real programs, in a disposable Debian root
	@scripts/test "$(BIN)" e2e

proof: $(ALL) $(VENV)/.system-proof $(VENV)/.python-cloud bpf check ## run every test at full size, in stages of up to 30 minutes; one stage: make proof STAGE=name
	@$(BIN)/python -m tests.proof $(STAGE)

bench: $(ALL) bpf ## run the benchmarks against keepalived and HAProxy
	@$(BIN)/python bench/run.py $(BENCH)

soak: $(ALL) bpf ## inject random faults for a long time: make soak SOAK="--seeds 1-4 --minutes 30"
	@$(BIN)/python -m tests.deployments.soak $(SOAK)

mutate: $(ALL) $(VENV)/.python-mutate bpf ## list injected faults that no test detects: make mutate MUTATE="--since main -n 150"
	@$(BIN)/python -m tests.mutation $(MUTATE)
endif

CLUSTER := examples/two-node-nat/master.conf examples/two-node-nat/backup.conf

demo: $(LAB) ## build the two-node NAT example on this host and test its failover
	@$(BIN)/python -m relevo.planes.ebpf.build || echo "setup: the eBPF programs were not built, so the ebpf data plane is unavailable" >&2
	@$(BIN)/relevo lab drill --details --speed-up 10 $(DRILL) $(CLUSTER)
	@echo "To keep the cluster running and open its dashboards, run: $(BIN)/relevo lab up --web $(CLUSTER)" >&2

fuzz: $(DEV) ## fuzz every parser: make fuzz FUZZ=1000000
	@RELEVO_FUZZ=$(FUZZ) $(BIN)/python -m pytest -q -s tests/unit/config/test_fuzz.py tests/unit/wire/test_fuzz.py tests/unit/probes/test_fuzz.py

coverage: $(DEV) ## measure the unit test coverage of the core packages
	@$(BIN)/coverage run -m pytest -q tests/unit && $(BIN)/coverage report --include 'src/relevo/model/*,src/relevo/config/*,src/relevo/wire/*,src/relevo/fsm/*,src/relevo/schedulers/*'

# A compiler error is fatal: the tests would otherwise use outdated objects, or be skipped.
bpf: $(DEV) ## build the eBPF programs if a source has changed
	@$(BIN)/python -m relevo.planes.ebpf.build --stack-reserve

docs: $(DEV) ## regenerate the reference pages
	@$(BIN)/python scripts/reference

site: $(DEV) ## build the manual as a website in build/site
	@$(BIN)/sphinx-build -q -W --keep-going docs build/site && echo "build/site/index.html"

release: ## build the packages, the image and their checksums in dist; to sign: make release SIGNING_KEY=id
	@PYTHON="$(PYTHON)" packaging/release

clean: ## remove everything that was set up or built
	@rm -rf $(VENV) build dist src/*.egg-info src/relevo/planes/*/objects .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache .coverage bench/results
	@scripts/in-clean-debian --remove
