# Everything that `pip install .` needs, for a Linux machine without apt or without root:
#
#   conda env create -f environment.yml
#   conda activate paceline
#   pip install .
#   paceline doctor
name: paceline
channels:
  - conda-forge
  - nodefaults
dependencies:
  - python=3.12
  - pip
  # conda takes the CUDA build only if it finds a driver. On a login node without a GPU, first set
  # CONDA_OVERRIDE_CUDA to the CUDA version of the compute nodes.
  - pytorch>=2.4
  - numpy

  - cmake>=3.25
  - ninja

  # These are the packages of cmake/dependencies.txt.
  - cxx-compiler
  - gxx=14
  - cli11
  - cpp-expected
  - eigen=3.4
  - libboost-headers
  - libjpeg-turbo
  - libpng
  - nlohmann_json
  - openssl=3
  - tomlplusplus
  - zlib
