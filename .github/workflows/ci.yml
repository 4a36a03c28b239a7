# CI runs both tiers of scripts/test and nothing else, each in its own job.
name: ci
on:
  push:
  pull_request:
  workflow_call:
    inputs:
      require-tools:
        description: Fail if a tool is missing, instead of skipping its tests.
        type: boolean
jobs:
  test:
    runs-on: ubuntu-latest
    # Without a cache, the long tier also has to build everything.
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        tier: [first, long]
    env:
      DEBIAN_MIRROR: ${{ vars.DEBIAN_MIRROR }}
      REQUIRE_TOOLS: ${{ inputs.require-tools && '1' || '' }}
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/tools
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.tier }}
          cache-on-failure: true
      - run: sudo -E env "PATH=$PATH" scripts/test ${{ matrix.tier == 'long' && '--long' || '' }}
      - name: Hand the files that root built to the cache
        if: always()
        run: |
          sudo rm -rf target/tools
          sudo chown -R "$USER" . ~/.cargo
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() }}
        with:
          name: test-cpu-times-${{ matrix.tier }}
          path: target/test-cpu-times.txt
          # A rerun of the job replaces the artifact of its first attempt.
          overwrite: true
