name: tools
description: Installs what the test scripts cannot fetch themselves, or would have to compile.
runs:
  using: composite
  steps:
    - run: rustup toolchain install
      shell: bash
    # scripts/fetch/debian reads the address of Debian's default mirror from this package.
    - run: sudo apt-get update && sudo apt-get install --yes python-apt-common
      shell: bash
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    - uses: taiki-e/install-action@v2
      with:
        tool: cargo-deny@0.19.0,cargo-nextest@0.9.132
