# The hooks download nothing. `tools/setup lint` installs their programs.
repos:
  - repo: local
    hooks:
      - id: clang-format
        name: clang-format
        entry: clang-format-15 --dry-run --Werror
        language: system
        files: \.(cc|h)$
      - id: ruff
        name: ruff
        entry: .venv/bin/ruff check --force-exclude
        language: system
        types: [python]
      - id: mypy
        name: mypy
        entry: .venv/bin/mypy
        language: system
        files: ^python/.*\.pyi?$
        pass_filenames: false
      - id: new-python
        name: ruff and mypy on new Python files
        entry: python3 tools/check_new_python.py
        language: system
        types: [python]
        pass_filenames: false
      - id: layers
        name: layers
        entry: python3 tools/check_layers.py
        language: system
        pass_filenames: false
      - id: units
        name: no private name is used twice
        entry: python3 tools/check_units.py
        language: system
        pass_filenames: false
      - id: tests
        name: every test is run
        entry: python3 tools/check_tests.py
        language: system
        pass_filenames: false
