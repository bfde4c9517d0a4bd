# Each command first installs the packages that it needs, and no others.
.DEFAULT_GOAL := help
JOBS ?= $(shell nproc)
BUILD = build/release
# On Ubuntu 22.04, tools/setup puts a newer CMake and compiler there.
export PATH := $(CURDIR)/.venv/bin:$(PATH)
# With its default shell, make 4.3 would look for simple commands in the old PATH.
SHELL = /bin/bash
# Live tests often wait, so pytest gets two processes for each core.
PYTEST = .venv/bin/python -m pytest -q -n $$((2 * $(JOBS)))

help:
	@echo "make demo       train one script alone and on four unequal workers, and compare: seven minutes"
	@echo "make build      build all programs: $(BUILD)/bin/paceline"
	@echo "make wheel      build one file in dist/, which pip installs on other machines"
	@echo "make docs       build the documentation site in build/docs"
	@echo "make pictures   make the pictures of README.md again, from real runs"
	@echo "make test       run unit tests, simulated faults, Python tests and a live case of each kind"
	@echo "make test-full  also test Ray, Slurm, MPI, lost hosts, the wheel, the notebook, old versions and all examples"
	@echo "make lint       check format, types and layers"
	@echo "make format     format the C++ sources"
	@echo "make tidy       run clang-tidy on what differs from origin/main"
	@echo "make fuzz       fuzz each decoder for a minute (SECONDS=600 for ten)"
	@echo "All of them first install what is missing."

# This builds only what trains a script. `make build` later adds the rest to the same folder.
demo pictures:
	@tools/setup $@
	@[ -f $(BUILD)/build.ninja ] || cmake --preset demo --log-level=WARNING
	@cmake --build $(BUILD) -j $(JOBS) --target paceline paceline_worker_library
	@.venv/bin/python tools/$@

docs:
	@tools/setup docs
	@NO_MKDOCS_2_WARNING=1 mkdocs build
	@echo "To read the site at http://localhost:8000, type: python3 -m http.server -b localhost -d build/docs"

CONFIGURE = grep -qs PACELINE_PYTHON:BOOL=ON $(BUILD)/CMakeCache.txt && [ -f $(BUILD)/build.ninja ] || \
	cmake --preset release --log-level=WARNING

build:
	@tools/setup build
	@$(CONFIGURE)
	@cmake --build $(BUILD) -j $(JOBS) --target programs

wheel:
	@tools/setup wheel
	@JOBS=$(JOBS) tools/wheel

# The C++ tests compile while the live tests wait. The last build shows their errors, if there are any.
test:
	@tools/setup test
	@$(CONFIGURE)
	@cmake --build $(BUILD) -j $(JOBS) --target programs test_programs
	@nice -n 19 cmake --build $(BUILD) -j $(JOBS) >$(BUILD)/unit_tests.log 2>&1 & \
		$(PYTEST) -m "not full" --ignore tests/full; status=$$?; \
		echo "compiling the remaining C++ tests"; wait; exit $$status
	@cmake --build $(BUILD) -j $(JOBS)
	@ctest --preset release -j $(JOBS)

test-full: test
	@tools/setup full
	@$(PYTEST) -m full

lint:
	@tools/setup lint
	@tools/lint

format:
	@tools/setup lint
	@tools/format

tidy:
	@tools/setup clang
	@tools/tidy

SECONDS ?= 60
fuzz:
	@tools/setup clang
	@tools/fuzz $(SECONDS)

.PHONY: help demo pictures docs build wheel test test-full lint format tidy fuzz
