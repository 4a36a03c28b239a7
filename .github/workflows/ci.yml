# CI runs both tiers of scripts/test and nothing else.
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
    timeout-minutes: 40
    env:
      DEBIAN_MIRROR: ${{ vars.DEBIAN_MIRROR }}
      REQUIRE_TOOLS: ${{ inputs.require-tools && '1' || '' }}
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/tools
      - run: sudo -E env "PATH=$PATH" .ci/run
