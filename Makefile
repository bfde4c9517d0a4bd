# Each command first installs the packages that it needs, and no others.
.DEFAULT_GOAL := help
JOBS ?= $(shell nproc)
# The targets for a GPU use the Python and the Paceline that the caller has installed, and not those of .venv.
CALLERS_PYTHON := PATH="$(PATH)" python3
# On Ubuntu 22.04, tools/setup puts a newer CMake and compiler there.
export PATH := $(CURDIR)/.venv/bin:$(PATH)
# With its default shell, make 4.3 would look for simple commands in the old PATH.
SHELL = /bin/bash
# Live tests often wait, so pytest gets two processes for each core.
PYTEST = .venv/bin/python -m pytest -q -n $$((2 * $(JOBS)))
# $(call configure,PRESET) also completes a folder that the preset demo has configured.
configure = grep -qs PACELINE_PYTHON:BOOL=ON build/$1/CMakeCache.txt && [ -f build/$1/build.ninja ] || \
	cmake --preset $1 --log-level=WARNING
# $(call compile_early,TARGETS) needs no Python package, so tools/setup runs it beside pip.
compile_early = sh -ec '[ -f build/quick/build.ninja ] || cmake --preset demo --log-level=WARNING; \
	cmake --build build/quick -j $(JOBS) --target $1'

help:
	@echo "make demo       compare the policies and a gradient code on four heterogeneous workers, without PyTorch: five minutes"
	@echo "make install    add PyTorch and the Python package to the demo's build, and link it into .venv: two minutes; PRESET=release links that of make build"
	@echo "make build      build all programs and libraries with optimisation: build/release/bin/paceline"
	@echo "make reproduce  test the claims of both theses on Fashion-MNIST, and with DATA=FOLDER also on CIFAR-10; EPOCHS=N trains longer"
	@echo "make bench      benchmark Paceline against DDP and one machine, with the README's chart; needs root; ARGS=--help lists the options"
	@echo "                ARGS=--gpu times the installed Paceline on a GPU instead; it builds and installs nothing"
	@echo "make wheel      build a wheel in dist/, to install with pip on other machines"
	@echo "make dist       build and check the source package and the portable wheel of a release; needs micromamba; ARCH=aarch64 for ARM"
	@echo "make docs       build the documentation site in build/docs"
	@echo "make pictures   regenerate the pictures and the README's demo table from real runs"
	@echo "make test       run unit tests, simulated faults, Python tests and live tests: about 15 minutes after the demo"
	@echo "make test-cpp   run only the C++ tests of make test, without installing PyTorch"
	@echo "make test-full  run all tests on the optimised build: also long sweeps, LibTorch, Ray, Slurm, the wheel and the examples"
	@echo "make test-nightly  run the checks that CI has no time for; needs root and micromamba; STAGES=slow runs one stage"
	@echo "make test-gpu   test the installed Paceline on a GPU; builds and installs nothing; ARGS goes to pytest"
	@echo "make lint       check formatting, types and module dependencies"
	@echo "make format     format the C++ sources"
	@echo "make tidy       run clang-tidy on the C++ files that came after the first release"
	@echo "make fuzz       fuzz each decoder for a minute (SECONDS=600 for ten)"
	@echo "Each target first installs its missing dependencies, with sudo apt-get and pip. See docs/how-to/build.md."

# This builds only the two programs of the demo, and barely optimises them. `make install` and `make test` add to
# the same folder.
demo:
	@tools/setup demo -- $(call compile_early,paceline paceline-eigen-worker)
	@build/quick/bin/paceline demo

# .venv gets links into the build folder, so it follows each edit and each later build.
PRESET = quick
BESIDE_PIP_quick = -- $(call compile_early,paceline-experiments paceline_python_bridge)
SITE_PACKAGES = .venv/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))'
install:
	@tools/setup build $(BESIDE_PIP_$(PRESET))
	@$(call configure,$(PRESET))
	@cmake --build build/$(PRESET) -j $(JOBS) --target programs
	@ln -sf "$(CURDIR)/build/$(PRESET)/bin/paceline" .venv/bin/
	@echo "$(CURDIR)/build/$(PRESET)/python" >"$$($(SITE_PACKAGES))/paceline.pth"
	@echo "To use Paceline, type: source .venv/bin/activate"

reproduce: build
	@tools/setup reproduce
	@.venv/bin/python bench/reproduce --jobs $(JOBS) $(if $(DATA),--data "$(DATA)") $(if $(EPOCHS),--epochs $(EPOCHS))

ifeq ($(filter --gpu,$(ARGS)),)
bench: build
	@tools/setup bench
	@.venv/bin/python bench/fleet $(ARGS)
else
bench:
	@$(CALLERS_PYTHON) bench/gpu $(filter-out --gpu,$(ARGS))
endif

pictures: build
	@tools/setup pictures
	@.venv/bin/python tools/pictures

docs:
	@tools/setup docs
	@NO_MKDOCS_2_WARNING=1 mkdocs build
	@echo "To read the site at http://localhost:8000, type: python3 -m http.server -b localhost -d build/docs"

build:
	@tools/setup build
	@$(call configure,release)
	@cmake --build build/release -j $(JOBS) --target programs

wheel:
	@tools/setup wheel
	@JOBS=$(JOBS) tools/wheel

ARCH = x86_64
dist:
	@tools/setup dist
	@JOBS=$(JOBS) tools/dist $(ARCH)

# This runs the C++ tests of the preset, and the Python tests without the mark `full`.
TOOLS_release = paceline-swarm
test:
	@tools/setup test $(BESIDE_PIP_$(PRESET))
	@$(call configure,$(PRESET))
	@cmake --build build/$(PRESET) -j $(JOBS) --target programs test_programs unit_tests $(TOOLS_$(PRESET))
	@ctest --preset $(PRESET) -j $(JOBS)
	@BUILD_BIN=build/$(PRESET)/bin $(PYTEST) -m "not full" --ignore tests/full
	@awk '/^\[  PASSED  \]/ { tests += $$4; modules++ } END { print tests " C++ tests passed, in " modules " modules" }' \
		build/$(PRESET)/Testing/Temporary/LastTest.log

# This shares its folder with `make demo` and `make test`.
test-cpp:
	@tools/setup test-cpp
	@grep -qs BUILD_TESTING:BOOL=ON build/quick/CMakeCache.txt && [ -f build/quick/build.ninja ] || \
		cmake --preset demo -DBUILD_TESTING=ON --log-level=WARNING
	@cmake --build build/quick -j $(JOBS) --target unit_tests
	@ctest --preset quick -j $(JOBS)

# The differential test runs by itself, because on a busy machine its workers would not share their steps.
MARKERS = full
test-full: PRESET = release
test-full: test
	@tools/setup full lint clang
	@$(PYTEST) -m "$(MARKERS)" --ignore tests/differential
	@.venv/bin/python -m pytest -q tests/differential

# .ci/run lists these stages.
STAGES = nightly
test-nightly:
	@.ci/run $(STAGES)

test-gpu:
	@$(CALLERS_PYTHON) tests/gpu $(ARGS)

lint:
	@tools/setup lint
	@tools/lint

format:
	@tools/setup lint
	@tools/format

tidy:
	@tools/setup build clang
	@tools/tidy

SECONDS ?= 60
fuzz:
	@tools/setup clang
	@tools/fuzz $(SECONDS)

.PHONY: help demo install reproduce bench pictures docs build wheel dist test test-cpp test-full test-nightly test-gpu lint format tidy fuzz
