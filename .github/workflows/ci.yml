# CI runs scripts/test and nothing else.
name: ci
on: [push, pull_request]
jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
      # scripts/test fetches its other tools. Without this one, it skips the check of advisories.
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny@0.19.0
      - run: sudo -E env "PATH=$PATH" .ci/run
