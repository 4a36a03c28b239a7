# Runs scripts/suites/all every week, with one job for each suite.
name: scheduled
on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        shell: bash
        run: scripts/suites/all --list | jq -Rnr '"suites=\([inputs])"' >>"$GITHUB_OUTPUT"

  suite:
    needs: list
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    env:
      DEBIAN_MIRROR: ${{ vars.DEBIAN_MIRROR }}
      SUITE: ${{ matrix.suite }}
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade suite builds the earlier releases.
          fetch-depth: 0
      - uses: ./.github/actions/tools
      - run: sudo -E env "PATH=$PATH" scripts/suites/all "$SUITE"
