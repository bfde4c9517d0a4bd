# `make docs` builds the site. tools/docs_site.py adds the files outside docs/ that the pages link to.
site_name: Paceline
site_description: A parameter server that keeps training when machines are slow, stall or die
site_dir: build/docs
strict: true
use_directory_urls: false
hooks: [tools/docs_site.py]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false  # The fonts would come from the internet.
  logo: pictures/logo.svg
  favicon: pictures/logo.svg
  palette:
    - {media: "(prefers-color-scheme)"}  # Otherwise the site keeps the scheme of the first visit, unlike its pictures.
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: black, accent: blue}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: black, accent: blue}
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight]

extra_css: [style.css]

markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # GitHub names its anchors in this way.

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [python]
          options:
            allow_inspection: false  # It reads the sources, so it needs neither a build nor PyTorch.
            docstring_style: numpy
            docstring_section_style: list
            filters: ["!^_"]
            heading_level: 3
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_bases: false
            show_root_heading: true
            show_source: false

not_in_nav: |
  /adr/0*
  /source/

nav:
  - Start: index.md
  - how-to/build.md
  - Parameter server:
      - tutorial/theses.md
      - Guides:
          - how-to/choose-a-policy.md
          - how-to/choose-a-code.md
          - how-to/tables.md
          - how-to/images.md
          - tutorial/partitioned-data.md
          - how-to/own-model.md
          - how-to/cpp-library.md
          - tutorial/write-a-policy.md
      - Concepts:
          - explanation/synchronisation.md
          - explanation/gradient-codes.md
          - explanation/partitioned-data.md
          - explanation/low-rank.md
          - explanation/quantization.md
          - explanation/codec.md
          - explanation/determinism.md
      - Benchmarks:
          - explanation/speedup.md
          - explanation/learning.md
          - explanation/scaling.md
          - explanation/reproduction.md
      - reference/references.md
  - Train with PyTorch:
      - tutorial/fine-tune.md
      - how-to/pytorch.md
      - how-to/private-data.md
      - how-to/sparse-embeddings.md
      - how-to/examples.md
      - Applications: how-to/applications.md
      - how-to/two-gpus.md
      - how-to/machines.md
      - how-to/networks.md
      - how-to/watch.md
      - how-to/resume.md
      - explanation/local-steps.md
      - explanation/stragglers.md
      - explanation/audits.md
      - explanation/planner.md
      - explanation/memory.md
      - troubleshooting.md
  - Reference:
      - reference/cli.md
      - reference/python.md
      - reference/cpp.md
      - reference/contract.md
      - reference/callbacks.md
      - reference/config.md
      - reference/cluster-file.md
      - reference/json.md
      - reference/limits.md
      - reference/glossary.md
      - SECURITY.md
      - CHANGELOG.md
  - Contribute:
      - CONTRIBUTING.md
      - ARCHITECTURE.md
      - Design decisions: adr/index.md
      - how-to/repeat-a-seed.md
      - how-to/release.md
      - reference/wire-format.md
